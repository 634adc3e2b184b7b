//! The engine's monotonic time: the wall clock, but never earlier than a commit's time stamp or a time that a reader saw,
//! even after the wall clock went back.
//!
//! Time usually advances in the committer: expired keys are removed with a revision of their own (a *time step*). A
//! reader that finds a key due asks the committer for such a step. If the committer is stalled by the disk, the reader
//! advances time alone and hides the expired keys ([`Time::pass`]); the committer follows with its next batch. That
//! order of events is correct unless a commit in progress depends on a key that expires in between: the commit saw the
//! key and is not visible yet, so a reader must not see the key expired before it sees the commit. The committer
//! records for each batch how far time may advance ([`Time::decide`]).
//!
//! Late expiries are not in memory ([`crate::expiry_lookup`]). Time stops before the first of them, for the committer
//! and readers. Lifetimes are still counted from the world's time: otherwise they would be over as soon as time
//! advances again.

use outrigger_kernel::{Wall, World};
use outrigger_keyspace::clock::SteadyClock;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::sync::watch;

pub(crate) struct Time {
    clock: SteadyClock,
    reached: Mutex<TimeState>,
    /// Notified when time may advance further than before.
    raised: watch::Sender<()>,
    /// Whether a reader has timed out waiting for a time step since the last batch became visible.
    stalled: AtomicBool,
}

struct TimeState {
    /// The latest time at which a commit was sequenced or a reader has read.
    time: Wall,
    /// The latest time at which a reader has read without waiting for the committer.
    shown: Wall,
    /// For every batch that is not visible yet, the oldest first: the first expiry that one of its commits depends on.
    valid_until: VecDeque<Option<Wall>>,
    /// Time does not advance past this instant.
    ceiling: Wall,
}

/// The last instant before `horizon`.
fn before(horizon: Option<Wall>) -> Wall {
    horizon.map_or(Wall(u64::MAX), |horizon| Wall(horizon.0.saturating_sub(1)))
}

impl Time {
    pub(crate) fn new(time: Wall) -> Self {
        let valid_until = VecDeque::new();
        let ceiling = before(None);
        let reached = Mutex::new(TimeState { time, shown: time, valid_until, ceiling });
        let raised = watch::channel(()).0;
        let stalled = AtomicBool::new(false);
        Self { clock: SteadyClock::from(time), reached, raised, stalled }
    }

    /// The world's time, adjusted so that it never goes back.
    pub(crate) fn wall(&self, world: &dyn World) -> Wall {
        self.clock.now(world)
    }

    /// The latest time that a reader has seen. Commits sequenced at a later time may not be visible yet.
    pub(crate) fn shown(&self) -> Wall {
        self.reached.lock().shown
    }

    /// The time to count a lifetime from, given that the clock says [`wall`](Time::wall).
    pub(crate) fn now(&self, wall: Wall) -> Wall {
        wall.max(self.reached.lock().time)
    }

    /// How far towards `wall` time can advance now.
    pub(crate) fn reachable(&self, wall: Wall) -> Wall {
        let reached = self.reached.lock();
        wall.min(reached.ceiling).max(reached.time)
    }

    /// Whether time cannot reach `wall` until more expiries have been looked up.
    pub(crate) fn is_held(&self, wall: Wall) -> bool {
        self.unless_held(wall).is_none()
    }

    /// The [reachable](Time::reachable) time, unless time [is held](Time::is_held). Takes the lock once for both.
    pub(crate) fn unless_held(&self, wall: Wall) -> Option<Wall> {
        let reached = self.reached.lock();
        Some(wall.max(reached.time)).filter(|now| *now <= reached.ceiling)
    }

    /// Expiries at `horizon` or later are unknown, so time stops before it.
    pub(crate) fn set_horizon(&self, horizon: Option<Wall>) {
        self.reached.lock().ceiling = before(horizon);
        self.raised.send_replace(());
    }

    /// Notifies when the horizon changes, so that blocked callers check again.
    pub(crate) fn raised(&self) -> watch::Receiver<()> {
        self.raised.subscribe()
    }

    /// Moves the horizon earlier; `false` if time has reached `horizon` already.
    pub(crate) fn lower_horizon(&self, horizon: Wall) -> bool {
        let mut reached = self.reached.lock();
        let is_ahead = reached.time < horizon;
        if is_ahead {
            reached.ceiling = reached.ceiling.min(before(Some(horizon)));
        }
        is_ahead
    }

    /// Registers a new batch, after the batches that are not visible yet.
    pub(crate) fn begin(&self) {
        self.reached.lock().valid_until.push_back(None);
    }

    /// Returns the time at which the next commits of the newest batch are sequenced. `valid_until` returns the first
    /// expiry after that time that those commits depend on.
    pub(crate) fn decide(
        &self,
        wall: Wall,
        valid_until: impl FnOnce(Wall) -> Option<Wall>,
    ) -> Wall {
        let mut reached = self.reached.lock();
        reached.time = reached.time.max(wall.min(reached.ceiling));
        let first_expiry = valid_until(reached.time);
        if let Some(batch) = reached.valid_until.back_mut() {
            *batch = batch.iter().copied().chain(first_expiry).min();
        }
        reached.time
    }

    /// Unregisters the oldest batch, which is now visible or has failed.
    pub(crate) fn end(&self) {
        self.reached.lock().valid_until.pop_front();
        self.stalled.store(false, Ordering::SeqCst);
    }

    /// Advances time to `now` without the committer; `false` if a batch in progress depends on a key that would expire,
    /// or if the expiries up to `now` are unknown. The caller reads the published view afterwards.
    pub(crate) fn pass(&self, now: Wall) -> bool {
        let mut reached = self.reached.lock();
        let is_blocked = reached.valid_until.iter().flatten().any(|until| *until <= now);
        let passes = now <= reached.ceiling && !is_blocked;
        if passes {
            reached.time = reached.time.max(now);
            reached.shown = reached.shown.max(now);
        }
        passes
    }

    /// Records that the committer did not complete a time step in time.
    pub(crate) fn note_stall(&self) {
        self.stalled.store(true, Ordering::SeqCst);
    }

    pub(crate) fn forget_stall(&self) {
        self.stalled.store(false, Ordering::SeqCst);
    }

    /// Whether asking the committer for a step is known to take long.
    pub(crate) fn is_stalled(&self) -> bool {
        self.stalled.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::Time;
    use outrigger_kernel::Wall;

    #[test]
    fn readers_advance_time_up_to_the_first_expiry_a_batch_depends_on() {
        let time = Time::new(Wall(10));
        assert!(time.pass(Wall(20)));
        time.begin();
        // The batch comes after the time that readers have seen, whatever the world's clock says.
        assert_eq!(time.decide(Wall(15), |now| Some(Wall(now.0 + 5))), Wall(20));
        assert!(time.pass(Wall(24)));
        assert!(!time.pass(Wall(25)), "what the batch saw is gone before the batch is seen");
        assert_eq!(time.shown(), Wall(24));
        time.end();
        assert!(time.pass(Wall(25)));
        assert_eq!(time.now(Wall(3)), Wall(25));
        assert_eq!(time.now(Wall(30)), Wall(30));
    }

    #[test]
    fn readers_do_not_see_the_time_of_an_unpublished_batch() {
        let time = Time::new(Wall(10));
        time.begin();
        time.decide(Wall(10), |_| Some(Wall(30)));
        time.begin();
        assert_eq!(time.decide(Wall(40), |_| None), Wall(40));
        // The first batch saw a key that has expired for the second batch, and neither batch is visible.
        assert_eq!(time.shown(), Wall(10));
        assert!(!time.pass(Wall(40)));
        time.end();
        assert!(time.pass(Wall(40)));
        assert_eq!(time.shown(), Wall(40));
    }

    #[test]
    fn time_stops_before_the_horizon() {
        let time = Time::new(Wall(10));
        assert!(time.lower_horizon(Wall(30)));
        assert_eq!(time.reachable(Wall(50)), Wall(29));
        assert_eq!(time.now(Wall(50)), Wall(50), "a lifetime is not over before it begins");
        assert!(time.pass(Wall(29)) && !time.pass(Wall(30)));
        assert_eq!(time.shown(), Wall(29));
        time.begin();
        assert_eq!(time.decide(Wall(50), |_| None), Wall(29));

        time.end();
        assert!(!time.lower_horizon(Wall(29)), "a reader may have seen that");
        let raised = time.raised();
        assert!(!raised.has_changed().unwrap());
        time.set_horizon(Some(Wall(40)));
        assert!(raised.has_changed().unwrap(), "blocked callers are notified");
        assert_eq!(time.reachable(Wall(50)), Wall(39));
        assert!(time.is_held(Wall(40)) && !time.is_held(Wall(39)));
        assert_eq!(time.unless_held(Wall(39)), Some(time.reachable(Wall(39))));
        assert_eq!(time.unless_held(Wall(5)), Some(time.reachable(Wall(5))));
        time.set_horizon(None);
        assert!(!time.is_held(Wall(u64::MAX)));
        assert_eq!(time.reachable(Wall(50)), Wall(50));
    }

    #[test]
    fn every_batch_in_progress_holds_time_until_it_is_visible() {
        let time = Time::new(Wall(10));
        time.begin();
        time.decide(Wall(10), |_| Some(Wall(30)));
        time.begin();
        time.decide(Wall(10), |_| Some(Wall(20)));
        time.decide(Wall(10), |_| None);
        assert!(!time.pass(Wall(20)));
        time.end();
        assert!(!time.pass(Wall(20)), "the second one still rests on it");
        time.end();
        assert!(time.pass(Wall(40)));
    }
}
