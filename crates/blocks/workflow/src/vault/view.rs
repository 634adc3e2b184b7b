//! [`Vault`] joins the keys and the bucket behind a view of the key space, which encrypts and decrypts the values of workflows, and
//! fetches archived histories.

use super::{
    bucket::{Bucket, is_pointer},
    component::Storage,
    error::VaultError,
    keys::Keyring,
    payload::Form,
    sealing::{self, Opened},
};
use crate::{
    names::EngineName,
    partitions::{Directory, Skipped},
    record::Instance,
    tables::INSTANCES,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, StorageName, Wall};
use outrigger_keyspace::{
    CommitError, Committed, Corrupt, Direction, KeyPart, KeyRange, KeyReader, KeySpace, Level,
    Page, ReadError, Snapshot, Space, Status, StoreFault, Transaction, Value, Watch, Write,
};
use std::{
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;

/// The keys and the archive of one app in one process. Its engines share it, and so do those that it opens for other apps.
pub(crate) struct Vault {
    /// The rows as they are stored, in whichever store.
    pub(crate) stored: Space,
    pub(crate) directory: Arc<Directory>,
    pub(crate) app: StorageName,
    pub(crate) storage: watch::Sender<Arc<Storage>>,
    pub(crate) keys: Keyring,
    pub(crate) bucket: Bucket,
    /// Whether a record or a message has been read without its payload, and so may be written again without it.
    has_hidden_payloads: AtomicBool,

    pub(crate) is_started: AtomicBool,
}

impl Vault {
    /// A vault of `app` that has no keys and no archive yet.
    pub(crate) fn new(main: Space, app: &StorageName) -> Arc<Self> {
        let directory = Directory::new(main);
        Self::over(directory.space(), directory, app)
    }

    fn over(stored: Space, directory: Arc<Directory>, app: &StorageName) -> Arc<Self> {
        let storage = watch::Sender::default();
        Arc::new(Self {
            keys: Keyring::new(directory.main().clone(), app, storage.subscribe()),
            bucket: Bucket::new(directory.main().clone(), app, storage.subscribe()),
            stored,
            directory,
            app: app.clone(),
            storage,
            has_hidden_payloads: AtomicBool::new(false),
            is_started: AtomicBool::new(false),
        })
    }

    /// The key space with decrypted values and whole histories.
    pub(crate) fn space(self: &Arc<Self>) -> Space {
        self.view_of(self.stored.clone())
    }

    /// The same, but a scan across partitions leaves out the stores that cannot be read, and adds them to `skipped`.
    pub(crate) fn space_skipping(self: &Arc<Self>, skipped: Arc<Skipped>) -> Space {
        self.view_of(self.directory.space_skipping(skipped))
    }

    fn view_of(self: &Arc<Self>, stored: Space) -> Space {
        stored.through(Arc::new(View { stored: stored.clone(), vault: Arc::clone(self) }))
    }

    pub(crate) fn storage(&self) -> Arc<Storage> {
        Arc::clone(&self.storage.borrow())
    }

    /// Replaces the keys and the archive.
    pub(crate) fn configure(&self, storage: Arc<Storage>) {
        self.storage.send_replace(storage);
        self.keys.announce_again();
        self.bucket.forget_failures();
    }

    /// Gives the values of `writes` their stored form. Each is encrypted for the app that owns its row, whoever writes it.
    pub(crate) async fn seal_all(&self, writes: &mut [Write]) -> Result<(), StoreFault> {
        for write in writes {
            let (Write::Put { key, value, .. } | Write::PutStamped { prefix: key, value, .. }) =
                write
            else {
                continue;
            };
            let Some(form) = Form::of(key) else { continue };
            let sealers = self.keys.sealers().await?;
            *value = sealing::seal(form, value, sealers.get(&app_of(key)?))?;
        }
        Ok(())
    }

    /// Reads a record in its stored form, with its payload or without.
    pub(crate) fn record_of(&self, stored: Bytes) -> Result<Instance, StoreFault> {
        if !sealing::is_sealed(&stored) {
            return Ok(INSTANCES.decode(stored)?);
        }
        let (Opened::Whole(record) | Opened::WithoutPayload(record)) =
            sealing::open(Form::Record, &stored, &self.storage())?;
        Ok(INSTANCES.decode(record)?)
    }
}

/// A view of the one store `space` for work on the rows of all apps. It has no keys, and keeps what it cannot decrypt.
pub(crate) fn without_keys(space: &Space) -> Space {
    Vault::over(space.clone(), Directory::new(space.clone()), &StorageName::default()).space()
}

struct View {
    stored: Space,
    vault: Arc<Vault>,
}

impl KeySpace for View {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let stored = self.stored.snapshot(level).await?;
            Ok(Arc::new(ViewSnapshot { stored, vault: Arc::clone(&self.vault) }) as _)
        })
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let vault = &self.vault;
        let is_plain =
            vault.keys.is_nothing_encrypted() && !vault.has_hidden_payloads.load(Ordering::Relaxed);
        if is_plain {
            return self.stored.engine().commit(transaction);
        }

        Box::pin(async move {
            vault.seal_all(&mut transaction.writes).await.map_err(|fault| match fault {
                StoreFault::Full(why) => CommitError::Full(why),
                StoreFault::Unavailable(why) => CommitError::Unavailable(why),
                other => CommitError::Unavailable(other.to_string()),
            })?;
            self.stored.engine().commit(transaction).await
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.stored.watch(range)
    }

    fn now(&self) -> Wall {
        self.stored.now()
    }

    fn knows_time(&self) -> bool {
        self.stored.engine().knows_time()
    }

    fn beneath(&self) -> Option<&Arc<dyn KeySpace>> {
        let stored = self.stored.engine();
        Some(stored.beneath().unwrap_or(stored))
    }

    fn status(&self) -> Status {
        self.stored.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.stored.engine().checkpoint(target)
    }
}

/// The app that owns the row `key` of an encrypted table.
fn app_of(key: &[u8]) -> Result<StorageName, Corrupt> {
    let mut parts = KeyReader::new(key);
    u16::read(&mut parts)?;
    Ok(EngineName::read(&mut parts)?.into_app())
}

struct ViewSnapshot {
    stored: Arc<dyn Snapshot>,
    vault: Arc<Vault>,
}

impl ViewSnapshot {
    async fn open(&self, key: &[u8], value: &mut Bytes) -> Result<(), VaultError> {
        let Some(form) = Form::of(key) else { return Ok(()) };
        if sealing::is_sealed(value) {
            *value = match sealing::open(form, value, &self.vault.storage())? {
                Opened::Whole(value) => value,
                Opened::WithoutPayload(value) => {
                    self.vault.has_hidden_payloads.store(true, Ordering::Relaxed);
                    value
                }
            };
        }

        if is_pointer(value) {
            let app = app_of(key)?;
            *value = Box::pin(self.vault.bucket.fetch(&app, value)).await?;
        }
        Ok(())
    }
}

impl Snapshot for ViewSnapshot {
    fn revision(&self) -> u64 {
        self.stored.revision()
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        if Form::of(key).is_none() {
            return self.stored.get(key);
        }
        Box::pin(async move {
            let mut found = self.stored.get(key).await?;
            if let Some(value) = &mut found {
                self.open(key, &mut value.bytes).await?;
            }
            Ok(found)
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(async move {
            let mut found = self.stored.get_many(keys).await?;
            for (key, value) in keys.iter().zip(&mut found) {
                if let Some(value) = value {
                    self.open(key, &mut value.bytes).await?;
                }
            }
            Ok(found)
        })
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(async move {
            let mut page = self.stored.scan(range, limit, direction).await?;
            for entry in &mut page.entries {
                self.open(&entry.key, &mut entry.value.bytes).await?;
            }
            Ok(page)
        })
    }
}
