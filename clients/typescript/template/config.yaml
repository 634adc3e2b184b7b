apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata:
  name: my-app
spec:
  # A request that a crash has interrupted may run again, since `once` commits its effect only once.
  idempotency: {onInterruption: repeat}
