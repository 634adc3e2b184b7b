//! Full and incremental backups with point-in-time restore: a folder with a snapshot of the map and every commit since.
//!
//! ```text
//!   first backup    rows at 1,000
//!   next backup     rows at 1,000   plans 1,001 .. 1,700
//!   next backup     rows at 1,000   plans 1,001 .. 1,700   plans 1,701 .. 2,050
//! ```
//!
//! A backup is taken while commits continue, from a published view and the log up to that view's position. If the log
//! since the last backup is no longer retained, the whole map is written again as a further part.
//!
//! | file | holds |
//! |---|---|
//! | `BACKUP` | which parts there are ([`manifest`]); written last, replaced whole |
//! | `rows-*` | the whole map at one revision ([`part`]) |
//! | `plans-*` | commits, in their order |
//! | `lock` | the lock |
//!
//! Invariants: a part that the manifest lists is on disk and never changes; any other part is left over from an
//! interrupted backup, and is replaced by the next backup. A damaged byte anywhere is detected before anything is
//! restored.

mod manifest;
mod medium;
mod part;
mod restore;
mod take;
mod verify;

#[cfg(test)]
mod tests;

pub use medium::Backup;
pub use restore::{Goal, Restored, restore};
pub use take::BackupUpdate;
pub(crate) use take::{Source, take, take_of_replica};
pub use verify::{Verified, verify};

use crate::{OpenError, log::LogError};
use outrigger_keyspace::ReadError;
use std::{io, path::PathBuf};

/// Why a backup could not be taken, read or restored. The backup folder is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The folder cannot be used.
    #[error(transparent)]
    Folder(#[from] OpenError),
    /// There is no backup in the folder.
    #[error("there is no backup in {}; name the folder that a backup was taken to", path.display())]
    Absent {
        /// The folder.
        path: PathBuf,
    },
    /// The folder holds the backup of another store.
    #[error("{} holds the backup of another store; choose another folder", path.display())]
    Foreign {
        /// The folder.
        path: PathBuf,
    },
    /// A newer release wrote the backup.
    #[error("the backup has format {found}, this release knows up to {known}; use a newer release")]
    Newer {
        /// The backup's format.
        found: u32,
        /// The newest format this release knows.
        known: u32,
    },
    /// A file of the backup is corrupt.
    #[error(
        "the backup's file {file} is damaged ({reason}); use another backup, or an earlier revision of this one"
    )]
    Damaged {
        /// The file.
        file: String,
        /// A description of the damage.
        reason: String,
    },
    /// The backup does not contain the requested revision or time.
    #[error(
        "{goal} is not in the backup, which holds {held}; choose a revision or time in that range"
    )]
    NotHeld {
        /// The requested revision or time.
        goal: String,
        /// The ranges that the backup contains.
        held: String,
    },
    /// The store could not be read.
    #[error("the store could not be read: {0}")]
    Read(#[from] ReadError),
    /// The log of the store could not be read.
    #[error("the log could not be read: {0}")]
    Log(String),
    /// Any other I/O error.
    #[error("the backup's file {file}: {source}")]
    Io {
        /// The file.
        file: String,
        /// The I/O error.
        source: io::Error,
    },
}

impl BackupError {
    fn io(file: &str, source: io::Error) -> Self {
        match source.kind() {
            io::ErrorKind::InvalidData => Self::damaged(file, source.to_string()),
            _ => Self::Io { file: file.to_owned(), source },
        }
    }

    fn damaged(file: &str, reason: impl Into<String>) -> Self {
        Self::Damaged { file: file.to_owned(), reason: reason.into() }
    }
}

impl From<LogError> for BackupError {
    fn from(error: LogError) -> Self {
        Self::Log(error.to_string())
    }
}
