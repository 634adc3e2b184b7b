//! The state that the clones of a bulkhead share: permits in use, waiters, and the hand-over of a released permit.

use super::{
    BulkheadSettings, PermitRequest,
    queue::{GrantOutcome, Queue},
};
use crate::{AdaptiveLimit, Ended, shed::Shedder};
use outrigger_kernel::Mono;
use parking_lot::{Mutex, MutexGuard};
use std::{
    sync::atomic::{
        AtomicU64,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    time::Duration,
};

pub(super) struct BulkheadCore {
    /// Waiting (upper half) and admitted (lower half). Only the holder of the queue's lock changes the upper half.
    pub(super) taken: AtomicU64,
    pub(super) limit: AdaptiveLimit,
    pub(super) shedder: Option<Shedder>,
    /// The latest time that any caller has passed in, for permits that are dropped without one.
    pub(super) latest_time: AtomicU64,
    pub(super) queue: Mutex<Queue>,
    pub(super) settings: BulkheadSettings,
}

pub(super) const WAITING: u64 = 1 << 32;

pub(super) const fn in_use(taken: u64) -> u64 {
    taken & (WAITING - 1)
}

#[expect(clippy::cast_possible_truncation, reason = "the lower half is wanted")]
pub(super) const fn low(word: u64) -> u32 {
    word as u32
}

impl BulkheadCore {
    /// Takes a free permit if no call waits.
    #[inline]
    pub(super) fn try_take(&self) -> bool {
        let seats = u64::from(self.capacity());
        let mut taken = self.taken.load(Relaxed);
        // Any waiter makes the number larger than any number of permits.
        while taken < seats {
            match self.taken.compare_exchange_weak(taken, taken + 1, AcqRel, Relaxed) {
                Ok(_) => return true,
                Err(other) => taken = other,
            }
        }
        false
    }

    #[inline]
    pub(super) fn release(&self) -> u64 {
        let before = self.taken.fetch_sub(1, AcqRel);
        if before >= WAITING {
            self.grant_next(Mono(self.latest_time.load(Relaxed)));
        }
        before
    }

    /// The current number of permits.
    #[inline]
    pub(super) fn capacity(&self) -> u32 {
        self.limit.limit()
    }

    pub(super) fn full(&self) -> bool {
        self.taken.load(Relaxed) >= u64::from(self.capacity())
    }

    pub(super) fn too_late(&self, permit_request: &PermitRequest, now: Mono) -> bool {
        permit_request.deadline.is_some_and(|deadline| {
            deadline.expired(now) || deadline.remaining(now) < self.limit.service(now)
        })
    }

    pub(super) fn wait_until(&self, permit_request: &PermitRequest, now: Mono) -> Mono {
        let until = now.plus(self.settings.wait_max);
        let Some(deadline) = permit_request.deadline else { return until };
        let left = deadline.remaining(now);
        let share = now.plus(left / 100 * self.settings.wait_percent);
        let service = self.limit.service(now);
        until.min(share).min(now.plus(left.saturating_sub(service)))
    }

    #[cold]
    pub(super) fn grant_next(&self, now: Mono) {
        self.grant_waiting(&mut self.queue(now), now);
    }

    /// Grants free permits to waiters. While any call waits, only this function raises the number of permits in use.
    pub(super) fn grant_waiting(&self, queue: &mut Queue, now: Mono) {
        let shedding = self.shedder.as_ref().is_some_and(|shedder| shedder.level() > 0);
        let service = self.limit.service(now);
        while queue.waiting() > 0 && in_use(self.taken.load(Acquire)) < u64::from(self.capacity()) {
            let GrantOutcome { granted, refused } = queue.grant(now, shedding, service);
            self.count_rejected(refused);
            if granted {
                // One waiter less and one permit more in use, in one step.
                self.taken.fetch_sub(WAITING - 1, AcqRel);
                if let Some(shedder) = &self.shedder {
                    shedder.served();
                }
            } else if refused == 0 {
                return;
            }
        }
    }

    /// Counts `refused` waiters as rejected.
    pub(super) fn count_rejected(&self, refused: usize) {
        if refused > 0 {
            self.taken.fetch_sub(WAITING * refused as u64, AcqRel);
            if let Some(shedder) = &self.shedder {
                for _ in 0..refused {
                    shedder.refused();
                }
            }
        }
    }

    pub(super) fn queue(&self, now: Mono) -> MutexGuard<'_, Queue> {
        self.latest_time.fetch_max(now.0, Relaxed);
        self.queue.lock()
    }

    /// Feeds a finished call into the adaptive limit.
    pub(super) fn record_call(&self, took: Duration, ended: Ended, taken: u64, now: Mono) {
        let in_flight = low(taken);
        let changed = self.limit.observe(took, ended, in_flight, now).is_some();
        if changed && self.taken.load(Relaxed) >= WAITING {
            self.grant_next(now);
        }
    }
}
