//! Errors of lock operations.

use super::{
    HOLDERS_MAX, OWNER_BYTES_MAX, PARTIES_MAX, PERMITS_MAX, RESOURCE_BYTES_MAX, TTL_MAX,
    WAITING_MAX,
};
use outrigger_keyspace::StoreFault;

/// Why a lock operation failed. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    /// The resource's name is empty or too long.
    #[error("the name of a resource has 1 to {RESOURCE_BYTES_MAX} bytes, this one {0}")]
    Resource(usize),
    /// The owner's name is empty or too long.
    #[error("the name of an owner has 1 to {OWNER_BYTES_MAX} bytes, this one {0}")]
    Owner(usize),
    /// The lifetime is too short or too long.
    #[error("a lock is held for 1 ms to {TTL_MAX:?} and renewed, not for {0:?}")]
    Ttl(std::time::Duration),
    /// No permits, or too many.
    #[error("a semaphore has 1 to {PERMITS_MAX} permits, not {0}")]
    Permits(u32),
    /// The session of the request has ended.
    #[error("the session is over, so nothing can be held under it")]
    SessionGone,
    /// The number of parties is out of range, or differs from the number that the waiting parties gave.
    #[error(
        "a barrier is for 2 to {PARTIES_MAX} parties and the same number for all of them, not for {0}"
    )]
    Parties(u32),
    /// Waiting would never end: the holders of the lock wait for a lock that the requesting owner holds.
    #[error("waiting would never end: {}", path(.0))]
    Deadlock(Vec<String>),
    /// The lock's queue is full.
    #[error("{WAITING_MAX} requests wait for this lock already")]
    TooManyWaiting,
    /// The lock has the maximum number of shared holders; a request that waits gets it when one of them releases it.
    #[error("{HOLDERS_MAX} holders share this lock already")]
    TooManySharing,
    /// The lock was not granted before the deadline.
    #[error("the lock was not granted in the time given")]
    TimedOut,
    /// The named feature is not supported by an external lock store.
    #[error("it is in another system, which has no {0}")]
    Unsupported(&'static str),
    /// The store failed. If the outcome is uncertain, a lock may have been granted, and is released when its lifetime
    /// ends.
    #[error(transparent)]
    Store(StoreFault),
}

impl LockError {
    /// Whether the operation may have taken effect, or still may.
    pub(super) fn is_uncertain(&self) -> bool {
        matches!(self, Self::Store(fault) if fault.is_uncertain())
    }

    /// Whether the error is transient, so that a retry may succeed.
    pub(super) fn is_transient(&self) -> bool {
        matches!(self, Self::Store(fault) if fault.is_transient())
    }
}

/// Joins the steps of a cycle for the error message.
fn path(steps: &[String]) -> String {
    steps.join(", ")
}

impl<T: Into<StoreFault>> From<T> for LockError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
