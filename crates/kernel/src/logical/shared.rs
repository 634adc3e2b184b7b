//! The hybrid clock of a process: one for all of its threads, without a lock.
//!
//! Whatever leaves a process that others may learn from (a record, an event, a call, an answer) carries a stamp of this
//! clock, and whatever comes in is heard of. So what happened before has the smaller stamp, wherever it happened.

use super::{HybridClock, HybridStamp, TooFarAhead};
use crate::{Wall, World};
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How far a stamp of another machine may be ahead of the clock here. Machines that keep their time by a time service are
/// apart by a few milliseconds.
pub const SKEW_ALLOWED: Duration = Duration::from_millis(500);

/// A [`HybridClock`] that many threads ask.
#[derive(Debug, Default)]
pub struct SharedClock {
    last: AtomicU64,
    refused: AtomicU64,
}

impl SharedClock {
    /// A clock that has given no stamp.
    #[must_use]
    pub const fn new() -> Self {
        Self { last: AtomicU64::new(0), refused: AtomicU64::new(0) }
    }

    /// The stamp of something done here; later than every one given or heard of before.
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

    /// Something with this stamp was heard of: all stamps given from now on are later.
    ///
    /// # Errors
    /// [`TooFarAhead`] when it is ahead of `wall` by more than [`SKEW_ALLOWED`]. It is counted, and not believed.
    pub fn hear(&self, other: HybridStamp, wall: Wall) -> Result<(), TooFarAhead> {
        // The common case writes nothing, so that readers do not fight for one piece of memory.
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

    /// The last stamp given or heard of.
    #[must_use]
    pub fn last(&self) -> HybridStamp {
        HybridStamp::from_bits(self.last.load(Relaxed))
    }

    /// How many stamps were too far ahead to be believed.
    #[must_use]
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }
}

/// The stamp of something that `world`'s process does at `wall`: its clock's, or the plain time where it has none.
#[must_use]
pub fn stamp(world: &dyn World, wall: Wall) -> HybridStamp {
    world.hybrid().map_or_else(|| HybridStamp::first_of(wall), |clock| clock.tick(wall))
}

/// `world`'s process has heard of something with this stamp. One too far ahead is counted there and not believed.
pub fn hear(world: &dyn World, stamp: HybridStamp) {
    if let Some(clock) = world.hybrid()
        && stamp > clock.last()
    {
        let _ = clock.hear(stamp, world.wall());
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
    fn what_was_heard_of_is_earlier_than_what_follows() {
        let (ours, theirs) = (SharedClock::new(), SharedClock::new());
        let received = theirs.tick(Wall(1_400));
        ours.hear(received, Wall(1_000)).unwrap();
        assert!(ours.tick(Wall(1_001)) > received);
        // One broken clock takes no other along.
        let lie = HybridStamp::first_of(Wall(1_001).plus(SKEW_ALLOWED + SKEW_ALLOWED));
        assert!(ours.hear(lie, Wall(1_001)).is_err());
        assert_eq!(ours.refused(), 1);
        assert!(ours.tick(Wall(1_002)) < lie);
    }
}
