//! Why the vault cannot read or write a value, and how that is told from a fault of the store.

use outrigger_keyspace::{Corrupt, ReadError, StoreFault};

/// How the reasons of [`VaultError`]s begin. They pass through the key space's interface as those of an unavailable store.
const KEY_MISSING: &str = "a workflow's data is encrypted with the key";
const ARCHIVE_FAILED: &str = "the archive of workflows cannot be used";

/// Why a value cannot be read or written.
#[derive(Debug, thiserror::Error)]
pub(crate) enum VaultError {
    #[error("{KEY_MISSING} {0:?}, which this runtime does not have")]
    KeyMissing(String),
    #[error("{ARCHIVE_FAILED}: {0}")]
    Archive(String),
    #[error("a workflow's data could not be encrypted")]
    Cipher,
    #[error(transparent)]
    Damaged(#[from] Corrupt),
}

impl From<VaultError> for ReadError {
    fn from(error: VaultError) -> Self {
        match error {
            VaultError::Damaged(what) => Self::Damaged(what.to_string()),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<VaultError> for StoreFault {
    fn from(error: VaultError) -> Self {
        ReadError::from(error).into()
    }
}

/// What a read lacks, although the store is well.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    Key,
    Archive,
}

impl Lack {
    /// `None` for a fault of the store itself.
    ///
    /// It goes by the text, since the view can fail only with the errors of the key space, and those carry nothing else.
    pub(crate) fn of(fault: &StoreFault) -> Option<Self> {
        match fault {
            StoreFault::Unavailable(why) if why.starts_with(KEY_MISSING) => Some(Self::Key),
            StoreFault::Unavailable(why) if why.starts_with(ARCHIVE_FAILED) => Some(Self::Archive),
            _ => None,
        }
    }
}

/// The reason of `fault`, without blaming the store for what the vault lacks.
pub(crate) fn reason(fault: &StoreFault) -> String {
    match fault {
        StoreFault::Unavailable(why) if Lack::of(fault).is_some() => why.clone(),
        _ => fault.to_string(),
    }
}
