apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: my-app}
spec:
  # A request that a crash has interrupted runs again. HandleOnce makes that safe.
  idempotency: {onInterruption: repeat}
