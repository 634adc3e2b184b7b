//! The error of taking and restoring a backup.

use outrigger_engine_local::BackupError;
use outrigger_keyspace::StoreFault;
use std::io;

/// Why a backup or a restore has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The files of the backup, or those of the new store.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// The store.
    #[error(transparent)]
    Store(#[from] StoreFault),
    /// The archive or a folder.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The payloads cannot be put back into their claim check.
    #[error("the payloads of a claim check cannot be put back: {0}")]
    Payloads(io::Error),
    /// The generation of this name was complete, and its manifest is gone.
    #[error("the generation {0} has lost its file BACKUP, and cannot be read without it")]
    ManifestLost(String),
}
