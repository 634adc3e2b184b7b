{{- $prefix := printf "outrigger.%s.%s" .Release.Namespace .Release.Name }}
{{- if include "outrigger.controller.enabled" . }}
# Whoever may edit a namespace may also edit its resources and operate its sidecars. The role `view` gets nothing, since a
# Component can contain a password.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $prefix }}-edit
  labels:
    rbac.authorization.k8s.io/aggregate-to-admin: "true"
    rbac.authorization.k8s.io/aggregate-to-edit: "true"
rules:
  - {apiGroups: [outrigger.dev], resources: [sidecars], verbs: [operate]}
  {{- range $group, $plurals := include "outrigger.kinds" . | fromYaml }}
  - apiGroups: [{{ $group }}]
    resources: [{{ join ", " $plurals }}]
    verbs: [get, list, watch, create, update, patch, delete, deletecollection]
  {{- end }}
{{- end }}
{{- range (.Values.secretReader).namespaces }}
{{- if eq . $.Release.Namespace }}
{{- fail (printf "secretReader.namespaces: apps in %s could read the cluster's secret; install the chart in a namespace of its own" .) }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $prefix }}-secret-reader
  namespace: {{ quote . }}
rules:
  - {apiGroups: [""], resources: [secrets], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $prefix }}-secret-reader
  namespace: {{ quote . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $prefix }}-secret-reader}
subjects:
  - {kind: ServiceAccount, namespace: {{ quote . }}, name: default}
{{- end }}
