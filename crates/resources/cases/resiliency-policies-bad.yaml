apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: bad}
spec:
  policies:
    timeouts:
      a: {attempt: 3s, overall: 2s}
      b: {attempt: 0s, adaptive: {min: 2s, max: 1s, factor: 0.5}, total: 1s}
    retries:
      a: {jitter: some, budget: {percent: 120}}
      b: {policy: exponential, duration: 1s, budget: {share: 1}}
    circuitBreakers:
      a: {trip: requests > 3, window: {calls: 10, time: 1s}}
      b: {window: {}}
    bulkheads:
      a: {maxConcurrent: 0}
      b: {maxConcurrent: 1, adaptive: {min: 9, max: 3}}
    rateLimits:
      a: {period: 1s}
      b: {calls: 10, period: 0s}
      c: {calls: 59, period: 1m, shared: true}
    hedges:
      a: {maxExtraPercent: 80}
    throttles:
      a: {multiplier: much}
    loadBalancers:
      a: {strategy: sticky}
      b: {strategy: sticky, stickyBy: {header: x, cookie: y}}
      c: {strategy: random, stickyBy: {header: "a b"}}
    caches:
      a: {maxBytes: 1, keyHeaders: [ok, "not ok"], coalesce: all}
    fallbacks:
      a: {}
      b: {httpStatusCodes: 404, answer: {status: 100, headers: {x: "a\nb"}}}
      c: {target: x, gRPCSafeMethods: [shop.Cart], gRPCStatusCodes: 99, gRPCAnswer: {status: 5, data: CgA=}}
      d: {flag: a b, gRPCAnswer: {message: no, data: "?"}}
    faults:
      a: {enabled: true, for: 2d}
      b: {for: 25h, delay: {max: 1s}, abort: {httpStatus: 503, reset: true}, bandwidth: {}}
      c: {delay: {min: 2s, max: 1s}, abort: {percent: 1}}
  targets:
    apps: {cart: {inbound: {timeout: a}}}
    actors: {Ship: {bulkhead: a}}
    components:
      store: {outbound: {hedge: a}, inbound: {rateLimit: a}}
#= 7:20 error OUTR-0116 spec.policies.timeouts.a.attempt is more than spec.policies.timeouts.a.overall -> Use one of the values that the message names.
#= 8:20 error OUTR-0116 spec.policies.timeouts.b.attempt must be longer than zero -> Use one of the values that the message names.
#= 8:40 error OUTR-0116 spec.policies.timeouts.b.adaptive.min is more than spec.policies.timeouts.b.adaptive.max -> Use one of the values that the message names.
#= 8:61 error OUTR-0116 spec.policies.timeouts.b.adaptive.factor must be between 1 and 100, not 0.5 -> Use one of the values that the message names.
#= 8:67 warning OUTR-0113 spec.policies.timeouts.b.total is not known and has no effect -> Correct the name, or remove the field.
#= 10:19 error OUTR-0116 spec.policies.retries.a.jitter must be full, equal or decorrelated, not "some" -> Use one of the values that the message names.
#= 10:19 note OUTR-0135 spec.policies.retries.a.jitter has no effect: the policy is constant -> Remove it.
#= 10:43 error OUTR-0116 spec.policies.retries.a.budget.percent must be between 0 and 100, not 120 -> Use one of the values that the message names.
#= 11:42 note OUTR-0135 spec.policies.retries.b.duration has no effect: the policy is exponential -> Remove it.
#= 11:55 warning OUTR-0113 spec.policies.retries.b.budget.share is not known and has no effect -> Correct the name, or remove the field.
#= 13:17 error OUTR-0116 spec.policies.circuitBreakers.a.trip cannot be combined with window and its conditions: the breaker opens on one or the others -> Use one of the values that the message names.
#= 13:57 error OUTR-0116 spec.policies.circuitBreakers.a.window.time cannot be combined with spec.policies.circuitBreakers.a.window.calls: they are alternatives -> Use one of the values that the message names.
#= 14:19 error OUTR-0115 spec.policies.circuitBreakers.b.window.calls or time is missing -> Add the field.
#= 16:26 error OUTR-0116 spec.policies.bulkheads.a.maxConcurrent must be between 1 and 1000000, not 0 -> Use one of the values that the message names.
#= 17:39 error OUTR-0116 spec.policies.bulkheads.b.adaptive cannot be combined with spec.policies.bulkheads.b.maxConcurrent: they are alternatives -> Use one of the values that the message names.
#= 17:45 error OUTR-0116 spec.policies.bulkheads.b.adaptive.min is more than spec.policies.bulkheads.b.adaptive.max -> Use one of the values that the message names.
#= 19:10 error OUTR-0115 spec.policies.rateLimits.a.calls is missing -> Add the field.
#= 20:30 error OUTR-0116 spec.policies.rateLimits.b.period must be longer than zero -> Use one of the values that the message names.
#= 21:42 error OUTR-0116 spec.policies.rateLimits.c.shared needs a limit of at least one call a second -> Use one of the values that the message names.
#= 23:28 error OUTR-0116 spec.policies.hedges.a.maxExtraPercent must be between 0.1 and 50, not 80 -> Use one of the values that the message names.
#= 25:23 error OUTR-0114 spec.policies.throttles.a.multiplier needs a number, not "much" -> Write a value of the type that the message names.
#= 27:10 error OUTR-0115 spec.policies.loadBalancers.a.stickyBy is missing -> Add the field.
#= 28:59 error OUTR-0116 spec.policies.loadBalancers.b.stickyBy.cookie cannot be combined with spec.policies.loadBalancers.b.stickyBy.header: they are alternatives -> Use one of the values that the message names.
#= 29:39 note OUTR-0135 spec.policies.loadBalancers.c.stickyBy has no effect: the strategy is not sticky -> Remove it.
#= 29:48 error OUTR-0116 spec.policies.loadBalancers.c.stickyBy.header: "a b" is not a valid name -> Use one of the values that the message names.
#= 31:21 error OUTR-0116 spec.policies.caches.a.maxBytes must be between 1024 and 1099511627776, not 1 -> Use one of the values that the message names.
#= 31:36 error OUTR-0116 spec.policies.caches.a.keyHeaders: "not ok" cannot be the name of a header -> Use one of the values that the message names.
#= 31:62 error OUTR-0116 spec.policies.caches.a.coalesce must be kept or any, not "all" -> Use one of the values that the message names.
#= 33:10 error OUTR-0115 spec.policies.fallbacks.a.lastGood, target, answer or gRPCAnswer is missing -> Add the field.
#= 34:28 error OUTR-0133 spec.policies.fallbacks.b.httpStatusCodes: "404" is not a code or range between 500 and 599 -> Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16).
#= 34:50 error OUTR-0116 spec.policies.fallbacks.b.answer.status must be between 200 and 599, not 100 -> Use one of the values that the message names.
#= 34:64 error OUTR-0116 spec.policies.fallbacks.b.answer.headers.x is not valid in a header -> Use one of the values that the message names.
#= 35:39 error OUTR-0116 spec.policies.fallbacks.c.gRPCSafeMethods: "shop.Cart" is not a gRPC method; write package.Service/Method, or package.Service/* for all of a service -> Use one of the values that the message names.
#= 35:69 error OUTR-0133 spec.policies.fallbacks.c.gRPCStatusCodes: "99" is not a code or range between 1 and 16 -> Write something like 429,500-599 (HTTP, 100 to 599) or 4,14 (gRPC, 0 to 16).
#= 35:103 error OUTR-0116 spec.policies.fallbacks.c.gRPCAnswer.data cannot be combined with status: a failed gRPC call has no response message -> Use one of the values that the message names.
#= 36:17 error OUTR-0116 spec.policies.fallbacks.d.flag: "a b" cannot be the name of a flag here -> Use one of the values that the message names.
#= 36:34 warning OUTR-0135 spec.policies.fallbacks.d.gRPCAnswer has no effect: no gRPC methods are marked as safe (read-only); name them in gRPCSafeMethods, or say methods: all -> Remove it.
#= 36:44 error OUTR-0116 spec.policies.fallbacks.d.gRPCAnswer.message needs a status: it is the message of an error; a response goes into data -> Use one of the values that the message names.
#= 36:54 error OUTR-0116 spec.policies.fallbacks.d.gRPCAnswer.data must be a message as its service encodes it, in base64 -> Use one of the values that the message names.
#= 38:10 error OUTR-0115 spec.policies.faults.a.delay, abort, drop, corrupt or bandwidth is missing -> Add the field.
#= 38:31 error OUTR-0116 spec.policies.faults.a.for must be a day at most -> Use one of the values that the message names.
#= 39:16 error OUTR-0116 spec.policies.faults.b.for must be a day at most -> Use one of the values that the message names.
#= 39:28 error OUTR-0115 spec.policies.faults.b.delay.min is missing -> Add the field.
#= 39:71 error OUTR-0116 spec.policies.faults.b.abort.reset cannot be combined with spec.policies.faults.b.abort.httpStatus: they are alternatives -> Use one of the values that the message names.
#= 39:89 error OUTR-0115 spec.policies.faults.b.bandwidth.bytesPerSecond is missing -> Add the field.
#= 40:24 error OUTR-0116 spec.policies.faults.c.delay.min is more than spec.policies.faults.c.delay.max -> Use one of the values that the message names.
#= 40:45 error OUTR-0115 spec.policies.faults.c.abort.httpStatus, grpcStatus or reset is missing -> Add the field.
#= 42:29 warning OUTR-0113 spec.targets.apps.cart.inbound.timeout is not known and has no effect -> Correct the name, or remove the field.
#= 43:21 warning OUTR-0113 spec.targets.actors.Ship.bulkhead is not known and has no effect -> Correct the name, or remove the field.
#= 45:26 warning OUTR-0113 spec.targets.components.store.outbound.hedge is not known and has no effect -> Correct the name, or remove the field.
#= 45:47 warning OUTR-0113 spec.targets.components.store.inbound.rateLimit is not known and has no effect -> Correct the name, or remove the field.
