//! Sliding windows of call outcomes for the circuit breaker: the last N calls or the last N seconds, at a cost that does
//! not depend on their content.
//!
//! * [`LastCalls`]: one byte per call in a ring, behind the lock of its owner.
//! * [`LastTime`]: ten buckets. A tenth of the span at a time falls out at the far end, so the window is between 90 % and
//!   100 % of its span long. One atomic addition per call; a look sums ten words. Only rotating the buckets takes a lock,
//!   ten times per span. An outcome that races with a rotation may land in the neighbouring bucket, or be lost: one of
//!   many, and never twice.

use outrigger_kernel::{Mono, whole_nanos};
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The maximum size of [`LastCalls`].
pub(crate) const CALLS_MAX: u32 = 100_000;
/// How many buckets [`LastTime`] has.
pub(crate) const BUCKETS: usize = 10;

/// The outcome flags of one call; a call may be both slow and failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Mark(u8);

impl Mark {
    pub(crate) const OK: Self = Self(0b001);

    pub(crate) const fn new(failed: bool, slow: bool) -> Self {
        Self(1 | (failed as u8) << 1 | (slow as u8) << 2)
    }

    /// Three counters of 21 bits in one word, so that one addition updates them all.
    const fn packed(self) -> u64 {
        (self.0 & 1) as u64 | ((self.0 >> 1 & 1) as u64) << 21 | ((self.0 >> 2 & 1) as u64) << 42
    }
}

/// The sums of a window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sums {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    pub(crate) slow: u64,
}

const FIELD: u64 = (1 << 21) - 1;
/// The mask for a halved word: without it the lowest bit of a field would shift into its neighbour.
const HALVES: u64 = (FIELD >> 1) * (1 | 1 << 21 | 1 << 42);

impl Sums {
    const fn unpacked(word: u64) -> Self {
        Self { calls: word & FIELD, failed: word >> 21 & FIELD, slow: word >> 42 & FIELD }
    }
}

/// The last N calls: a ring buffer and its sums.
#[derive(Debug)]
pub(crate) struct LastCalls {
    ring: VecDeque<Mark>,
    calls: usize,
    sums: u64,
}

impl LastCalls {
    pub(crate) fn new(calls: u32) -> Self {
        Self { ring: VecDeque::new(), calls: calls.clamp(1, CALLS_MAX) as usize, sums: 0 }
    }

    pub(crate) fn add(&mut self, mark: Mark) {
        if self.ring.len() >= self.calls {
            self.sums -= self.ring.pop_front().map_or(0, Mark::packed);
        }
        self.ring.push_back(mark);
        self.sums += mark.packed();
    }

    pub(crate) fn sums(&self) -> Sums {
        Sums::unpacked(self.sums)
    }

    pub(crate) fn clear(&mut self) {
        self.ring.clear();
        self.sums = 0;
    }
}

/// The last N seconds.
#[derive(Debug)]
pub(crate) struct LastTime {
    width_ns: u64,
    /// The end of the current bucket; 0 before the first call.
    ends: AtomicU64,
    /// The sequence number of the current bucket.
    epoch: AtomicU64,
    cells: [AtomicU64; BUCKETS],
    rotating: Mutex<()>,
}

impl LastTime {
    pub(crate) fn new(span: Duration) -> Self {
        let span_ns = whole_nanos(span);
        Self {
            width_ns: (span_ns / BUCKETS as u64).max(1),
            ends: AtomicU64::new(0),
            epoch: AtomicU64::new(0),
            cells: [const { AtomicU64::new(0) }; BUCKETS],
            rotating: Mutex::new(()),
        }
    }

    pub(crate) fn add(&self, mark: Mark, now: Mono) {
        self.count(mark.packed(), now);
    }

    /// Adds three packed counters to the current bucket.
    pub(crate) fn count(&self, packed: u64, now: Mono) {
        if now.0 >= self.ends.load(Relaxed) {
            self.rotate(now);
        }
        let Some(cell) = self.cells.get(self.cell_index(self.epoch.load(Relaxed))) else { return };
        let before = cell.fetch_add(packed, Relaxed);
        if before & FIELD >= FIELD / 2 {
            // Halve the bucket. There is room for half a million more additions, so no counter overflows meanwhile.
            let _previous = cell.try_update(Relaxed, Relaxed, |word| {
                (word & FIELD >= FIELD / 2).then_some((word >> 1) & HALVES)
            });
        }
    }

    pub(crate) fn sums(&self, now: Mono) -> Sums {
        if now.0 >= self.ends.load(Relaxed) {
            self.rotate(now);
        }
        self.cells.iter().fold(Sums::default(), |total, cell| {
            let bucket = Sums::unpacked(cell.load(Relaxed));
            Sums {
                calls: total.calls + bucket.calls,
                failed: total.failed + bucket.failed,
                slow: total.slow + bucket.slow,
            }
        })
    }

    pub(crate) fn clear(&self) {
        for cell in &self.cells {
            cell.store(0, Relaxed);
        }
    }

    fn cell_index(&self, epoch: u64) -> usize {
        usize::try_from(epoch % BUCKETS as u64).unwrap_or_default()
    }

    /// Makes the bucket of `now` the current one and clears the expired buckets.
    #[cold]
    fn rotate(&self, now: Mono) {
        let _rotating = self.rotating.lock();
        let ends = self.ends.load(Relaxed);
        if now.0 < ends {
            return;
        }
        let epoch = self.epoch.load(Relaxed);

        // Buckets are aligned to multiples of their width, so windows that started at different times rotate together.
        let steps = if ends == 0 { 1 } else { (now.0 - ends) / self.width_ns + 1 };
        for step in 1..=steps.min(BUCKETS as u64) {
            if let Some(cell) = self.cells.get(self.cell_index(epoch.wrapping_add(step))) {
                cell.store(0, Relaxed);
            }
        }
        // Past a whole window all buckets are empty, so which one is next does not matter.
        self.epoch.store(epoch.wrapping_add(steps.min(BUCKETS as u64)), Relaxed);
        let begins = now.0 - now.0 % self.width_ns;
        self.ends.store(begins.saturating_add(self.width_ns), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::{LastCalls, LastTime, Mark, Sums};
    use outrigger_kernel::Mono;
    use proptest::prelude::*;
    use std::{collections::VecDeque, time::Duration};

    #[test]
    fn a_full_bucket_halves_and_keeps_its_shares() {
        let window = LastTime::new(Duration::from_secs(10));
        for call in 0..5_000_000_u32 {
            window.add(Mark::new(call % 4 == 0, call % 10 == 0), Mono(5));
        }
        let sums = window.sums(Mono(5));
        assert!(sums.calls > 500_000, "{sums:?}");
        assert!((sums.failed * 1_000 / sums.calls).abs_diff(250) <= 1, "{sums:?}");
        assert!((sums.slow * 1_000 / sums.calls).abs_diff(100) <= 1, "{sums:?}");
    }

    #[test]
    fn the_maximum_instant_does_not_overflow() {
        let window = LastTime::new(Duration::MAX);
        window.add(Mark::OK, Mono(u64::MAX));
        window.add(Mark::OK, Mono(u64::MAX));
        assert!(window.sums(Mono(u64::MAX)).calls >= 1);
    }

    proptest! {
        #[test]
        fn a_call_window_holds_exactly_the_last_calls(size in 1_u32..40, calls in proptest::collection::vec(any::<(bool, bool)>(), 0..200)) {
            let mut window = LastCalls::new(size);
            let mut model = VecDeque::new();
            for (failed, slow) in calls {
                window.add(Mark::new(failed, slow));
                model.push_back((failed, slow));
                if model.len() > size as usize {
                    model.pop_front();
                }
                let expected = Sums {
                    calls: model.len() as u64,
                    failed: model.iter().filter(|(failed, _)| *failed).count() as u64,
                    slow: model.iter().filter(|(_, slow)| *slow).count() as u64,
                };
                prop_assert_eq!(window.sums(), expected);
            }
            window.clear();
            prop_assert_eq!(window.sums(), Sums::default());
        }

        /// The window never counts calls older than the span, and always those younger than nine tenths of it.
        #[test]
        fn a_time_window_slides(steps in proptest::collection::vec((0_u64..3_000, any::<bool>()), 0..200)) {
            let window = LastTime::new(Duration::from_nanos(1_000));
            let mut calls: Vec<(u64, bool)> = Vec::new();
            let mut now = 0;
            for (wait, failed) in steps {
                // Mostly small steps, now and then one past the whole window.
                now += if wait < 2_700 { wait / 27 } else { wait };
                window.add(Mark::new(failed, false), Mono(now));
                calls.push((now, failed));
                let sums = window.sums(Mono(now));
                let within = |span: u64| calls.iter().filter(move |(at, _)| at + span > now);
                prop_assert!(sums.calls <= within(1_000).count() as u64);
                prop_assert!(sums.calls >= within(900).count() as u64);
                prop_assert!(sums.failed <= within(1_000).filter(|(_, failed)| *failed).count() as u64);
                prop_assert!(sums.failed >= within(900).filter(|(_, failed)| *failed).count() as u64);
            }
        }
    }
}
