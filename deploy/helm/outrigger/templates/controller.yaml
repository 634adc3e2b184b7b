{{- if include "outrigger.controller.enabled" . }}
{{- $name := include "outrigger.controller.name" . }}
{{- $labels := include "outrigger.controller.labels" . }}
{{- /* An upgrade with --reuse-values may lack these values, so their defaults are repeated here. */}}
{{- $values := .Values.controller | default dict }}
{{- $replicas := dig "replicas" 2 $values }}
{{- $resources := dig "resources" (fromYaml "requests: {cpu: 50m, memory: 160Mi}") $values -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  selector: {{ $labels }}
  ports:
    - {name: https, port: 443, targetPort: 8443}
    - {name: metrics, port: 9090}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels: {{ $labels }}
spec:
  replicas: {{ $replicas }}
  strategy:
    rollingUpdate: {maxUnavailable: 0, maxSurge: 1}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      {{- with $values.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      enableServiceLinks: false
      securityContext: {runAsUser: 65532, runAsGroup: 65532}
      {{- range $key, $value := merge (pick $values "nodeSelector" "tolerations") (pick .Values "imagePullSecrets" "priorityClassName") }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- include "outrigger.spread" $labels | nindent 10 }}
      containers:
        - name: controller
          image: {{ include "outrigger.image" . }}
          args: [controller]
          env:
            {{- include "outrigger.podAndSecretEnv" . | nindent 12 }}
            - {name: OUTRIGGER_CONTROLLER_NAME, value: {{ $name }}}
            - name: OUTRIGGER_STORE
              value: {{ include "outrigger.store" . }}
            - {name: OUTRIGGER_SIDECAR_IMAGE, value: {{ include "outrigger.image" . }}}
            {{- with .Values.imagePullSecrets }}
            - name: OUTRIGGER_SIDECAR_PULL_SECRETS
              value: "{{ range $index, $secret := . }}{{ if $index }},{{ end }}{{ $secret.name }}{{ end }}"
            {{- end }}
            {{- with $values.sidecarResources }}
            - {name: OUTRIGGER_SIDECAR_RESOURCES, value: {{ toJson . | quote }}}
            {{- end }}
            {{- with $values.sidecarPullPolicy }}
            - {name: OUTRIGGER_SIDECAR_PULL_POLICY, value: {{ . }}}
            {{- end }}
            - {name: OUTRIGGER_LOG_LEVEL, value: {{ dig "logLevel" "info" $values }}}
          ports:
            - {name: https, containerPort: 8443}
            - {name: metrics, containerPort: 9090}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 5
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 3
            failureThreshold: 3
          resources: {{ toJson $resources }}
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            readOnlyRootFilesystem: true
            {{- include "outrigger.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: token, mountPath: /var/run/secrets/outrigger.dev, readOnly: true}
            - {name: scratch, mountPath: /tmp}
      volumes:
        # In memory, since it checks gateways' private keys there.
        - {name: scratch, emptyDir: {medium: Memory}}
        # The replicas identify themselves to each other with it.
        - name: token
          projected:
            sources:
              - serviceAccountToken: {audience: outrigger, path: token}
{{- end }}
