//! Hedged requests: a second copy of a call that takes longer than usual.
//!
//! When an attempt has not ended after a delay, a second one goes to another endpoint, and the first to succeed wins;
//! the loser is dropped. The delay is a percentile of the attempts' latency: with a `max_extra` of 5 % the 95th, so in
//! normal times 5 % of the calls get a hedge.
//!
//! ```text
//!   attempt 1  |----------------------------x  dropped
//!              |<-- p95 -->|
//!   attempt 2              |------| answered
//! ```
//!
//! When *everything* gets slower, every call would get a copy, and the copies would make it slower still. So a hedge needs
//! all of these:
//!
//! - the call may be repeated ([`crate::Idempotency`]), and is no hedge itself;
//! - the percentile is known: `warm_up` samples within the window, and not beyond what is tracked;
//! - its own budget has a token: exactly `max_extra` of the calls, without a floor;
//! - the target's common budget has one too ([`crate::Budget`]), and the call has attempts left;
//! - the breaker is closed, and a permit is there at once: a hedge never queues.
//!
//! Without a token there is no hedge, and the first attempt continues. Latency is recorded for responses, timeouts and
//! losers (their time in flight), not for failures: fast failures would lower the percentile.
//!
//! Sources: Dean and Barroso, "The Tail at Scale", 2013; Finagle's `BackupRequestFilter` for percentile and budget.

use crate::{BudgetSettings, Percentiles, TRACKED_MAX};
use outrigger_kernel::Mono;
use std::time::Duration;

/// The settings of hedged requests.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{HedgeSettings, Percentiles};
/// use std::time::Duration;
///
/// let hedge = HedgeSettings::default();
/// let seen = Percentiles::new(Duration::from_secs(10), 5);
/// for ms in 1..=100 {
///     seen.record(Duration::from_millis(ms), Mono(0));
/// }
/// let delay = hedge.delay(&seen, Mono(0)).expect("100 samples are enough");
/// assert!(delay >= Duration::from_millis(95) && delay <= Duration::from_millis(101));
/// ```
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HedgeSettings {
    /// The maximum extra load, as a share of the calls; clamped to 0.001..=0.5.
    pub max_extra: f64,
    /// The shortest delay.
    pub min_delay: Duration,
    /// A fixed delay in place of the percentile. The budget still applies.
    pub fixed_delay: Option<Duration>,
    /// The number of latency samples needed before hedging begins; not used with a fixed delay.
    pub warm_up: u64,
}

impl Default for HedgeSettings {
    fn default() -> Self {
        Self {
            max_extra: 0.05,
            min_delay: Duration::from_millis(1),
            fixed_delay: None,
            warm_up: 100,
        }
    }
}

impl HedgeSettings {
    fn extra(&self) -> f64 {
        if self.max_extra.is_nan() { 0.05 } else { self.max_extra.clamp(0.001, 0.5) }
    }

    /// The delay after which an attempt gets a hedge; `None` while the percentile is unknown.
    #[must_use]
    pub fn delay(&self, seen: &Percentiles, now: Mono) -> Option<Duration> {
        if let Some(fixed) = self.fixed_delay {
            return Some(fixed.max(self.min_delay));
        }
        if seen.count(now) < self.warm_up.max(1) {
            return None;
        }
        let usual = seen.percentile(1.0 - self.extra(), now)?;
        (usual < TRACKED_MAX).then(|| usual.max(self.min_delay))
    }

    /// The settings of the hedges' own budget.
    #[must_use]
    pub fn budget(&self) -> BudgetSettings {
        BudgetSettings {
            share: self.extra(),
            floor_per_second: 0,
            // The common budget bounds the hedges in flight.
            concurrent_share: 1.0,
            concurrent_floor: u32::MAX,
            ..BudgetSettings::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::HedgeSettings;
    use crate::{Percentiles, TRACKED_MAX};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn no_hedge_while_the_percentile_is_unknown() {
        let hedge = HedgeSettings::default();
        let now = Mono(0);
        let seen = Percentiles::new(Duration::from_secs(10), 5);
        for sample in 0..99 {
            assert_eq!(hedge.delay(&seen, now), None, "{sample}");
            seen.record(Duration::from_micros(3), now);
        }
        seen.record(Duration::from_micros(3), now);
        assert_eq!(hedge.delay(&seen, now), Some(hedge.min_delay));

        // Latencies beyond the tracked range.
        for _ in 0..900 {
            seen.record(TRACKED_MAX, now);
        }
        assert_eq!(hedge.delay(&seen, now), None);
        let fixed = Some(Duration::from_millis(20));
        let hedge = HedgeSettings { fixed_delay: fixed, ..hedge };
        assert_eq!(hedge.delay(&seen, now), fixed);
    }
}
