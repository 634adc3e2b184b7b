{{- define "outrigger.controller.name" -}}
{{ .Release.Name }}-controller
{{- end }}

{{/* Of the objects outside namespaces. Webhooks run in the order of their names, so ours sees what Dapr's has done. */}}
{{- define "outrigger.controller.globalName" -}}
outrigger.{{ .Release.Namespace }}.{{ include "outrigger.controller.name" . }}
{{- end }}

{{- define "outrigger.controller.labels" -}}
{app.kubernetes.io/name: outrigger-controller, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{/*
"true" if the release has the controller, and otherwise empty.

With `auto`, an upgrade reads only the release's own Service, so it needs no rights outside the namespace. `helm template` sees
no cluster, and cannot tell an upgrade from an installation. It leaves the controller out, which changes no installation.
*/}}
{{- define "outrigger.controller.enabled" -}}
{{- $wanted := dig "enabled" "auto" (.Values.controller | default dict) | toString }}
{{- if eq $wanted "true" }}
  {{- with include "outrigger.controller.other (without cluster-wide rights, set controller.enabled=false)" . }}
    {{- fail (printf "a Kubernetes cluster has one controller, and %s has it already; set controller.enabled=false" .) }}
  {{- end }}
  {{- true }}
{{- else if eq $wanted "auto" }}
  {{- $installed := lookup "v1" "Service" .Release.Namespace .Release.Name }}
  {{- if $installed }}
    {{- dig "metadata" "annotations" "outrigger.dev/has-controller" "" $installed }}
  {{- else if eq .Release.Namespace "default" }}
    {{- /* Apps there can often read Secrets, and the cluster's secret would open every namespace to them. */}}
  {{- else if not (include "outrigger.controller.other (without cluster-wide rights, set controller.enabled=false)" .) }}
    {{- if lookup "v1" "Namespace" "" "kube-system" }}true{{ end }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Another release that has a controller, if any. A template cannot catch a refused lookup, but Helm's error shows this name. */}}
{{- define "outrigger.controller.other (without cluster-wide rights, set controller.enabled=false)" -}}
{{- range (lookup "admissionregistration.k8s.io/v1" "MutatingWebhookConfiguration" "" "").items }}
  {{- $labels := .metadata.labels | default dict }}
  {{- $isController := eq (get $labels "app.kubernetes.io/name") "outrigger-controller" }}
  {{- if and $isController (ne .metadata.name (include "outrigger.controller.globalName" $)) -}}
    the release {{ get $labels "app.kubernetes.io/instance" }} in the namespace {{ index (splitList "." .metadata.name) 1 }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The service account of the nodes while they admit pods. */}}
{{- define "outrigger.storeAccount" -}}
{{ .Values.serviceAccountName | default (print .Release.Name "-store") | quote }}
{{- end }}

{{/* The kinds that the controller defines, by group. */}}
{{- define "outrigger.kinds" -}}
dapr.io: [components, configurations, httpendpoints, resiliencies, subscriptions, workflowaccesspolicies]
outrigger.dev: [compositions, routepolicies, sagas, workflows]
{{- end }}
