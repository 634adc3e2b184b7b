//! Client-side adaptive throttling: when the server refuses most calls for overload, most are not even sent.
//!
//! A refusal is cheap for the server, but not free. At ten times its capacity a server that spends a twentieth of a
//! call on each refusal has a little over half of its capacity left for work. So every caller computes, over two
//! minutes,
//!
//! ```text
//!   p = (calls - K * accepted) / (calls + 1)         refused here with this probability, at most 90 %
//! ```
//!
//! With K = 2 nothing happens until half of the calls are refused, and the server then sees about twice what it
//! accepts: enough to notice when it has recovered.
//!
//! The counts are *per criticality*: with one counter for all, a flood of unimportant calls would throttle important
//! ones. Only refusals for overload count as not accepted (429, 503, `RESOURCE_EXHAUSTED`); other errors count as
//! accepted. A call is counted when it ends or is throttled: counted at their start, the first calls would look
//! refused.
//!
//! A server that sheds load reports the lowest rank it admits ([`crate::Bulkhead::level`]); a caller that receives this
//! level ([`Throttle::record_shed_level`]) sends no calls below it for a second.
//!
//! Sources: "Handling overload" in Site Reliability Engineering (Google), there called adaptive throttling; levels told to
//! callers as in DAGOR.

use crate::{Criticality, Rank, breaker::window::LastTime, rng::unit};
use outrigger_kernel::Mono;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How long a level that the server reported stays valid.
const LEVEL_AGE_MAX: Duration = Duration::from_secs(1);

/// The settings of client-side throttling.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ThrottleSettings {
    /// K: how many calls to send for each accepted call; at least 1. A lower value wastes less of the server's capacity
    /// and notices its recovery later.
    pub multiplier: f64,
    /// The sliding window of the counts.
    pub window: Duration,
    /// The largest share of calls that is throttled; clamped to 0..=1. The other calls probe for recovery.
    pub refused_max: f64,
    /// The minimum number of calls in the window for throttling to begin.
    pub calls_min: u32,
}

impl Default for ThrottleSettings {
    fn default() -> Self {
        Self { multiplier: 2.0, window: Duration::from_secs(120), refused_max: 0.9, calls_min: 10 }
    }
}

/// Why a call is not sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Throttled {
    /// The server refuses most calls of this class for overload.
    #[error("not sent: the target refuses most calls like this one for overload")]
    Overloaded,
    /// The server has said that it sheds calls of this rank.
    #[error("not sent: the target sheds calls of this rank")]
    BelowLevel,
}

/// A client-side throttle for one target.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{Criticality, Rank, Throttle, ThrottleSettings, Throttled};
///
/// let throttle = Throttle::new(ThrottleSettings::default());
/// let crawl = Rank::new(Criticality::Sheddable, 0);
/// for _ in 0..100 {
///     throttle.ended(crawl, false, Mono(0));
/// }
/// // 64 random bits come from the caller.
/// assert_eq!(throttle.admit(crawl, 0, Mono(0)), Err(Throttled::Overloaded));
/// assert_eq!(throttle.admit(crawl, u64::MAX, Mono(0)), Ok(()), "one in ten looks whether it is over");
/// assert_eq!(throttle.admit(Rank::new(Criticality::CriticalPlus, 0), 0, Mono(0)), Ok(()));
/// ```
#[derive(Debug)]
pub struct Throttle {
    settings: ThrottleSettings,
    classes: [LastTime; Criticality::COUNT],
    /// The lowest rank that the server admits; valid until `level_until`.
    level: AtomicU64,
    level_until: AtomicU64,
}

const CALL: u64 = 1;
const ACCEPTED: u64 = 1 << 21;

impl Throttle {
    /// A throttle with no calls counted.
    #[must_use]
    pub fn new(mut settings: ThrottleSettings) -> Self {
        // `max` also turns NaN into the lower bound.
        settings.multiplier = settings.multiplier.max(1.0);
        settings.refused_max = settings.refused_max.max(0.0);
        settings.refused_max = settings.refused_max.min(1.0);
        Self {
            settings,
            classes: [(); Criticality::COUNT].map(|()| LastTime::new(settings.window)),
            level: AtomicU64::new(0),
            level_until: AtomicU64::new(0),
        }
    }

    /// Decides whether a call of this rank is sent, given 64 random bits.
    ///
    /// # Errors
    /// [`Throttled`] if the call is not sent; the caller need not record it.
    pub fn admit(&self, rank: Rank, random: u64, now: Mono) -> Result<(), Throttled> {
        if now.0 < self.level_until.load(Relaxed)
            && (rank.index() as u64) < self.level.load(Relaxed)
        {
            return Err(Throttled::BelowLevel);
        }
        let Some(class) = self.classes.get(rank.criticality().index()) else { return Ok(()) };
        let share = self.share(class, now);
        if share > 0.0 && unit(random) < share {
            class.count(CALL, now);
            return Err(Throttled::Overloaded);
        }
        Ok(())
    }

    /// Records the end of a call that was sent; `accepted` is false for a refusal for overload.
    pub fn ended(&self, rank: Rank, accepted: bool, now: Mono) {
        if let Some(class) = self.classes.get(rank.criticality().index()) {
            class.count(if accepted { CALL | ACCEPTED } else { CALL }, now);
        }
    }

    /// Records the lowest rank that the server reports it admits; 0 for all.
    pub fn record_shed_level(&self, level: u16, now: Mono) {
        self.level.store(level.into(), Relaxed);
        self.level_until.store(now.plus(LEVEL_AGE_MAX).0, Relaxed);
    }

    /// The share of the calls of a criticality that is throttled at `now`.
    #[must_use]
    pub fn refused_share(&self, criticality: Criticality, now: Mono) -> f64 {
        self.classes.get(criticality.index()).map_or(0.0, |class| self.share(class, now))
    }

    #[expect(clippy::cast_precision_loss, reason = "counts of two minutes")]
    fn share(&self, class: &LastTime, now: Mono) -> f64 {
        let sums = class.sums(now);
        // Skip the division in the usual case: too few calls, or all accepted.
        if sums.calls < u64::from(self.settings.calls_min) || sums.calls == sums.failed {
            return 0.0;
        }
        // The window's `failed` counter holds the accepted calls here.
        let calls = sums.calls as f64;
        let accepted = sums.failed as f64;
        let share = (calls - self.settings.multiplier * accepted) / (calls + 1.0);
        share.clamp(0.0, self.settings.refused_max)
    }
}

#[cfg(test)]
mod tests {
    use super::{Throttle, ThrottleSettings, Throttled};
    use crate::{Criticality, Rank, rng::mixed};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    fn at(ms: u64) -> Mono {
        Mono(0).plus(Duration::from_millis(ms))
    }

    /// Offers 1000 calls a second for a while to a server that accepts `accepts` of them; (sent, accepted) a second.
    fn offer(
        throttle: &Throttle,
        rank: Rank,
        from_s: u64,
        seconds: u64,
        accepts: u32,
    ) -> (u32, u32) {
        let mut sent = 0;
        let mut accepted = 0;
        for ms in from_s * 1_000..(from_s + seconds) * 1_000 {
            if throttle.admit(rank, mixed(ms), at(ms)).is_ok() {
                sent += 1;
                let takes =
                    accepted * 1_000 < accepts * u32::try_from(ms - from_s * 1_000 + 1).unwrap();
                accepted += u32::from(takes);
                throttle.ended(rank, takes, at(ms));
            }
        }
        let seconds = u32::try_from(seconds).unwrap();
        (sent / seconds, accepted / seconds)
    }

    #[test]
    fn a_healthy_target_gets_everything() {
        let throttle = Throttle::new(ThrottleSettings::default());
        let rank = Rank::default();
        assert_eq!(offer(&throttle, rank, 0, 60, 1_000), (1_000, 1_000));
        assert_eq!(offer(&throttle, rank, 60, 200, 600), (1_000, 600), "less than half refused");
    }

    #[test]
    fn an_overloaded_target_gets_about_twice_the_calls_it_accepts() {
        let throttle = Throttle::new(ThrottleSettings::default());
        let rank = Rank::default();
        offer(&throttle, rank, 0, 120, 150);
        let (sent, accepted) = offer(&throttle, rank, 120, 120, 150);
        assert!(accepted >= 145, "{accepted}");
        assert!((280..=330).contains(&sent), "{sent}");
        let (sent, _) = offer(&throttle, rank, 240, 120, 50);
        assert!((100..=210).contains(&sent), "one in ten still looks: {sent}");
        offer(&throttle, rank, 360, 240, 1_000);
        assert_eq!(offer(&throttle, rank, 600, 10, 1_000), (1_000, 1_000), "and it recovers");
    }

    #[test]
    fn criticalities_are_throttled_independently() {
        let throttle = Throttle::new(ThrottleSettings::default());
        let crawl = Rank::new(Criticality::Sheddable, 1);
        let page = Rank::new(Criticality::Critical, 1);
        offer(&throttle, crawl, 0, 10, 0);
        assert!((throttle.refused_share(Criticality::Sheddable, at(10_000)) - 0.9).abs() < 1e-9);
        assert_eq!(offer(&throttle, page, 10, 10, 1_000), (1_000, 1_000));
    }

    #[test]
    fn a_reported_level_applies_for_a_second() {
        let throttle = Throttle::new(ThrottleSettings::default());
        let low = Rank::new(Criticality::Critical, 10);
        let high = Rank::new(Criticality::Critical, 90);
        throttle.record_shed_level(u16::try_from(high.index()).unwrap(), at(0));
        assert_eq!(throttle.admit(low, 0, at(999)), Err(Throttled::BelowLevel));
        assert_eq!(throttle.admit(high, 0, at(999)), Ok(()));
        assert_eq!(throttle.admit(low, 0, at(1_000)), Ok(()));
    }
}
