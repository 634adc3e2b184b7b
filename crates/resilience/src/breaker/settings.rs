//! Circuit breaker settings and their defaults.

use super::Counts;
use std::{fmt, sync::Arc, time::Duration};

/// The default open time.
pub(super) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(60);
/// The longest open time that a target's `Retry-After` can cause.
pub(super) const RETRY_AFTER_MAX: Duration = Duration::from_secs(300);

/// Circuit breaker settings.
#[derive(Clone, Debug, PartialEq)]
pub struct BreakerSettings {
    /// How many calls a half-open breaker admits, and how many of them must succeed for it to close; 0 counts as 1.
    pub max_requests: u32,
    /// The interval after which a closed breaker resets its counts; zero for never. [`Trip::Rates`] has its own window
    /// and ignores this.
    pub interval: Duration,
    /// How long the breaker stays open; zero counts as 60 s.
    pub timeout: Duration,
    /// When a closed breaker opens; checked after each failure and each slow call.
    pub trip: Trip,
    /// The maximum open time. `timeout` doubles each time the breaker reopens before it has been closed for as long as
    /// it was open, and half of it is random, so that many breakers do not probe at once. At or below `timeout` (the
    /// default) the open time neither grows nor varies.
    pub timeout_max: Duration,
    /// For how long after closing only a part of the calls is admitted: 10 % in the first third, 25 % in the second, 50 %
    /// in the last. Zero (the default) for all at once.
    pub ramp: Duration,
}

impl Default for BreakerSettings {
    /// The defaults of sony/gobreaker: one probe, no interval, 60 s, more than 5 failures in a row.
    fn default() -> Self {
        Self {
            max_requests: 1,
            interval: Duration::ZERO,
            timeout: TIMEOUT_DEFAULT,
            trip: Trip::ConsecutiveFailures(5),
            timeout_max: Duration::ZERO,
            ramp: Duration::ZERO,
        }
    }
}

impl BreakerSettings {
    /// The settings to use if compatibility does not matter: the default [`Rates`], three probes, open for 5 s growing
    /// to 300 s, a ramp of 10 s.
    #[must_use]
    pub fn recommended() -> Self {
        Self {
            max_requests: 3,
            interval: Duration::ZERO,
            timeout: Duration::from_secs(5),
            trip: Trip::Rates(Rates::default()),
            timeout_max: Duration::from_secs(300),
            ramp: Duration::from_secs(10),
        }
    }
}

/// When a closed breaker opens.
#[derive(Clone)]
pub enum Trip {
    /// On more than this many failures in a row.
    ConsecutiveFailures(u64),
    /// When the predicate returns true. It runs under the breaker's lock, so it must be fast and must not call the
    /// breaker.
    Custom {
        /// The condition as text; two custom trips with the same text are equal.
        condition: Arc<str>,
        /// The predicate.
        says: Arc<dyn Fn(&Counts) -> bool + Send + Sync>,
    },
    /// On the first of: failures in a row, the share of failures, the share of slow calls, over a sliding window.
    Rates(Rates),
}

impl PartialEq for Trip {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::ConsecutiveFailures(own), Self::ConsecutiveFailures(other)) => own == other,
            (Self::Custom { condition: own, .. }, Self::Custom { condition: other, .. }) => {
                own == other
            }
            (Self::Rates(own), Self::Rates(other)) => own == other,
            _ => false,
        }
    }
}

impl fmt::Debug for Trip {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ConsecutiveFailures(max) => write!(f, "ConsecutiveFailures({max})"),
            Self::Custom { condition, .. } => write!(f, "Custom({condition})"),
            Self::Rates(rates) => rates.fmt(f),
        }
    }
}

/// Conditions over a sliding window. Any one of them opens the breaker; each can be switched off.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Rates {
    /// The sliding window.
    pub window: Window,
    /// The minimum number of calls in the window for the two shares to apply; at least 1.
    pub calls_min: u32,
    /// The share of failures at which the breaker opens; above 1 (or NaN) for never.
    pub failure_share: f64,
    /// The share of slow calls at which the breaker opens; above 1 (or NaN) for never.
    pub slow_share: f64,
    /// The duration from which a call is slow, whatever its outcome; zero disables slow calls.
    /// [`super::Breaker::set_slow_after`] changes it at run time, for instance to three times the usual 99th
    /// percentile.
    pub slow_after: Duration,
    /// The number of consecutive failures at which the breaker opens; 0 for never. Rejections for overload
    /// ([`super::Outcome::Refused`]) neither count here nor reset the count.
    pub consecutive: u32,
}

impl Default for Rates {
    /// 50 % failures or 80 % slower than 2 s of at least 20 calls in 10 s, or 5 failures in a row.
    fn default() -> Self {
        Self {
            window: Window::Time(Duration::from_secs(10)),
            calls_min: 20,
            failure_share: 0.5,
            slow_share: 0.8,
            slow_after: Duration::from_secs(2),
            consecutive: 5,
        }
    }
}

/// The sliding window over which a breaker computes rates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Window {
    /// Exactly the last N calls; clamped to 1..=100 000. One byte of memory each.
    Calls(u32),
    /// The last span of time, in ten buckets: the window covers between 90 % and 100 % of the span.
    Time(Duration),
}
