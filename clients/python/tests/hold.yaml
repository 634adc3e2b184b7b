apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: hold}
scopes: [shop]
spec:
  steps:
    - name: hold
      locks: {store: statestore, keys: [seat]}
      wait: {signal: release}
