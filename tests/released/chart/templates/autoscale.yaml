{{- range $id, $app := .Values.apps }}
{{- with $app.autoscale }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: {{ quote $id }}
spec:
  scaleTargetRef: {name: {{ quote $id }}}
  minReplicaCount: {{ dig "min" 1 . }}
  maxReplicaCount: {{ .max }}
  # The app has to subscribe once before events can wait for it.
  initialCooldownPeriod: 300
  triggers:
    - type: metrics-api
      metadata:
        url: http://{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc:9090/scale/{{ $.Release.Namespace }}/{{ $id }}
        valueLocation: backlog
        targetValue: {{ dig "backlog" 100 . | int | quote }}
    # An app that keeps up has no backlog. This keeps its last instance.
    - type: metrics-api
      metadata:
        url: http://{{ $.Release.Name }}.{{ $.Release.Namespace }}.svc:9090/scale/{{ $.Release.Namespace }}/{{ $id }}
        valueLocation: busy
        targetValue: "1"
{{- end }}
{{- end }}
