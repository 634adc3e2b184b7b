//! Wall-clock and monotonic timestamps, as two types that cannot be mixed up.
//!
//! [`Wall`] is the time of day; it may jump. [`Mono`] only moves forward and is used to measure durations. Both are
//! plain numbers, which [`crate::World`] reads from the clocks.

use std::time::Duration;

/// Wall-clock time in milliseconds since 1970-01-01T00:00:00Z. May jump either way between two readings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Wall(pub u64);

impl Wall {
    /// The instant `d` later, saturating.
    #[must_use]
    #[inline]
    pub fn plus(self, d: Duration) -> Self {
        Self(self.0.saturating_add(whole_millis(d)))
    }

    /// The instant `d` earlier, saturating.
    #[must_use]
    pub fn minus(self, d: Duration) -> Self {
        Self(self.0.saturating_sub(whole_millis(d)))
    }

    /// How far it is from `other`, in either direction.
    #[must_use]
    pub fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }

    /// The time since `earlier`; zero if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

/// Monotonic time in nanoseconds since an arbitrary start. Never goes back within one process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mono(pub u64);

impl Mono {
    /// The instant `d` later, saturating.
    #[must_use]
    #[inline]
    pub fn plus(self, d: Duration) -> Self {
        Self(self.0.saturating_add(whole_nanos(d)))
    }

    /// The time since `earlier`; zero if `earlier` is later.
    #[must_use]
    #[inline]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

/// The whole milliseconds of `duration`, saturating.
#[must_use]
#[inline]
pub fn whole_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The whole microseconds of `duration`, saturating.
#[must_use]
#[inline]
pub fn whole_micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

/// The nanoseconds of `duration`, saturating.
#[must_use]
#[inline]
pub fn whole_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
