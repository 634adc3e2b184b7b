//! Pointers: keys of the external store that name records. A transaction changes them together with its record, by compare-and-set.
//!
//! - A *tail* names the newest record of one ordering key. The next transaction notes that record as its predecessor, so the records
//!   of a key form a chain in commit order, whichever instances wrote them.
//! - An *index* names all waiting records of a store that cannot list its keys, so that another instance can find them. There are
//!   several, so that transactions seldom meet.
//!
//! A published record is removed from its pointers, and a pointer without records is deleted.

use super::{Shared, TIMEOUT, record::hash_tag};
use crate::{Capability, Change, Delete, GetError, Item, Listed, Listing, Set, Ttl};
use futures_util::future::join_all;
use outrigger_events::NewMessage;
use outrigger_kernel::Deadline;
use outrigger_keyspace::StoreFault;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_128;

/// How many indexes there are. Instances must agree on this.
const INDEXES: u64 = 64;
/// Most records in one of them.
pub(super) const INDEXED_MAX: usize = 2_000;
/// How many keys are read at once.
const READ_MAX: usize = 100;
/// When a tail expires that a crash has left behind.
const TAIL_KEPT: Duration = Duration::from_secs(30 * 86_400);

/// A pointer as it was read.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pointer {
    #[serde(skip)]
    pub(super) key: String,
    /// `None` if it is not stored.
    #[serde(skip)]
    etag: Option<String>,
    /// The keys of records.
    pub(super) records: Vec<String>,
}

impl Pointer {
    pub(super) fn absent(key: String) -> Self {
        Self { key, ..Self::default() }
    }
}

impl Shared {
    fn index_key(&self, number: u64) -> String {
        format!("{}index{number}{}", self.prefix, self.scope)
    }

    pub(super) fn is_index(&self, key: &str) -> bool {
        key.strip_prefix(&self.prefix).is_some_and(|rest| rest.starts_with("index"))
    }

    /// The keys of the pointers for a transaction with these `events`, of which `sibling_key` is a key. An index comes first.
    pub(super) async fn pointer_keys(
        &self,
        events: &[NewMessage],
        sibling_key: &str,
    ) -> Vec<String> {
        let Self { store, prefix, scope, .. } = self;
        // Each site commits by itself, so there is no order among all transactions.
        if !store.provides().has(Capability::Etags) || !store.provides().has(Capability::OneSite) {
            return Vec::new();
        }

        let mut keys = Vec::from_iter(
            (!store.can_list()).then(|| self.index_key(self.world.random() % INDEXES)),
        );
        let ordering_keys: BTreeSet<&str> =
            events.iter().map(|event| &*event.key).filter(|key| !key.is_empty()).collect();
        if !ordering_keys.is_empty() {
            // Where a transaction must stay within one shard, each shard key has a chain of its own.
            let tag = if self.commits_any_keys().await { "" } else { hash_tag(sibling_key) };
            let tail = |key: &str| {
                format!("{prefix}tail{:032x}{scope}{{{tag}}}", xxh3_128(key.as_bytes()))
            };
            keys.extend(ordering_keys.into_iter().map(tail));
        }
        keys
    }

    /// Whether one transaction can change keys with different hash tags. What looks like one server may be a proxy before several,
    /// so that is tried once.
    async fn commits_any_keys(&self) -> bool {
        if self.store.guarded().is_none() {
            return !self.store.can_list();
        }

        let delete = |count: u8| {
            let unused = (0..count)
                .map(|tag| Change::Delete(Delete::new(format!("{}probe{{{tag}}}", self.prefix))));
            self.store.apply(unused.collect(), Deadline::after(&*self.world, TIMEOUT))
        };
        let probe = || async {
            if delete(8).await.is_ok() {
                return Ok(true);
            }
            // The answer counts only if the store works otherwise.
            delete(1).await?;
            Ok::<_, crate::ApplyError>(delete(8).await.is_ok())
        };
        self.commits_any_keys.get_or_try_init(probe).await.copied().unwrap_or(true)
    }

    /// The values at any number of `keys`.
    pub(super) async fn read_all(&self, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        let mut items = Vec::with_capacity(keys.len());
        for part in keys.chunks(READ_MAX) {
            items.extend(self.get_many(part).await?);
        }
        Ok(items)
    }

    pub(super) async fn read_pointers(&self, keys: &[String]) -> Result<Vec<Pointer>, GetError> {
        let mut pointers = Vec::with_capacity(keys.len());
        for (key, item) in keys.iter().cloned().zip(self.read_all(keys).await?) {
            let Some(item) = item else {
                pointers.push(Pointer::absent(key));
                continue;
            };
            let etag = Some(item.etag.clone());
            let stored = self
                .encryption
                .decrypt(item)
                .ok()
                .and_then(|item| serde_json::from_slice(&item.data).ok());

            // A tail that is encrypted with a retired key is long out of use. Replacing an index would lose its records.
            if stored.is_none() && self.is_index(&key) {
                return Err(GetError::Store(StoreFault::Damaged(format!(
                    "{key} cannot be decrypted or parsed"
                ))));
            }
            pointers.push(Pointer { key, etag, ..stored.unwrap_or_default() });
        }
        Ok(pointers)
    }

    /// The change that stores `pointer`, on the condition that it is as it was read.
    pub(super) fn store_pointer(&self, pointer: Pointer) -> Change {
        let value = serde_json::to_vec(&pointer).unwrap_or_default();
        let Pointer { key, etag, records } = pointer;
        if records.is_empty() {
            return Change::Delete(Delete { etag, ..Delete::new(key) });
        }
        let expires = !self.is_index(&key) && self.store.provides().has(Capability::Lifetimes);
        let ttl = if expires { Ttl::After(TAIL_KEPT) } else { Ttl::Never };
        let content_type = Some("application/json".to_owned());
        Change::Set(Set { etag, ttl, content_type, ..Set::new(key, value).first_write() })
    }

    /// Removes records that are gone from pointers, by the key of the pointer. Returns what has to be tried again.
    pub(super) async fn unpoint(
        &self,
        mut gone: BTreeMap<String, BTreeSet<String>>,
    ) -> BTreeMap<String, BTreeSet<String>> {
        let Ok(pointers) = self.read_pointers(&Vec::from_iter(gone.keys().cloned())).await else {
            return gone;
        };

        let mut removals = Vec::new();
        for (mut pointer, records) in pointers.into_iter().zip(gone.values()) {
            let is_needed = pointer.records.extract_if(.., |key| records.contains(key)).count() > 0;
            let mut changes = vec![self.store_pointer(pointer)];
            removals.push(async move {
                !is_needed
                    || (self.encryption.encrypt(&mut changes).is_ok()
                        && self.apply(changes).await.is_ok())
            });
        }

        let mut results = join_all(removals).await.into_iter();
        gone.retain(|_, _| results.next() != Some(true));
        gone
    }

    /// Lists the app's records as [`ExternalStore::list`](crate::ExternalStore::list) does, if need be through the indexes.
    pub(super) async fn list(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        if self.store.can_list() {
            return self.list_reachable(after, limit).await;
        }

        // A page is a part of one index, and `after` has the number of that and the last key.
        let (number, last) = after.and_then(|after| after.split_once(' ')).unwrap_or(("0", ""));
        let number: u64 = number.parse().unwrap_or(INDEXES);
        let index = self.read_pointers(&[self.index_key(number)]).await?.pop().unwrap_or_default();
        let mut keys = Vec::from_iter(index.records.into_iter().filter(|key| **key > *last));
        keys.sort();
        keys.truncate(limit);

        let next = match keys.last() {
            Some(last) if keys.len() == limit => Some(format!("{number} {last}")),
            _ => (number + 1 < INDEXES).then(|| format!("{} ", number + 1)),
        };
        let items = self.read_all(&keys).await?;
        let mut entries = Vec::new();
        let mut gone = BTreeSet::new();
        for (key, item) in keys.into_iter().zip(items) {
            match item {
                Some(item) => entries.push(Listed { key, item }),
                None => drop(gone.insert(key)),
            }
        }

        if !gone.is_empty() {
            self.unpoint(BTreeMap::from([(index.key, gone)])).await;
        }
        Ok(Listing { entries, next })
    }
}
