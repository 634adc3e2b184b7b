//! The store as apps see it, and its writes: each goes to the shard of its keys, and starts again if that has a newer map.

use crate::{
    Sharded,
    map::{Map, Phase, Place},
    read::KEY_BYTES_MAX,
};
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Deadline, Wall, within};
use outrigger_keyspace::StoreFault;
use outrigger_state::{
    ANSWER_BYTES_MAX, AnyStore, ApplyError, Capabilities, Capability, Change, ExternalStore,
    GetError, Item, Listing, OPERATIONS_MAX, Refusal, Set, Shards, StoredKey,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long the inbox ids of a store that has become the first shard, or was copied here, are looked up under their keys of that time.
const OLD_IDS_KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The shard's own etag; `None` if `etag` is from before the key came there.
fn without_epoch<'a>(etag: &'a str, place: &Place) -> Option<&'a str> {
    let (since, of_shard) = etag.split_once('.').unwrap_or(("0", etag));
    (since.parse() == Ok(place.since) && !of_shard.is_empty()).then_some(of_shard)
}

impl Sharded {
    /// What a sharded store can do.
    pub const CAPABILITIES: Capabilities = Capabilities::EXTERNAL;

    /// Applies the changes of each shard atomically.
    async fn write(
        &self,
        mut changes: Vec<Change>,
        is_atomic: bool,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        let mut has_effect = false;
        let failed =
            |error: ApplyError, has_effect| if has_effect { error.in_part() } else { error };
        while !changes.is_empty() {
            let map =
                &self.map().await.map_err(|error| failed(error.before_write(), has_effect))?;
            self.check_actors_placed(map, changes.iter().map(Change::key))
                .map_err(|error| failed(error.before_write(), has_effect))?;
            if let Some(id) =
                changes.iter().map(Change::key).find(|key| is_atomic && self.old_key(key).is_some())
                && self.old_id(id).await.map_err(GetError::before_write)?.is_some()
            {
                return Err(ApplyError::EtagMismatch { key: id.to_owned() });
            }

            let mut groups = BTreeMap::<&str, Vec<Change>>::new();
            for change in changes.drain(..) {
                groups
                    .entry(&map.layout.place(self.shard_key(change.key())).shard)
                    .or_default()
                    .push(change);
            }
            if groups.len() > 1 && !has_effect {
                Box::pin(self.check_etags(groups.values().flatten().collect())).await?;
            }

            let results = join_all(
                groups.iter().map(|(shard, changes)| self.write_at(map, shard, changes, deadline)),
            )
            .await;
            has_effect |= results.iter().any(|result| {
                result.as_ref().map_or_else(ApplyError::may_have_effect, |is_written| *is_written)
            });
            for (group, is_written) in groups.into_values().zip(results) {
                if !is_written.map_err(|error| failed(error, has_effect))? {
                    changes.extend(group);
                }
            }
        }
        Ok(())
    }

    /// Refuses a bulk save with an outdated etag before any shard has taken its part.
    async fn check_etags(&self, mut changes: Vec<&Change>) -> Result<(), ApplyError> {
        changes.retain(|change| change.etag().is_some());
        for chunk in changes.chunks(16) {
            let keys: Vec<_> = chunk.iter().map(|change| change.key().to_owned()).collect();
            for (change, stored) in
                chunk.iter().zip(self.read(&keys).await.map_err(GetError::before_write)?)
            {
                if stored.is_some_and(|item| Some(&*item.etag) != change.etag()) {
                    return Err(ApplyError::EtagMismatch { key: change.key().to_owned() });
                }
            }
        }
        Ok(())
    }

    /// Returns `false` if the guard has changed.
    async fn write_at(
        &self,
        map: &Map,
        shard: &str,
        changes: &[Change],
        deadline: Deadline,
    ) -> Result<bool, ApplyError> {
        let keys: Vec<_> = changes.iter().map(Change::key).collect();
        let ready = within(&*self.world, deadline, self.ready(map, shard, keys.into_iter())).await;
        let guard = match (ready.map_err(|_| ApplyError::TooLate)?, changes) {
            (Ok(Some(guard)), _) => guard,
            (Ok(None), _) => return Ok(false),
            (Err(error), [change @ Change::Delete(_)])
                if change.etag().is_none()
                    && map.source(self.shard_key(change.key())).is_some() =>
            {
                return Box::pin(self.leave_behind(map, shard, change.key(), deadline))
                    .await
                    .unwrap_or(Err(error.before_write()));
            }
            (Err(error), _) => return Err(error.before_write()),
        };

        let mut changes = changes.to_vec();
        for (key, etag) in changes.iter_mut().map(Change::key_and_etag) {
            let Some(client_etag) = etag.as_deref().filter(|etag| !etag.is_empty()) else {
                continue;
            };
            let Some(shard_etag) =
                without_epoch(client_etag, map.layout.place(self.shard_key(key)))
            else {
                // The etag may be of a map that this runtime has not seen yet.
                let is_current =
                    self.confirmed(shard, map).await.map_err(GetError::before_write)?.is_some();
                return if is_current {
                    Err(ApplyError::EtagMismatch { key: key.clone() })
                } else {
                    Ok(false)
                };
            };
            *etag = Some(shard_etag.to_owned());
        }

        // Until keys have moved, runtimes may still use the store directly, and know an inbox id only by its old key.
        let is_shared = map.adopted_at_ms > 0 && map.layout.version == 0;
        let twin_of = |change: &Change| match change {
            Change::Set(set) => Some((
                set.key.clone(),
                Set { key: self.old_key(&set.key)?.to_owned(), ..set.clone() },
            )),
            _ => None,
        };

        let twin = if is_shared { changes.iter().find_map(twin_of) } else { None };
        changes.extend(twin.iter().map(|(_, set)| Change::Set(set.clone())));
        match (self.commit(shard, &guard, changes, deadline).await, twin) {
            (Err(ApplyError::EtagMismatch { key }), Some((id, old))) if key == old.key => {
                Err(ApplyError::EtagMismatch { key: id })
            }
            (applied, _) => applied,
        }
    }

    /// The key that an inbox id has in a store without shards, if `key` is that of an id.
    fn old_key<'a>(&self, key: &'a str) -> Option<&'a str> {
        let StoredKey::InboxId { prefix, key: inbox_key, shard_key: Some(_) } =
            self.prefix.parse(key)?
        else {
            return None;
        };
        Some(&key[..prefix.len() + inbox_key.len()])
    }

    /// The marker of an inbox id from before the store was sharded, if `key` is that of an id.
    async fn old_id(&self, key: &str) -> Result<Option<Item>, GetError> {
        let Some(old) = self.old_key(key) else { return Ok(None) };
        let map = self.map().await?;
        if self.world.wall().since(Wall(map.adopted_at_ms.max(map.ids_copied_at_ms))) > OLD_IDS_KEPT
        {
            return Ok(None);
        }
        Ok(Box::pin(self.read(&[old.to_owned()])).await?.pop().flatten())
    }

    async fn apply_checked(
        &self,
        mut changes: Vec<Change>,
        is_atomic: bool,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        if changes.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: changes.len() });
        }
        for (key, _) in changes.iter_mut().map(Change::key_and_etag) {
            *key = self.checked(key).map_err(GetError::before_write)?;
        }

        let is_immovable = |key: &str| key.len() > KEY_BYTES_MAX || key.contains('\0');
        if changes.iter().any(|change| matches!(change, Change::Set(set) if is_immovable(&set.key)))
        {
            let why = format!(
                "a key must fit every kind of shard: it has at most {KEY_BYTES_MAX} bytes with its prefix, and no null character"
            );
            return Err(ApplyError::Refused(Refusal::unsupported(why)));
        }

        if is_atomic && let Some((last, others)) = changes.split_last() {
            let last_key = self.shard_key(last.key());
            if let Some(other) = others
                .iter()
                .map(|change| self.shard_key(change.key()))
                .find(|shard_key| *shard_key != last_key)
            {
                return Err(ApplyError::Refused(Refusal::unsupported(format!(
                    "a transaction has one shard key, and this has {other:.100?} and {last_key:.100?}: give its keys the same part in braces"
                ))));
            }
        }

        let written =
            within(&*self.world, deadline, Box::pin(self.write(changes, is_atomic, deadline)))
                .await;
        written.unwrap_or(Err(StoreFault::Elapsed.into()))
    }
}

impl ExternalStore for Sharded {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(async move {
            let keys = keys.iter().map(|key| self.checked(key)).collect::<Result<Vec<_>, _>>()?;
            let items = self.read(&keys).await?;
            match (&keys[..], &items[..]) {
                ([key], [None]) => Ok(vec![self.old_id(key).await?]),
                ([_, _, ..], _)
                    if items.iter().flatten().map(|item| item.data.len()).sum::<usize>()
                        > ANSWER_BYTES_MAX =>
                {
                    Err(GetError::AnswerTooLarge)
                }
                _ => Ok(items),
            }
        })
    }

    fn apply(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.apply_checked(changes, true, deadline))
    }

    fn apply_bulk(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(self.apply_checked(changes, false, deadline))
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(self.list_page(const { &BTreeSet::new() }, prefix, after, limit))
    }

    fn beside(&self, key: String, sibling: &str) -> String {
        match self.shard_key(sibling) {
            same if same == self.shard_key(&key) => key,
            other => {
                StoredKey::InboxId { prefix: "", key: &key, shard_key: Some(other) }.to_string()
            }
        }
    }

    fn alone<'a>(&self, key: &'a str) -> &'a str {
        self.old_key(key).unwrap_or(key)
    }

    fn expect_ids_alone(&self) -> BoxFuture<'_, Result<(), GetError>> {
        Box::pin(async move {
            loop {
                let map = &*self.current_map().await?;
                if !matches!(map.phase, Phase::Settled) {
                    return Err(crate::refusals::busy());
                }
                let next = Map {
                    epoch: map.epoch + 1,
                    ids_copied_at_ms: self.world.wall().0,
                    ..map.clone()
                };
                if self.advance(map, next.clone()).await? {
                    return self.spread(&next).await.map(drop);
                }
            }
        })
    }

    /// Every shard has the mark, so reading it needs no map, and no particular shard.
    fn places_of_mark(&self) -> Option<Vec<AnyStore>> {
        Some(self.stores())
    }

    fn shards(&self) -> Option<&dyn Shards> {
        Some(self)
    }

    fn shard_of(&self, key: &str) -> Option<String> {
        let stored = self.prefix.stored(key);
        Some(
            self.known_map()?
                .layout
                .place(self.prefix.placed(&stored, self.is_for_actors)?)
                .shard
                .clone(),
        )
    }

    fn key_prefix(&self) -> &str {
        &self.prefix.0
    }

    fn provides(&self) -> Capabilities {
        if self.is_for_actors {
            Self::CAPABILITIES
        } else {
            Self::CAPABILITIES.without(Capability::ActorKeys)
        }
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG", "TRANSACTIONAL", "TTL"]
    }
}
