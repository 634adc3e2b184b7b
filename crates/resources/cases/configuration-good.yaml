apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: appconfig, namespace: prod}
spec:
  features: [{name: HotReload, enabled: false}]
  api:
    allowed:
    - {name: state, version: v1.0, protocol: http}
    - {name: invoke, version: v1}
    denied: [{name: shutdown, version: v1, protocol: grpc}]
  secrets:
    scopes:
    - storeName: vault
      defaultAccess: deny
      allowedSecrets: [a, b]
  accessControl:
    defaultAction: deny
    trustDomain: shops
    policies:
    - appId: cart
      defaultAction: allow
      trustDomain: public
      namespace: prod
      operations:
      - {name: op1/*, httpVerb: [get, POST], action: deny}
  httpPipeline:
    handlers:
    - name: limit
      type: middleware.http.RateLimit
      selector: {fields: [{field: path, value: /a}]}
  appHttpPipeline: {handlers: []}
  nameResolution: {component: sqlite, version: v1, configuration: {connectionString: /tmp/nr.db, ttl: 10}}
  tracing:
    samplingRate: "0.5"
    stdout: true
    zipkin: {endpointAddress: "http://localhost:9411/api/v2/spans"}
    otel: {endpointAddress: "http://localhost:4317", isSecure: false, protocol: grpc, headers: "a=1,b=x%20y", timeout: 5000}
  metric: {enabled: true, recordErrorCodes: true}
  metrics:
    enabled: false
    http: {increasedCardinality: false, pathMatching: ["/orders/{id}"], excludeVerbs: true}
    latencyDistributionBuckets: [1, 5, 100]
    rules: [{name: m, labels: [{name: method, regex: {orders/: "orders/.+"}}]}]
  mtls: {enabled: true, workloadCertTTL: 24h, allowedClockSkew: 15m, sentryAddress: "s:1", controlPlaneTrustDomain: public, tokenValidators: [{name: jwks, options: {a: b}}]}
  components: {deny: [state.redis/v1, bindings.smtp]}
  logging: {apiLogging: {enabled: true, obfuscateURLs: true, omitHealthChecks: true}}
  wasm: {strictSandbox: true}
  workflow:
    maxConcurrentWorkflowInvocations: 10
    globalMaxConcurrentActivityInvocations: 0
    activityConcurrencyLimits: [{name: SendEmail, maxConcurrent: 5}]
    stateRetentionPolicy: {anyTerminal: 1h, completed: 0s, failed: 1h, terminated: 7d}
    maxConcurrentActivityInvocations: 10
    globalMaxConcurrentWorkflowInvocations: 10
    workflowConcurrencyLimits: [{name: Ship, maxConcurrent: 5}]
    stateStore: flows
  actors: {stateStores: [{name: wallets, actorTypes: [Wallet]}]}
#= 1:1 Configuration appconfig
#= 43:12 warning OUTR-0135 spec.metrics.rules has no effect: labels are not rewritten -> Group paths with http.pathMatching.
#= 44:85 note OUTR-0135 spec.mtls.sentryAddress has no effect: this build has no control plane -> Remove it.
#= 44:117 note OUTR-0135 spec.mtls.controlPlaneTrustDomain has no effect: this build has no control plane -> Remove it.
#= 44:142 note OUTR-0135 spec.mtls.tokenValidators has no effect: this build has no control plane -> Remove it.
#= 47:9 note OUTR-0135 spec.wasm has no effect: this build has no WebAssembly -> Remove it.
#= 56:17 note OUTR-0135 spec.workflow.stateStore has no effect: this build has no workflows in other stores -> Remove it.
#= 57:11 note OUTR-0135 spec.actors has no effect: this build has no state stores for single actor types -> Remove it.
