//! The store's time, which is the only wall time for anything durable.
//!
//! | who | goes by | with |
//! |---|---|---|
//! | a store on one machine | that machine's clock | [`StepFilter`] |
//! | a cluster | the median of the voters' clocks | [`Reading::median`], [`TrackedClock::steer`] |
//! | a store in PostgreSQL | the database's clock | [`TrackedClock::steer`] |
//! | a process that uses a store | what the store reports | [`TrackedClock::follow`] |
//! | a block | its `World` | [`StoreTime`] |
//!
//! Every engine passes its time through a [`SteadyClock`], which never goes back:
//!
//! ```text
//!   wall clock   10:29  10:30 | set back: 9:30   9:40   9:50 ...          19:30
//!   store        10:29  10:30 |          10:30  10:39  10:48 ... as fast  19:30  together again
//! ```
//!
//! If time stood still until the wall clock has caught up, the lock of a dead holder would be kept for an hour.

mod gate;
mod sources;
mod tracked;

pub use sources::{StepFilter, StoreTime};
pub use tracked::{Reading, STEP_GRACE_PERIOD, STEP_PATIENCE, TrackedClock};

use outrigger_kernel::{Mono, Wall, World};
use parking_lot::Mutex;
use std::{
    panic::RefUnwindSafe,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

#[expect(deprecated, reason = "released programs use them")]
pub use crate::deprecated::Reckoned;

/// A host's clock that is this close to the store's time is used as it is: it has microseconds, and no network delay.
pub const TOLERANCE: Duration = Duration::from_millis(200);

/// A time estimate without the wall clock: a known time plus nine tenths of the monotonic time since. Running slow lets
/// a wall clock that was set back catch up.
#[derive(Clone, Copy, Debug, Default)]
pub struct TimeEstimate {
    time: Wall,
    at: Mono,
}

impl TimeEstimate {
    /// An estimate that starts from `time` at the monotonic instant `at`.
    #[must_use]
    pub fn new(time: Wall, at: Mono) -> Self {
        Self { time, at }
    }

    /// A lower bound of the time at the monotonic instant `now`.
    #[must_use]
    pub fn now(self, now: Mono) -> Wall {
        self.time.plus(now.since(self.at) / 10 * 9)
    }
}

/// The clock of a store. See the module documentation.
#[derive(Debug)]
pub struct SteadyClock {
    /// The latest time returned.
    latest: AtomicU64,
    /// The estimate that is used while the wall clock is behind.
    estimate: Mutex<TimeEstimate>,
}

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl RefUnwindSafe for SteadyClock {}

impl SteadyClock {
    /// A clock that never returns a time before `time`.
    #[must_use]
    pub fn from(time: Wall) -> Self {
        Self { latest: AtomicU64::new(time.0), estimate: Mutex::default() }
    }

    /// Advances the clock to at least `time`, because another clock stamped a commit with that time.
    pub fn raise(&self, time: Wall) {
        self.latest.fetch_max(time.0, Ordering::Relaxed);
    }

    /// The current time, from the clocks of `world`. The monotonic clock is read only while the wall clock is behind.
    pub fn now(&self, world: &dyn World) -> Wall {
        self.follow(world.wall(), world)
    }

    /// The same with `wall`, the time of a clock that is trusted more than that of `world`.
    pub fn follow(&self, wall: Wall, world: &dyn World) -> Wall {
        let latest = self.latest.load(Ordering::Relaxed);
        if wall.0 > latest {
            self.latest.fetch_max(wall.0, Ordering::Relaxed);
        }
        if wall.0 >= latest { wall } else { self.estimate(world.mono()) }
    }

    #[cold]
    fn estimate(&self, now: Mono) -> Wall {
        let mut estimate = self.estimate.lock();
        let latest = Wall(self.latest.load(Ordering::Relaxed));
        if estimate.now(now) < latest {
            *estimate = TimeEstimate::new(latest, now);
        }
        let time = estimate.now(now);
        self.latest.fetch_max(time.0, Ordering::Relaxed);
        time
    }
}

#[cfg(test)]
mod tests {
    use super::SteadyClock;
    use outrigger_kernel::{Wall, World};
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[tokio::test(start_paused = true)]
    async fn time_goes_on_until_the_wall_clock_has_caught_up() {
        let world = SimWorld::new(1);
        let clock = SteadyClock::from(Wall(1));
        let began = clock.now(&*world);
        assert_eq!(began, world.wall());

        for jumps in 1..=2_u32 {
            world.jump_wall(-3_600_000);
            let set_back = clock.now(&*world);
            assert_eq!(set_back, began.plus(HOUR / 10 * (jumps - 1) * 9), "it never goes back");
            // Frequent reads lose no time to rounding.
            for _ in 0..1_000 {
                world.sleep(HOUR / 1_000).await;
                clock.now(&*world);
            }
            assert_eq!(clock.now(&*world), set_back.plus(HOUR / 10 * 9));
        }
        world.sleep(20 * HOUR).await;
        assert_eq!(clock.now(&*world), world.wall());
    }

    #[tokio::test(start_paused = true)]
    async fn the_wall_clock_is_followed_again_once_it_is_ahead() {
        let world = SimWorld::new(1);
        let ahead = world.wall().plus(HOUR);
        let clock = SteadyClock::from(ahead);
        assert_eq!(clock.now(&*world), ahead);
        world.jump_wall(7_200_000);
        assert_eq!(clock.now(&*world), ahead.plus(HOUR));

        // The wall clock falls behind again, long after the first time.
        world.sleep(HOUR).await;
        let latest = clock.now(&*world);
        world.jump_wall(-1_000);
        assert_eq!(clock.now(&*world), latest);
        world.sleep(Duration::from_millis(500)).await;
        assert_eq!(clock.now(&*world), latest.plus(Duration::from_millis(450)));
        world.sleep(Duration::from_secs(10)).await;
        assert_eq!(clock.now(&*world), world.wall());
    }
}
