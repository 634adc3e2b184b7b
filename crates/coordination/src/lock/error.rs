//! Errors of lock operations. Each variant names what to change: the request, the wait, the store.

use super::{
    HOLDERS_MAX, OWNER_BYTES_MAX, PARTIES_MAX, PERMITS_MAX, RESOURCE_BYTES_MAX, TTL_MAX,
    WAITING_MAX,
};
use outrigger_keyspace::StoreFault;

/// Why nothing was locked, released or read. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// A resource without a name, or with one that is too long.
    #[error("the name of a resource has 1 to {RESOURCE_BYTES_MAX} bytes, this one {0}")]
    Resource(usize),
    /// An owner without a name, or with one that is too long.
    #[error("the name of an owner has 1 to {OWNER_BYTES_MAX} bytes, this one {0}")]
    Owner(usize),
    /// A lifetime of nothing, or without end.
    #[error("a lock is held for 1 ms to {TTL_MAX:?} and renewed, not for {0:?}")]
    Ttl(std::time::Duration),
    /// No permits, or too many.
    #[error("a semaphore has 1 to {PERMITS_MAX} permits, not {0}")]
    Permits(u32),
    /// The session under which it was to be held is over.
    #[error("the session is over, so nothing can be held under it")]
    SessionGone,
    /// A barrier for none, for too many, or for another number than those who wait at it already were told.
    #[error(
        "a barrier is for 2 to {PARTIES_MAX} parties and the same number for all of them, not for {0}"
    )]
    Parties(u32),
    /// Waiting would never end: the holders of the lock wait for what the requesting owner holds.
    #[error("waiting would never end: {}", path(.0))]
    Deadlock(Vec<String>),
    /// Too many wait for this lock already.
    #[error("{WAITING_MAX} wait for this lock already")]
    TooManyWaiting,
    /// Too many share this lock already; one that waits for it gets it when another releases it.
    #[error("{HOLDERS_MAX} share this lock already")]
    TooManySharing,
    /// The lock was not to be had in time.
    #[error("the lock was not to be had in the time given")]
    TimedOut,
    /// What only our own locks can do was asked of another system's.
    #[error("it is in another system, which has no {0}")]
    Elsewhere(&'static str),
    /// The store failed. Where that is uncertain, a lock may have been granted, and is released when its lifetime ends.
    #[error(transparent)]
    Store(StoreFault),
}

impl LockError {
    /// Whether what was asked for may have happened, or may still happen.
    pub(super) fn is_uncertain(&self) -> bool {
        matches!(self, Self::Store(fault) if fault.is_uncertain())
    }

    /// Whether the same may succeed in a moment.
    pub(super) fn is_passing(&self) -> bool {
        matches!(self, Self::Store(fault) if fault.is_passing())
    }
}

/// `a waits for x, held by b` ... as people read it.
fn path(steps: &[String]) -> String {
    steps.join(", ")
}

impl<T: Into<StoreFault>> From<T> for LockError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
