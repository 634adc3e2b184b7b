//! Errors of session operations.

use super::{SESSION_NAME_BYTES_MAX, SESSION_TTL_MAX, SESSION_TTL_MIN, SESSIONS_MAX};
use outrigger_keyspace::StoreFault;

/// Why a session operation failed. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing
/// changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// The session's name is empty or too long.
    #[error("the name of a session has 1 to {SESSION_NAME_BYTES_MAX} bytes, this one {0}")]
    Name(usize),
    /// The lifetime is too short or too long.
    #[error(
        "a session lives for {SESSION_TTL_MIN:?} to {SESSION_TTL_MAX:?} and is renewed, not for {0:?}"
    )]
    Ttl(std::time::Duration),
    /// The store has the maximum number of sessions.
    #[error("there are {SESSIONS_MAX} sessions already")]
    TooMany,
    /// The session has ended, or never existed. It does not come back: open another one.
    #[error("the session is over")]
    Gone,
    /// The store failed. If the outcome is uncertain, a session may have been opened, and will expire.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for SessionError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
