//! Attempt timeouts: fixed, adaptive and progressive.
//!
//! Three timeouts, none of which replaces another:
//!
//! | timeout | bounds | default |
//! |---|---|---|
//! | connect | finding and reaching the target; applied by the code that connects | 1 s |
//! | attempt | one attempt, from admission to the end of its response | 2 s |
//! | overall | the call: queues, attempts, waits | 10 s |
//!
//! **Adaptive.** The attempt timeout can follow measured latency: `factor` times the latency that the share `1 -
//! false_rate` of the attempts stays below, clamped to `min` and `max`. The *false rate* is the accepted share of
//! attempts that time out although they would have succeeded; each is wasted work, and a retry. Until there are
//! `warm_up` samples the fixed timeout applies.
//!
//! **Progressive.** With n attempts to go, one gets at most 1/n of the call's remaining time, so a hanging first
//! attempt cannot use up the time of the others.
//!
//! **No hopeless attempts.** An attempt does not start when less time is left than the median latency: more likely than
//! not it could not finish.
//!
//! Source: Brooker, "Timeouts, retries and backoff with jitter", Amazon Builders' Library (the false rate).

use crate::{Percentiles, TRACKED_MAX};
use outrigger_kernel::Mono;
use std::time::Duration;

/// An attempt timeout that adapts to measured latency.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{AdaptiveTimeout, Percentiles};
/// use std::time::Duration;
///
/// let seen = Percentiles::new(Duration::from_secs(10), 5);
/// let adaptive = AdaptiveTimeout::default();
/// assert_eq!(adaptive.limit(&seen, Mono(0)), None, "nothing known yet");
/// for _ in 0..1_000 {
///     seen.record(Duration::from_millis(40), Mono(0));
/// }
/// let limit = adaptive.limit(&seen, Mono(0)).expect("a thousand samples are enough");
/// assert!(limit >= Duration::from_millis(80) && limit <= Duration::from_millis(86));
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct AdaptiveTimeout {
    /// The accepted share of attempts that time out needlessly; clamped to 0.0001..=0.5.
    pub false_rate: f64,
    /// The timeout as a multiple of the percentile; at least 1.
    pub factor: f64,
    /// The shortest timeout.
    pub min: Duration,
    /// The longest timeout.
    pub max: Duration,
    /// The number of samples needed before the timeout adapts.
    pub warm_up: u64,
}

impl Default for AdaptiveTimeout {
    fn default() -> Self {
        Self {
            false_rate: 0.001,
            factor: 2.0,
            min: Duration::from_millis(5),
            max: Duration::from_secs(2),
            warm_up: 200,
        }
    }
}

impl AdaptiveTimeout {
    /// The timeout; `None` until there are enough samples.
    #[must_use]
    pub fn limit(&self, seen: &Percentiles, now: Mono) -> Option<Duration> {
        if seen.count(now) < self.warm_up.max(1) {
            return None;
        }
        let false_rate =
            if self.false_rate.is_nan() { 0.001 } else { self.false_rate.clamp(0.000_1, 0.5) };
        let usual = seen.percentile(1.0 - false_rate, now)?;
        let factor = if self.factor >= 1.0 { self.factor } else { 1.0 };
        let limit = Duration::try_from_secs_f64(usual.as_secs_f64() * factor);
        let limit = limit.unwrap_or(TRACKED_MAX);
        // Not `clamp`, which panics when the two are configured the wrong way round.
        Some(limit.max(self.min).min(self.max))
    }
}

/// An equal share of `remaining` for each of `left` attempts; all of it if `left` is 0.
///
/// ```
/// use outrigger_resilience::share_of;
/// use std::time::Duration;
/// assert_eq!(share_of(Duration::from_secs(9), 3), Duration::from_secs(3));
/// assert_eq!(share_of(Duration::from_secs(9), 0), Duration::from_secs(9));
/// ```
#[must_use]
#[inline]
pub fn share_of(remaining: Duration, left: u32) -> Duration {
    remaining.checked_div(left).unwrap_or(remaining)
}

#[cfg(test)]
mod tests {
    use super::AdaptiveTimeout;
    use crate::Percentiles;
    use outrigger_kernel::Mono;
    use proptest::prelude::*;
    use std::time::Duration;

    #[test]
    fn the_share_of_needless_timeouts_is_within_the_false_rate() {
        let seen = Percentiles::new(Duration::from_secs(10), 5);
        let adaptive =
            AdaptiveTimeout { false_rate: 0.02, factor: 1.0, ..AdaptiveTimeout::default() };
        for us in 1..=10_000_u64 {
            seen.record(Duration::from_micros(us * 10), Mono(0));
        }
        let limit = adaptive.limit(&seen, Mono(0)).unwrap();
        let given_up = (1..=10_000_u64).filter(|us| Duration::from_micros(us * 10) > limit).count();
        // A percentile is up to 6.25 % too high, and here that covers most of the last two per cent.
        assert!(given_up <= 200, "{given_up}");
        assert!(limit <= Duration::from_millis(105));
    }

    #[test]
    fn recorded_timeouts_let_the_timeout_grow_again() {
        let seen = Percentiles::new(Duration::from_secs(10), 5);
        let adaptive = AdaptiveTimeout { warm_up: 10, ..AdaptiveTimeout::default() };
        for _ in 0..100 {
            seen.record(Duration::from_millis(10), Mono(0));
        }

        let tight = adaptive.limit(&seen, Mono(0)).unwrap();
        // Everything is ten times slower now: attempts time out at the limit, which is recorded as their latency.
        let mut limit = tight;
        for _ in 0..50 {
            seen.record(limit.min(Duration::from_millis(100)), Mono(0));
            limit = adaptive.limit(&seen, Mono(0)).unwrap();
        }
        assert!(limit > Duration::from_millis(100), "{tight:?} -> {limit:?}");
    }

    proptest! {
        #[test]
        fn always_within_its_bounds(
            samples_ms in proptest::collection::vec(0_u64..200_000, 0..50),
            false_rate: f64, factor: f64,
            min_ms in 0_u64..100, more_ms in 0_u64..5_000,
        ) {
            let seen = Percentiles::new(Duration::from_secs(10), 5);
            for ms in &samples_ms {
                seen.record(Duration::from_millis(*ms), Mono(3));
            }
            let min = Duration::from_millis(min_ms);
            let max = Duration::from_millis(min_ms + more_ms);
            let adaptive = AdaptiveTimeout { false_rate, factor, min, max, warm_up: 20 };
            match adaptive.limit(&seen, Mono(3)) {
                None => prop_assert!(samples_ms.len() < 20),
                Some(limit) => prop_assert!(limit >= min && limit <= max),
            }
        }
    }
}
