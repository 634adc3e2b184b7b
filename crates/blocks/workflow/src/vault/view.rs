//! The view of the key space that encrypts and decrypts the values of workflows, and fetches archived histories.

use super::{
    Vault, VaultError, archive,
    payload::Form,
    sealing::{self, Opened},
};
use crate::extension::owner_of;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    CommitError, Committed, Corrupt, Direction, KeyPart, KeyRange, KeyReader, KeySpace, Level,
    Page, ReadError, Snapshot, Status, StoreFault, Transaction, Value, Watch, Write,
};
use std::{
    path::Path,
    sync::{Arc, atomic::Ordering},
};

pub(super) struct View(pub(super) Arc<Vault>);

impl KeySpace for View {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let stored = self.0.stored.snapshot(level).await?;
            Ok(Arc::new(ViewSnapshot { stored, vault: Arc::clone(&self.0) }) as _)
        })
    }

    fn commit(
        &self,
        mut transaction: Transaction,
    ) -> BoxFuture<'_, Result<Committed, CommitError>> {
        let vault = &self.0;
        let is_plain =
            vault.keys.is_nothing_encrypted() && !vault.has_hidden_payloads.load(Ordering::Relaxed);
        if is_plain {
            return vault.stored.engine().commit(transaction);
        }
        Box::pin(async move {
            vault.seal_all(&mut transaction.writes).await.map_err(|fault| match fault {
                StoreFault::Full(why) => CommitError::Full(why),
                StoreFault::Unavailable(why) => CommitError::Unavailable(why),
                other => CommitError::Unavailable(other.to_string()),
            })?;
            vault.stored.engine().commit(transaction).await
        })
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.0.stored.watch(range)
    }

    fn now(&self) -> Wall {
        self.0.stored.now()
    }

    fn knows_time(&self) -> bool {
        self.0.stored.engine().knows_time()
    }

    fn beneath(&self) -> Option<&Arc<dyn KeySpace>> {
        Some(self.0.stored.engine())
    }

    fn status(&self) -> Status {
        self.0.stored.engine().status()
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        self.0.stored.engine().checkpoint(target)
    }
}

/// The app that owns the row `key` of an encrypted table.
fn app_of(key: &[u8]) -> Result<String, Corrupt> {
    let mut parts = KeyReader::new(key);
    u16::read(&mut parts)?;
    Ok(owner_of(&String::read(&mut parts)?).to_owned())
}

impl Vault {
    /// Gives the values of `writes` their stored form. Each is encrypted for the app that owns its row, whoever writes it.
    async fn seal_all(&self, writes: &mut [Write]) -> Result<(), StoreFault> {
        for write in writes {
            let (Write::Put { key, value, .. } | Write::PutStamped { prefix: key, value, .. }) =
                write
            else {
                continue;
            };
            let Some(form) = Form::of(key) else { continue };
            let sealers = self.sealers().await?;
            *value = sealing::seal(form, value, sealers.get(&app_of(key)?))?;
        }
        Ok(())
    }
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
        if archive::is_pointer(value) {
            let app = app_of(key)?;
            *value = Box::pin(self.vault.fetch(&app, value)).await?;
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
