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

{{- define "outrigger.env" -}}
- {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
- {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
- name: OUTRIGGER_CLUSTER_SECRET
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: cluster-secret}}
- name: OUTRIGGER_CLUSTER_PREVIOUS_SECRET
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: cluster-previous-secret, optional: true}}
- name: OUTRIGGER_ADMIN_TOKEN
  valueFrom: {secretKeyRef: {name: {{ .Values.existingSecret | default .Release.Name | quote }}, key: admin-token, optional: true}}
{{- end }}

{{- define "outrigger.securityContext" -}}
runAsNonRoot: true
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* Takes the seconds that a start may last. */}}
{{- define "outrigger.probes" -}}
startupProbe:
  httpGet: {path: /v1.0/healthz/outbound, port: 3501}
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: {{ . }}
livenessProbe:
  httpGet: {path: /v1.0/healthz/outbound, port: 3501}
  periodSeconds: 10
  timeoutSeconds: 3
  failureThreshold: 5
readinessProbe:
  httpGet: {path: /v1.0/healthz, port: 3501}
  periodSeconds: 1
  timeoutSeconds: 1
  failureThreshold: 5
{{- end }}
