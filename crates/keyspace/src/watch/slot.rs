//! The notification slot of one watch: a revision that only grows, and the waker to call when it does.

use crate::planted::{self, Bug};
use futures_util::task::AtomicWaker;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    task::{Context, Poll},
};

#[derive(Default)]
pub(super) struct Slot {
    latest: AtomicU64,
    waiting: AtomicWaker,
}

impl Slot {
    /// Raises the revision; an older revision changes nothing and wakes no reader.
    pub(super) fn raise(&self, revision: u64) {
        let is_newer = self.latest.fetch_max(revision, Ordering::SeqCst) < revision;
        if is_newer && !planted::is(Bug::LoseTheLastWake) {
            self.waiting.wake();
        }
    }

    pub(super) fn latest(&self) -> u64 {
        self.latest.load(Ordering::SeqCst)
    }

    pub(super) fn poll_newer_than(&self, seen: u64, context: &Context<'_>) -> Poll<u64> {
        // Register the waker before the load, so that any later change wakes the reader.
        self.waiting.register(context.waker());
        match self.latest() {
            latest if latest > seen => {
                // No reader waits any more, so the next change need not wake.
                drop(self.waiting.take());
                Poll::Ready(latest)
            }
            _ => Poll::Pending,
        }
    }
}
