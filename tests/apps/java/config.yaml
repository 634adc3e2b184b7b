apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: pay}
spec:
  idempotency: {required: true, onInterruption: repeat}
