{{- define "outrigger.image" -}}
{{ .Values.image | default (print "outrigger:" .Chart.AppVersion) | quote }}
{{- end }}

{{- define "outrigger.labels" -}}
{app.kubernetes.io/name: outrigger, app.kubernetes.io/instance: {{ .Release.Name | quote }}}
{{- end }}

{{/* The addresses of all nodes. Kubernetes fills in $(NAMESPACE). */}}
{{- define "outrigger.addresses" -}}
{{- range $n := until (int .Values.replicas) -}}
{{ if $n }},{{ end }}{{ $.Release.Name }}-{{ $n }}.{{ $.Release.Name }}.$(NAMESPACE).svc:50002
{{- end }}
{{- end }}

{{/* Clients learn of further nodes from the first three, so growth restarts no client. */}}
{{- define "outrigger.store" -}}
outrigger://{{ slice (include "outrigger.addresses" . | splitList ",") 0 3 | join "," }}
{{- end }}

{{- define "outrigger.podAndSecretEnv" -}}
- {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- name: OUTRIGGER_CLUSTER_SECRET
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: cluster-secret}}
- name: OUTRIGGER_CLUSTER_PREVIOUS_SECRET
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: cluster-previous-secret, optional: true}}
{{- end }}

{{/* Of every runtime. */}}
{{- define "outrigger.env" -}}
{{ include "outrigger.podAndSecretEnv" . }}
- name: OUTRIGGER_ADMIN_TOKEN
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: admin-token, optional: true}}
- {name: OUTRIGGER_READY_WITH_STORE, value: "true"}
{{- end }}

{{- define "outrigger.securityContext" -}}
runAsNonRoot: true
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The part of a podAntiAffinity that spreads pods over zones and machines where it can. Takes their labels. */}}
{{- define "outrigger.spread" -}}
preferredDuringSchedulingIgnoredDuringExecution:
  {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
  - weight: 100
    podAffinityTerm:
      topologyKey: {{ . }}
      labelSelector:
        matchLabels: {{ $ }}
  {{- end }}
{{- end }}

{{/* Takes the seconds that a `start` may last, and those after which a failing pod is `unready`. */}}
{{- define "outrigger.probes" -}}
startupProbe:
  httpGet: {path: /v1.0/healthz/outbound, port: 3501}
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: {{ .start }}
livenessProbe:
  httpGet: {path: /v1.0/healthz/outbound, port: 3501}
  periodSeconds: 10
  timeoutSeconds: 3
  failureThreshold: 5
readinessProbe:
  httpGet: {path: /v1.0/healthz, port: 3501}
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: {{ .unready }}
{{- end }}
