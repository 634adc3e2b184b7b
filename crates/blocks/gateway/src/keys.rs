//! API keys: stored as hashes, and checked in memory, so that known keys go on working without the store.

use crate::{
    api::codes,
    identity::Identity,
    tables::{KEYS, StoredKey},
};
use arc_swap::ArcSwapOption;
use aws_lc_rs::digest::{SHA256, digest};
use outrigger_kernel::{Deadline, namespace_or_default};
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_server::{
    Host,
    errors::{Fault, malformed},
};
use outrigger_work::{Scan, until_done};
use serde_json::json;
use std::{collections::HashMap, convert::Infallible, sync::Arc, time::Duration};

/// What a secret begins with, so that scanners can find one that has leaked.
const PREFIX: &str = "outrigger_key_";
/// The most keys of a namespace. Each gateway has them all in memory.
const KEYS_MAX: usize = 50_000;
/// The shortest pause between two reads of all keys.
const PAUSE: Duration = Duration::from_millis(100);

/// The identity of each key and when it ends, by its hash.
type Known = HashMap<Vec<u8>, (Arc<Identity>, Option<u64>)>;

/// The keys of one namespace.
pub(crate) struct Keys {
    space: Space,
    namespace: (String,),
    known: ArcSwapOption<Known>,
}

pub(crate) fn fault(failure: StoreFault) -> Fault {
    Fault::new(&codes::KEY_STORE, format!("the API keys cannot be reached: {failure}"))
        .of_store(&failure)
}

impl Keys {
    pub(crate) fn new(space: &Space, namespace: &str) -> Arc<Self> {
        let namespace = (namespace_or_default(namespace).to_owned(),);
        Arc::new(Self { space: space.clone(), namespace, known: ArcSwapOption::empty() })
    }

    pub(crate) fn of(host: &Host) -> Result<&Arc<Self>, Fault> {
        host.part().get().ok_or_else(|| Fault::new(&codes::KEY_STORE, "this runtime has no store"))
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
    ) -> Result<String, Fault> {
        let mut random = [0; 32];
        aws_lc_rs::rand::fill(&mut random)
            .map_err(|_| Fault::new(&codes::KEY_STORE, "the system has no random bytes"))?;
        let secret =
            random.iter().fold(PREFIX.to_owned(), |text, byte| format!("{text}{byte:02x}"));
        let stored =
            &StoredKey { hash: digest(&SHA256, secret.as_bytes()).as_ref().to_vec(), ..stored };
        if self.all().await.map_err(fault)?.len() >= KEYS_MAX {
            return Err(malformed("a namespace has at most 50,000 API keys: revoke some"));
        }
        let is_new = self.replace(name, Some(stored), deadline).await?;
        is_new.then_some(secret).ok_or_else(|| {
            Fault::new(&codes::KEY_EXISTS, format!("there is an API key called {name} already"))
        })
    }

    /// Returns whether there was one.
    pub(crate) async fn revoke(&self, name: &str, deadline: Deadline) -> Result<bool, Fault> {
        self.replace(name, None, deadline).await
    }

    /// Stores a key that is absent, or deletes one that is there. Returns whether it did.
    async fn replace(
        &self,
        name: &str,
        new: Option<&StoredKey>,
        deadline: Deadline,
    ) -> Result<bool, Fault> {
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
        Ok(self.space.transact(deadline, body).await.map_err(|it| fault(it.into_error()))?.0)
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
                    .and_then(|it| it.get(&hash))
                    .map_or_else(new, |(it, _)| Arc::clone(it));
                (hash, (identity, expires_ms))
            };
            self.known.store(Some(Arc::new(all.into_iter().map(known).collect())));
            world.sleep(PAUSE).await;
            changes.changed().await;
        }
    }

    /// Who has `secret`, if it is valid. `None` until the keys have been read.
    pub(crate) fn check(&self, secret: &[u8]) -> Option<Option<Arc<Identity>>> {
        let known = self.known.load();
        let found = known.as_ref()?.get(digest(&SHA256, secret).as_ref());
        let is_valid =
            |(_, end): &&(_, Option<u64>)| end.is_none_or(|end| self.space.world().wall().0 < end);
        Some(found.filter(is_valid).map(|(identity, _)| Arc::clone(identity)))
    }
}
