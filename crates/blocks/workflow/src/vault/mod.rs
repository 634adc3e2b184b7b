//! Encryption at rest, and the archive of finished histories.
//!
//! Both are hidden behind a view of the key space, which is the only `Space` that the rest of the crate has. The view encrypts
//! the values that are written, decrypts those that are read, and fetches a history that has moved to the bucket.
//!
//! | file | what |
//! |---|---|
//! | `view.rs` | the view |
//! | `sealing.rs`, `payload.rs` | the stored form of an encrypted value; which tables and fields are encrypted |
//! | `keys.rs` | which key an app's rows are encrypted with; what waits for a missing key |
//! | `reencrypt.rs` | rewriting rows after a change of the key |
//! | `archive.rs`, `archiver.rs` | moving one history to the bucket and reading it; the task that moves and deletes objects |
//! | `component.rs`, `api.rs` | the settings; the routes and problems |
//!
//! | table | key | value |
//! |---|---|---|
//! | `0x0660` | app | the public key with which every process encrypts the app's rows |
//! | `0x0661` | app, time, object | the object is to be deleted at that time |
//! | `0x0662` | app | the app has used its archive |

pub mod api;
mod archive;
mod archiver;
mod component;
mod keys;
mod payload;
mod reencrypt;
mod sealing;
mod view;

pub(crate) use archive::Archived;
#[cfg(test)]
pub(crate) use component::Archive;
pub(crate) use component::{Storage, StorageFactory};
pub(crate) use sealing::Sealed;

use crate::{
    extension::owner_of,
    hub::{Workflows, locked},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Corrupt, ReadError, Space, StoreFault};
use outrigger_server::metrics::AppMetrics;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;

/// How the reasons of [`VaultError`]s begin. They pass through the key space's interface as those of an unavailable store.
const KEY_MISSING: &str = "a workflow's data is encrypted with the key";
const ARCHIVE_FAILED: &str = "the archive of workflows cannot be used";

/// Why a value cannot be read or written.
#[derive(Debug, thiserror::Error)]
enum VaultError {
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
    pub(crate) fn of(fault: &StoreFault) -> Option<Self> {
        match fault {
            StoreFault::Unavailable(why) if why.starts_with(KEY_MISSING) => Some(Self::Key),
            StoreFault::Unavailable(why) if why.starts_with(ARCHIVE_FAILED) => Some(Self::Archive),
            _ => None,
        }
    }
}

/// The reason of `fault`, without blaming the store for what the vault lacks.
fn reason(fault: &StoreFault) -> String {
    match fault {
        StoreFault::Unavailable(why) if Lack::of(fault).is_some() => why.clone(),
        _ => fault.to_string(),
    }
}

/// The keys and the archive of one app in one process. Its engines share it, and so do those that it opens for other apps.
pub(crate) struct Vault {
    /// The rows as they are stored.
    stored: Space,
    app: String,
    storage: watch::Sender<Arc<Storage>>,
    keys: keys::Keyring,
    /// Whether a record or a message has been read without its payload, and so may be written again without it.
    has_hidden_payloads: AtomicBool,
    /// Since when and why each task of the archive fails.
    failures: Mutex<BTreeMap<archiver::Task, (Wall, String)>>,
    metrics: OnceLock<AppMetrics>,
    is_started: AtomicBool,
}

impl Vault {
    /// A vault of `app` that has no keys and no archive yet.
    pub(crate) fn new(stored: Space, app: &str) -> Arc<Self> {
        Arc::new(Self {
            stored,
            app: owner_of(app).to_owned(),
            storage: watch::Sender::default(),
            keys: keys::Keyring::default(),
            has_hidden_payloads: AtomicBool::new(false),
            failures: Mutex::default(),
            metrics: OnceLock::new(),
            is_started: AtomicBool::new(false),
        })
    }

    /// The key space with decrypted values and whole histories.
    pub(crate) fn space(self: &Arc<Self>) -> Space {
        self.stored.through(Arc::new(view::View(Arc::clone(self))))
    }

    fn storage(&self) -> Arc<Storage> {
        Arc::clone(&self.storage.borrow())
    }

    /// Replaces the keys and the archive.
    pub(crate) fn configure(&self, storage: Arc<Storage>) {
        self.storage.send_replace(storage);
        self.keys.announce_again();
        locked(&self.failures).clear();
    }
}

/// A view of `space` for work on the rows of all apps. It has no keys, and keeps what it cannot decrypt.
pub(crate) fn without_keys(space: &Space) -> Space {
    Vault::new(space.clone(), "").space()
}

impl Workflows {
    /// The key space in which the rows of this crate, such as [announcements](crate::ANNOUNCEMENTS), are decrypted.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.0.space
    }

    /// Starts to follow the app's key, and to archive. Only the first call has an effect.
    pub(crate) fn start_vault(&self, metrics: Option<&AppMetrics>) {
        let vault = &self.0.vault;
        if vault.is_started.swap(true, Ordering::Relaxed) {
            return;
        }
        if let Some(metrics) = metrics {
            vault.metrics.get_or_init(|| metrics.clone());
        }
        let world = self.0.world();
        let workflows = self.clone();
        let following = async move { workflows.0.until_stopped(workflows.follow_keys()).await };
        drop(world.spawn("workflow keys", Box::pin(following)));
        drop(world.spawn("workflow archive", Box::pin(archiver::run(self.clone()))));
    }
}
