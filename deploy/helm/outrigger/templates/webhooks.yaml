{{- /* The configurations belong to the release, so that uninstalling removes them. The controller fills in their caBundle. */}}
{{- define "outrigger.webhook" -}}
admissionReviewVersions: [v1]
sideEffects: None
clientConfig:
  service: {namespace: {{ .chart.Release.Namespace | quote }}, name: {{ include "outrigger.controller.name" .chart }}, path: {{ .path }}}
{{- end }}

{{- define "outrigger.injection" -}}
{{ include "outrigger.webhook" (dict "chart" . "path" "/inject") }}
rules:
  - {apiGroups: [""], apiVersions: [v1], resources: [pods], operations: [CREATE], scope: Namespaced}
reinvocationPolicy: IfNeeded
# No app starts without its sidecar. The conditions keep all other pods, including ours, independent of the controller.
failurePolicy: Fail
matchConditions:
  - name: asks-for-a-sidecar
    expression: >-
      has(object.metadata.annotations) && 'dapr.io/enabled' in object.metadata.annotations
      && object.metadata.annotations['dapr.io/enabled'].trim().lowerAscii() in ['true', 't', 'yes', 'y', 'on', '1']
  - name: has-no-sidecar-in-its-manifest
    expression: >-
      !has(object.spec.volumes) || !object.spec.volumes.exists(volume, volume.name == 'outrigger-resources')
{{- end }}

{{- if include "outrigger.controller.enabled" . }}
{{- $notSystem := "{key: kubernetes.io/metadata.name, operator: NotIn, values: [kube-system]}" -}}
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata:
  name: {{ include "outrigger.controller.globalName" . }}
  labels: {{ include "outrigger.controller.labels" . }}
webhooks:
  - name: labelled.sidecar.outrigger.dev
    namespaceSelector:
      matchExpressions:
        - {{ $notSystem }}
        - {key: outrigger.dev/enabled, operator: In, values: ["true"]}
    {{- include "outrigger.injection" . | nindent 4 }}
  - name: unlabelled.sidecar.outrigger.dev
    namespaceSelector:
      matchExpressions:
        - {{ $notSystem }}
        - {key: outrigger.dev/enabled, operator: DoesNotExist}
    {{- include "outrigger.injection" . | nindent 4 }}
      - name: has-no-sidecar-of-dapr
        expression: >-
          has(object.spec.volumes) && object.spec.volumes.exists(volume, volume.name == 'outrigger-token')
          || !(object.spec.containers.exists(container, container.name == 'daprd')
          || has(object.spec.initContainers) && object.spec.initContainers.exists(container, container.name == 'daprd'))
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata:
  name: {{ include "outrigger.controller.globalName" . }}
  labels: {{ include "outrigger.controller.labels" . }}
webhooks:
  - name: resources.outrigger.dev
    namespaceSelector:
      matchExpressions:
        - {{ $notSystem }}
        - {key: outrigger.dev/enabled, operator: NotIn, values: ["false"]}
    {{- include "outrigger.webhook" (dict "chart" . "path" "/validate") | nindent 4 }}
    rules:
      - apiGroups: [dapr.io]
        apiVersions: [v1alpha1]
        resources: [components, configurations, httpendpoints, resiliencies, workflowaccesspolicies]
        operations: [CREATE, UPDATE]
        scope: Namespaced
      - {apiGroups: [dapr.io], apiVersions: [v2alpha1], resources: [subscriptions], operations: [CREATE, UPDATE], scope: Namespaced}
      - {apiGroups: [outrigger.dev], apiVersions: [v1], resources: ["*"], operations: [CREATE, UPDATE], scope: Namespaced}
    matchPolicy: Equivalent
    # An invalid resource that gets past it is reported in its status.
    failurePolicy: Ignore
    timeoutSeconds: 5
  # It only warns about annotations, where the person who applies a workload sees it.
  - name: workloads.outrigger.dev
    namespaceSelector:
      matchExpressions:
        - {{ $notSystem }}
        - {key: outrigger.dev/enabled, operator: NotIn, values: ["false"]}
    {{- include "outrigger.webhook" (dict "chart" . "path" "/validate") | nindent 4 }}
    rules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [daemonsets, deployments, statefulsets], operations: [CREATE, UPDATE], scope: Namespaced}
      - {apiGroups: [batch], apiVersions: [v1], resources: [cronjobs, jobs], operations: [CREATE, UPDATE], scope: Namespaced}
    matchConditions:
      - name: mentions-a-sidecar
        expression: >-
          'dapr.io/enabled' in object.spec.?jobTemplate.spec.orValue(object.spec).template.?metadata.?annotations.orValue({})
    failurePolicy: Ignore
    timeoutSeconds: 2
{{- end }}
