apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
scopes: [shop]
spec:
  deadline: 1m
  onDeadline: compensate
  steps:
    - name: reserve
      call: {app: stock, path: /reserve}
      compensate:
        call: {app: stock, path: /release}
    - name: charge
      call: {app: pay, path: /charge}
      compensate:
        call: {app: pay, path: /refund}
