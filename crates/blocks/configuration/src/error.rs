//! Errors of configuration reads and commits.

use crate::limits::{
    ANSWER_BYTES_MAX, CHANGES_BYTES_MAX, CHANGES_MAX, KEY_BYTES_MAX, KEYS_MAX, NOTE_BYTES_MAX,
    VALUE_BYTES_MAX,
};
use outrigger_keyspace::StoreFault;

/// An invalid key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IllegalKey {
    /// The key is empty.
    #[error("a key must not be empty")]
    Empty,
    /// The key is too long.
    #[error("a key of {bytes} bytes is longer than {KEY_BYTES_MAX}")]
    TooLong {
        /// Its length in bytes.
        bytes: usize,
    },
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GetError {
    /// An invalid key.
    #[error(transparent)]
    Key(#[from] IllegalKey),
    /// Too many keys.
    #[error("{count} keys in one request are more than {KEYS_MAX}; name none for all")]
    TooManyKeys {
        /// The number of keys.
        count: usize,
    },
    /// The values together exceed the size limit of one response.
    #[error("the values are larger than {ANSWER_BYTES_MAX} bytes together; name the keys")]
    AnswerTooLarge,
    /// The store is external, and has no history.
    #[error("it is in another system, which has no history")]
    Unsupported,
    /// The store failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for GetError {
    fn from(fault: T) -> Self {
        Self::Store(fault.into())
    }
}

/// Why changes were not applied. Unless the store's fault [`is_uncertain`](StoreFault::is_uncertain), nothing changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// The key does not have the expected version.
    #[error("{key:?} has the version {found}, not {expected}")]
    Version {
        /// The key.
        key: String,
        /// The expected version.
        expected: u64,
        /// The current version; 0 for no value.
        found: u64,
    },
    /// The version to restore is not in the history, or is a deletion.
    #[error("{key:?} has no value of version {version} to go back to")]
    NoSuchVersion {
        /// The key.
        key: String,
        /// The version.
        version: u64,
    },
    /// An invalid key.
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
        /// The number of changes.
        count: usize,
    },
    /// A value is too large.
    #[error(
        "the value of {key:?} takes {bytes} bytes with its metadata, more than {VALUE_BYTES_MAX}"
    )]
    ValueTooLarge {
        /// Its key.
        key: String,
        /// Its size in bytes.
        bytes: usize,
    },
    /// The changes are too large together.
    #[error("changes of {bytes} bytes are more than {CHANGES_BYTES_MAX} in one request")]
    TooLarge {
        /// Their size in bytes.
        bytes: usize,
    },
    /// An author or a note is too long.
    #[error("author and note have at most {NOTE_BYTES_MAX} bytes each")]
    NoteTooLong,
    /// The store is external, and read-only here.
    #[error("it is in another system, and is changed there")]
    Unsupported,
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
