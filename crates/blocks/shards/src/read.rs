//! Reads: each goes to the shard of its keys, and starts again if that has a newer map.

use crate::{
    Sharded,
    map::{Map, Phase, Place},
};
use futures_util::future::try_join_all;
use outrigger_state::{Capability, GetError, Item, Refusal};
use std::collections::BTreeMap;

/// PostgreSQL cannot index much longer keys.
pub(crate) const KEY_BYTES_MAX: usize = 2_600;

impl Sharded {
    /// The stored form of a key of the app.
    pub(crate) fn checked(&self, key: &str) -> Result<String, GetError> {
        let stored = self.prefix.stored(key);
        let foreign = || {
            Refusal::unsupported(match self.prefix.actor(key) {
                Some(_) => format!(
                    "the key {key:?} is one of an actor, but the store {}",
                    Capability::ActorKeys
                ),
                None => format!("the key {key:?} is not one of the app that the shards belong to"),
            })
        };

        self.recent.note(
            self.prefix
                .placed(&stored, self.is_for_actors)
                .ok_or_else(foreign)
                .map_err(GetError::Refused)?,
            &*self.world,
        );
        Ok(stored)
    }

    /// The values of stored keys.
    pub(crate) async fn read(&self, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        'attempt: loop {
            let map = &self.map().await?;
            self.check_actors_placed(map, keys.iter().map(String::as_str))?;
            if let [key] = keys {
                match self.read_at(map, &map.layout.place(self.shard_key(key)).shard, keys).await? {
                    Some(items) => return Ok(items),
                    None => continue,
                }
            }

            let places: Vec<_> =
                keys.iter().map(|key| map.layout.place(self.shard_key(key))).collect();
            let mut groups = BTreeMap::<&str, Vec<String>>::new();
            places
                .iter()
                .zip(keys)
                .for_each(|(place, key)| groups.entry(&place.shard).or_default().push(key.clone()));

            let replies =
                try_join_all(groups.iter().map(|(shard, keys)| self.read_at(map, shard, keys)))
                    .await?;
            let mut by_shard = BTreeMap::new();
            for (shard, items) in groups.keys().zip(replies) {
                let Some(items) = items else { continue 'attempt };
                by_shard.insert(*shard, items.into_iter());
            }
            let item = |place: &&Place| by_shard.get_mut(&*place.shard)?.next()?;
            return Ok(places.iter().map(item).collect());
        }
    }

    /// `None` if the guard has changed.
    async fn read_at(
        &self,
        map: &Map,
        shard: &str,
        keys: &[String],
    ) -> Result<Option<Vec<Option<Item>>>, GetError> {
        let etag = match self.ready(map, shard, keys.iter().map(String::as_str)).await {
            Ok(Some(etag)) => etag,
            Ok(None) => return Ok(None),
            Err(_) if keys.iter().any(|key| map.source(self.shard_key(key)).is_some()) => {
                return Box::pin(self.read_unmoved(map, shard, keys)).await;
            }
            Err(error) => return Err(error),
        };

        let (items, now) = self.guarded(shard)?.get_with_guard(&self.guard_key, keys).await?;
        if now.as_deref() != Some(&*etag) {
            self.forget_guard(shard, &etag);
            return Ok(None);
        }

        let placed = |(key, item): (&String, Option<Item>)| {
            Some(with_epoch(item?, map.layout.place(self.shard_key(key))))
        };
        Ok(Some(keys.iter().zip(items).map(placed).collect()))
    }

    /// Reads keys that `shard` cannot take, as when it is full. One that has no marker there is as its frozen old shard has it.
    async fn read_unmoved(
        &self,
        map: &Map,
        shard: &str,
        keys: &[String],
    ) -> Result<Option<Vec<Option<Item>>>, GetError> {
        let (Phase::Moving(before), Some(guard)) = (&map.phase, self.guard(shard, map).await?)
        else {
            return Ok(None);
        };
        let Some(unmoved) = self.unmoved(map, shard, keys).await? else { return Ok(None) };
        let old = self.at_sources(map, &unmoved).await?;
        let mut results = Vec::new();
        for key in keys {
            let (item, layout) = if unmoved.contains(key) {
                (old.get(key).cloned(), before)
            } else {
                (self.store(shard)?.get(key).await?, &map.layout)
            };
            results.push(item.map(|item| with_epoch(item, layout.place(self.shard_key(key)))));
        }
        Ok((self.confirmed(shard, map).await? == Some(guard)).then_some(results))
    }

    /// The etag of a shard's guard, once those of `keys` that are moving there have arrived. `None` if the guard has changed.
    pub(crate) async fn ready<'a>(
        &self,
        map: &Map,
        shard: &str,
        keys: impl Iterator<Item = &'a str>,
    ) -> Result<Option<std::sync::Arc<str>>, GetError> {
        let moving: Vec<_> = keys
            .filter(|key| map.source(self.shard_key(key)).is_some())
            .map(str::to_owned)
            .collect();
        if !moving.is_empty() && Box::pin(self.copy(map, shard, moving)).await?.is_none() {
            return Ok(None);
        }
        self.guard(shard, map).await
    }
}

/// An item with the etag that apps see.
pub(crate) fn with_epoch(mut item: Item, place: &Place) -> Item {
    if place.since > 0 && !item.etag.is_empty() {
        item.etag = format!("{}.{}", place.since, item.etag);
    }
    item
}
