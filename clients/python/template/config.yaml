apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: my-app}
spec:
  # An interrupted request may reach the app again, since `once` keeps it from committing twice.
  idempotency: {onInterruption: repeat}
