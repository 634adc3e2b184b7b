apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: carts}
spec:
  type: state.replicated
  version: v1
  metadata:
    - {name: site, value: eu}
    - {name: peers, value: us}
    - {name: listen, value: "127.0.0.1:6131"}
    - {name: secret, value: only for this example}
    - {name: conflicts, value: siblings}
