//! Errors of session operations. Each variant names what to change: the request, the number of sessions, the
//! store.

use super::{SESSION_NAME_BYTES_MAX, SESSION_TTL_MAX, SESSION_TTL_MIN, SESSIONS_MAX};
use outrigger_keyspace::StoreFault;

/// Why nothing was done. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SessionError {
    /// A session without a name, or with one that is too long.
    #[error("the name of a session has 1 to {SESSION_NAME_BYTES_MAX} bytes, this one {0}")]
    Name(usize),
    /// Too short to be kept, or too long to be of use.
    #[error(
        "a session lives for {SESSION_TTL_MIN:?} to {SESSION_TTL_MAX:?} and is renewed, not for {0:?}"
    )]
    Ttl(std::time::Duration),
    /// There are too many.
    #[error("there are {SESSIONS_MAX} sessions already")]
    TooMany,
    /// It has ended, or never was. It does not come back: open another one.
    #[error("the session is over")]
    Gone,
    /// The store failed. Where that is uncertain, what was to be opened may be, and ends by itself.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for SessionError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
