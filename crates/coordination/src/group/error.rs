//! Errors of group operations. Each variant names what to change: the request, or the time it has.

use super::{
    CAPACITY_MAX, DRAIN_MAX, MEMBER_BYTES_MAX, MEMBERS_MAX, NAME_BYTES_MAX, SLOTS_MAX,
    STORE_SLOTS_MAX,
};
use crate::{SESSION_TTL_MAX, SESSION_TTL_MIN, SessionError};
use outrigger_keyspace::StoreFault;
use std::time::Duration;

/// Why nothing was done. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed hands.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupError {
    /// A group without a name, or with one that is too long.
    #[error("the name of a group has 1 to {NAME_BYTES_MAX} bytes, this one {0}")]
    Name(usize),
    /// A member without a name, or with one that is too long.
    #[error("the name of a member has 1 to {MEMBER_BYTES_MAX} bytes, this one {0}")]
    Member(usize),
    /// No slots, or too many.
    #[error("a group has 1 to {SLOTS_MAX} slots, not {0}")]
    Slots(u32),
    /// No capacity, or too much.
    #[error("the capacity of a member is 1 to {CAPACITY_MAX}, not {0}")]
    Capacity(u32),
    /// A lifetime too short to be renewed, or too long to notice a death by.
    #[error(
        "a member that is not heard of lives for {SESSION_TTL_MIN:?} to {SESSION_TTL_MAX:?}, not {0:?}"
    )]
    Lifetime(Duration),
    /// Too much time to drain.
    #[error("a member has at most {DRAIN_MAX:?} to give up a slot, not {0:?}")]
    Drain(Duration),
    /// More running than there can be slots.
    #[error("{0} slots are more than a member can run")]
    Running(usize),
    /// Another one has joined under the member's name, and has its slots.
    #[error("another one goes by the name {0:?} since")]
    Replaced(String),
    /// The membership has ended, or never was.
    #[error("the session is over: join again")]
    Over,
    /// Merges that are under way leave no room for more slots.
    #[error("too many slots are still being merged")]
    Merging,
    /// All groups of the store have too many slots together.
    #[error(
        "the groups of a store have up to {STORE_SLOTS_MAX} slots together, and there is no room for so many more"
    )]
    TooManySlots,
    /// The group has all the members it can have.
    #[error("{MEMBERS_MAX} are members of this group already")]
    Full,
    /// No group of that name was ever joined.
    #[error("there is no group {0:?}: it begins with its first member")]
    Unfounded(String),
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
            SessionError::Gone => Self::Over,
            SessionError::Store(fault) => Self::Store(fault),
        }
    }
}

impl<T: Into<StoreFault>> From<T> for GroupError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
