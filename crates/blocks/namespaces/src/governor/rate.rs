//! Spaces the commits of a namespace, by the generic cell rate algorithm.

use outrigger_kernel::Mono;
use std::time::Duration;

/// The commits of this much time may come at once.
const BURST: Duration = Duration::from_millis(100);
/// A commit that would have to wait longer is refused. It is well below the age that a transaction may have.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(1);
/// A commit counts once more for each time that it has this size.
const BYTES_PER_COMMIT: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct Pacer {
    /// When the commits that were admitted so far have been paid for.
    paid_at: Mono,
}

impl Default for Pacer {
    fn default() -> Self {
        Self { paid_at: Mono(0) }
    }
}

impl Pacer {
    /// How long a commit of `bytes` has to wait; `None` if it is refused.
    pub(super) fn admit(&mut self, bytes: u64, per_second: u32, now: Mono) -> Option<Duration> {
        let start = self.paid_at.max(now);
        let wait = start.since(now).saturating_sub(BURST);
        if wait > WAIT_MAX {
            return None;
        }
        self.paid_at =
            start.plus(Duration::from_secs(1 + bytes / BYTES_PER_COMMIT) / per_second.max(1));
        Some(wait)
    }
}

#[cfg(test)]
#[test]
fn commits_wait_their_turn_and_large_ones_count_several_times() {
    let mut pacer = Pacer::default();
    let waits =
        Vec::from_iter(std::iter::from_fn(|| Some(pacer.admit(10, 5, Mono(0))?.as_millis())));
    assert_eq!(waits, [0, 100, 300, 500, 700, 900]);
    let later = Mono(0).plus(Duration::from_secs(60));
    assert_eq!(pacer.admit(4 * BYTES_PER_COMMIT, 5, later), Some(Duration::ZERO));
    assert_eq!(pacer.admit(10, 5, later), Some(Duration::from_millis(900)));
}
