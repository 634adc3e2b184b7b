apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
spec:
  steps:
    - name: reserve
      call: {app: shop, path: /reserve}
      compensate:
        call: {app: shop, path: /release}
    - name: charge
      call: {app: bank, path: /charges}
      pivot: true
