//! Moving keys. Every step depends on a guard and can be repeated, so any number of movers may run, pause or end at any moment.
//! The progress that they store only keeps them from doing the same work.

use crate::{
    Sharded,
    copy::markers,
    guards::{TIMEOUT, set_json},
    map::{Map, Phase},
    refusals::unwritten,
};
use futures_util::future::{join_all, try_join_all};
use outrigger_kernel::Mono;
use outrigger_state::{Change, Delete, GetError, Listed, StoredKey};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};

/// The pause between two looks at the shards.
const POLL: Duration = Duration::from_secs(1);
/// How often a mover stores its progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// After how long a silence another mover takes over.
const TAKEOVER_AFTER: Duration = Duration::from_secs(5);

/// How far the work of one map has come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    epoch: u64,
    mover: u64,
    /// The shard that is being passed over. Those before it are done.
    pub(crate) shard: String,
    after: Option<String>,
    pub(crate) examined: u64,
    /// The keys that were copied, or deleted.
    pub(crate) handled: u64,
    /// Why the last attempt has failed, until another handles a key.
    pub(crate) failure: Option<String>,
}

/// The stored progress as a mover has last read it.
struct SeenProgress {
    progress: Option<Progress>,
    /// Since when it is the same.
    since: Mono,
}

/// One mover's work for one map. A step returns `None` when that has passed to another mover, or to another map.
struct Run<'a> {
    store: &'a Sharded,
    map: &'a Map,
    progress: Progress,
    reported: Mono,
}

impl Sharded {
    fn progress_key(&self) -> String {
        StoredKey::ShardProgress { prefix: &self.prefix.0 }.to_string()
    }

    /// The stored progress of the work of `map`.
    pub(crate) async fn progress(&self, map: &Map) -> Result<Option<Progress>, GetError> {
        let stored = self.store(&map.shards[0].name)?.get(&self.progress_key()).await?;
        Ok(stored
            .and_then(|item| serde_json::from_slice::<Progress>(&item.data).ok())
            .filter(|progress| progress.epoch == map.epoch))
    }

    /// Follows the map, and moves keys whenever it says so and no other runtime does.
    pub async fn keep_moving(&self) -> Infallible {
        let mover = self.world.random() >> 11;
        let mut seen = SeenProgress { progress: None, since: self.world.mono() };
        loop {
            let began = self.world.wall();
            let result = Box::pin(self.work(mover, &mut seen)).await;
            {
                let mut trouble = self.trouble.lock();
                match &result {
                    Ok(_) => trouble.has_worked_since(began),
                    Err(error) => trouble.fail(self.world.wall(), error.to_string()),
                }
            }
            if result != Ok(true) {
                self.world.sleep(POLL).await;
            }
        }
    }

    /// Returns whether it has brought on the next phase.
    async fn work(&self, mover: u64, seen: &mut SeenProgress) -> Result<bool, GetError> {
        let map = &*self.map().await?;
        let guards = join_all(
            map.shards
                .iter()
                .map(|shard| self.in_time(TIMEOUT, &shard.name, self.confirmed(&shard.name, map))),
        )
        .await;
        if guards.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&None) {
            return Ok(true);
        }

        let (shards, next) = match &map.phase {
            Phase::Settled if self.awaits_actors(map) => return self.gather_actors(map).await,
            Phase::Joining | Phase::Settled => return Ok(false),
            // A failover may take copies back. Two maps later, a shard is refused unless it has the one that it got after them. So
            // what a second pass then finds is there for good.
            Phase::Moving(before) => {
                match (map.epoch - map.layout.version, before.differing(&map.layout)) {
                    (0, shards) => (shards, map.followed_by(map.phase.clone())),
                    (1, _) => (BTreeSet::new(), map.followed_by(map.phase.clone())),
                    (_, shards) => (shards.clone(), map.followed_by(Phase::Sweeping(shards))),
                }
            }
            Phase::Sweeping(shards) => {
                let mut next = map.followed_by(Phase::Settled);
                next.shards.retain(|shard| !shard.is_leaving);
                (shards.clone(), next)
            }
        };

        let stored = self.progress(map).await?;
        if stored != seen.progress {
            *seen = SeenProgress { progress: stored.clone(), since: self.world.mono() };
        }
        if stored.as_ref().is_some_and(|progress| progress.mover != mover)
            && self.world.mono().since(seen.since) < TAKEOVER_AFTER
        {
            return Ok(false);
        }

        let progress = Progress { epoch: map.epoch, mover, ..stored.unwrap_or_default() };
        let mut run = Run { store: self, map, progress, reported: self.world.mono() };
        let result = run.all(&shards).await;
        if let Some(why) = result.as_ref().err().map(GetError::to_string) {
            if run.progress.failure.replace(why.clone()).is_none() {
                tracing::warn!(why, "keys cannot move between shards; trying again");
            }
            drop(run.save().await);
        }

        let is_done = result?.is_some() && self.advance(map, next).await?;
        if is_done && matches!(map.phase, Phase::Sweeping(_)) {
            tracing::info!(epoch = map.epoch + 1, "the keys of a sharded store have moved");
        }
        Ok(is_done)
    }
}

impl Run<'_> {
    /// All shards have the map.
    async fn all(&mut self, shards: &BTreeSet<String>) -> Result<Option<()>, GetError> {
        self.save().await?;
        for shard in shards.range(self.progress.shard.clone()..) {
            if self.progress.shard != *shard {
                self.progress.shard.clone_from(shard);
                self.progress.after = None;
            }

            // The token of a store may not outlast its restart, so only a whole pass that finds nothing to do counts.
            loop {
                let is_whole = self.progress.after.is_none();
                match self.pass(shard, &self.store.prefix.0).await? {
                    Some(0) if is_whole => break,
                    Some(_) if self.map.epoch == self.map.layout.version => break,
                    Some(_) => {}
                    None => return Ok(None),
                }
            }
            if matches!(self.map.phase, Phase::Sweeping(_))
                && self.pass(shard, &markers(self.map)).await?.is_none()
            {
                return Ok(None);
            }
        }
        Ok(Some(()))
    }

    /// Returns how many keys it has handled.
    async fn pass(&mut self, shard: &str, prefix: &str) -> Result<Option<u64>, GetError> {
        let store = self.store;
        let mut handled = 0;
        let is_of_markers = prefix != store.prefix.0;
        let mut after = self.progress.after.take();
        loop {
            // After a failure the token is dropped, since the store may have restarted.
            let page = store
                .page(shard, prefix, after.as_deref())
                .await
                .inspect_err(|_| self.progress.after = None)?;
            self.progress.examined += page.entries.len() as u64;

            let work = async {
                match self.map.phase {
                    Phase::Moving(_) => self.copy(shard, page.entries).await,
                    _ => self.sweep(shard, page.entries, is_of_markers).await,
                }
            };
            let Some(count) = store.in_time(2 * TIMEOUT, "a shard", work).await? else {
                return Ok(None);
            };
            handled += count;
            after = page.next;
            if count > 0 {
                self.progress.failure = None;
            }

            if is_of_markers {
                self.progress.after = None;
            } else {
                self.progress.handled += count;
                self.progress.after.clone_from(&after);
            }

            if store.world.mono().since(self.reported) >= REPORT_INTERVAL {
                if store
                    .progress(self.map)
                    .await?
                    .is_none_or(|progress| progress.mover != self.progress.mover)
                {
                    return Ok(None);
                }
                self.save().await?;
            }

            if after.is_none() {
                return Ok(Some(handled));
            }
            // Reads of the embedded store never wait.
            store.world.sleep(Duration::ZERO).await;
        }
    }

    async fn copy(&self, source: &str, entries: Vec<Listed>) -> Result<Option<u64>, GetError> {
        let Self { store, map, .. } = self;
        let mut groups = BTreeMap::<&str, Vec<String>>::new();
        for Listed { key, .. } in entries {
            if let Some(shard_key) = store
                .prefix
                .placed(&key, map.places_actors)
                .filter(|shard_key| map.source(shard_key) == Some(source))
            {
                groups.entry(&map.layout.place(shard_key).shard).or_default().push(key);
            }
        }

        Ok(try_join_all(groups.into_iter().map(|(target, keys)| store.copy(map, target, keys)))
            .await?
            .into_iter()
            .sum())
    }

    async fn sweep(
        &self,
        shard: &str,
        entries: Vec<Listed>,
        are_markers: bool,
    ) -> Result<Option<u64>, GetError> {
        let Self { store, map, .. } = self;
        let has_left = |entry: &Listed| {
            !store.may_be_foreign(entry)
                && store
                    .prefix
                    .placed(&entry.key, map.places_actors)
                    .is_some_and(|key| map.layout.place(key).shard != shard)
        };

        let changes: Vec<_> = entries
            .into_iter()
            .filter(|entry| are_markers || has_left(entry))
            .map(|entry| Change::Delete(Delete::new(entry.key)))
            .collect();
        let count = changes.len() as u64;

        // While a shard is unavailable, the old keys may be the only ones that are left.
        let (true, Some(guard)) = (store.spread(map).await?, store.guard(shard, map).await?) else {
            return Ok(None);
        };
        if count > 0
            && !store.commit(shard, &guard, changes, store.deadline()).await.map_err(unwritten)?
        {
            return Ok(None);
        }
        Ok(Some(count))
    }

    async fn save(&mut self) -> Result<(), GetError> {
        let store = self.store;
        let first = &self.map.shards[0].name;
        let changes = vec![Change::Set(set_json(&store.progress_key(), &self.progress))];
        if let Some(guard) = store.guard(first, self.map).await? {
            store.commit(first, &guard, changes, store.deadline()).await.map_err(unwritten)?;
        }
        self.reported = store.world.mono();
        Ok(())
    }
}
