//! [`Sharded`], and the guards of its shards: how a runtime learns the map, brings it to a shard, and decides the next.

use crate::{
    api::codes,
    key::Prefix,
    map::{Layout, Map, Phase, Place, Shard, Strategy},
    plan::Units,
    survey::Recent,
};
use futures_util::future::{join_all, try_join_all};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::StoreFault;
use outrigger_state::{
    AnyStore, ApplyError, Change, Concurrency, GetError, Guarded, Refusal, Set, Store,
};
use outrigger_work::Streak;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// The timeout of a request to a shard that no app waits for.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a runtime without a map waits for all shards, before it goes on with those that have answered.
const PATIENCE: Duration = Duration::from_secs(1);
/// How often a map is offered to a shard. It may have to wait for the transaction of a runtime that is paused.
const OFFERS_MAX: u32 = 15;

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
    /// The key of the guard in each shard.
    pub(crate) guard_key: String,
    known: Mutex<Known>,
    /// For each shard, held while its guard is read or replaced; under the empty name, while the first map is looked for.
    turns: BTreeMap<String, tokio::sync::Mutex<()>>,
    pub(crate) recent: Recent,
    /// Why the mover does not get on.
    pub(crate) trouble: Mutex<Streak>,
}

#[derive(Default)]
struct Known {
    /// The newest that was seen.
    map: Option<Arc<Map>>,
    /// For each shard, the epoch of its map and the etag of its guard.
    guards: BTreeMap<String, (u64, Arc<str>)>,
}

/// The value of a guard.
#[derive(Serialize, Deserialize)]
struct Guard<'a> {
    /// The name of the shard that it is in.
    shard: Cow<'a, str>,
    map: Cow<'a, Map>,
}

pub(crate) fn unusable(why: String) -> GetError {
    GetError::Refused(Refusal(&codes::UNUSABLE, why))
}

/// The error of a request that needed a write of the store's own.
pub(crate) fn unwritten(error: ApplyError) -> GetError {
    match error {
        ApplyError::Store(fault) if !fault.is_uncertain() => fault.into(),
        other => StoreFault::Unavailable(other.to_string()).into(),
    }
}

pub(crate) fn json(key: &str, value: &impl Serialize) -> Set {
    let content_type = Some("application/json".to_owned());
    Set { content_type, ..Set::new(key, serde_json::to_vec(value).unwrap_or_default()) }
}

impl Sharded {
    /// It uses its shards from the first request on. Keys move only while some runtime runs [`Sharded::keep_moving`].
    #[must_use]
    pub fn new(settings: ShardSettings, world: Arc<dyn World>) -> Arc<Self> {
        let names = settings.stores.iter().map(|(name, ..)| name.clone());
        Arc::new(Self {
            prefix: Prefix(settings.prefix.clone()),
            guard_key: format!("||shards||{}", settings.prefix),
            turns: names.chain([String::new()]).map(|name| (name, Default::default())).collect(),
            known: Mutex::default(),
            recent: Recent::default(),
            trouble: Mutex::default(),
            settings,
            world,
        })
    }

    pub(crate) fn store(&self, shard: &str) -> Result<&AnyStore, GetError> {
        let found = self.settings.stores.iter().find(|(name, ..)| name == shard);
        found
            .map(|(.., store)| store)
            .ok_or_else(|| unusable(format!("the setting shards of this runtime lacks {shard}")))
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

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn known_map(&self) -> Option<Arc<Map>> {
        self.known().map.clone()
    }

    /// The newest map that this runtime has seen.
    pub(crate) async fn map(&self) -> Result<Arc<Map>, GetError> {
        match self.known_map().filter(|map| !matches!(map.phase, Phase::Joining)) {
            Some(map) => Ok(map),
            None => self.in_time(TIMEOUT, "a shard", Box::pin(self.first_map())).await,
        }
    }

    async fn first_map(&self) -> Result<Arc<Map>, GetError> {
        let _turn = self.turns[""].lock().await;
        loop {
            match self.known_map() {
                Some(map) if matches!(map.phase, Phase::Joining) => {
                    self.advance(&map, map.followed_by(Phase::Settled)).await?;
                }
                Some(map) => return Ok(map),
                None if self.look(PATIENCE).await == Ok(true) || self.look(TIMEOUT).await? => {}
                None => self.create().await?,
            }
        }
    }

    /// Reads all guards, and returns whether there is a map. It fails only if it finds none.
    async fn look(&self, patience: Duration) -> Result<bool, GetError> {
        let names = self.settings.stores.iter().map(|(name, ..)| name);
        let all =
            join_all(names.clone().map(|name| self.in_time(patience, name, self.fetch(name))))
                .await;
        self.check_one_map(&all).await?;
        let all: Vec<_> = names
            .zip(all)
            .map(|(name, found)| found?.map(|it| self.learn(name, it)).transpose())
            .collect();
        if self.known_map().is_some() {
            Ok(true)
        } else {
            all.into_iter().collect::<Result<Vec<_>, _>>().map(|_| false)
        }
    }

    /// A start with a wrong file may have made a second map, or one without the store that has the keys. `found` has what each
    /// store of the settings has answered.
    async fn check_one_map(
        &self,
        found: &[Result<Option<(Map, String)>, GetError>],
    ) -> Result<(), GetError> {
        let (stores, key) = (&self.settings.stores, &self.guard_key);
        let mut maps = stores
            .iter()
            .zip(found)
            .filter_map(|((name, ..), it)| Some((name, &it.as_ref().ok()?.as_ref()?.0)));
        let (Some((name, map)), first) = (maps.next(), &stores[0].0) else { return Ok(()) };
        let why = match maps.find(|(_, other)| other.id != map.id) {
            Some((other, _)) => format!("{name} and {other} have different maps"),
            None if matches!(found[0], Ok(None))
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
        if let Some((name, store)) = self.settings.former.as_ref().filter(|_| !is_adopted)
            && !store.list(&self.prefix.0, None, 1).await?.entries.is_empty()
        {
            return Err(unusable(format!(
                "the embedded store has keys under the name of this component: make {name} the first shard, or give the component another name"
            )));
        }
        for (name, ..) in stores.iter().skip(1).filter(|_| !is_adopted) {
            // Another runtime may have made the map meanwhile.
            if !self.is_empty(name).await? && self.read_guard(first).await?.is_none() {
                return Err(unusable(format!(
                    "{name} has keys of the app, which only the first shard may have"
                )));
            }
        }
        for (name, ..) in stores.iter().filter(|_| !is_adopted) {
            self.check_keeps_keys(name).await.map_err(|why| unusable(why.to_string()))?;
        }
        if is_adopted && !pins.is_empty() {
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
        let pins =
            pins.iter().filter(|_| !is_adopted).map(|(keys, shard)| place(keys, shard)).collect();
        let mut layout =
            Layout { version: 0, strategy: *strategy, ranges: vec![place("", first)], pins };
        let mut units = Units::of(&layout, None, None);
        units.balance(&shards, 0.0);
        layout.ranges = units.ranges(0);
        let adopted_at_ms = if is_adopted { self.world.wall().0 } else { 0 };
        let map = Map {
            id: self.world.random() >> 11,
            epoch: 1,
            adopted_at_ms,
            shards,
            layout,
            phase: Phase::Joining,
        };
        self.put(first, None, &map).await.map(drop)
    }

    /// The map in a shard's guard, and its etag.
    async fn fetch(&self, shard: &str) -> Result<Option<(Map, String)>, GetError> {
        let Some(item) = self.store(shard)?.get(&self.guard_key).await? else { return Ok(None) };
        let guard = serde_json::from_slice::<Guard<'_>>(&item.data).ok();
        let guard =
            guard.filter(|it| !it.map.shards.is_empty() && !it.map.layout.ranges.is_empty());
        match guard.ok_or_else(|| {
            unusable(format!("the map in {shard} is damaged, or of a later release"))
        })? {
            Guard { shard: other, .. } if other != shard => {
                Err(unusable(format!("{shard} leads to the store that is the shard {other}")))
            }
            guard => Ok(Some((guard.map.into_owned(), item.etag))),
        }
    }

    fn learn(&self, shard: &str, (map, etag): (Map, String)) -> Result<(u64, Arc<str>), GetError> {
        let (mut known, guard) = (self.known(), (map.epoch, Arc::<str>::from(etag)));
        match &known.map {
            Some(own) if own.id != map.id => {
                return Err(unusable(format!("{shard} is a shard of another store")));
            }
            Some(own) if own.epoch >= map.epoch => {}
            _ => known.map = Some(Arc::new(map)),
        }
        known.guards.insert(shard.to_owned(), guard.clone());
        Ok(guard)
    }

    /// The epoch and the etag of a shard's guard, if it has one.
    pub(crate) async fn read_guard(
        &self,
        shard: &str,
    ) -> Result<Option<(u64, Arc<str>)>, GetError> {
        self.fetch(shard).await?.map(|found| self.learn(shard, found)).transpose()
    }

    /// Replaces the guard with this etag, or creates it. Returns whether that condition held.
    pub(crate) async fn put(
        &self,
        shard: &str,
        etag: Option<&str>,
        map: &Map,
    ) -> Result<bool, GetError> {
        let set = json(&self.guard_key, &Guard { shard: shard.into(), map: Cow::Borrowed(map) });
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
        self.known().guards.remove(shard);
        match written {
            Err(ApplyError::EtagMismatch { .. }) => Ok(false),
            written => written.map(|()| true).map_err(unwritten),
        }
    }

    /// Notes that a shard's guard no longer has this etag.
    pub(crate) fn forget(&self, shard: &str, etag: &str) {
        self.known().guards.retain(|name, (_, known)| name != shard || **known != *etag);
    }

    fn known_guard(&self, shard: &str, map: &Map) -> Option<Arc<str>> {
        self.known()
            .guards
            .get(shard)
            .filter(|(epoch, _)| *epoch == map.epoch)
            .map(|(_, etag)| Arc::clone(etag))
    }

    /// The etag with which a shard has had `map`, which it is given if need be. `None` if there is a newer map.
    pub(crate) async fn guard(&self, shard: &str, map: &Map) -> Result<Option<Arc<str>>, GetError> {
        match self.known_guard(shard, map) {
            Some(etag) => Ok(Some(etag)),
            None => self.in_time(TIMEOUT, shard, Box::pin(self.offer(shard, map))).await,
        }
    }

    async fn offer(&self, shard: &str, map: &Map) -> Result<Option<Arc<str>>, GetError> {
        self.store(shard)?;
        let (_turn, mut failures) = (self.turns[shard].lock().await, 0);
        let epoch_min = map.shard(shard).map_or(0, |it| it.epoch_min);
        loop {
            if let Some(etag) = self.known_guard(shard, map) {
                return Ok(Some(etag));
            } else if self.known_map().is_some_and(|newest| newest.epoch > map.epoch) {
                return Ok(None);
            }
            let etag = match self.read_guard(shard).await? {
                Some((epoch, _)) if epoch >= map.epoch => continue,
                Some((epoch, etag)) if epoch >= epoch_min => Some(etag),
                None if epoch_min == 0 => None,
                Some(_) => {
                    return Err(unusable(format!(
                        "{shard} has gone back to a time before keys moved, by a restore or a failover"
                    )));
                }
                None => {
                    return Err(unusable(format!(
                        "{shard} has lost its data, or leads to another store"
                    )));
                }
            };
            if let Err(error) = self.put(shard, etag.as_deref(), map).await {
                failures += 1;
                if failures == OFFERS_MAX {
                    return Err(error);
                }
                self.world.sleep(Duration::from_millis(50)).await;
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
            if self.guarded(shard)?.get_with_guard(&self.guard_key, &[]).await?.1.as_deref()
                == Some(&*etag)
            {
                return Ok(Some(etag));
            }
            self.forget(shard, &etag);
        }
        Ok(None)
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

    /// Brings `map` to all its shards. Returns `false` if there is a newer one.
    pub(crate) async fn spread(&self, map: &Map) -> Result<bool, GetError> {
        Ok(try_join_all(map.shards.iter().map(|it| self.confirmed(&it.name, map)))
            .await?
            .iter()
            .all(Option::is_some))
    }

    /// Spreads `map`, and decides that `next` follows it. Returns `false` if another has followed it.
    pub(crate) async fn advance(&self, map: &Map, next: Map) -> Result<bool, GetError> {
        let first = &map.shards[0].name;
        let (true, Some(etag)) = (self.spread(map).await?, self.guard(first, map).await?) else {
            return Ok(false);
        };
        let is_decided = self.put(first, Some(&etag), &next).await?;
        self.read_guard(first).await.map(|_| is_decided)
    }
}

impl fmt::Debug for Sharded {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sharded({:?})", self.settings)
    }
}
