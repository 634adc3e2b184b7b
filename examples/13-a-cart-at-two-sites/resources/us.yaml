apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: carts}
spec:
  type: state.replicated
  version: v1
  metadata:
    - {name: site, value: us}
    - {name: peers, value: "eu=127.0.0.1:6132"}
    - {name: secret, value: only for this example}
    - {name: conflicts, value: siblings}
