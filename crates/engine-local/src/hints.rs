//! Hints from readers to the committer: ranges in which a scan found only tombstones.

use crate::stack::EmptyRange;
use parking_lot::Mutex;

/// Only the last hint is kept; a later scan repeats a lost hint.
#[derive(Default)]
pub(crate) struct Hints(Mutex<Option<(u64, EmptyRange)>>);

impl Hints {
    /// Records an empty range found in the stack of `generation`.
    pub(crate) fn report(&self, generation: u64, empty_range: EmptyRange) {
        *self.0.lock() = Some((generation, empty_range));
    }

    /// Takes the hint for the stack of `generation`, and discards a hint for an earlier stack.
    pub(crate) fn take(&self, generation: u64) -> Option<EmptyRange> {
        // A hint cannot be newer: readers see only stacks that the committer has passed on.
        let (hint_generation, empty_range) = self.0.lock().take()?;
        (hint_generation == generation).then_some(empty_range)
    }
}
