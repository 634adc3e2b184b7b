//! [`Directory`]: the maps that a process knows, and the way to their stores.
//!
//! A map that is out of date does no harm, since guards correct it. Not knowing that an app has a map at all would. So the knowledge
//! that an app has none lasts for [`FRESH_FOR`], and its first partition moves only when no commit can rest on that any longer.

use super::{
    guard::{self, WrongStore},
    layout::{Partition, slot_of_partition},
    map::{MAIN, Map, PARTITIONS},
    tables::{GUARDS, Guard},
};
use crate::{names::EngineName, transaction::transact};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, StorageName, World, within};
use outrigger_keyspace::{
    Level, ReadError, Snapshot, Space, StoreFault, TransactError, Tx, Value,
    limits::TRANSACTION_AGE_MAX,
};
use outrigger_work::{RETRY_DELAY, Row, Scan};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt::Display,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long a reading of all maps proves that other apps have none.
const FRESH_FOR: Duration = Duration::from_secs(2);
/// How long an app's first map waits before a partition moves. The last second is a margin.
pub(super) const ANNOUNCED_AFTER: Duration =
    Duration::from_secs(FRESH_FOR.as_secs() + TRANSACTION_AGE_MAX.as_secs() + 1);
/// How long a request waits for frozen partitions before it calls the freeze off.
const FREEZE_MAX: Duration = Duration::from_secs(2);
/// How long a store may take to respond, as during a failover. From then on requests fail at once, until it is back.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(7);
/// The same for a store that is reported to be down. A caller with little time, such as `doctor`, must get to the other stores.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);

/// The way to the stores of workflows.
pub trait StoreAccess: Send + Sync + 'static {
    /// The store `name` of `app`, which may be any app. It is called for each request, so it must not wait, and must return clones of
    /// one space. Requests to that fail while the store cannot be reached.
    fn store(&self, app: &StorageName, name: &str) -> Space;

    /// Why some process has just failed to use that store. It is only a hint, since the fault may be with that process.
    fn failure(&self, _app: &StorageName, _name: &str) -> Option<String> {
        None
    }
}

/// By app.
pub(super) type Maps = BTreeMap<StorageName, Arc<Map>>;

/// The guard of a store, as the newest snapshot has shown it.
#[derive(Clone)]
pub(super) struct SeenGuard {
    pub(super) map: Arc<Map>,
    /// The revision that wrote it.
    pub(super) revision: u64,
    /// The revision of the snapshot.
    seen_at: u64,
    /// Its stored form, if that has been verified.
    verified: Option<Bytes>,
}

/// A reading of all maps.
#[derive(Clone, Copy)]
struct Reading {
    began: Mono,
    revision: u64,
}

pub(crate) struct Directory {
    main: Space,
    access: OnceLock<Arc<dyn StoreAccess>>,
    maps: watch::Sender<Arc<Maps>>,
    /// By app and number of the store.
    guards: Mutex<BTreeMap<(StorageName, u32), SeenGuard>>,
    last_reading: Mutex<Option<Reading>>,
    /// Held while all maps are read.
    reading: tokio::sync::Mutex<()>,
    /// Ends the task that follows the maps.
    follower: OnceLock<DropGuard>,
}

impl Directory {
    pub(crate) fn new(main: Space) -> Arc<Self> {
        Arc::new(Self {
            main,
            access: OnceLock::new(),
            maps: watch::Sender::default(),
            guards: Mutex::default(),
            last_reading: Mutex::default(),
            reading: tokio::sync::Mutex::default(),
            follower: OnceLock::new(),
        })
    }

    /// Returns `false` if it has been set before.
    pub(crate) fn set_access(&self, access: Arc<dyn StoreAccess>) -> bool {
        let is_first = self.access.set(access).is_ok();
        if is_first {
            // Earlier watches could not reach their stores.
            self.maps.send_modify(|_| ());
        }
        is_first
    }

    /// The main store, as it is.
    pub(crate) fn main(&self) -> &Space {
        &self.main
    }

    pub(super) fn world(&self) -> &dyn World {
        &**self.main.world()
    }

    pub(super) fn maps(&self) -> Arc<Maps> {
        Arc::clone(&self.maps.borrow())
    }

    pub(super) fn map_of(&self, app: &StorageName) -> Option<Arc<Map>> {
        self.maps.borrow().get(app).cloned()
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Arc<Maps>> {
        self.maps.subscribe()
    }

    /// Whether `app` is known to have a map.
    pub(crate) fn is_mapped(&self, app: &StorageName) -> bool {
        self.maps.borrow().contains_key(app)
    }

    /// Whether `app` has a map. It asks the main store if need be.
    pub(crate) async fn has_map(&self, app: &StorageName) -> Result<bool, ReadError> {
        if !self.is_mapped(app) {
            self.ensure_fresh().await?;
        }
        Ok(self.is_mapped(app))
    }

    /// The apps that have a map.
    pub(crate) async fn mapped_apps(&self) -> Result<Vec<StorageName>, ReadError> {
        self.ensure_fresh().await?;
        Ok(self.maps.borrow().keys().cloned().collect())
    }

    /// The partition of an instance, if its app is known to have a map.
    pub(crate) fn partition_of(&self, engine: &EngineName, instance: &str) -> Option<Partition> {
        self.is_mapped(engine.app()).then(|| Partition::of_instance(engine, instance))
    }

    /// The number of the store that is known to have an instance.
    pub(crate) fn store_number(&self, engine: &EngineName, instance: &str) -> u32 {
        let Some(map) = self.map_of(engine.app()) else { return MAIN };
        map.store_of(Partition::of_instance(engine, instance).number)
    }

    /// The slot of an instance, if it is known to have left the main store.
    pub(crate) fn slot_of(&self, engine: &EngineName, instance: &str) -> Option<u32> {
        let map = self.map_of(engine.app())?;
        let number = Partition::of_instance(engine, instance).number;
        (map.store_of(number) != MAIN).then(|| slot_of_partition(number))
    }

    pub(crate) async fn until_mapped(self: &Arc<Self>, app: &StorageName) {
        self.until(app, |_| true).await;
    }

    /// Waits until `partition` has left the main store.
    pub(crate) async fn until_moved(self: &Arc<Self>, partition: &Partition) {
        self.until(&partition.app, |map| map.store_of(partition.number) != MAIN).await;
    }

    /// Waits until `app` has a map for which `condition` holds.
    pub(super) async fn until(
        self: &Arc<Self>,
        app: &StorageName,
        condition: impl Fn(&Map) -> bool,
    ) {
        self.follow();
        let mut maps = self.subscribe();
        drop(maps.wait_for(|maps| maps.get(app).is_some_and(|map| condition(map))).await);
    }

    /// Keeps the maps up to date from now on.
    pub(super) fn follow(self: &Arc<Self>) {
        self.follower.get_or_init(|| {
            let stop = CancellationToken::new();
            let following = follow_maps(Arc::downgrade(self), self.main.clone());
            let following = stop.clone().run_until_cancelled_owned(following);
            drop(
                self.world()
                    .spawn("workflow maps", Box::pin(async { following.await.unwrap_or(()) })),
            );
            stop.drop_guard()
        });
    }

    /// The revision of the last reading of all maps, if that still proves which apps have none.
    pub(super) fn fresh_revision(&self) -> Option<u64> {
        let reading = (*self.last_reading.lock())?;
        (self.world().mono().since(reading.began) < FRESH_FOR).then_some(reading.revision)
    }

    /// Whether no app has a map, so that the view has nothing to do.
    pub(super) fn is_unused(&self) -> bool {
        self.fresh_revision().is_some() && self.maps.borrow().is_empty()
    }

    /// Reads all maps unless that has just been done. Returns the revision of the reading.
    pub(super) async fn ensure_fresh(&self) -> Result<u64, ReadError> {
        if let Some(revision) = self.fresh_revision() {
            return Ok(revision);
        }
        // Requests would wait one after the other for a store that is down, so only for a short time.
        let deadline = Deadline::after(self.world(), RETRY_DELAY);
        let _reading = within(self.world(), deadline, self.reading.lock()).await;
        match self.fresh_revision() {
            Some(revision) => Ok(revision),
            None => self.refresh().await,
        }
    }

    /// Reads all maps. Returns the revision of the reading.
    pub(super) async fn refresh(&self) -> Result<u64, ReadError> {
        let began = self.world().mono();
        let snapshot = self.main.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &GUARDS, GUARDS.range(&())).rows().await;
        let rows = rows.map_err(unreadable)?;
        let revision = snapshot.revision();
        self.forget_deleted(&rows, revision);
        for row in rows.into_iter().filter(|row| row.value.map.is_whole()) {
            let guard = SeenGuard {
                map: Arc::new(row.value.map),
                revision: row.revision,
                seen_at: revision,
                verified: None,
            };
            self.note_guard(&row.key.0, MAIN, guard);
        }

        let mut last = self.last_reading.lock();
        if last.is_none_or(|last| last.began <= began) {
            *last = Some(Reading { began, revision });
        }
        Ok(revision)
    }

    /// Forgets the maps of apps that have been deleted, and perhaps made anew. `rows` are all maps at `revision`.
    fn forget_deleted(&self, rows: &[Row<(StorageName,), Guard>], revision: u64) {
        let mut deleted = Vec::new();
        for ((app, store), guard) in &*self.guards.lock() {
            let is_stored =
                || rows.iter().any(|row| row.key.0 == *app && row.value.map.id == guard.map.id);
            if *store == MAIN && guard.seen_at < revision && !is_stored() {
                deleted.push(app.clone());
            }
        }

        if !deleted.is_empty() {
            self.guards.lock().retain(|(app, _), _| !deleted.contains(app));
            self.maps
                .send_modify(|maps| Arc::make_mut(maps).retain(|app, _| !deleted.contains(app)));
        }
    }

    fn adopt(&self, app: &StorageName, map: &Arc<Map>) {
        self.maps.send_if_modified(|maps| {
            let is_new =
                map.version > 0 && maps.get(app).is_none_or(|known| known.version < map.version);
            if is_new {
                Arc::make_mut(maps).insert(app.clone(), Arc::clone(map));
            }
            is_new
        });
    }

    fn note_guard(&self, app: &StorageName, store: u32, guard: SeenGuard) {
        self.adopt(app, &guard.map);
        let mut guards = self.guards.lock();
        let known = guards.entry((app.clone(), store)).or_insert_with(|| guard.clone());
        if known.seen_at < guard.seen_at {
            *known = guard;
        }
    }

    pub(super) fn seen_guard(&self, app: &StorageName, store: u32) -> Option<SeenGuard> {
        self.guards.lock().get(&(app.clone(), store)).cloned()
    }

    /// Verifies and remembers the guard that `snapshot` of the store `number` of `map` has shown. Returns its map.
    pub(super) fn check_guard(
        &self,
        (app, map, number): (&StorageName, &Map, u32),
        snapshot: &dyn Snapshot,
        stored: Option<Value>,
    ) -> Result<Arc<Map>, ReadError> {
        let revision = stored.as_ref().map_or(0, |stored| stored.revision);
        let bytes = stored.map(|stored| stored.bytes);
        // Every snapshot reads the guard, and it seldom changes.
        let known = self.seen_guard(app, number).filter(|known| {
            let is_same_store =
                known.map.id == map.id && known.map.name_of(number) == map.name_of(number);
            is_same_store && known.verified.is_some() && known.verified == bytes
        });
        let (found, verified) = match known {
            Some(known) => (known.map, known.verified),
            // The copy lets go of the response that the bytes are a part of.
            None => {
                let copy = bytes.as_deref().map(Bytes::copy_from_slice);
                (verified_map(bytes, map, number)?, copy)
            }
        };

        let seen_at = snapshot.revision();
        let seen = SeenGuard { map: Arc::clone(&found), revision, seen_at, verified };
        self.note_guard(app, number, seen);
        Ok(found)
    }

    /// The store of `app` with this name.
    pub(super) fn named(&self, app: &StorageName, name: &str) -> Result<Space, ReadError> {
        let access =
            self.access.get().ok_or_else(|| failure_of(name, "this process cannot reach it"))?;
        Ok(access.store(app, name))
    }

    /// The store `number` of `map`.
    pub(super) fn store(
        &self,
        app: &StorageName,
        map: &Map,
        number: u32,
    ) -> Result<Space, ReadError> {
        match map.store(number) {
            Some(store) => self.named(app, &store.name),
            None if number == MAIN => Ok(self.main.clone()),
            None => Err(ReadError::Unavailable("a store of workflows has been removed".to_owned())),
        }
    }

    /// The store that has one end of a parcel's way.
    pub(super) fn store_of(&self, end: &Partition) -> Result<Space, ReadError> {
        match self.map_of(&end.app) {
            Some(map) if end.number < PARTITIONS => {
                self.store(&end.app, &map, map.store_of(end.number))
            }
            _ => Ok(self.main.clone()),
        }
    }

    /// Runs `read` on the store `number` of `map`, and fails at once while that is known to be down.
    pub(super) async fn read_from<T, F: Future<Output = Result<T, ReadError>>>(
        &self,
        (app, map, number): (&StorageName, &Map, u32),
        read: impl FnOnce(Space) -> F,
    ) -> Result<T, ReadError> {
        let space = self.store(app, map, number)?;
        let Some(store) = map.store(number) else { return read(space).await };
        let reported = || self.access.get()?.failure(app, &store.name);
        let timeout = if reported().is_some() { CONFIRMATION_TIMEOUT } else { RESPONSE_TIMEOUT };
        let responded = space.unless_unavailable(timeout, read(space.clone())).await;

        // A timeout says nothing about its cause.
        let result = responded.map_err(|error| reported().map_or(error, ReadError::Unavailable));
        result.flatten().map_err(|error| match error {
            ReadError::Unavailable(why) => failure_of(&store.name, why),
            damaged => damaged,
        })
    }

    /// Brings the guard of the store `number` up to `map`.
    pub(super) async fn spread(
        &self,
        app: &StorageName,
        map: &Map,
        number: u32,
    ) -> Result<(), ReadError> {
        let spreading = |space: Space| async move {
            guard::spread(&space, app, map, number).await.map_err(|why| match why {
                WrongStore::Unknown(fault) => unreadable(fault),
                wrong => ReadError::Unavailable(wrong.to_string()),
            })
        };
        let guard = self.read_from((app, map, number), spreading).await?;
        self.adopt(app, &Arc::new(guard));
        Ok(())
    }

    /// Makes `next` the map of `app`, unless the version before it has been replaced. Returns whether it has.
    pub(super) async fn decide(&self, app: &StorageName, next: Map) -> Result<bool, StoreFault> {
        let key = &(app.clone(),);
        let guard = &Guard { name: String::new(), map: next };
        let body = |tx: Tx| async move {
            let stored = tx.get(&GUARDS, key).await?;
            if stored.is_some_and(|(stored, _)| stored.map.version >= guard.map.version) {
                return Ok(false);
            }
            tx.making_room();
            tx.put(&GUARDS, key, guard, None);
            Ok::<_, TransactError<StoreFault>>(true)
        };
        let (is_decided, _) = transact(&self.main, body).await?;
        self.refresh().await?;
        Ok(is_decided)
    }

    /// Waits for the version after `frozen`. If the mover does not decide it in time, this does, and the partitions stay where they are.
    pub(super) async fn outlast_freeze(
        self: &Arc<Self>,
        app: &StorageName,
        frozen: &Map,
    ) -> Result<(), ReadError> {
        let deadline = Deadline::after(self.world(), FREEZE_MAX);
        let replaced = self.until(app, |map| map.version > frozen.version);
        if within(self.world(), deadline, replaced).await.is_err() {
            self.decide(app, frozen.changed(|map| map.set_frozen(false)))
                .await
                .map_err(unreadable)?;
        }
        Ok(())
    }
}

/// The map of the guard `stored`, which must be that of the store `number` of `map`.
fn verified_map(stored: Option<Bytes>, map: &Map, number: u32) -> Result<Arc<Map>, ReadError> {
    let name = map.name_of(number);
    let found = stored.map(guard::decode).transpose();
    let found = found.map_err(|error| ReadError::Damaged(error.to_string()))?;
    let guard = guard::verify(found, map, name).map_err(|why| failure_of(name, why))?;
    Ok(Arc::new(guard.map))
}

async fn follow_maps(directory: Weak<Directory>, main: Space) {
    let mut changes = main.watch(GUARDS.range(&()));
    while let Some(directory) = directory.upgrade() {
        let is_read = directory.refresh().await.is_ok();
        drop(directory);
        if is_read {
            changes.changed().await;
        } else {
            main.world().sleep(RETRY_DELAY).await;
        }
    }
}

/// The error of a request to the store `name`, which is empty for the main one.
fn failure_of(name: &str, why: impl Display) -> ReadError {
    ReadError::Unavailable(match name {
        "" => format!("the main store has lost the map of the workflows' stores: {why}"),
        name => format!("the workflow store {name:?}: {why}"),
    })
}

pub(super) fn unreadable(fault: StoreFault) -> ReadError {
    match fault {
        StoreFault::Damaged(what) => ReadError::Damaged(what),
        StoreFault::Unavailable(why) => ReadError::Unavailable(why),
        other => ReadError::Unavailable(other.to_string()),
    }
}
