apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec: {type: state.outrigger, version: v1}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
spec:
  steps:
    - name: reserve
      locks: {store: statestore, keys: ["stock-${saga.id}"]}
      call: {app: shop, path: /reserve}
      compensate:
        call: {app: shop, path: /release}
        retry: {attempts: 1}
    - parallel:
        - {name: approve, wait: {signal: approval}, failsIf: output == false}
        - {name: pause, wait: {for: 1ms}}
    - name: charge
      when: input.cents > 0
      call: {app: shop, path: "/charge/${saga.id}"}
      input: {cents: "${input.cents}"}
      pivot: true
  output: ${steps.reserve}
