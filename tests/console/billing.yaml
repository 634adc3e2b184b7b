# The workflows of the app billing: tags, a pause on errors, a queue, a schedule, and a saga that needs an operator.
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: invoice}
scopes: [billing]
spec:
  tags: {customer: "${input.customer}"}
---
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: dunning}
scopes: [billing]
spec:
  onError: pause
---
apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: audit}
scopes: [billing]
spec:
  flow: {key: "${input.customer}", concurrency: 1}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: report}
scopes: [billing]
spec:
  triggers:
    - {schedule: "CRON_TZ=UTC 0 3 29 2 *", overlap: queue}
  steps:
    - {name: build, wait: {for: 24h}}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: collect}
scopes: [billing]
spec:
  steps:
    - {name: book, call: {app: billing, path: /book}, pivot: true}
    - {name: charge, call: {app: billing, path: /charge}, retry: {attempts: 1}}
  output: ${steps.charge}
