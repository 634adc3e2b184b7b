//! Errors of configuration reads and commits. Each variant names what to look at.

use crate::limits::{
    ANSWER_BYTES_MAX, CHANGES_BYTES_MAX, CHANGES_MAX, KEY_BYTES_MAX, KEYS_MAX, NOTE_BYTES_MAX,
    VALUE_BYTES_MAX,
};
use outrigger_keyspace::StoreFault;

/// A key that no store takes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IllegalKey {
    /// Nothing to go by.
    #[error("a key must not be empty")]
    Empty,
    /// Too long.
    #[error("a key of {bytes} bytes is longer than {KEY_BYTES_MAX}")]
    TooLong {
        /// Its length.
        bytes: usize,
    },
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// A key no store takes.
    #[error(transparent)]
    Key(#[from] IllegalKey),
    /// Too many keys.
    #[error("{count} keys in one request are more than {KEYS_MAX}; name none for all")]
    TooManyKeys {
        /// How many.
        count: usize,
    },
    /// The values together are larger than one answer may be.
    #[error("the values are larger than {ANSWER_BYTES_MAX} bytes together; name the keys")]
    AnswerTooLarge,
    /// Another system keeps the values, and no history.
    #[error("it is in another system, which has no history")]
    Elsewhere,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for GetError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// Why changes were not made. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The key has another version than its change was decided on.
    #[error("{key:?} has the version {found}, not {expected}")]
    Version {
        /// The key.
        key: String,
        /// The version asked for.
        expected: u64,
        /// The one it has; 0 for no value.
        found: u64,
    },
    /// A version to go back to that is not kept (any more), or has no value.
    #[error("{key:?} has no value of version {version} to go back to")]
    NoSuchVersion {
        /// The key.
        key: String,
        /// The version.
        version: u64,
    },
    /// A key no store takes.
    #[error(transparent)]
    Key(#[from] IllegalKey),
    /// Two changes of one key.
    #[error("{key:?} is changed twice in one request")]
    Twice {
        /// The key.
        key: String,
    },
    /// Too many changes.
    #[error("{count} changes in one request are more than {CHANGES_MAX}")]
    TooMany {
        /// How many.
        count: usize,
    },
    /// A value is too large.
    #[error(
        "the value of {key:?} takes {bytes} bytes with its metadata, more than {VALUE_BYTES_MAX}"
    )]
    ValueTooLarge {
        /// Its key.
        key: String,
        /// Its size.
        bytes: usize,
    },
    /// The changes are too large together.
    #[error("changes of {bytes} bytes are more than {CHANGES_BYTES_MAX} in one request")]
    TooLarge {
        /// Their size.
        bytes: usize,
    },
    /// An author or a note is too long.
    #[error("author and note have at most {NOTE_BYTES_MAX} bytes each")]
    NoteTooLong,
    /// Another system keeps the values.
    #[error("it is in another system, and is changed there")]
    Elsewhere,
    /// The deadline had passed before the commit began.
    #[error("the deadline passed before the changes were committed; nothing was written")]
    TooLate,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for ApplyError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}
