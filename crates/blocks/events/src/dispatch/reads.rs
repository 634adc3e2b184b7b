//! What all reads of one dispatcher share: the revision that they must see, and the backoff after a failure.

use outrigger_kernel::Mono;
use std::time::Duration;

/// How long to wait after a failed read.
pub(super) const READ_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct Reads {
    seen: u64,
    retry_at: Option<Mono>,
}

impl Reads {
    pub(super) fn new(seen: u64) -> Self {
        Self { seen, retry_at: None }
    }

    /// Reads have to see at least this revision.
    pub(super) fn seen(&self) -> u64 {
        self.seen
    }

    pub(super) fn see(&mut self, revision: u64) {
        self.seen = self.seen.max(revision);
    }

    /// Notes that a read has failed.
    pub(super) fn back_off(&mut self, now: Mono) {
        self.retry_at = Some(now.plus(READ_PAUSE));
    }

    /// Ends the backoff if its time is over. The clock is read only during one.
    pub(super) fn end_backoff(&mut self, now: impl FnOnce() -> Mono) {
        self.retry_at = self.retry_at.filter(|at| *at > now());
    }

    pub(super) fn is_backing_off(&self) -> bool {
        self.retry_at.is_some()
    }

    /// When the backoff ends.
    pub(super) fn retry_at(&self) -> Option<Mono> {
        self.retry_at
    }
}
