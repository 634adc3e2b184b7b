apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: shop}
spec:
  idempotency: {onInterruption: repeat}
