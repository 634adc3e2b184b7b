//! What a seed decides for a whole run, and how its times are drawn.

use outrigger_sim::Stream;
use outrigger_work::LEASE;
use std::time::Duration;

pub(super) const MILLI: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(3_600);

/// The time constants of `work`, `workflow`, `jobs`, `events`, and of the groups, locks and transactions under them, in
/// milliseconds.
const CONSTANTS_MS: [u32; 19] = [
    10, 30, 50, 100, 200, 300, 500, 1_000, 1_500, 2_000, 4_000, 5_000, 10_000, 20_000, 30_000,
    60_000, 600_000, 3_600_000, 86_400_000,
];

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Plan {
    /// The longest time that is drawn. Processes come and go, and faults begin, for this long.
    pub(super) horizon: Duration,
    /// Longer for a long horizon, since the cost of a run is in its renewals.
    pub(super) lease: Duration,
    /// The longest way to the store, or back.
    pub(super) latency: Duration,
    pub(super) nodes: usize,
    /// How often each node's process may end.
    pub(super) restarts: u64,
    pub(super) has_faults: bool,
}

impl Plan {
    pub(super) fn drawn(random: &mut Stream) -> Self {
        let (horizon, lease) = match random.below(100) {
            0..30 => (3 * SECOND, LEASE),
            30..65 => (12 * SECOND, LEASE),
            65..72 => (70 * SECOND, LEASE),
            72..90 => (150 * SECOND, 40 * SECOND),
            90..99 => (70 * MINUTE, 20 * MINUTE),
            _ => (50 * HOUR, 6 * HOUR),
        };
        Self {
            horizon,
            lease,
            latency: random.pick(&[MILLI / 10, MILLI, 5 * MILLI]),
            nodes: random.pick(&[1, 2, 2, 3]),
            restarts: random.below(3),
            has_faults: random.chance(400),
        }
    }

    /// A grace period that is enough for any handler, also with faults.
    pub(super) fn grace(&self) -> Duration {
        10 * self.horizon + 10 * self.lease + 10 * MINUTE
    }

    /// A time from nothing to the horizon: on a logarithmic scale, or close to a time constant.
    pub(super) fn time(&self, random: &mut Stream) -> Duration {
        match random.below(10) {
            0 => Duration::ZERO,
            1 | 2 => random.between(Duration::ZERO, self.horizon),
            3..6 => {
                let constants = CONSTANTS_MS.iter().map(|ms| *ms * MILLI);
                let constants = constants.chain([self.lease / 2, self.lease]);
                let constants: Vec<_> = constants.filter(|time| *time < self.horizon).collect();
                let constant = random.pick(&constants);
                let off = random.pick(&[Duration::ZERO, MILLI, 4 * self.latency]);
                random.between(constant.saturating_sub(off), constant + off)
            }
            _ => {
                let halvings = random.below(u64::from(self.horizon.as_millis().ilog2()) + 1);
                let most = self.horizon / (1 << halvings);
                random.between(most / 2, most)
            }
        }
    }
}
