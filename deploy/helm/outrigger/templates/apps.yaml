{{- range $id, $app := .Values.apps }}
{{- $labels := printf "{app.kubernetes.io/name: %q}" $id }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $id }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote $id }}
spec:
  {{- if not $app.autoscale }}
  replicas: {{ dig "replicas" 2 $app }}
  {{- end }}
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
      annotations:
        cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes: outrigger-scratch
        dapr.io/enabled: "true"
        dapr.io/app-id: {{ quote $id }}
        {{- with $app.port }}
        dapr.io/app-port: {{ quote . }}
        {{- end }}
    spec:
      terminationGracePeriodSeconds: 30
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- include "outrigger.spread" $labels | nindent 10 }}
      containers:
        - name: app
          image: {{ quote $app.image }}
          env:
            - {name: DAPR_HTTP_PORT, value: "3500"}
            - {name: DAPR_GRPC_PORT, value: "50001"}
            {{- range $app.env }}
            - {{ toJson . }}
            {{- end }}
          {{- with $app.resources }}
          resources: {{ toJson . }}
          {{- end }}
          # The app keeps serving while the sidecar drains.
          lifecycle:
            preStop:
              sleep: {seconds: 6}
          securityContext:
            {{- include "outrigger.securityContext" $ | nindent 12 }}
        - name: daprd
          image: {{ include "outrigger.image" $ }}
          args:
            - sidecar
            - --dapr-public-port=3501
            - --dapr-public-listen-address=$(POD_IP)
            - --metrics-listen-address=$(POD_IP)
            - --resources-path=/etc/outrigger/resources
            - --app-id={{ $id }}
            {{- with $app.port }}
            - --app-port={{ . }}
            {{- end }}
          env:
            {{- include "outrigger.env" $ | nindent 12 }}
            - name: OUTRIGGER_STORE
              value: {{ include "outrigger.store" $ }}
            - {name: OUTRIGGER_DATA_DIR, value: /tmp/outrigger}
            # Kubernetes sets it to a URL in a namespace that has a Service named `app`.
            - {name: APP_PORT, value: ""}
            {{- range $app.sidecarEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: dapr-health, containerPort: 3501}
            - {name: dapr-metrics, containerPort: 9090}
          {{- with $app.sidecarResources }}
          resources: {{ toJson . }}
          {{- end }}
          {{- include "outrigger.probes" (dict "start" 180 "unready" 5) | nindent 10 }}
          securityContext:
            readOnlyRootFilesystem: true
            {{- include "outrigger.securityContext" $ | nindent 12 }}
          volumeMounts:
            - {name: outrigger-scratch, mountPath: /tmp}
            - {name: outrigger-resources, mountPath: /etc/outrigger/resources}
      volumes:
        - {name: outrigger-scratch, emptyDir: {}}
        - {name: outrigger-resources, configMap: {name: outrigger-resources, optional: true}}
{{- end }}
