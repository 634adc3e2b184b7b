//! A resilience policy as plain data: which parts a call goes through, with which settings. The state of the parts
//! (`state.rs`) outlives a call and is shared by all calls to one target.

use crate::{
    AdaptiveTimeout, Algorithm, Backoff, BreakerSettings, BudgetSettings, BulkheadSettings,
    HedgeSettings, Matching, Quota, Restraint, Retry, ShareHolder, ThrottleSettings,
};
use std::{sync::Arc, time::Duration};

/// The parts that a call goes through; a part that is `None` is left out.
///
/// `timeout`, `retry` and `breaker` alone are a policy as in the resource format: every matching failure is retried,
/// without a budget, even if the call is not idempotent. The other parts make a policy safe to enable everywhere:
/// [`Policy::recommended`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Policy {
    /// The timeout of one attempt. Zero counts as none.
    pub timeout: Option<Duration>,
    /// Retries of failed attempts.
    pub retry: Option<Retry>,
    /// The circuit breaker.
    pub breaker: Option<BreakerSettings>,
    /// The timeout of the whole call, even if the caller's deadline is later.
    pub overall: Option<Duration>,
    /// The connect timeout; applied by the code that connects.
    pub connect: Option<Duration>,
    /// An attempt timeout that adapts to measured latency. `timeout` applies until there are enough samples.
    pub adaptive: Option<AdaptiveTimeout>,
    /// Whether each attempt gets at most an equal share of the remaining time.
    pub progressive: bool,
    /// Restrictions on retries.
    pub restraint: Option<Restraint>,
    /// The budget for retries and hedges.
    pub budget: Option<BudgetSettings>,
    /// Hedged requests for slow attempts.
    pub hedge: Option<HedgeSettings>,
    /// The limit on attempts in flight.
    pub bulkhead: Option<BulkheadSettings>,
    /// The rate limit on calls.
    pub rate: Option<Quota>,
    /// The algorithm of the rate limit.
    pub algorithm: Algorithm,
    /// This node's share of a distributed rate limit, used in place of `rate`.
    pub share: Option<Arc<ShareHolder>>,
    /// Client-side throttling of calls that the target would most likely refuse for overload.
    pub throttle: Option<ThrottleSettings>,
}

impl Policy {
    /// The policy to use where none is configured: every call has a timeout, and retries happen only where they are
    /// safe and within a budget.
    ///
    /// | | |
    /// |---|---|
    /// | overall, attempt, connect | 10 s, 2 s, 1 s |
    /// | retries | 2, full jitter, 50 ms to 5 s, after no answer, 408, 429, 500, 502-504 and their gRPC equivalents |
    /// | restraint | [`Restraint::default`] |
    /// | budget | [`BudgetSettings::default`] |
    /// | breaker | [`BreakerSettings::recommended`] |
    /// | bulkhead | [`BulkheadSettings::default`]: an adaptive limit |
    /// | throttle | [`ThrottleSettings::default`] |
    ///
    /// ```
    /// use outrigger_resilience::Policy;
    /// assert!(Policy::recommended().budget.is_some());
    /// ```
    #[must_use]
    pub fn recommended() -> Self {
        let first = Duration::from_millis(50);
        let max = Duration::from_secs(5);
        Self {
            timeout: Some(Duration::from_secs(2)),
            retry: Some(Retry {
                backoff: Backoff::FullJitter { base: first, max },
                max_retries: Some(2),
                matching: Matching::server_faults(),
            }),
            breaker: Some(BreakerSettings::recommended()),
            overall: Some(Duration::from_secs(10)),
            connect: Some(Duration::from_secs(1)),
            adaptive: None,
            progressive: true,
            restraint: Some(Restraint::default()),
            budget: Some(BudgetSettings::default()),
            hedge: None,
            bulkhead: Some(BulkheadSettings::default()),
            rate: None,
            algorithm: Algorithm::Gcra,
            share: None,
            throttle: Some(ThrottleSettings::default()),
        }
    }

    /// Whether the policy has no effect on a call.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let Self {
            timeout,
            retry,
            breaker,
            overall,
            connect: _,
            adaptive,
            progressive: _,
            restraint: _,
            budget: _,
            hedge,
            bulkhead,
            rate,
            algorithm: _,
            share,
            throttle,
        } = self;
        timeout.is_none()
            && retry.is_none()
            && breaker.is_none()
            && overall.is_none()
            && adaptive.is_none()
            && hedge.is_none()
            && bulkhead.is_none()
            && rate.is_none()
            && share.is_none()
            && throttle.is_none()
    }

    /// Whether the policy needs the latencies of attempts.
    pub(crate) fn measures(&self) -> bool {
        self.adaptive.is_some() || self.hedge.is_some() || self.restraint.is_some()
    }

    /// The timeout of attempts, if there is one.
    #[inline]
    pub(crate) fn fixed_timeout(&self) -> Option<Duration> {
        self.timeout.filter(|timeout| !timeout.is_zero())
    }
}
