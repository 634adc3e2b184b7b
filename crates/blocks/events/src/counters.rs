//! What a running dispatcher counts.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// The current state of a dispatcher, and its counts since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DispatchStats {
    /// Consumers subscribed.
    pub consumers: usize,
    /// Messages in memory that are not in flight.
    pub waiting: usize,
    /// Messages in flight.
    pub in_flight: usize,
    /// Messages that failed and are to be tried again.
    pub parked: usize,
    /// Deliveries of messages, counting every attempt.
    pub delivered: u64,
    /// Messages acknowledged.
    pub acked: u64,
    /// Failed attempts for which a retry was scheduled.
    pub retried: u64,
    /// Messages given up and published to a dead-letter topic.
    pub dead_lettered: u64,
    /// Messages given up and lost, because there is no dead-letter topic.
    pub dropped: u64,
    /// Expired messages; they also count as dead-lettered or dropped.
    pub expired: u64,
}

/// The live counters behind [`DispatchStats`].
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) consumers: AtomicUsize,
    pub(crate) waiting: AtomicUsize,
    pub(crate) in_flight: AtomicUsize,
    pub(crate) parked: AtomicUsize,
    pub(crate) spilled: AtomicUsize,
    pub(crate) delivered: AtomicU64,
    pub(crate) acked: AtomicU64,
    pub(crate) retried: AtomicU64,
    pub(crate) dead_lettered: AtomicU64,
    pub(crate) dropped: AtomicU64,
    pub(crate) expired: AtomicU64,
    /// How many messages of the log the group has settled.
    pub(crate) settled: AtomicU64,
}

impl Counters {
    pub(crate) fn read(&self) -> DispatchStats {
        DispatchStats {
            consumers: self.consumers.load(Ordering::Relaxed),
            waiting: self.waiting.load(Ordering::Relaxed),
            in_flight: self.in_flight.load(Ordering::Relaxed),
            parked: self.parked.load(Ordering::Relaxed),
            delivered: self.delivered.load(Ordering::Relaxed),
            acked: self.acked.load(Ordering::Relaxed),
            retried: self.retried.load(Ordering::Relaxed),
            dead_lettered: self.dead_lettered.load(Ordering::Relaxed),
            dropped: self.dropped.load(Ordering::Relaxed),
            expired: self.expired.load(Ordering::Relaxed),
        }
    }
}
