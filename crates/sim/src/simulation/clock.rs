//! A simulated node's clocks, with drift and jumps of the wall clock.

use outrigger_kernel::{Mono, Wall};

/// 2026-01-01T00:00:00Z, when every run begins.
pub(crate) const WALL_START_MS: u64 = 1_767_225_600_000;
const MILLION: i64 = 1_000_000;

/// A node's clocks as a function of the true time, which counts nanoseconds from the start of the run.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Clock {
    /// The true time at which the rate was set, and the monotonic clock then.
    since: u64,
    mono: u64,
    /// The drift in parts per million, positive if the clock is fast; more than -1,000,000.
    drift_ppm: i64,
    wall_shift_ms: i64,
}

impl Clock {
    pub(super) fn mono(&self, now: u64) -> Mono {
        let ran = u128::from(now.saturating_sub(self.since));
        let shown = ran * u128::from((MILLION + self.drift_ppm).unsigned_abs());
        let shown = shown / u128::from(MILLION.unsigned_abs());
        Mono(self.mono.saturating_add(u64::try_from(shown).unwrap_or(u64::MAX)))
    }

    pub(super) fn wall(&self, now: u64) -> Wall {
        let ran_ms = self.mono(now).0 / 1_000_000;
        Wall((WALL_START_MS + ran_ms).saturating_add_signed(self.wall_shift_ms))
    }

    /// The first true time at which the monotonic clock shows `at`.
    pub(super) fn when(&self, at: Mono) -> u64 {
        let left = u128::from(at.0.saturating_sub(self.mono)) * u128::from(MILLION.unsigned_abs());
        // Rounded up, so that the clock has certainly reached `at`.
        let true_left = left.div_ceil(u128::from((MILLION + self.drift_ppm).unsigned_abs()));
        self.since.saturating_add(u64::try_from(true_left).unwrap_or(u64::MAX))
    }

    pub(super) fn set_drift(&mut self, now: u64, drift_ppm: i64) {
        self.mono = self.mono(now).0;
        self.since = now;
        self.drift_ppm = drift_ppm.clamp(1 - MILLION, MILLION);
    }

    pub(super) fn jump_wall(&mut self, by_ms: i64) {
        self.wall_shift_ms = self.wall_shift_ms.saturating_add(by_ms);
    }

    pub(super) fn wall_shift_ms(&self) -> i64 {
        self.wall_shift_ms
    }
}

#[cfg(test)]
mod tests {
    use super::Clock;
    use outrigger_kernel::Mono;

    #[test]
    fn a_drifting_clock_is_predictable_and_monotonic() {
        let mut clock = Clock::default();
        for (now, drift_ppm) in [(0, 50_000), (7_000_003, -50_000), (9_999_999, 0), (10_000_000, 3)]
        {
            let before = clock.mono(now);
            clock.set_drift(now, drift_ppm);
            assert_eq!(clock.mono(now), before);
            for ahead in [0, 1, 999, 12_345_678_901] {
                let at = Mono(before.0 + ahead);
                let when = clock.when(at);
                assert!(clock.mono(when) >= at, "{drift_ppm} {ahead}");
                assert!(clock.mono(when).0 <= at.0 + 3, "{drift_ppm} {ahead}");
            }
        }

        let wall = clock.wall(5);
        clock.jump_wall(-3_600_000);
        assert_eq!(clock.wall(5).0, wall.0 - 3_600_000);
    }
}
