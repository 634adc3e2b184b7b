//! Reason labels for policy decisions (why a call was refused, retried or hedged), for metrics and logs.
//!
//! They are static, so reporting one costs nothing, and stable, so they can be counted.

/// No retry: the call may have been executed, and it is not declared idempotent.
pub const RETRY_UNSAFE: &str = "retry.unsafe";
/// No retry: the callee asks for none.
pub const RETRY_REFUSED: &str = "retry.refused";
/// No retry: the call is a hedge of the previous hop.
pub const RETRY_OF_HEDGE: &str = "retry.of_hedge";
/// No retry: the maximum number of attempts is reached.
pub const RETRY_EXHAUSTED: &str = "retry.exhausted";
/// No retry: the retry policy does not match the failure.
pub const RETRY_UNMATCHED: &str = "retry.unmatched";
/// No retry: the budget has no token.
pub const RETRY_BUDGET: &str = "retry.budget_empty";
/// No retry: too many retries and hedges are in flight.
pub const RETRY_BUSY: &str = "retry.budget_busy";
/// No retry: it could not finish before the deadline.
pub const RETRY_TOO_LATE: &str = "retry.too_late";
/// No retry: the breaker would not admit it.
pub const RETRY_BREAKER: &str = "retry.breaker_open";
/// A retry.
pub const RETRY: &str = "retry";
/// A retry that is delayed at the callee's request.
pub const RETRY_PUSHED_BACK: &str = "retry.pushed_back";
/// A hedge was sent.
pub const HEDGE: &str = "hedge";
/// The hedge responded first.
pub const HEDGE_WON: &str = "hedge.won";
/// No hedge: the budget has no token, or too many retries and hedges are in flight.
pub const HEDGE_BUDGET: &str = "hedge.budget_empty";
/// No hedge: breaker, limit or endpoints had no capacity for it.
pub const HEDGE_NO_PLACE: &str = "hedge.no_place";
/// An attempt was cancelled at its own timeout.
pub const ATTEMPT_TIMEOUT: &str = "timeout.attempt";
/// The call was cancelled at its deadline.
pub const DEADLINE: &str = "timeout.overall";
/// No attempt: the time until the deadline is less than the median latency.
pub const HOPELESS: &str = "timeout.hopeless";
/// Not admitted: over the rate limit.
pub const RATE_LIMITED: &str = "rate.limited";
/// Not admitted: the callee rejects too much of this criticality.
pub const THROTTLED: &str = "throttle.rejected";
/// Not admitted: no permit, and no room to wait for one.
pub const BULKHEAD_FULL: &str = "bulkhead.full";
/// Not admitted: the wait for a permit timed out.
pub const BULKHEAD_WAITED: &str = "bulkhead.waited";
/// Not admitted: the call would not have finished before its deadline.
pub const BULKHEAD_TOO_LATE: &str = "bulkhead.too_late";
/// Not admitted: shed under overload in favour of higher ranks.
pub const BULKHEAD_SHED: &str = "bulkhead.shed";
/// Not admitted: the breaker is open.
pub const BREAKER_OPEN: &str = "breaker.open";
/// Not admitted: there is no endpoint.
pub const NO_ENDPOINT: &str = "balance.no_endpoint";
/// Served from the cache.
pub const CACHE_HIT: &str = "cache.hit";
/// Served stale from the cache while the entry is refreshed.
pub const CACHE_STALE: &str = "cache.stale";
/// Served stale from the cache because the target failed.
pub const CACHE_ON_ERROR: &str = "cache.stale_on_error";
/// Not in the cache, so sent to the target.
pub const CACHE_MISS: &str = "cache.miss";
/// The cached response was revalidated.
pub const CACHE_CONFIRMED: &str = "cache.confirmed";
/// A background refresh after a response from the cache.
pub const CACHE_REFRESH: &str = "cache.refresh";
/// The request's method or headers bypass the cache.
pub const CACHE_BYPASS: &str = "cache.bypass";
/// Sent to the target, and the response is not cacheable.
pub const CACHE_UNCACHEABLE: &str = "cache.uncacheable";
/// Joined another caller's equal call.
pub const COALESCED: &str = "coalesce.joined";
/// Did not join another caller's equal call, which has too many waiters.
pub const COALESCE_CROWDED: &str = "coalesce.crowded";
/// Answered with the last good answer.
pub const FALLBACK_LAST_GOOD: &str = "fallback.last_good";
/// Answered by another target.
pub const FALLBACK_ALTERNATE: &str = "fallback.alternate";
/// Answered with a constant.
pub const FALLBACK_ANSWER: &str = "fallback.answer";
/// The call was not made, because the feature flag of its fallback is on.
pub const FALLBACK_FLAGGED: &str = "fallback.flagged";
/// The call failed, and no fallback step was left.
pub const FALLBACK_EXHAUSTED: &str = "fallback.exhausted";
/// An injected delay.
pub const FAULT_DELAY: &str = "fault.delay";
/// An injected abort.
pub const FAULT_ABORT: &str = "fault.abort";
/// An injected drop: the call gets no response.
pub const FAULT_DROP: &str = "fault.drop";
/// An injected corruption of the response.
pub const FAULT_CORRUPT: &str = "fault.corrupt";
/// An injected bandwidth limit.
pub const FAULT_BANDWIDTH: &str = "fault.bandwidth";
