{{- /* The policy is outside namespaces, so only a release with the controller has the rights for it. */}}
{{- if and .Values.guardRestarts (include "outrigger.controller.enabled" .) }}
{{- $name := printf "outrigger.%s.%s-majority" .Release.Namespace .Release.Name }}
{{- $labels := include "outrigger.labels" . }}
# Refuses `kubectl rollout restart` while the store cannot spare a node. Other changes pass, since they may be the repair.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [{{ quote .Release.Name }}], operations: [UPDATE]}
  matchConditions:
    - name: is-a-restart
      expression: >-
        object.spec.template.metadata.?annotations[?'kubectl.kubernetes.io/restartedAt'].orValue('') != ''
        && object.spec.template.metadata.annotations['kubectl.kubernetes.io/restartedAt']
        != oldObject.spec.template.metadata.?annotations[?'kubectl.kubernetes.io/restartedAt'].orValue('')
        && object.spec.template.spec == oldObject.spec.template.spec
  validations:
    - expression: oldObject.spec.replicas < 3 || oldObject.status.?readyReplicas.orValue(0) != oldObject.spec.replicas / 2 + 1
      message: >-
        only a bare majority of the store's nodes is ready, so restarting one of them would stop the store;
        first repair or delete the pods that are not ready
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
