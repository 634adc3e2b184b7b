apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: bad}
scopes: [a]
spec:
  feature: []
  features: [{enabled: true}, {name: x, enabled: 2}]
  api:
    allowed:
    - {name: states, version: v2, protocol: tcp}
    - {name: state}
  secrets:
    scopes:
    - {storeName: a, defaultAccess: never}
    - {storeName: a}
  accessControl:
    policies:
    - {appId: a}
    - appId: b
      trustDomain: t
      namespace: n
      operations: [{name: x}, {name: y, action: perhaps}]
  httpPipeline: {handlers: [{name: a}]}
  tracing: {samplingRate: 2, otel: {protocol: udp, headers: "a=1,b"}, zipkin: text}
  metrics: {enabled: sometimes, latencyDistributionBuckets: [5, 1]}
  mtls: {workloadCertTTL: 5}
  workflow: {maxConcurrentWorkflowInvocations: -1, stateRetentionPolicy: {anyTerminal: forever}}
#= 4:1 warning OUTR-0113 scopes is not known and has no effect -> Correct the name, or remove the field.
#= 6:3 warning OUTR-0113 spec.feature is not known and has no effect -> Did you mean features?
#= 7:14 error OUTR-0115 spec.features[0].name is missing -> Add the field.
#= 7:50 error OUTR-0114 spec.features[1].enabled needs true or false, not "2" -> Write a value of the type that the message names.
#= 10:31 error OUTR-0116 spec.api.allowed[0].version must be one of v1, v1alpha1, v1alpha2, v1beta1, not "v2" -> Use one of the values that the message names.
#= 10:45 error OUTR-0116 spec.api.allowed[0].protocol must be http or grpc, not "tcp" -> Use one of the values that the message names.
#= 11:7 error OUTR-0115 spec.api.allowed[1].version is missing -> Add the field.
#= 14:37 error OUTR-0116 spec.secrets.scopes[0].defaultAccess must be allow or deny, not "never" -> Use one of the values that the message names.
#= 15:7 error OUTR-0136 the store "a" has two scopes -> Remove or rename one of them.
#= 18:7 error OUTR-0115 spec.accessControl.policies[0].trustDomain is missing -> Add the field.
#= 18:7 error OUTR-0115 spec.accessControl.policies[0].namespace is missing -> Add the field.
#= 22:20 error OUTR-0115 spec.accessControl.policies[1].operations[0].action is missing -> Add the field.
#= 22:49 error OUTR-0116 spec.accessControl.policies[1].operations[1].action must be allow or deny, not "perhaps" -> Use one of the values that the message names.
#= 23:29 error OUTR-0115 spec.httpPipeline.handlers[0].type is missing -> Add the field.
#= 24:27 error OUTR-0116 spec.tracing.samplingRate must be between 0 and 1 -> Use one of the values that the message names.
#= 24:47 error OUTR-0116 spec.tracing.otel.protocol must be grpc or http, not "udp" -> Use one of the values that the message names.
#= 24:61 error OUTR-0116 spec.tracing.otel.headers has a part without a name -> Write name1=value1,name2=value2.
#= 24:79 error OUTR-0114 spec.tracing.zipkin needs a mapping, not a text -> Write a value of the type that the message names.
#= 25:22 error OUTR-0114 spec.metrics.enabled needs true or false, not "sometimes" -> Write a value of the type that the message names.
#= 25:61 error OUTR-0116 spec.metrics.latencyDistributionBuckets must be ascending numbers above 0 -> Use one of the values that the message names.
#= 26:27 error OUTR-0117 spec.mtls.workloadCertTTL: "5" is not a duration: a number has no unit (d, h, m, s, ms, us, ns) -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
#= 27:48 error OUTR-0116 spec.workflow.maxConcurrentWorkflowInvocations must be between 0 and 2147483647, not -1 -> Use one of the values that the message names.
#= 27:88 error OUTR-0117 spec.workflow.stateRetentionPolicy.anyTerminal: "forever" is not a duration: a number is expected where there is none -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
