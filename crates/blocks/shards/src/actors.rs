//! Brings the keys of actors to their places, in a store that has had a map without them.
//!
//! Moves under such a map have left these keys wherever they were. No request gets at them until a map says that they are placed, and
//! every write here has the guard of the map before that. So any number of runtimes may gather at once, and a late one changes nothing.

use crate::{
    Sharded,
    guards::{TIMEOUT, unwritten},
    map::{Map, Phase},
};
use futures_util::future::try_join_all;
use outrigger_keyspace::StoreFault;
use outrigger_state::{ApplyError, Change, Concurrency, Delete, GetError, Listed, Set};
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

    /// Returns whether it has brought on the map that places actors.
    pub(crate) async fn gather_actors(&self, map: &Map) -> Result<bool, GetError> {
        for shard in map.shards.iter().map(|it| &*it.name) {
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
        if let Some(Change::Set(copy)) = self.copy_of(key.clone(), item) {
            let copy = Change::Set(Set { concurrency: Concurrency::IfAbsent, ..copy });
            match self.commit_under(map, home, copy).await {
                // What is there has been copied before, or is newer.
                Ok(true) | Err(ApplyError::EtagMismatch { .. }) => {}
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
        let Some(guard) = self.guard(shard, map).await.map_err(GetError::before_write)? else {
            return Ok(false);
        };
        self.commit((shard, &guard), vec![change], self.deadline()).await
    }
}
