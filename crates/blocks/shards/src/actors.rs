//! Brings the keys of actors to their places, in a store that has had a map without them.
//!
//! Moves under such a map have left these keys wherever they were. No request gets at them until a map says that they are placed, and
//! every write to a shard has the guard of the map before that. So any number of runtimes may gather at once, and a late one changes nothing.

use crate::{
    Sharded,
    guards::{FetchedGuard, TIMEOUT},
    map::{Map, Phase},
    map_change::MapChange,
    refusals::{refused, unusable, unwritten},
};
use futures_util::future::try_join_all;
use outrigger_keyspace::StoreFault;
use outrigger_resources::json::Json;
use outrigger_state::{ApplyError, Change, Concurrency, Delete, GetError, Listed, Set, StoredKey};
use std::time::Duration;

impl Sharded {
    pub(crate) fn awaits_actors(&self, map: &Map) -> bool {
        self.is_for_actors && !map.places_actors
    }

    /// Fails if one of `keys` belongs to an actor, and may not be where `map` has it.
    pub(crate) fn check_actors_placed<'a>(
        &self,
        map: &Map,
        keys: impl IntoIterator<Item = &'a str>,
    ) -> Result<(), GetError> {
        if self.awaits_actors(map) && keys.into_iter().any(|key| self.prefix.actor(key).is_some()) {
            let why =
                "a runtime of the app must first bring the keys of its actors to their shards";
            return Err(StoreFault::Unavailable(why.to_owned()).into());
        }
        Ok(())
    }

    pub(crate) async fn has_actors(&self, shard: &str) -> Result<bool, GetError> {
        let mut walk = self.store(shard)?.walk(&self.prefix.0);
        while let Some(page) = self.in_time(TIMEOUT, shard, walk.next()).await? {
            if page
                .iter()
                .any(|entry| self.prefix.actor(&entry.key).is_some() && !is_fence(&entry.key))
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the map may have taken keys of actors to other shards than `own_shard`. Each shard has `time` to tell.
    pub(crate) async fn may_have_actors_beyond(&self, own_shard: &str, time: Duration) -> bool {
        // A store that is down does not stop a start.
        let Ok(Some(FetchedGuard { map, .. })) =
            self.in_time(time, own_shard, self.fetch_guard(own_shard)).await
        else {
            return false;
        };
        for shard in &map.shards {
            if map.places_actors
                && shard.name != own_shard
                && self.in_time(time, &shard.name, self.has_actors(&shard.name)).await != Ok(false)
            {
                return true;
            }
        }
        false
    }

    /// Refuses a change that would take the keys of actors away from them, or leave them in a store that is about to be retired.
    pub(crate) async fn check_actors_follow(
        &self,
        map: &Map,
        change: &MapChange,
    ) -> Result<(), GetError> {
        match (change, self.shard_of_actors.get()) {
            (_, Some(shard)) if map.places_actors => Err(refused(format!(
                "actors use {shard} directly, and a move would take their keys: give the sharded store actorStateStore again"
            ))),
            (MapChange::Remove { shard }, used)
                if !map.places_actors && used != Some(shard) && self.has_actors(shard).await? =>
            {
                Err(refused(format!(
                    "{shard} has the state of actors, which would stay there: give the sharded store actorStateStore, or delete those keys"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Returns whether it has brought on the map that places actors.
    pub(crate) async fn gather_actors(&self, map: &Map) -> Result<bool, GetError> {
        // A store that is listed and not on the map may have been removed from it without them.
        for (shard, ..) in &self.settings.stores {
            let mut walk = self.store(shard)?.walk(&self.prefix.0);
            while let Some(page) = self.in_time(TIMEOUT, shard, walk.next()).await? {
                let moves = Vec::from_iter(
                    page.into_iter().map(|entry| self.bring_home(map, shard, entry)),
                );
                if try_join_all(moves).await?.contains(&false) {
                    return Ok(false);
                }
                // Reads of the embedded store never wait.
                self.world.sleep(Duration::ZERO).await;
            }
        }
        self.advance(map, Map { places_actors: true, ..map.followed_by(Phase::Settled) }).await
    }

    /// Moves an entry of `source`, if it is an actor's and belongs elsewhere. Returns `false` if there is a newer map.
    async fn bring_home(
        &self,
        map: &Map,
        source: &str,
        Listed { key, item }: Listed,
    ) -> Result<bool, GetError> {
        let home = self.prefix.actor(&key).map(|actor| &*map.layout.place(actor).shard);
        let Some(home) = home.filter(|home| *home != source) else { return Ok(true) };
        if let Some(Change::Set(copy)) = self.copy_of(key.clone(), item.clone()) {
            let copy = Change::Set(Set { concurrency: Concurrency::IfAbsent, ..copy });
            match self.commit_under(map, home, copy).await {
                Ok(true) => {}
                Err(ApplyError::EtagMismatch { .. }) => {
                    // Unless it has been copied before, nothing tells which of the two the actor has had last.
                    let there = self.store(home)?.get(&key).await?;
                    if !is_fence(&key)
                        && !there.is_some_and(|copy| Json::is_same(&copy.data, &item.data))
                    {
                        return Err(unusable(format!(
                            "{source} and {home} have different values of the key {key:.200?}: delete the outdated one"
                        )));
                    }
                }
                other => return other.map_err(unwritten),
            }
        }
        self.commit_under(map, source, Change::Delete(Delete::new(key))).await.map_err(unwritten)
    }

    async fn commit_under(
        &self,
        map: &Map,
        shard: &str,
        change: Change,
    ) -> Result<bool, ApplyError> {
        if map.shard(shard).is_none() {
            // It has no guard. It cannot join the map before the next one is decided, so that is checked last.
            if self.current_map().await.map_err(GetError::before_write)?.epoch != map.epoch {
                return Ok(false);
            }
            let store = self.store(shard).map_err(GetError::before_write)?;
            return store.apply(vec![change], Vec::new(), self.deadline()).await.map(|()| true);
        }
        let Some(guard) = self.guard(shard, map).await.map_err(GetError::before_write)? else {
            return Ok(false);
        };
        self.commit(shard, &guard, vec![change], self.deadline()).await
    }
}

fn is_fence(key: &str) -> bool {
    matches!(StoredKey::parse(key), StoredKey::ActorFence { .. })
}
