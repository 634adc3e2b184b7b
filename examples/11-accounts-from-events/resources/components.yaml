apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec:
  type: pubsub.outrigger
  version: v1
  metadata:
    - {name: streams, value: accounts}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: balances}
spec: {type: state.outrigger, version: v1}
---
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: balances}
spec:
  pubsubname: pubsub
  topic: accounts
  routes: {default: /project}
