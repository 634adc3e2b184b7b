//! The hybrid clock of a process: one for all of its threads, without a lock.
//!
//! Every record, event, call and response that leaves a process carries a stamp of this clock, and the clock observes
//! every incoming stamp. So an event that happened before another has the smaller stamp, on whichever machine.

use super::{HybridClock, HybridStamp, TooFarAhead};
use crate::Wall;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How far a stamp of another machine may be ahead of the local clock. Machines that use a time service differ by a few
/// milliseconds.
pub const SKEW_ALLOWED: Duration = Duration::from_millis(500);

/// A [`HybridClock`] that many threads share.
#[derive(Debug, Default)]
pub struct SharedClock {
    last: AtomicU64,
    refused: AtomicU64,
}

impl SharedClock {
    /// A clock that has issued no stamp.
    #[must_use]
    pub const fn new() -> Self {
        Self { last: AtomicU64::new(0), refused: AtomicU64::new(0) }
    }

    /// Issues the stamp of a local event; later than all stamps issued or observed before.
    pub fn tick(&self, wall: Wall) -> HybridStamp {
        let next = |last| HybridClock::after(HybridStamp::from_bits(last)).tick(wall).to_bits();
        let mut last = self.last.load(Relaxed);
        loop {
            let stamp = next(last);
            match self.last.compare_exchange_weak(last, stamp, Relaxed, Relaxed) {
                Ok(_) => return HybridStamp::from_bits(stamp),
                Err(other) => last = other,
            }
        }
    }

    /// Observes a received stamp: all stamps issued from now on are later.
    ///
    /// # Errors
    /// [`TooFarAhead`] if `other` is ahead of `wall` by more than [`SKEW_ALLOWED`]. The stamp is counted and ignored.
    pub fn observe(&self, other: HybridStamp, wall: Wall) -> Result<(), TooFarAhead> {
        // The common case writes nothing, so that readers do not contend for one cache line.
        if other.to_bits() <= self.last.load(Relaxed) {
            return Ok(());
        }
        let ahead = other.wall().since(wall);
        if ahead > SKEW_ALLOWED {
            self.refused.fetch_add(1, Relaxed);
            return Err(TooFarAhead { ahead, allowed: SKEW_ALLOWED });
        }
        self.last.fetch_max(other.to_bits(), Relaxed);
        Ok(())
    }

    /// The latest stamp issued or observed.
    #[must_use]
    pub fn last(&self) -> HybridStamp {
        HybridStamp::from_bits(self.last.load(Relaxed))
    }

    /// How many received stamps were ignored because they were too far ahead.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::{SKEW_ALLOWED, SharedClock};
    use crate::{Wall, logical::HybridStamp};
    use std::{collections::BTreeSet, thread};

    #[test]
    fn threads_never_get_one_stamp_twice() {
        let clock = SharedClock::new();
        let stamps = || (0..10_000).map(|_| clock.tick(Wall(7))).collect::<Vec<_>>();
        let all: Vec<Vec<HybridStamp>> = thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(stamps)).collect();
            threads.into_iter().map(|thread| thread.join().unwrap()).collect()
        });
        assert!(all.iter().all(|stamps| stamps.is_sorted()));
        let distinct: BTreeSet<_> = all.into_iter().flatten().collect();
        assert_eq!(distinct.len(), 40_000);
    }

    #[test]
    fn an_observed_stamp_is_earlier_than_the_next_stamp() {
        let ours = SharedClock::new();
        let theirs = SharedClock::new();
        let received = theirs.tick(Wall(1_400));
        ours.observe(received, Wall(1_000)).unwrap();
        assert!(ours.tick(Wall(1_001)) > received);
        // A broken clock does not advance other clocks.
        let too_far_ahead = HybridStamp::first_of(Wall(1_001).plus(SKEW_ALLOWED + SKEW_ALLOWED));
        assert!(ours.observe(too_far_ahead, Wall(1_001)).is_err());
        assert_eq!(ours.refused(), 1);
        assert!(ours.tick(Wall(1_002)) < too_far_ahead);
    }
}
