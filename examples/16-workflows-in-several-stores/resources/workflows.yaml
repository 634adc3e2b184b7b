apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: workflows
spec:
  type: workflow.outrigger
  version: v1
  metadata:
    - name: stores.a
      value: postgres://postgres@127.0.0.1:6161/postgres
    - name: stores.b
      value: postgres://postgres@127.0.0.1:6162/postgres
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata:
  name: order
scopes: [shop]
spec:
  steps:
    - name: approve
      wait: {signal: approval}
