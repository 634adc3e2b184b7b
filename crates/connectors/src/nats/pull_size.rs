//! How many messages a pull request asks for.
//!
//! The answers to acknowledgements queue behind the messages on their way, and time out behind too many. So the size starts
//! small, and doubles for as long as the messages of a request arrive within [`ARRIVAL_MAX`].

use outrigger_kernel::Mono;
use std::time::Duration;

const ARRIVAL_MAX: Duration = Duration::from_secs(1);
const FIRST_SIZE: usize = 8;

pub(super) struct PullSize {
    size: usize,
    /// How many messages the last request has brought, and when the first and the last of them came.
    arrived: Option<(usize, Mono, Mono)>,
}

impl Default for PullSize {
    fn default() -> Self {
        Self { size: FIRST_SIZE, arrived: None }
    }
}

impl PullSize {
    pub(super) fn record_message(&mut self, now: Mono) {
        let (count, first, _) = self.arrived.unwrap_or((0, now, now));
        self.arrived = Some((count + 1, first, now));
    }

    /// The size of the request that begins now.
    pub(super) fn next(&mut self) -> usize {
        if let Some((count, first, last)) = self.arrived.take() {
            let times_too_long = last.since(first).as_millis().div_ceil(ARRIVAL_MAX.as_millis());
            self.size = match usize::try_from(times_too_long).unwrap_or(usize::MAX) {
                0 | 1 => self.size.max(2 * count),
                times => (count / times).max(1),
            };
        }
        self.size
    }
}

#[cfg(test)]
#[test]
fn requests_grow_on_a_fast_link_and_shrink_on_a_slow_one() {
    let mut pulls = PullSize::default();
    let mut now = Mono(0);
    let sizes = [1, 1, 1, 160, 160, 160, 3_000, 3_000, 3_000].map(|each_ms| {
        let size = pulls.next();
        for _ in 0..size {
            now = now.plus(Duration::from_millis(each_ms));
            pulls.record_message(now);
        }
        size
    });
    assert_eq!(sizes, [8, 16, 32, 64, 5, 10, 5, 1, 2]);
}
