{{/* Refuses an upgrade for `reason`, unless it is confirmed. A confirmation names one revision, so --reuse-values cannot repeat it. */}}
{{- define "outrigger.confirm" -}}
{{- if ne (int .chart.Values.confirmRevision) .chart.Release.Revision }}
  {{- fail (printf "%s. To upgrade anyway, add --set confirmRevision=%d" .reason .chart.Release.Revision) }}
{{- end }}
{{- end }}

{{/* Refuses upgrades that would take a working installation down. Takes the `chart` and the `checksum` of the nodes' pod. */}}
{{- define "outrigger.guardUpgrade" -}}
{{- $release := .chart.Release }}
{{- $installed := lookup "apps/v1" "StatefulSet" $release.Namespace $release.Name }}
{{- $pods := dig "status" "replicas" 0 $installed | int }}
{{- if gt $pods (int .chart.Values.replicas) }}
  {{- fail (printf "the store has %d nodes, and deleted nodes would still count for its majority; set replicas=%d, or first take nodes out with `kubectl scale` and `outrigger cluster remove`" $pods $pods) }}
{{- end }}

{{- /* A StatefulSet replaces its last pod even while an earlier pod is down, whatever the disruption budget says. */}}
{{- $nodes := dig "spec" "replicas" 0 $installed | int }}
{{- $ready := dig "status" "readyReplicas" 0 $installed | int }}
{{- $majority := div $nodes 2 | add1 | int }}
{{- $restarts := ne .checksum (dig "metadata" "annotations" "outrigger.dev/pod-checksum" "" $installed) }}
{{- if and $restarts (eq $ready $majority) }}
  {{- $reason := printf "only %d of the store's %d nodes are ready, so restarting another one would stop the store" $ready $nodes }}
  {{- include "outrigger.confirm" (dict "chart" .chart "reason" $reason) }}
{{- end }}

{{- $hadController := lookup "v1" "Service" $release.Namespace $release.Name | dig "metadata" "annotations" "outrigger.dev/has-controller" "" }}
{{- if and $hadController (not (include "outrigger.controller.enabled" .chart)) }}
  {{- $reason := "without the controller, new pods get no sidecar, and injected sidecars lose the store within a day" }}
  {{- include "outrigger.confirm" (dict "chart" .chart "reason" $reason) }}
{{- end }}
{{- end }}
