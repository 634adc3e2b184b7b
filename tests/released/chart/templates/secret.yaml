{{- if not .Values.existingSecret }}
{{- $old := lookup "v1" "Secret" .Release.Namespace .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "outrigger.labels" . }}
  annotations:
    # The volumes outlive the release too.
    helm.sh/resource-policy: keep
data:
  cluster-secret: {{ dig "data" "cluster-secret" (randAlphaNum 48 | b64enc) $old | quote }}
  {{- /* An upgrade with --reuse-values may lack the value. */}}
  {{- if ne (toString .Values.adminToken) "false" }}
  admin-token: {{ dig "data" "admin-token" (randAlphaNum 48 | b64enc) $old | quote }}
  {{- end }}
{{- end }}
