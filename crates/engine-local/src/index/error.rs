//! Errors of opening and updating the index.

use outrigger_keyspace::ReadError;
use std::io;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum IndexError {
    /// There is no index in the folder. The log determines whether there should be one.
    #[error("there is no index")]
    Missing,
    /// A newer release wrote the index.
    #[error("the index has format {found}; this release knows formats up to {known}")]
    Newer { found: u32, known: u32 },
    /// The index is corrupt.
    #[error("{0}")]
    Damaged(String),
    /// The disk is full. Nothing has changed, and a retry may succeed.
    #[error("{0}")]
    Full(String),
    /// An I/O error. The files on disk are consistent, but the index accepts no changes until it is opened again.
    #[error("{0}")]
    Failed(String),
}

impl From<io::Error> for IndexError {
    fn from(error: io::Error) -> Self {
        let what = format!("writing the index: {error}");
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full(what),
            _ => Self::Failed(what),
        }
    }
}

impl IndexError {
    /// A fatal error, for a step that cannot be undone, even if the cause is a full disk.
    pub(super) fn failed(error: &io::Error) -> Self {
        Self::Failed(format!("writing the index: {error}"))
    }
}

impl From<ReadError> for IndexError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Damaged(what) => Self::Damaged(what),
            ReadError::Unavailable(what) => Self::Failed(what),
        }
    }
}

/// The error for corrupt bytes at offset `at` of the file `name`.
pub(super) fn damaged(name: &str, at: u64) -> ReadError {
    ReadError::Damaged(format!(
        "file {name} of the index holds other bytes at {at} than were written"
    ))
}

/// Classifies a read error of the file `name`, which was durable before anything referred to it.
pub(super) fn unreadable(name: &str, error: &io::Error) -> ReadError {
    match error.kind() {
        io::ErrorKind::NotFound => {
            ReadError::Damaged(format!("file {name} of the index is missing"))
        }
        io::ErrorKind::UnexpectedEof => {
            ReadError::Damaged(format!("file {name} of the index is shorter than was written"))
        }
        _ => ReadError::Unavailable(format!("reading file {name} of the index: {error}")),
    }
}
