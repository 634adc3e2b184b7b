//! Copying a moving key to its new shard, once: the same commit writes a marker, which must be absent.

use crate::{Sharded, map::Map};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_kernel::Deadline;
use outrigger_keyspace::StoreFault;
use outrigger_server::idempotency::digest;
use outrigger_state::{ApplyError, Change, Concurrency, GetError, Item, Set, StoredKey, Ttl};
use outrigger_work::planted::Bug;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The most keys of one commit.
const COPIED_AT_ONCE: usize = 128;

pub(crate) fn markers(map: &Map) -> String {
    StoredKey::ShardMarker { name: &format!("{}||", map.id) }.to_string()
}

/// The key in its new shard that says that `key` has arrived.
fn marker(map: &Map, key: &str) -> String {
    format!(
        "{}{}||{}",
        markers(map),
        map.layout.version,
        URL_SAFE_NO_PAD.encode(digest([key.as_bytes()]))
    )
}

impl Sharded {
    /// Those of `keys` that are moving to `target` and have not arrived, with their old shards frozen. `None` if there is a newer map.
    pub(crate) async fn unmoved(
        &self,
        map: &Map,
        target: &str,
        keys: &[String],
    ) -> Result<Option<Vec<String>>, GetError> {
        let source = |key: &String| map.source(self.shard_key(key));
        let moving: Vec<_> = keys.iter().filter(|key| source(key).is_some()).collect();
        let marked = self
            .store(target)?
            .get_many(&moving.iter().map(|key| marker(map, key)).collect::<Vec<_>>())
            .await?;
        let missing: Vec<_> = moving
            .into_iter()
            .zip(marked)
            .filter(|(_, marker)| marker.is_none())
            .map(|(key, _)| key.clone())
            .collect();

        // A shard that has the map no longer changes the keys that leave it.
        for source in missing.iter().filter_map(source).collect::<BTreeSet<_>>() {
            let Some(_) = self.guard(source, map).await? else { return Ok(None) };
        }
        Ok(Some(missing))
    }

    /// Deletes a key that its new shard cannot take, by a marker without a copy. Returns `false` if the guard has changed, and
    /// `None` if a shard does not answer.
    pub(crate) async fn leave_behind(
        &self,
        map: &Map,
        target: &str,
        key: &str,
        deadline: Deadline,
    ) -> Option<Result<bool, ApplyError>> {
        let (Some(_), Some(guard)) = (
            self.guard(map.source(self.shard_key(key))?, map).await.ok()?,
            self.guard(target, map).await.ok()?,
        ) else {
            return Some(Ok(false));
        };
        let set = Set { concurrency: Concurrency::IfAbsent, ..Set::new(marker(map, key), "1") };
        match self.commit(target, &guard, vec![Change::Set(set)], deadline).await {
            Err(ApplyError::EtagMismatch { .. }) => Some(Ok(false)),
            written => Some(written),
        }
    }

    /// Copies those of these moving keys to their new shard that are not there yet, and returns how many those were. `None` if
    /// the guard has changed.
    pub(crate) async fn copy(
        &self,
        map: &Map,
        target: &str,
        mut keys: Vec<String>,
    ) -> Result<Option<u64>, GetError> {
        keys.sort_unstable();
        keys.dedup();
        let mut rest = &keys[..];
        let mut at_once = COPIED_AT_ONCE;
        let mut copied = 0;
        while !rest.is_empty() {
            let (batch, later) = rest.split_at(at_once.min(rest.len()));
            let Some(guard) = self.guard(target, map).await? else { return Ok(None) };
            let Some(missing) = self.unmoved(map, target, batch).await? else { return Ok(None) };
            let items = match self.at_sources(map, &missing).await {
                Err(GetError::AnswerTooLarge) if at_once > 1 => {
                    at_once /= 2;
                    continue;
                }
                items => items?,
            };

            let concurrency = if Bug::CopyWithoutMarkers.is_planted() {
                Concurrency::LastWrite
            } else {
                Concurrency::IfAbsent
            };
            let mut changes: Vec<_> = missing
                .iter()
                .map(|key| Change::Set(Set { concurrency, ..Set::new(marker(map, key), "1") }))
                .collect();
            changes.extend(items.into_iter().filter_map(|(key, item)| self.copy_of(key, item)));

            let is_written = if changes.is_empty() {
                Ok(true)
            } else {
                self.commit(target, &guard, changes, self.deadline()).await
            };
            match is_written {
                Ok(true) => (rest, copied) = (later, copied + missing.len() as u64),
                Ok(false) => {}
                // Another has copied one of them.
                Err(ApplyError::EtagMismatch { key }) if key.starts_with(&markers(map)) => {
                    at_once = (at_once / 2).max(1)
                }
                // It may be the fault of one key.
                Err(_) if batch.len() > 1 => at_once = batch.len() / 2,
                Err(error) => {
                    let key = batch[0].strip_prefix(&self.prefix.0).unwrap_or_default();
                    return Err(StoreFault::Unavailable(format!(
                        "{target} does not take the key {key:.200?}: {error}"
                    ))
                    .into());
                }
            }
        }
        Ok(Some(copied))
    }

    /// `None` if it has expired.
    pub(crate) fn copy_of(
        &self,
        key: String,
        Item { data, content_type, expires_at, .. }: Item,
    ) -> Option<Change> {
        let left = expires_at.map(|at| at.since(self.world.wall()));
        let set =
            Set { content_type, ttl: left.map_or(Ttl::Never, Ttl::After), ..Set::new(key, data) };
        (left != Some(Duration::ZERO)).then_some(Change::Set(set))
    }

    /// What the old shards of these moving keys have of them.
    pub(crate) async fn at_sources(
        &self,
        map: &Map,
        keys: &[String],
    ) -> Result<BTreeMap<String, Item>, GetError> {
        let mut groups = BTreeMap::<&str, Vec<String>>::new();
        for key in keys {
            groups
                .entry(map.source(self.shard_key(key)).unwrap_or_default())
                .or_default()
                .push(key.clone());
        }

        let mut old_items = BTreeMap::new();
        for (source, keys) in groups {
            let items = self.store(source)?.get_many(&keys).await?;
            old_items
                .extend(keys.into_iter().zip(items).filter_map(|(key, item)| Some((key, item?))));
        }
        Ok(old_items)
    }
}
