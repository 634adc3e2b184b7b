{{- $labels := include "outrigger.labels" . -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  clusterIP: None
  # Nodes have to find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{ $labels }}
  ports:
    - {name: peer, port: 50002}
    - {name: metrics, port: 9090}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ $labels }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ $labels }}
spec:
  serviceName: {{ .Release.Name }}
  replicas: {{ .Values.replicas }}
  # The first node founds the cluster only once all others answer.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{ $labels }}
  template:
    metadata:
      labels: {{ $labels }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise each mount makes the private keys readable for the group.
        fsGroupChangePolicy: OnRootMismatch
      {{- range $key, $value := pick .Values "imagePullSecrets" "nodeSelector" "tolerations" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ $labels }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
            - weight: 100
              podAffinityTerm:
                topologyKey: {{ . }}
                labelSelector:
                  matchLabels: {{ $labels }}
            {{- end }}
      containers:
        - name: outrigger
          image: {{ include "outrigger.image" . }}
          args:
            - run
            - --app-id=outrigger
            - --cluster=$(POD_NAME).{{ .Release.Name }}.$(NAMESPACE).svc:50002
            - --join={{ include "outrigger.addresses" . }}
            - --peer-listen-address=$(POD_IP)
            - --dapr-public-port=3501
            - --dapr-public-listen-address=$(POD_IP)
            - --metrics-listen-address=$(POD_IP)
            - --console-port=3580
            - --log-format=json
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            {{- include "outrigger.env" . | nindent 12 }}
            - {name: OUTRIGGER_DATA_DIR, value: /var/lib/outrigger/data}
          ports:
            - {name: peer, containerPort: 50002}
            - {name: health, containerPort: 3501}
            - {name: metrics, containerPort: 9090}
          # The first start includes copying the data from the leader.
          {{- include "outrigger.probes" 1800 | nindent 10 }}
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            readOnlyRootFilesystem: true
            {{- include "outrigger.securityContext" . | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/outrigger}
            - {name: scratch, mountPath: /tmp}
      volumes:
        - {name: scratch, emptyDir: {}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
