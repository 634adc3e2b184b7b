//! Which key the rows of an app are encrypted with, and what waits for a key that this process lacks.
//!
//! The store has the public key of each encrypted app, and that row decides, not the settings of the process that writes. So
//! another app, or a runtime with wrong settings, neither stores plain text nor uses a key that the app's runtimes lack. Only a
//! runtime that has the present key can replace it with another. Any runtime with `allowUnencrypted` deletes it, which is the way
//! out after a key is lost.

use super::{
    component::{Storage, key_id},
    error::{Lack, reason},
    sealing::Sealer,
};
use crate::{names::EngineName, transaction::transact};
use bytes::Bytes;
use outrigger_cipher::PublicKey;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{
    Corrupt, Level, Space, StoreFault, Table, TransactError, Tx, Watch, Write,
};
use outrigger_work::Scan;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::sync::{Notify, watch};

const KEYS_IN_USE: Table<(StorageName,), KeyInUse> = Table::new(0x0660);

#[derive(Clone, PartialEq, Eq, prost::Message)]
struct KeyInUse {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(bytes = "bytes", tag = "2")]
    public_key: Bytes,
}

impl KeyInUse {
    fn sealer(self, storage: &Storage) -> Result<Sealer, Corrupt> {
        let bytes = self.public_key[..].try_into().map_err(|_| Corrupt("not a public key"))?;
        let public_key = PublicKey(bytes);
        Ok(Sealer { name: self.name, public_key, key: storage.key(key_id(public_key)).cloned() })
    }
}

/// By app; one that is missing is not encrypted.
pub(crate) type Sealers = BTreeMap<StorageName, Sealer>;

/// What a process knows about the keys in use.
pub(crate) struct Keyring {
    /// The rows as they are stored.
    stored: Space,
    app: StorageName,
    storage: watch::Receiver<Arc<Storage>>,
    cache: Mutex<SealerCache>,
    /// Held while the keys are read, so that an older result never replaces a newer one.
    reading: tokio::sync::Mutex<()>,
    /// The name of the app's own key, while this process lacks it.
    pub(super) missing: watch::Sender<Option<String>>,
    pub(super) waiting: Mutex<Waiting>,
    has_waiting: Notify,
}

#[derive(Default)]
struct SealerCache {
    /// `None` until they have been read with the present settings.
    sealers: Option<Arc<Sealers>>,
    /// Counts the changes of the settings.
    generation: u64,
}

/// The instances that have work, and whose data this process cannot read.
#[derive(Default)]
pub(super) struct Waiting {
    /// The name of the engine and the id of each.
    pub(super) instances: BTreeSet<(EngineName, String)>,
    /// Why the last one waits.
    pub(super) reason: String,
    pub(super) lack: Option<Lack>,
}

impl Keyring {
    pub(super) fn new(
        stored: Space,
        app: &StorageName,
        storage: watch::Receiver<Arc<Storage>>,
    ) -> Self {
        Self {
            stored,
            app: app.clone(),
            storage,
            cache: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            missing: watch::Sender::default(),
            waiting: Mutex::default(),
            has_waiting: Notify::new(),
        }
    }

    fn cached_sealers(&self) -> Option<Arc<Sealers>> {
        self.cache.lock().sealers.clone()
    }

    /// Whether no app is known to encrypt.
    pub(super) fn is_nothing_encrypted(&self) -> bool {
        self.cache.lock().sealers.as_ref().is_some_and(|sealers| sealers.is_empty())
    }

    /// Has the settings take effect in the store before the next write.
    pub(crate) fn announce_again(&self) {
        let mut cache = self.cache.lock();
        cache.sealers = None;
        cache.generation += 1;
    }

    /// How the rows of each app are to be encrypted.
    pub(crate) async fn sealers(&self) -> Result<Arc<Sealers>, StoreFault> {
        match self.cached_sealers() {
            Some(sealers) => Ok(sealers),
            None => Box::pin(self.read_sealers(false)).await,
        }
    }

    pub(crate) async fn read_sealers(&self, is_outdated: bool) -> Result<Arc<Sealers>, StoreFault> {
        let _reading = self.reading.lock().await;
        let generation = self.cache.lock().generation;
        let cache = self.cached_sealers();
        if !is_outdated && let Some(sealers) = &cache {
            return Ok(Arc::clone(sealers));
        }

        let storage = Arc::clone(&self.storage.borrow());
        if storage.primary.is_some() || storage.allows_unencrypted {
            self.announce(&storage, cache.is_none()).await?;
        }
        let snapshot = self.stored.snapshot(Level::Linearizable).await?;
        let mut sealers = Sealers::new();
        for row in Scan::new(&*snapshot, &KEYS_IN_USE, KEYS_IN_USE.range(&())).rows().await? {
            sealers.insert(row.key.0, row.value.sealer(&storage)?);
        }

        let sealers = Arc::new(sealers);
        let mut cache = self.cache.lock();
        if cache.generation == generation {
            cache.sealers = Some(Arc::clone(&sealers));
            let missing = sealers.get(&self.app).filter(|sealer| sealer.key.is_none());
            let before = self.missing.send_replace(missing.map(|sealer| sealer.name.clone()));
            if let Some(sealer) = missing.filter(|sealer| before.as_ref() != Some(&sealer.name)) {
                tracing::error!(
                    app = self.app.as_str(),
                    remedy = self.remedy_for(&sealer.name),
                    "this runtime runs no workflows and no sagas, since it lacks their key"
                );
            }
        }
        Ok(sealers)
    }

    /// Stores the app's key, or that it has none. A key in use is changed only by settings that are `new`, since runtimes with
    /// old and new settings would otherwise overrule each other without end.
    async fn announce(&self, storage: &Storage, are_new: bool) -> Result<(), StoreFault> {
        let row = (self.app.clone(),);
        let body = async |tx: Tx| {
            let stored = tx.get(&KEYS_IN_USE, &row).await?;
            let in_use = stored.map(|(key, _)| key.sealer(storage)).transpose()?;
            if in_use.is_some() && !are_new {
                return Ok(());
            }

            if let Some(primary) = &storage.primary {
                let public_key = primary.public_key();
                if in_use
                    .is_none_or(|in_use| in_use.key.is_some() && in_use.public_key != public_key)
                {
                    let name = primary.name().to_owned();
                    let public_key = Bytes::copy_from_slice(&public_key.0);
                    tx.put(&KEYS_IN_USE, &row, &KeyInUse { name, public_key }, None);
                }
            } else if in_use.is_some() {
                tx.write(Write::Delete { key: KEYS_IN_USE.key(&row) });
            }
            Ok::<_, TransactError<StoreFault>>(())
        };
        transact(&self.stored, body).await.map(drop)
    }

    /// What an operator does if this process lacks the `key` in use.
    pub(super) fn remedy_for(&self, key: &str) -> String {
        let has_primary = self.storage.borrow().primary.is_some();
        let setting = if has_primary { "secondaryEncryptionKey" } else { "primaryEncryptionKey" };
        format!("add the key {key:?} to the workflow component as {setting}")
    }

    /// Whether the app's own rows are encrypted, as far as this process knows.
    pub(crate) fn is_encrypted(&self) -> bool {
        self.storage.borrow().primary.is_some()
            || self.cached_sealers().is_some_and(|sealers| sealers.contains_key(&self.app))
    }

    /// Whether this process lacks the app's own key. It then leaves the instances to other processes.
    pub(crate) fn is_locked_out(&self) -> bool {
        self.missing.borrow().is_some()
    }

    pub(crate) async fn until_locked_out(&self) {
        drop(self.missing.subscribe().wait_for(Option::is_some).await);
    }

    /// Whether the rows of `app` are encrypted with a key that this process lacks.
    pub(crate) async fn lacks_key(&self, app: &StorageName) -> Result<bool, StoreFault> {
        let sealers = self.sealers().await?;
        Ok(sealers.get(app).is_some_and(|sealer| sealer.key.is_none()))
    }

    /// Remembers to wake an instance whose runner gives up after `fault`. Another app's instance is left to that app.
    pub(crate) fn add_waiting(&self, engine: &EngineName, instance: &str, fault: &StoreFault) {
        if *engine.app() != self.app {
            return;
        }
        let mut waiting = self.waiting.lock();
        waiting.instances.insert((engine.clone(), instance.to_owned()));
        let reason = reason(fault);
        if waiting.reason != reason {
            tracing::error!(app = engine.as_str(), instance, reason, "a workflow waits");
            waiting.reason = reason;
            waiting.lack = Lack::of(fault);
        }
        self.has_waiting.notify_one();
    }

    /// Removes the waiting instances, each with the name of its engine.
    pub(crate) fn take_waiting(&self) -> BTreeSet<(EngineName, String)> {
        std::mem::take(&mut self.waiting.lock().instances)
    }

    /// Waits until an instance has begun to wait.
    pub(crate) async fn until_waiting(&self) {
        self.has_waiting.notified().await;
    }

    /// Reports changes of the keys in use.
    pub(crate) fn watch(&self) -> Watch {
        self.stored.watch(KEYS_IN_USE.range(&()))
    }

    /// Changes when this process gets or loses the app's own key.
    pub(crate) fn missing_changes(&self) -> watch::Receiver<Option<String>> {
        self.missing.subscribe()
    }
}
