apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec:
  type: state.outrigger
  version: v1
  # The writes of transactions are published here. Receipts must not be.
  metadata:
    - {name: outboxPublishPubsub, value: pubsub}
    - {name: outboxPublishTopic, value: outbox}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: archive}
spec: {type: state.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: lockstore}
spec: {type: lock.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec:
  type: pubsub.outrigger
  version: v1
  metadata:
    - {name: streams, value: ledger}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
scopes: [shop]
spec:
  steps:
    - name: charge
      call: {app: shop, path: /charge}
      compensate:
        call: {app: shop, path: /deposit}
    - name: approve
      wait: {signal: approval}
      timeout: 72h
  output: {left: "${steps.charge.cents}", approval: "${steps.approve}"}
