//! Errors of group operations.

use super::{
    CAPACITY_MAX, DRAIN_MAX, MEMBER_BYTES_MAX, MEMBERS_MAX, NAME_BYTES_MAX, SLOTS_MAX,
    STORE_SLOTS_MAX,
};
use crate::{SESSION_TTL_MAX, SESSION_TTL_MIN, SessionError};
use outrigger_keyspace::StoreFault;
use std::time::Duration;

/// Why a group operation failed. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), no slot changed
/// owner.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// The group's name is empty or too long.
    #[error("the name of a group has 1 to {NAME_BYTES_MAX} bytes, this one {0}")]
    Name(usize),
    /// The member's name is empty or too long.
    #[error("the name of a member has 1 to {MEMBER_BYTES_MAX} bytes, this one {0}")]
    Member(usize),
    /// No slots, or too many.
    #[error("a group has 1 to {SLOTS_MAX} slots, not {0}")]
    Slots(u32),
    /// No capacity, or too much.
    #[error("the capacity of a member is 1 to {CAPACITY_MAX}, not {0}")]
    Capacity(u32),
    /// The lifetime is too short to be renewed, or too long to detect a failure.
    #[error("the lifetime of a member is {SESSION_TTL_MIN:?} to {SESSION_TTL_MAX:?}, not {0:?}")]
    Lifetime(Duration),
    /// The drain time is too long.
    #[error("a member has at most {DRAIN_MAX:?} to give up a slot, not {0:?}")]
    Drain(Duration),
    /// The request lists more running slots than a group can have.
    #[error("{0} slots are more than a member can run")]
    Running(usize),
    /// Another member has joined under the same name, and has taken over the slots.
    #[error("another member has taken over the name {0:?}")]
    Replaced(String),
    /// The membership has ended, or never existed.
    #[error("the session is over: join again")]
    SessionGone,
    /// Merges that are under way leave no room for more slots.
    #[error("too many slots are still being merged")]
    Merging,
    /// All groups of the store have too many slots together.
    #[error(
        "the groups of a store have up to {STORE_SLOTS_MAX} slots together, and there is no room for so many more"
    )]
    TooManySlots,
    /// The group has the maximum number of members.
    #[error("this group has {MEMBERS_MAX} members already")]
    Full,
    /// The group does not exist.
    #[error("there is no group {0:?}: it begins with its first member")]
    NotFound(String),
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl From<SessionError> for GroupError {
    fn from(error: SessionError) -> Self {
        match error {
            SessionError::Name(bytes) => Self::Member(bytes),
            SessionError::Ttl(lifetime) => Self::Lifetime(lifetime),
            SessionError::TooMany => Self::Store(StoreFault::Unavailable(error.to_string())),
            SessionError::Gone => Self::SessionGone,
            SessionError::Store(fault) => Self::Store(fault),
        }
    }
}

impl<T: Into<StoreFault>> From<T> for GroupError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
