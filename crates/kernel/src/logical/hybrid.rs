//! Hybrid logical clocks (S. Kulkarni et al., "Logical Physical Clocks and Consistent Snapshots in Globally Distributed
//! Databases", 2014): Lamport's guarantee in a stamp that stays close to the time of day.
//!
//! A stamp has 64 bits: milliseconds since 1970 in the high bits, and a counter in the low 16. While the wall clock
//! advances, the counter starts at 0; if the wall clock stands still or is set back, or a peer is ahead, the counter
//! grows instead. After 65,535 events in one millisecond the clock runs a millisecond ahead of the wall clock.
//!
//! **Skew.** A stamp from another node that is further ahead than the allowed skew is rejected, so one broken clock
//! cannot move all others into the future. The rejection shows the receiver that one of the two clocks is wrong.
//!
//! **Restart.** If the wall clock is set back while the process is down, stamps could repeat. A program that needs
//! unique stamps therefore persists an upper bound ([`HybridClock::bound`]) before it uses them, and starts after that
//! bound the next time ([`HybridClock::after`]).

use crate::Wall;
use std::{fmt, time::Duration};

/// How many bits of a stamp are its counter.
const COUNTER_BITS: u32 = 16;
/// The latest time a stamp can have: the year 10889.
const MILLIS_MAX: u64 = u64::MAX >> COUNTER_BITS;

/// When an event happened, by a hybrid clock. Later is larger.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HybridStamp(u64);

impl HybridStamp {
    /// The first stamp of a millisecond. Times beyond the year 10889 saturate.
    #[must_use]
    pub fn first_of(wall: Wall) -> Self {
        Self(wall.0.min(MILLIS_MAX) << COUNTER_BITS)
    }

    /// The inverse of [`Self::to_bits`].
    #[must_use]
    pub fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The stamp as a number. The order is preserved, also as a big-endian key.
    #[must_use]
    pub fn to_bits(self) -> u64 {
        self.0
    }

    /// The wall-clock part; ahead of the true time by at most the allowed skew.
    #[must_use]
    pub fn wall(self) -> Wall {
        Wall(self.0 >> COUNTER_BITS)
    }

    /// The index of the event within its millisecond, from 0.
    #[must_use]
    pub fn counter(self) -> u16 {
        (self.0 & u64::from(u16::MAX)) as u16
    }
}

impl fmt::Debug for HybridStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}ms+{}", self.wall().0, self.counter())
    }
}

impl fmt::Display for HybridStamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A received stamp is further in the future than the allowed skew.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a stamp is {ahead:?} ahead of the clock here and {allowed:?} is allowed; one of the two machines has the wrong time"
)]
pub struct TooFarAhead {
    /// How far the stamp is ahead of the local wall clock.
    pub ahead: Duration,
    /// The allowed skew.
    pub allowed: Duration,
}

/// The hybrid clock of one node. The caller passes in the wall-clock time; no system clock is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HybridClock {
    last: HybridStamp,
}

impl HybridClock {
    /// A clock that has issued no stamp.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// A clock whose first stamp is later than `stamp`.
    #[must_use]
    pub fn after(stamp: HybridStamp) -> Self {
        Self { last: stamp }
    }

    /// The latest stamp issued or observed.
    #[must_use]
    pub fn last(&self) -> HybridStamp {
        self.last
    }

    /// Issues the stamp of a local event, such as sending a message. It is later than all earlier stamps.
    pub fn tick(&mut self, wall: Wall) -> HybridStamp {
        let next = HybridStamp(self.last.0.saturating_add(1));
        self.last = next.max(HybridStamp::first_of(wall));
        self.last
    }

    /// Observes the received stamp `other`, and returns a stamp later than both `other` and the last stamp.
    ///
    /// # Errors
    /// [`TooFarAhead`] if `other` is ahead of `wall` by more than `allowed`. The clock is unchanged then.
    pub fn observe(
        &mut self,
        other: HybridStamp,
        wall: Wall,
        allowed: Duration,
    ) -> Result<HybridStamp, TooFarAhead> {
        let ahead = other.wall().since(wall);
        if ahead > allowed {
            return Err(TooFarAhead { ahead, allowed });
        }
        self.last = self.last.max(other);
        Ok(self.tick(wall))
    }

    /// How far this clock is ahead of `wall`, because of an observed stamp, a wall clock that was set back, or an
    /// overflow of the counter.
    #[must_use]
    pub fn ahead_of(&self, wall: Wall) -> Duration {
        self.last.wall().since(wall)
    }

    /// An upper bound of all stamps that will be issued within `ahead` of `wall`. Persist it before using those stamps.
    #[must_use]
    pub fn bound(&self, wall: Wall, ahead: Duration) -> HybridStamp {
        let reserved = HybridStamp::first_of(wall.plus(ahead));
        reserved.max(HybridStamp::first_of(self.last.wall().plus(ahead)))
    }
}
