apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: bad}
spec:
  policies:
    bulkheads:
      a: {shards: {by: caller}}
      b: {maxConcurrent: 4, shards: {by: {header: x}}}
      c: {maxConcurrent: 100, shards: {count: 4, perKey: 5}}
    rateLimits:
      a: {calls: 1, by: callers}
      b: {calls: 1, by: {}}
      c: {calls: 1, by: {heeder: x-tenant}}
      d: {calls: 10, by: route, shared: true, algorithm: slidingWindow, burst: 5}
      e: {calls: 10, algorithm: gcar, maxKeys: 5}
      f: {calls: 10, by: [caller]}
#= 7:19 error OUTR-0116 spec.policies.bulkheads.a.shards needs maxConcurrent: only a fixed limit can be divided into shards -> Use one of the values that the message names.
#= 8:26 error OUTR-0116 spec.policies.bulkheads.b.maxConcurrent is 4, which is less than one for each of the 16 shards -> Use one of the values that the message names.
#= 9:39 error OUTR-0115 spec.policies.bulkheads.c.shards.by is missing -> Add the field.
#= 9:58 error OUTR-0116 spec.policies.bulkheads.c.shards.perKey is more than spec.policies.bulkheads.c.shards.count -> Use one of the values that the message names.
#= 11:25 error OUTR-0116 spec.policies.rateLimits.a.by must be caller or route, not "callers" -> Did you mean caller?
#= 12:25 error OUTR-0115 spec.policies.rateLimits.b.by.caller, route or header is missing -> Add the field.
#= 13:25 error OUTR-0115 spec.policies.rateLimits.c.by.caller, route or header is missing -> Add the field.
#= 13:26 error OUTR-0146 spec.policies.rateLimits.c.by.heeder is not known, and would restrict nothing -> Did you mean header?
#= 14:26 error OUTR-0116 spec.policies.rateLimits.d.by cannot be combined with spec.policies.rateLimits.d.shared: a shared limit is one limit for all calls -> Use one of the values that the message names.
#= 14:58 error OUTR-0116 spec.policies.rateLimits.d.algorithm cannot be combined with spec.policies.rateLimits.d.shared: a shared limit always uses a token bucket -> Use one of the values that the message names.
#= 14:80 note OUTR-0135 spec.policies.rateLimits.d.burst has no effect: a sliding window has no burst -> Remove it.
#= 15:33 error OUTR-0116 spec.policies.rateLimits.e.algorithm must be gcra, tokenBucket or slidingWindow, not "gcar" -> Did you mean gcra?
#= 15:48 note OUTR-0135 spec.policies.rateLimits.e.maxKeys has no effect: without `by`, all calls share one limit -> Remove it.
#= 16:26 error OUTR-0114 spec.policies.rateLimits.f.by needs a mapping, not a list -> Write a value of the type that the message names.
