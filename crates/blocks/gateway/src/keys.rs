//! API keys: stored as hashes, and checked in memory, so that known keys go on working without the store.

use crate::{
    identity::Identity,
    tables::{KEYS, StoredKey},
};
use arc_swap::ArcSwapOption;
use aws_lc_rs::digest::{SHA256, digest};
use outrigger_kernel::{Deadline, namespace_or_default};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_server::Host;
use outrigger_work::{Scan, until_done};
use serde_json::json;
use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

/// What a secret begins with, so that scanners can find one that has leaked.
const PREFIX: &str = "outrigger_key_";
/// The most keys of a namespace. Each gateway has them all in memory.
const KEYS_MAX: usize = 50_000;
/// The shortest pause between two reads of all keys.
const PAUSE: Duration = Duration::from_millis(100);

/// A key in memory.
struct KnownKey {
    identity: Arc<Identity>,
    expires_ms: Option<u64>,
}

/// The keys of one namespace.
pub(crate) struct Keys {
    space: Space,
    namespace: (String,),
    /// By their hashes. `None` until they have been read.
    known: ArcSwapOption<HashMap<Vec<u8>, KnownKey>>,
}

/// Why keys cannot be listed or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error("this runtime has no store")]
    NoStore,
    #[error("the API keys cannot be reached: {0}")]
    Store(#[from] StoreFault),
    #[error("the system has no random bytes")]
    NoRandomness,
    #[error("a namespace has at most 50,000 API keys: revoke some")]
    TooMany,
    #[error("there is an API key called {name} already")]
    Exists { name: String },
    #[error("there is no API key called {name}")]
    NotFound { name: String },
}

/// What a secret from a client is worth.
pub(crate) enum KeyCheck {
    Valid(Arc<Identity>),
    Invalid,
    /// The keys have not been read yet.
    Unknown,
}

impl Keys {
    pub(crate) fn new(space: &Space, namespace: &str) -> Arc<Self> {
        let namespace = (namespace_or_default(namespace).to_owned(),);
        Arc::new(Self { space: space.clone(), namespace, known: ArcSwapOption::empty() })
    }

    pub(crate) fn of(host: &Host) -> Result<&Arc<Self>, KeyError> {
        host.part().get().ok_or(KeyError::NoStore)
    }

    pub(crate) async fn all(&self) -> Result<Vec<(String, StoredKey)>, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &KEYS, KEYS.range(&self.namespace)).rows().await?;
        Ok(rows.into_iter().map(|row| (row.key.1, row.value)).collect())
    }

    /// Returns the secret.
    pub(crate) async fn create(
        &self,
        name: &str,
        stored: StoredKey,
        deadline: Deadline,
    ) -> Result<String, KeyError> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random).map_err(|_| KeyError::NoRandomness)?;
        let secret =
            random.iter().fold(PREFIX.to_owned(), |text, byte| format!("{text}{byte:02x}"));
        let stored =
            &StoredKey { hash: digest(&SHA256, secret.as_bytes()).as_ref().to_vec(), ..stored };
        if self.all().await?.len() >= KEYS_MAX {
            return Err(KeyError::TooMany);
        }
        if !self.replace(name, Some(stored), deadline).await? {
            return Err(KeyError::Exists { name: name.to_owned() });
        }
        Ok(secret)
    }

    pub(crate) async fn revoke(&self, name: &str, deadline: Deadline) -> Result<(), KeyError> {
        if !self.replace(name, None, deadline).await? {
            return Err(KeyError::NotFound { name: name.to_owned() });
        }
        Ok(())
    }

    /// Stores a key that is absent, or deletes one that is there. Returns whether it did.
    async fn replace(
        &self,
        name: &str,
        new: Option<&StoredKey>,
        deadline: Deadline,
    ) -> Result<bool, StoreFault> {
        let key = &(self.namespace.0.clone(), name.to_owned());
        let body = |tx: Tx| async move {
            match (tx.get(&KEYS, key).await?, new) {
                (None, Some(new)) => tx.put(&KEYS, key, new, None),
                (Some(_), None) => {
                    tx.delete(&KEYS, key);
                    tx.making_room();
                }
                _ => return Ok(false),
            }
            Ok::<_, TransactError<StoreFault>>(true)
        };

        let (is_replaced, _) =
            self.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
        Ok(is_replaced)
    }

    /// Keeps the keys in memory up to date.
    pub(crate) async fn follow(&self) -> Infallible {
        let world = &**self.space.world();
        let mut changes = self.space.watch(KEYS.range(&self.namespace));
        loop {
            let before = self.known.load_full();
            let all = until_done(world, "API keys", || self.all()).await;
            let known = |(name, StoredKey { hash, subject, roles, expires_ms, .. })| {
                let new =
                    || Arc::new(Identity::of(json!({"sub": subject, "roles": roles, "key": name})));
                let identity = before
                    .as_ref()
                    .and_then(|keys| keys.get(&hash))
                    .map_or_else(new, |key| Arc::clone(&key.identity));
                (hash, KnownKey { identity, expires_ms })
            };
            self.known.store(Some(Arc::new(all.into_iter().map(known).collect())));
            world.sleep(PAUSE).await;
            changes.changed().await;
        }
    }

    pub(crate) fn check(&self, secret: &[u8]) -> KeyCheck {
        let known = self.known.load();
        let Some(known) = &*known else { return KeyCheck::Unknown };
        match known.get(digest(&SHA256, secret).as_ref()) {
            Some(key) if key.expires_ms.is_none_or(|end| self.space.world().wall().0 < end) => {
                KeyCheck::Valid(Arc::clone(&key.identity))
            }
            _ => KeyCheck::Invalid,
        }
    }
}
