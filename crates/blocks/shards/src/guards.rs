//! [`Sharded`], and the guards of its shards: how a runtime learns the map, brings it to a shard, and decides the next.

use crate::{
    key::Prefix,
    map::{Map, Strategy},
    recent::Recent,
    refusals::{unusable, unwritten},
};
use futures_util::future::try_join_all;
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::StoreFault;
use outrigger_state::{
    AnyStore, ApplyError, Change, Concurrency, GetError, Guarded, Set, Store, StoredKey,
};
use outrigger_work::{Streak, planted::Bug};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The timeout of a request to a shard that no app waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How often a map is offered to a shard. It may have to wait for the transaction of a runtime that is paused.
const OFFERS_MAX: u32 = 15;
/// The pause after an offer that has failed.
const OFFER_RETRY_DELAY: Duration = Duration::from_millis(50);
/// The entry of [`Sharded::turns`] that is held while the first map is looked for.
pub(crate) const FIRST_MAP_TURN: &str = "";

/// The settings of a sharded store. Weights, strategy and pins are only for its first map.
#[derive(Clone, Debug)]
pub struct ShardSettings {
    /// What the app's keys begin with.
    pub prefix: String,
    /// The stores that it may use, each with its name and weight. All can have a [guard](AnyStore::guarded).
    pub stores: Vec<(String, u32, AnyStore)>,
    /// The strategy.
    pub strategy: Strategy,
    /// Patterns, and their shards.
    pub pins: Vec<(String, String)>,
    /// Where the component's keys are if it was of the embedded store before, unless that is the first shard.
    pub former: Option<(String, Store)>,
}

/// A state store on top of several.
pub struct Sharded {
    pub(crate) world: Arc<dyn World>,
    pub(crate) settings: ShardSettings,
    pub(crate) prefix: Prefix,
    /// Whether the app's actors use it.
    pub(crate) is_for_actors: bool,
    /// The shard that they use directly, through another component.
    pub(crate) shard_of_actors: OnceLock<String>,
    /// The key of the guard in each shard.
    pub(crate) guard_key: String,
    cache: Mutex<GuardCache>,
    /// For each shard, held while its guard is read or replaced; and [`FIRST_MAP_TURN`].
    pub(crate) turns: BTreeMap<String, tokio::sync::Mutex<()>>,
    pub(crate) recent: Recent,
    /// The shards that evict keys, each with the setting that says so.
    pub(crate) evicting: Mutex<BTreeMap<String, String>>,
    /// Why the mover does not get on.
    pub(crate) trouble: Mutex<Streak>,
}

#[derive(Default)]
struct GuardCache {
    /// The newest that was seen.
    map: Option<Arc<Map>>,
    /// By shard. An entry may be outdated, which the next request that depends on its etag finds out.
    guards: BTreeMap<String, GuardVersion>,
}

/// The state in which the guard of a shard was seen.
#[derive(Clone)]
pub(crate) struct GuardVersion {
    /// That of its map.
    pub(crate) epoch: u64,
    pub(crate) etag: Arc<str>,
}

/// The guard of a shard, as it was just read.
pub(crate) struct FetchedGuard {
    pub(crate) map: Map,
    pub(crate) etag: String,
}

/// The value of a guard.
#[derive(Serialize, Deserialize)]
struct Guard<'a> {
    /// The name of the shard that it is in.
    shard: Cow<'a, str>,
    map: Cow<'a, Map>,
}

pub(crate) fn set_json(key: &str, value: &impl Serialize) -> Set {
    let content_type = Some("application/json".to_owned());
    Set { content_type, ..Set::new(key, serde_json::to_vec(value).unwrap_or_default()) }
}

impl Sharded {
    /// It uses its shards from the first request on. Keys move only while some runtime runs [`Sharded::keep_moving`].
    #[must_use]
    pub fn new(settings: ShardSettings, world: Arc<dyn World>) -> Arc<Self> {
        let is_for_actors = false;
        Self::open(settings, is_for_actors, world)
    }

    pub(crate) fn open(
        settings: ShardSettings,
        is_for_actors: bool,
        world: Arc<dyn World>,
    ) -> Arc<Self> {
        let names = settings.stores.iter().map(|(name, ..)| name.clone());
        Arc::new(Self {
            prefix: Prefix(settings.prefix.clone()),
            guard_key: StoredKey::ShardGuard { prefix: &settings.prefix }.to_string(),
            turns: names
                .chain([FIRST_MAP_TURN.to_owned()])
                .map(|name| (name, Default::default()))
                .collect(),
            is_for_actors,
            shard_of_actors: OnceLock::new(),
            cache: Mutex::default(),
            recent: Recent::default(),
            evicting: Mutex::default(),
            trouble: Mutex::default(),
            settings,
            world,
        })
    }

    pub(crate) fn store(&self, shard: &str) -> Result<&AnyStore, GetError> {
        match self.settings.stores.iter().find(|(name, ..)| name == shard) {
            Some((.., store)) => Ok(store),
            None => Err(unusable(format!("the setting shards of this runtime lacks {shard}"))),
        }
    }

    pub(crate) fn guarded(&self, shard: &str) -> Result<&dyn Guarded, GetError> {
        self.store(shard)?.guarded().ok_or_else(|| unusable(format!("{shard} cannot be a shard")))
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(&*self.world, TIMEOUT)
    }

    pub(crate) async fn in_time<T>(
        &self,
        time: Duration,
        shard: &str,
        work: impl Future<Output = Result<T, GetError>>,
    ) -> Result<T, GetError> {
        let late =
            |_| Err(StoreFault::Unavailable(format!("{shard} has not answered in time")).into());
        within(&*self.world, Deadline::after(&*self.world, time), work).await.unwrap_or_else(late)
    }

    pub(crate) fn known_map(&self) -> Option<Arc<Map>> {
        self.cache.lock().map.clone()
    }

    /// Reads the guard of a shard, and leaves the cache alone.
    pub(crate) async fn fetch_guard(&self, shard: &str) -> Result<Option<FetchedGuard>, GetError> {
        let Some(item) = self.store(shard)?.get(&self.guard_key).await? else { return Ok(None) };
        let is_complete = |map: &Map| !map.shards.is_empty() && !map.layout.ranges.is_empty();
        let guard = match serde_json::from_slice::<Guard<'_>>(&item.data) {
            Ok(guard) if is_complete(&guard.map) => guard,
            _ => {
                let why = format!("the map in {shard} is damaged, or of a later release");
                return Err(unusable(why));
            }
        };

        if guard.shard != shard {
            let other = guard.shard;
            return Err(unusable(format!("{shard} leads to the store that is the shard {other}")));
        }
        Ok(Some(FetchedGuard { map: guard.map.into_owned(), etag: item.etag }))
    }

    /// Caches the version of a guard, and its map if that is the newest so far.
    pub(crate) fn note_guard(
        &self,
        shard: &str,
        FetchedGuard { map, etag }: FetchedGuard,
    ) -> Result<GuardVersion, GetError> {
        let mut cache = self.cache.lock();
        let guard = GuardVersion { epoch: map.epoch, etag: etag.into() };
        match &cache.map {
            Some(newest) if newest.id != map.id => {
                return Err(unusable(format!("{shard} is a shard of another store")));
            }
            Some(newest) if newest.epoch >= map.epoch => {}
            _ => cache.map = Some(Arc::new(map)),
        }
        cache.guards.insert(shard.to_owned(), guard.clone());
        Ok(guard)
    }

    /// Reads and caches the guard of a shard, if it has one.
    pub(crate) async fn read_guard(&self, shard: &str) -> Result<Option<GuardVersion>, GetError> {
        let Some(guard) = self.fetch_guard(shard).await? else { return Ok(None) };
        self.note_guard(shard, guard).map(Some)
    }

    /// Replaces the guard with this etag, or creates it. Returns whether that condition held.
    pub(crate) async fn put_guard(
        &self,
        shard: &str,
        etag: Option<&str>,
        map: &Map,
    ) -> Result<bool, GetError> {
        let set =
            set_json(&self.guard_key, &Guard { shard: shard.into(), map: Cow::Borrowed(map) });
        let written = match etag {
            Some(etag) => {
                self.guarded(shard)?
                    .apply_with_guard(
                        (&self.guard_key, etag),
                        vec![Change::Set(set)],
                        self.deadline(),
                    )
                    .await
            }
            None => {
                let changes = vec![Change::Set(Set { concurrency: Concurrency::IfAbsent, ..set })];
                self.store(shard)?.apply(changes, Vec::new(), self.deadline()).await
            }
        };

        // Whatever the outcome, the cached etag may be outdated now, and a write does not return the new one.
        self.cache.lock().guards.remove(shard);
        match written {
            Err(ApplyError::EtagMismatch { .. }) => Ok(false),
            written => written.map(|()| true).map_err(unwritten),
        }
    }

    /// Notes that a shard's guard no longer has this etag.
    pub(crate) fn forget_guard(&self, shard: &str, etag: &str) {
        self.cache.lock().guards.retain(|name, cached| name != shard || *cached.etag != *etag);
    }

    fn known_guard(&self, shard: &str, map: &Map) -> Option<Arc<str>> {
        let cache = self.cache.lock();
        let cached = cache.guards.get(shard)?;
        (cached.epoch == map.epoch).then(|| Arc::clone(&cached.etag))
    }

    /// The etag with which a shard has had `map`, which it is given if need be. `None` if there is a newer map.
    pub(crate) async fn guard(&self, shard: &str, map: &Map) -> Result<Option<Arc<str>>, GetError> {
        match self.known_guard(shard, map) {
            Some(etag) => Ok(Some(etag)),
            None => self.in_time(TIMEOUT, shard, Box::pin(self.offer(shard, map))).await,
        }
    }

    async fn offer(&self, shard: &str, map: &Map) -> Result<Option<Arc<str>>, GetError> {
        // Only the shards of the settings have an entry in `turns`.
        self.store(shard)?;
        let _turn = self.turns[shard].lock().await;

        let mut failures = 0;
        let epoch_min = map.shard(shard).map_or(0, |shard| shard.epoch_min);
        loop {
            if let Some(etag) = self.known_guard(shard, map) {
                return Ok(Some(etag));
            } else if self.known_map().is_some_and(|newest| newest.epoch > map.epoch) {
                return Ok(None);
            }

            let etag = match self.read_guard(shard).await? {
                // The read has filled the cache, from which the next round answers.
                Some(guard) if guard.epoch >= map.epoch => continue,
                Some(guard) if guard.epoch >= epoch_min => Some(guard.etag),
                None if epoch_min == 0 => None,
                Some(_) => {
                    return Err(unusable(format!(
                        "{shard} has gone back to a time before keys moved, by a restore or a failover"
                    )));
                }
                None => {
                    let is_embedded = matches!(self.store(shard)?, AnyStore::Embedded(_));
                    let place = if is_embedded {
                        "; this runtime looks for it in its embedded store"
                    } else {
                        ""
                    };
                    return Err(unusable(format!(
                        "{shard} has lost its data, or leads to another store{place}"
                    )));
                }
            };

            // Whether this write or that of another runtime wins, the next round reads the result.
            if let Err(error) = self.put_guard(shard, etag.as_deref(), map).await {
                failures += 1;
                if failures == OFFERS_MAX {
                    return Err(error);
                }
                self.world.sleep(OFFER_RETRY_DELAY).await;
            }
        }
    }

    /// Like [`Sharded::guard`], and asks the shard whether that is still so.
    pub(crate) async fn confirmed(
        &self,
        shard: &str,
        map: &Map,
    ) -> Result<Option<Arc<str>>, GetError> {
        while let Some(etag) = self.guard(shard, map).await? {
            let (_, current) = self.guarded(shard)?.get_with_guard(&self.guard_key, &[]).await?;
            if current.as_deref() == Some(&*etag) {
                return Ok(Some(etag));
            }
            self.forget_guard(shard, &etag);
        }
        Ok(None)
    }

    /// Brings `map` to all its shards. Returns `false` if there is a newer one.
    pub(crate) async fn spread(&self, map: &Map) -> Result<bool, GetError> {
        let etags =
            try_join_all(map.shards.iter().map(|shard| self.confirmed(&shard.name, map))).await?;
        Ok(etags.iter().all(Option::is_some))
    }

    /// Spreads `map`, and decides that `next` follows it. Returns `false` if another has followed it.
    pub(crate) async fn advance(&self, map: &Map, next: Map) -> Result<bool, GetError> {
        let first = &map.shards[0].name;
        let is_spread = self.spread(map).await?;
        let etag = match self.guard(first, map).await? {
            Some(etag) if is_spread => etag,
            _ => return Ok(false),
        };

        let is_decided = self.put_guard(first, Some(&etag), &next).await?;
        // This runtime learns the map that was decided, whether that is `next` or another.
        self.read_guard(first).await?;
        Ok(is_decided)
    }

    /// The shard key of a stored key that has been [checked](Sharded::checked).
    pub(crate) fn shard_key<'a>(&self, stored: &'a str) -> &'a str {
        let places_actors = true;
        self.prefix.placed(stored, places_actors).unwrap_or_default()
    }

    /// Applies changes if the shard's guard has this etag, and returns whether it had.
    pub(crate) async fn commit(
        &self,
        shard: &str,
        etag: &str,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<bool, ApplyError> {
        let guard = &*self.guard_key;
        let store = self.guarded(shard).map_err(GetError::before_write)?;
        let applied = match self.store(shard) {
            Ok(plain)
                if Bug::GuardWithoutLock.is_planted()
                    && matches!(store.get_with_guard(guard, &[]).await, Ok((_, Some(now))) if now == etag) =>
            {
                Box::pin(plain.apply(changes, Vec::new(), deadline)).await
            }
            _ => store.apply_with_guard((guard, etag), changes, deadline).await,
        };

        match applied {
            Err(ApplyError::EtagMismatch { key }) if key == guard => {
                self.forget_guard(shard, etag);
                Ok(false)
            }
            applied => applied.map(|()| true),
        }
    }
}

impl fmt::Debug for Sharded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sharded({:?})", self.settings)
    }
}
