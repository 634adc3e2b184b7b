//! [`StoreFault`]: read and commit errors, reduced to the few cases that a caller handles differently.
//!
//! Each block has its own errors, and one variant for a store fault. So the distinction between "nothing changed", "the
//! outcome is unknown" and "check the disk" is made here once, for all blocks.

use crate::{CommitError, Corrupt, ReadError};
use outrigger_kernel::markers::{self, Marker};

/// Why a read or commit failed in the store. Unless [`StoreFault::is_uncertain`] is true, nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreFault {
    /// The deadline passed while a commit was under way: it may or may not happen.
    #[error("the store did not answer in time: the outcome is unknown")]
    Elapsed,
    /// Whether a commit was accepted is not known.
    #[error("whether the store took the change is not known: {0}")]
    Unknown(String),
    /// Conflicts with other writers lasted until the deadline.
    #[error("conflicting writers kept the change from being committed in time")]
    Contended,
    /// The store is full; deletes still work.
    #[error("the store is full: {0}")]
    Full(String),
    /// A retry may succeed.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The commit is invalid in any store.
    #[error("the store refuses the change: {0}")]
    Refused(CommitError),
    /// Stored bytes are corrupt.
    #[error("stored data is damaged: {0}")]
    Damaged(String),
}

impl StoreFault {
    /// The prefix of the reason in [`StoreFault::Unavailable`] when a cluster has lost its majority.
    pub const NO_MAJORITY: &'static str = markers::NO_MAJORITY;

    /// The prefix of the reason in [`StoreFault::Full`] when a namespace has reached its quota.
    pub const OVER_QUOTA: &'static str = "over quota";

    /// The prefix of the reason in [`StoreFault::Unavailable`] when a commit has shown that its sender must not use the store at all.
    pub const CLIENT_REFUSED: &'static str = "this runtime is refused";

    /// Whether a cluster is unavailable because most of its voters do not respond.
    #[must_use]
    pub fn lacks_majority(&self) -> bool {
        matches!(self, Self::Unavailable(why) if Marker::NoMajority.is_in(why))
    }

    /// Whether the store is well, and has refused a commit because its namespace makes too many.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Unavailable(why) if Marker::Throttled.is_in(why))
    }

    /// Whether the change may have happened, or may still happen.
    #[must_use]
    pub fn is_uncertain(&self) -> bool {
        matches!(self, Self::Elapsed | Self::Unknown(_))
    }

    /// Whether the fault is transient, so that a retry makes sense.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        self.is_uncertain() || matches!(self, Self::Contended | Self::Unavailable(_))
    }
}

impl CommitError {
    /// See [`StoreFault::is_throttled`].
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Unavailable(why) if Marker::Throttled.is_in(why))
    }
}

impl From<ReadError> for StoreFault {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Damaged(what) => Self::Damaged(what),
            ReadError::Unavailable(why) => Self::Unavailable(why),
        }
    }
}

impl From<Corrupt> for StoreFault {
    fn from(error: Corrupt) -> Self {
        Self::Damaged(error.to_string())
    }
}

impl From<CommitError> for StoreFault {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::Conflict | CommitError::TooOld { .. } => Self::Contended,
            CommitError::Full(why) => Self::Full(why),
            CommitError::Unavailable(why) => Self::Unavailable(why),
            CommitError::Unknown(why) => Self::Unknown(why),
            other => Self::Refused(other),
        }
    }
}
