//! The map that a runtime works with. One that has none finds the one in its shards, or makes the first.

use crate::{
    ShardSettings, Sharded,
    guards::{FIRST_MAP_TURN, FetchedGuard, TIMEOUT},
    map::{Layout, Map, Phase, Place, Shard},
    plan::Units,
    refusals::unusable,
};
use futures_util::future::join_all;
use outrigger_state::{AnyStore, EncryptionMark, GetError, Store};
use std::{sync::Arc, time::Duration};

/// How long a runtime without a map waits for all shards, before it goes on with those that have answered.
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_secs(1);

impl Sharded {
    async fn first_map(&self) -> Result<Arc<Map>, GetError> {
        let _turn = self.turns[FIRST_MAP_TURN].lock().await;
        loop {
            match self.known_map() {
                Some(map) if matches!(map.phase, Phase::Joining) => {
                    self.advance(&map, map.followed_by(Phase::Settled)).await?;
                }
                Some(map) => return Ok(map),
                None if self.look(FIRST_LOOK_TIMEOUT).await == Ok(true)
                    || self.look(TIMEOUT).await? => {}
                None => self.create().await?,
            }
        }
    }

    /// Reads all guards, and returns whether there is a map. It fails only if it finds none.
    async fn look(&self, timeout: Duration) -> Result<bool, GetError> {
        let names = self.settings.stores.iter().map(|(name, ..)| name);
        let replies =
            join_all(names.clone().map(|name| self.in_time(timeout, name, self.fetch_guard(name))))
                .await;
        self.check_one_map(&replies).await?;

        let guards: Vec<_> = names
            .zip(replies)
            .map(|(name, reply)| reply?.map(|guard| self.note_guard(name, guard)).transpose())
            .collect();
        if self.known_map().is_some() {
            Ok(true)
        } else {
            guards.into_iter().collect::<Result<Vec<_>, _>>().map(|_| false)
        }
    }

    /// A start with a wrong file may have made a second map, or one without the store that has the keys. `replies` has what each
    /// store of the settings has answered.
    async fn check_one_map(
        &self,
        replies: &[Result<Option<FetchedGuard>, GetError>],
    ) -> Result<(), GetError> {
        let stores = &self.settings.stores;
        let key = &self.guard_key;
        let mut maps = stores
            .iter()
            .zip(replies)
            .filter_map(|((name, ..), reply)| Some((name, &reply.as_ref().ok()?.as_ref()?.map)));
        let (Some((name, map)), first) = (maps.next(), &stores[0].0) else { return Ok(()) };
        let why = match maps.find(|(_, other)| other.id != map.id) {
            Some((other, _)) => format!("{name} and {other} have different maps"),
            None if matches!(replies[0], Ok(None))
                && map.shard(first).is_none()
                && !self.is_empty(first).await? =>
            {
                format!("{first} has keys of the app, and {name} has a map without it")
            }
            None => return Ok(()),
        };
        Err(unusable(format!(
            "{why}. A map that was made by mistake is the key {key:?} of its shards: empty those, or name other stores"
        )))
    }

    /// Offers the first map. A first shard that has keys keeps them all, and is the only one.
    async fn create(&self) -> Result<(), GetError> {
        let ShardSettings { stores, strategy, pins, .. } = &self.settings;
        let (first, _, store) = &stores[0];
        if let AnyStore::Embedded(store) = store
            && store.has_counters(&self.prefix.0).await?
        {
            return Err(unusable(format!(
                "{first} has counters, which a shard cannot keep: copy it into another store with outrigger state copy"
            )));
        }

        let is_adopted = !self.is_empty(first).await?;
        if !is_adopted {
            self.check_fresh_start().await?;
        } else if !pins.is_empty() {
            tracing::warn!(
                "{first} keeps all its keys, so the setting pins has no effect: make each pin with outrigger shard pin"
            );
        }

        let shard = |(name, weight, _): &(String, u32, _)| Shard {
            name: name.clone(),
            weight: (*weight).max(is_adopted.into()),
            epoch_min: 0,
            is_leaving: false,
        };

        let shards: Vec<_> =
            stores.iter().take(if is_adopted { 1 } else { usize::MAX }).map(shard).collect();
        let place = |keys: &str, shard: &str| Place {
            keys: keys.to_owned(),
            shard: shard.to_owned(),
            since: 0,
        };
        let pins = if is_adopted {
            Vec::new()
        } else {
            pins.iter().map(|(keys, shard)| place(keys, shard)).collect()
        };
        let mut layout =
            Layout { version: 0, strategy: *strategy, ranges: vec![place("", first)], pins };
        let mut units = Units::of(&layout, None, None);
        units.balance(&shards, 0.0);
        layout.ranges = units.ranges(0);

        let adopted_at_ms = if is_adopted || stores.len() == 1 { self.world.wall().0 } else { 0 };
        let map = Map {
            id: self.world.random() >> 11,
            epoch: 1,
            adopted_at_ms,
            ids_copied_at_ms: 0,
            places_actors: self.is_for_actors,
            shards,
            layout,
            phase: Phase::Joining,
        };
        self.put_guard(first, None, &map).await.map(drop)
    }

    /// With an empty first shard, no other place may have keys of the app, and all shards must keep theirs.
    async fn check_fresh_start(&self) -> Result<(), GetError> {
        let stores = &self.settings.stores;
        let (first, ..) = &stores[0];
        if let Some((name, store)) = &self.settings.former
            && has_values(store, &self.prefix.0).await?
        {
            return Err(unusable(format!(
                "the embedded store has keys under the name of this component: make {name} the first shard, or give the component another name"
            )));
        }

        for (name, ..) in &stores[1..] {
            // Another runtime may have made the map meanwhile.
            if !self.is_empty(name).await? && self.read_guard(first).await?.is_none() {
                return Err(unusable(format!(
                    "{name} has keys of the app, which only the first shard may have"
                )));
            }
        }
        for (name, ..) in stores {
            self.check_keeps_keys(name).await.map_err(|why| unusable(why.to_string()))?;
        }
        Ok(())
    }

    /// The newest map that this runtime has seen.
    pub(crate) async fn map(&self) -> Result<Arc<Map>, GetError> {
        match self.known_map().filter(|map| !matches!(map.phase, Phase::Joining)) {
            Some(map) => Ok(map),
            None => self.in_time(TIMEOUT, "a shard", Box::pin(self.first_map())).await,
        }
    }

    /// The map that is in force.
    pub(crate) async fn current_map(&self) -> Result<Arc<Map>, GetError> {
        loop {
            let map = self.map().await?;
            if self.confirmed(&map.shards[0].name, &map).await?.is_some() {
                return Ok(map);
            }
        }
    }
}

/// Whether `store` has keys under `prefix`, other than marks of encryption.
async fn has_values(store: &Store, prefix: &str) -> Result<bool, GetError> {
    let store = AnyStore::from(store.clone());
    Ok(store.walk(prefix).find(|entry| !EncryptionMark::owns(&entry.key)).await?.is_some())
}
