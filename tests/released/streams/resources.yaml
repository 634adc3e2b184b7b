apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec: {type: pubsub.outrigger, version: v1, metadata: [{name: streams, value: accounts}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec: {type: state.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: cached}
spec:
  type: state.cached
  version: v1
  metadata: [{name: store, value: statestore}, {name: writes, value: back}, {name: flushInterval, value: 10s}]
