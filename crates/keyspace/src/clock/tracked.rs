//! Another clock, kept as an offset from this host's [uptime](outrigger_kernel::World::uptime), which nobody can set.

use outrigger_kernel::{Mono, Wall, World};
use parking_lot::Mutex;
use std::{
    panic::RefUnwindSafe,
    sync::atomic::{AtomicI64, Ordering::Relaxed},
    time::Duration,
};

/// How long a step of a clock has to last before a store follows it.
pub const STEP_GRACE_PERIOD: Duration = Duration::from_secs(300);
/// Another name for [`STEP_GRACE_PERIOD`].
pub const STEP_PATIENCE: Duration = STEP_GRACE_PERIOD;
/// A correction of up to this many microseconds is no step, and is made at once.
const CORRECTION_MAX_US: u64 = 400_000;
const UNKNOWN: i64 = i64::MIN;

/// `time` less `uptime`, in microseconds.
fn offset_us(time: Wall, uptime: Mono) -> i64 {
    let time_us = i64::try_from(time.0).unwrap_or(i64::MAX).saturating_mul(1_000);
    time_us.saturating_sub_unsigned(uptime.0 / 1_000)
}

fn time_at(offset_us: i64, uptime: Mono) -> Wall {
    Wall((uptime.0 / 1_000).saturating_add_signed(offset_us) / 1_000)
}

/// What is known of a clock: the least and the greatest offset that it can have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reading {
    least_us: i64,
    greatest_us: i64,
}

impl Reading {
    /// The clock has shown `time` between the uptimes `asked` and `answered`.
    #[must_use]
    pub fn between(asked: Mono, time: Wall, answered: Mono) -> Self {
        let next_tick = time.plus(Duration::from_millis(1));
        Self { least_us: offset_us(time, answered), greatest_us: offset_us(next_tick, asked) - 1 }
    }

    /// The clock has shown `time` at any point before the uptime `answered`.
    #[must_use]
    pub fn at_least(time: Wall, answered: Mono) -> Self {
        Self { least_us: offset_us(time, answered), greatest_us: i64::MAX }
    }

    /// The wall clock of `world`.
    #[must_use]
    pub fn of(world: &dyn World) -> Self {
        let asked = world.uptime();
        let time = world.wall();
        Self::between(asked, time, world.uptime())
    }

    /// The median of `count` clocks, whatever those without a reading show. `None` without the readings of a majority.
    #[must_use]
    pub fn median(readings: &[Self], count: usize) -> Option<Self> {
        let majority = count / 2 + 1;
        let sorted = |bound: fn(&Self) -> i64| {
            let mut bounds = Vec::from_iter(readings.iter().map(bound));
            bounds.sort_unstable();
            bounds
        };
        let least_us = sorted(|reading| reading.least_us)[readings.len().checked_sub(majority)?];
        Some(Self { least_us, greatest_us: sorted(|reading| reading.greatest_us)[majority - 1] })
    }

    /// How far its bounds are apart.
    #[must_use]
    pub fn uncertainty(self) -> Duration {
        Duration::from_micros(self.greatest_us.abs_diff(self.least_us))
    }

    /// The latest time that the clock can show at `uptime`.
    #[must_use]
    pub fn latest(self, uptime: Mono) -> Wall {
        time_at(self.greatest_us, uptime)
    }

    /// The possible offset that is closest to `offset_us`. For [`UNKNOWN`] that is the least: late is safer than early.
    fn nearest(self, offset_us: i64) -> i64 {
        offset_us.min(self.greatest_us).max(self.least_us)
    }
}

/// A clock that is known from readings, and runs with this host's uptime in between.
#[derive(Debug)]
pub struct TrackedClock {
    offset_us: AtomicI64,
    step: Mutex<Option<Step>>,
}

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl RefUnwindSafe for TrackedClock {}

/// A step that has not been followed yet.
#[derive(Clone, Copy, Debug)]
struct Step {
    to_us: i64,
    since: Mono,
}

impl Default for TrackedClock {
    fn default() -> Self {
        Self { offset_us: AtomicI64::new(UNKNOWN), step: Mutex::default() }
    }
}

impl TrackedClock {
    /// Whether it has had a reading.
    #[must_use]
    pub fn is_known(&self) -> bool {
        self.offset_us.load(Relaxed) != UNKNOWN
    }

    /// Its time at `uptime`, if it is known.
    #[must_use]
    pub fn now(&self, uptime: Mono) -> Option<Wall> {
        let offset_us = self.offset_us.load(Relaxed);
        (offset_us != UNKNOWN).then(|| time_at(offset_us, uptime))
    }

    /// Moves as far as a trusted `reading` proves necessary.
    pub fn follow(&self, reading: Reading) {
        let _always = self
            .offset_us
            .try_update(Relaxed, Relaxed, |offset_us| Some(reading.nearest(offset_us)));
    }

    /// The same for a clock that may be wrong for a while: a step is followed once all readings have shown it for `grace_period`.
    pub fn steer(&self, reading: Reading, uptime: Mono, grace_period: Duration) {
        let agrees =
            |offset_us: i64| reading.nearest(offset_us).abs_diff(offset_us) <= CORRECTION_MAX_US;
        let mut step = self.step.lock();
        let offset_us = self.offset_us.load(Relaxed);
        if offset_us != UNKNOWN && !agrees(offset_us) {
            // The grace period starts again with a step to another time.
            let since = match *step {
                Some(step) if agrees(step.to_us) => step.since,
                _ => uptime,
            };
            if uptime.since(since) < grace_period {
                *step = Some(Step { to_us: reading.nearest(offset_us), since });
                return;
            }
        }
        *step = None;
        self.follow(reading);
    }
}

#[cfg(test)]
mod tests {
    use super::{Mono, Reading, TrackedClock, Wall};
    use proptest::prelude::*;

    const NOW: Mono = Mono(0);
    const RIGHT: Wall = Wall(1 << 40);

    fn exact(time: Wall) -> Reading {
        Reading::between(NOW, time, NOW)
    }

    proptest! {
        #[test]
        fn a_minority_of_wrong_clocks_moves_nothing(wrong: [u64; 2], missing in 0..=2_usize) {
            let all = [RIGHT, RIGHT, RIGHT, Wall(wrong[0] >> 22), Wall(wrong[1] >> 22)].map(exact);
            let clock = TrackedClock::default();
            clock.follow(exact(RIGHT));
            clock.follow(Reading::median(&all[missing..], all.len()).unwrap());
            prop_assert_eq!(clock.now(NOW), Some(RIGHT));
            prop_assert_eq!(Reading::median(&all[3..], all.len()), None);
        }
    }

    #[test]
    fn a_response_that_was_delayed_does_not_set_the_clock_back() {
        let clock = TrackedClock::default();
        let later = Mono(30_000_000_000);
        clock.follow(exact(RIGHT));
        clock.follow(Reading::between(NOW, RIGHT, later));
        assert_eq!(clock.now(later), Some(Wall(RIGHT.0 + 30_000)));
    }
}
