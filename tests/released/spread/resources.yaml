apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: orders}
spec: {type: state.sharded, version: v1, metadata: [{name: shards, value: "embedded:a, embedded:b"}, {name: pins, value: "7=embedded:a"}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: carts}
spec:
  type: state.replicated
  version: v1
  metadata: [{name: site, value: eu}, {name: peers, value: us}, {name: listen, value: "127.0.0.1:21739"}, {name: secret, value: sixteen characters}]
