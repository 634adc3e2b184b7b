apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec:
  type: pubsub.outrigger
  version: v1
  metadata:
    - {name: streams, value: ledger}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec: {type: state.outrigger, version: v1}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: approval}
scopes: [app]
spec:
  steps:
    - {name: approve, wait: {signal: approved}}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: announced}
spec:
  type: state.outrigger
  version: v1
  metadata:
    - {name: outboxPublishPubsub, value: pubsub}
    - {name: outboxPublishTopic, value: outbox}
