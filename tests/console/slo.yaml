apiVersion: outrigger.dev/v1
kind: SLO
metadata: {name: checkout}
spec:
  calls: {app: orders, operation: POST /checkout}
  target: 99.9%
