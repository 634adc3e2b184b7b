apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: good}
scopes: [shop]
spec:
  policies:
    timeouts: {general: 5s, bare: 250, long: PT1M}
    retries:
      steady: {policy: constant, duration: 2s, maxRetries: 10}
      growing:
        policy: exponential
        maxInterval: 15s
        maxRetries: -1
        matching: {httpStatusCodes: "429,500-599", gRPCStatusCodes: "1,4-6, 14"}
      DaprBuiltInServiceRetries: {maxRetries: 4}
    circuitBreakers:
      simple: {maxRequests: 2, interval: 8s, timeout: 45s, trip: consecutiveFailures > 8}
      plain: {}
  targets:
    apps:
      cart: {timeout: general, retry: growing, circuitBreaker: simple, circuitBreakerCacheSize: 50}
    actors:
      Ship: {retry: steady, circuitBreakerScope: both}
    components:
      bus:
        outbound: {retry: steady}
        inbound: {retry: growing, timeout: long}
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: bad}
spec:
  policies:
    timeouts: {a: soon, b: [1], c: -5s}
    retries:
      a: {policy: quadratic, duration: 5 s, maxRetries: -2}
      b: {policy: exponential, duration: 5s, maxIntervall: 1s}
      c: {matching: {httpStatusCodes: "500-400", gRPCStatusCodes: "17"}}
      d: {matching: {httpStatusCodes: "5xx"}}
    circuitBreakers:
      a: {maxRequests: many, timeout: 1y}
  targets:
    apps: [cart]
    actors: {Ship: {circuitBreakerScope: all, circuitBreakerCacheSize: 0}}
    components: {bus: {output: {retry: a}}}
    queues: {}
#= 1:1 Resiliency good
#= 7:35 warning OUTR-0149 spec.policies.timeouts.bare: 250 has no unit and counts as 250ms -> Write 250ms, or 250s if seconds are meant.
#= 34:19 error OUTR-0117 spec.policies.timeouts.a: "soon" is not a duration: a number is expected where there is none -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
#= 34:28 error OUTR-0114 spec.policies.timeouts.b needs a duration, not a list -> Write a value of the type that the message names.
#= 34:36 error OUTR-0117 spec.policies.timeouts.c: "-5s" is not a duration: it is negative -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
#= 36:19 error OUTR-0116 spec.policies.retries.a.policy must be constant or exponential, not "quadratic" -> Use one of the values that the message names.
#= 36:57 error OUTR-0116 spec.policies.retries.a.maxRetries must be between -1 and 2147483647, not -2 -> Use one of the values that the message names.
#= 37:42 note OUTR-0135 spec.policies.retries.b.duration has no effect: the policy is exponential -> Remove it.
#= 37:46 warning OUTR-0113 spec.policies.retries.b.maxIntervall is not known and has no effect -> Did you mean maxInterval?
#= 38:39 error OUTR-0133 spec.policies.retries.c.matching.httpStatusCodes: "500-400" is not a code or range between 100 and 599 -> Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16).
#= 38:67 error OUTR-0133 spec.policies.retries.c.matching.gRPCStatusCodes: "17" is not a code or range between 0 and 16 -> Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16).
#= 39:39 error OUTR-0133 spec.policies.retries.d.matching.httpStatusCodes: "5xx" is not a code or range between 100 and 599 -> Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16).
#= 41:24 error OUTR-0114 spec.policies.circuitBreakers.a.maxRequests needs a whole number, not "many" -> Write a value of the type that the message names.
#= 41:39 error OUTR-0117 spec.policies.circuitBreakers.a.timeout: "1y" is not a duration: the unit is not one of d, h, m, s, ms, us, ns -> Write a number and a unit, such as 500ms, 5s or 1h30m, or the ISO form, such as PT5S.
#= 43:11 error OUTR-0114 spec.targets.apps needs a mapping, not a list -> Write a value of the type that the message names.
#= 44:42 error OUTR-0116 spec.targets.actors.Ship.circuitBreakerScope must be type, id or both, not "all" -> Use one of the values that the message names.
#= 44:72 error OUTR-0116 spec.targets.actors.Ship.circuitBreakerCacheSize must be between 1 and 1000000, not 0 -> Use one of the values that the message names.
#= 45:24 warning OUTR-0113 spec.targets.components.bus.output is not known and has no effect -> Correct the name, or remove the field.
#= 46:5 warning OUTR-0113 spec.targets.queues is not known and has no effect -> Correct the name, or remove the field.
