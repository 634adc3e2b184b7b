//! The snapshot of the view. It takes a snapshot of each store when that is first read, and merges scans across partitions.

use super::{
    directory::{Directory, Maps},
    layout::{Partition, Scope, is_partitioned, partition_of, scope_of, slot_of_partition},
    map::{MAIN, Map, PARTITIONS},
    stored_form::{StoredForm, tagged, with_stored_stamps, with_viewed_stamp},
    tables::GUARDS,
};
use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use outrigger_kernel::{BoxFuture, StorageName};
use outrigger_keyspace::{Direction, Entry, KeyRange, Level, Page, ReadError, Snapshot, Value};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The revision of a snapshot that has read several stores. No commit can depend on it.
pub(super) const SEVERAL_STORES: u64 = u64::MAX;
/// How often a read follows a partition that moves.
const ROUNDS_MAX: usize = 8;
/// How many rows are read at once after a page that had only rows of other stores' partitions.
const SKIPPING_ROWS: usize = 1_000;

/// The stores that scans have left out because they could not be read, each with the reason.
#[derive(Debug, Default)]
pub(crate) struct Skipped(Mutex<BTreeMap<(StorageName, String), String>>);

impl Skipped {
    /// By their names.
    pub(crate) fn stores(&self) -> BTreeMap<String, String> {
        self.0.lock().iter().map(|((_, name), why)| (name.clone(), why.clone())).collect()
    }

    /// By their apps and names.
    pub(crate) fn stores_by_app(&self) -> BTreeMap<(StorageName, String), String> {
        self.0.lock().clone()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    /// The slots of the partitions of `app` that are in its other stores.
    pub(crate) fn readable_slots(&self, directory: &Directory, app: &StorageName) -> Vec<u32> {
        let Some(map) = directory.map_of(app) else { return Vec::new() };
        let skipped = self.0.lock();
        let readable = map
            .stores
            .iter()
            .filter(|store| !skipped.contains_key(&(app.clone(), store.name.clone())));
        readable.flat_map(|store| map.partitions_in(store.number)).map(slot_of_partition).collect()
    }
}

/// A snapshot of one store, with its guard for one app.
pub(super) struct Guarded {
    app: StorageName,
    pub(super) store: u32,
    map: Arc<Map>,
    pub(super) snapshot: Arc<dyn Snapshot>,
}

impl Guarded {
    fn serves(&self, partition: &Partition) -> bool {
        self.map.serves(self.store, partition.number) && self.app == partition.app
    }
}

fn form_in(map: &Map, partition: &Partition) -> StoredForm {
    StoredForm { partition: partition.number, generation: map.generation_of(partition.number) }
}

#[derive(Default)]
struct Taken {
    main: Option<Arc<dyn Snapshot>>,
    /// A partition is read from the first that serves it, so that all its reads agree.
    guarded: Vec<Arc<Guarded>>,
}

pub(super) struct RoutedSnapshot {
    directory: Arc<Directory>,
    /// If set, a scan across partitions leaves out the stores that cannot be read.
    skipped: Option<Arc<Skipped>>,
    taken: Mutex<Taken>,
    /// Held while snapshots are taken, so that concurrent reads of one store share one.
    taking: tokio::sync::Mutex<()>,
}

/// One store's part of a scan across partitions.
struct Source {
    snapshot: Arc<dyn Snapshot>,
    /// The generations of the partitions that it contributes.
    generations: BTreeMap<Partition, u32>,
    /// Whether it also contributes the rows of no partition.
    is_main: bool,
}

impl RoutedSnapshot {
    pub(super) fn new(directory: Arc<Directory>, skipped: Option<Arc<Skipped>>) -> Self {
        Self { directory, skipped, taken: Mutex::default(), taking: tokio::sync::Mutex::default() }
    }

    async fn main(&self) -> Result<Arc<dyn Snapshot>, ReadError> {
        if let Some(main) = self.taken.lock().main.clone() {
            return Ok(main);
        }
        let snapshot = self.directory.main().snapshot(Level::Linearizable).await?;
        Ok(Arc::clone(self.taken.lock().main.get_or_insert(snapshot)))
    }

    fn taken_for(&self, partition: &Partition) -> Option<Arc<Guarded>> {
        self.taken.lock().guarded.iter().find(|guarded| guarded.serves(partition)).cloned()
    }

    /// Takes a snapshot in which `partition` is served. The request that reads the guard also reads `keys`, which saves a round trip.
    async fn take(
        &self,
        partition: &Partition,
        keys: &[Bytes],
    ) -> Result<(Arc<Guarded>, Vec<Option<Value>>), ReadError> {
        let directory = &self.directory;
        let app = &partition.app;
        let mut main = self.taken.lock().main.clone();
        for _ in 0..ROUNDS_MAX {
            let Some(map) = directory.map_of(app) else { break };
            let store = map.store_of(partition.number);
            let form = form_in(&map, partition);
            let mut stored_keys = Vec::from_iter(keys.iter().map(|key| form.key(key)));
            stored_keys.push(GUARDS.key(&(app.clone(),)));

            // A transaction on the main store must keep to one snapshot. If that does not serve, a later one may.
            let reused = main.take_if(|_main| store == MAIN);
            let read = |space: outrigger_keyspace::Space| async move {
                let snapshot = match reused {
                    Some(snapshot) => snapshot,
                    None => space.snapshot(Level::Linearizable).await?,
                };
                let values = snapshot.get_many(&stored_keys).await?;
                Ok((snapshot, values))
            };
            let (snapshot, mut values) = directory.read_from((app, &map, store), read).await?;
            let guard =
                directory.check_guard((app, &map, store), &*snapshot, values.pop().flatten())?;

            let guarded = Arc::new(Guarded { app: app.clone(), store, map: guard, snapshot });
            if guarded.serves(partition) {
                let mut taken = self.taken.lock();
                if store == MAIN {
                    taken.main.get_or_insert_with(|| Arc::clone(&guarded.snapshot));
                }
                taken.guarded.push(Arc::clone(&guarded));
                return Ok((guarded, values));
            }

            // A newer guard has been adopted by now.
            if guarded.map.version < map.version {
                directory.spread(app, &map, store).await?;
            } else if guarded.map.version == map.version {
                directory.outlast_freeze(app, &map).await?;
            }
        }
        Err(ReadError::Unavailable("the instance is moving to another store".to_owned()))
    }

    /// The snapshot that serves `partition`, and the values of `keys` as they are stored.
    pub(super) async fn read_partition(
        &self,
        partition: &Partition,
        keys: &[Bytes],
    ) -> Result<(Arc<Guarded>, Vec<Option<Value>>), ReadError> {
        let guarded = if let Some(guarded) = self.taken_for(partition) {
            guarded
        } else {
            let _taking = self.taking.lock().await;
            match self.taken_for(partition) {
                Some(guarded) => guarded,
                None => return self.take(partition, keys).await,
            }
        };
        if keys.is_empty() {
            return Ok((guarded, Vec::new()));
        }

        let form = form_in(&guarded.map, partition);
        let keys = Vec::from_iter(keys.iter().map(|key| form.key(key)));
        let values = guarded.snapshot.get_many(&keys).await?;
        Ok((guarded, values))
    }

    /// The values of keys that are all of `partition`, or of none.
    async fn values(
        &self,
        partition: Option<&Partition>,
        keys: &[Bytes],
    ) -> Result<Vec<Option<Value>>, ReadError> {
        let Some(partition) = partition else { return self.main().await?.get_many(keys).await };
        let (guarded, mut values) = self.read_partition(partition, keys).await?;
        for value in values.iter_mut().flatten() {
            value.revision = tagged(guarded.map.generation_of(partition.number), value.revision);
        }
        Ok(values)
    }

    async fn read_keys(&self, keys: &[Bytes]) -> Result<Vec<Option<Value>>, ReadError> {
        let group = |maps: &Maps| {
            let mut groups = BTreeMap::<_, Vec<usize>>::new();
            for (at, key) in keys.iter().enumerate() {
                groups
                    .entry(partition_of(key, &|app| maps.contains_key(app)))
                    .or_default()
                    .push(at);
            }
            groups
        };
        let mut groups = group(&self.directory.maps());
        if groups
            .get(&None)
            .is_some_and(|places| places.iter().any(|at| is_partitioned(&keys[*at])))
        {
            self.directory.ensure_fresh().await?;
            groups = group(&self.directory.maps());
        }

        let reads = Vec::from_iter(groups.iter().map(|(partition, places)| {
            let keys = Vec::from_iter(places.iter().map(|at| keys[*at].clone()));
            async move { self.values(partition.as_ref(), &keys).await }
        }));
        let found = try_join_all(reads).await?;
        let mut values = vec![None; keys.len()];
        for (at, value) in groups.values().flatten().zip(found.into_iter().flatten()) {
            values[*at] = value;
        }
        Ok(values)
    }

    async fn read_range(
        &self,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
    ) -> Result<Page, ReadError> {
        let mut maps = self.directory.maps();
        let mut scope = scope_of(range, &|app| maps.contains_key(app));
        if matches!(scope, Scope::Main | Scope::AllApps) && is_partitioned(&range.start) {
            self.directory.ensure_fresh().await?;
            maps = self.directory.maps();
            scope = scope_of(range, &|app| maps.contains_key(app));
        }

        let sources = match scope {
            Scope::Main => return self.main().await?.scan(range, limit, direction).await,
            Scope::Partition(partition) => {
                let (guarded, _) = self.read_partition(&partition, &[]).await?;
                let form = form_in(&guarded.map, &partition);
                let mut page = guarded.snapshot.scan(&form.range(range), limit, direction).await?;
                page.entries.iter_mut().for_each(|entry| to_view(entry, form.generation));
                return Ok(page);
            }
            Scope::MainSlot(app) => vec![self.source_in_main(&app, &maps).await?],
            Scope::App(app) => self.sources_of(&app).await?,
            Scope::AllApps => {
                let snapshot = self.main().await?;
                let mut sources =
                    vec![Source { snapshot, generations: BTreeMap::new(), is_main: true }];
                for app in maps.keys() {
                    sources.extend(self.sources_of(app).await?);
                }
                sources
            }
        };

        let range = with_stored_stamps(range);
        let scans = Vec::from_iter(
            sources.iter().map(|source| source.scan(&maps, &range, limit, direction)),
        );
        Ok(merge(try_join_all(scans).await?, limit, direction))
    }

    /// The partitions of `app` that are in the main store. That includes frozen ones: their owners must not pass over a timer.
    async fn source_in_main(&self, app: &StorageName, maps: &Maps) -> Result<Source, ReadError> {
        let staying = maps.get(app).map(|map| map.partitions_in(MAIN)).unwrap_or_default();
        let generations =
            staying.into_iter().map(|number| (Partition::new(app, number), 0)).collect();
        Ok(Source { snapshot: self.main().await?, generations, is_main: false })
    }

    /// Snapshots that together serve all partitions of `app`.
    async fn sources_of(&self, app: &StorageName) -> Result<Vec<Source>, ReadError> {
        let partitions = Vec::from_iter((0..PARTITIONS).map(|number| Partition::new(app, number)));
        self.take_all(app, &partitions).await?;

        let mut sources: Vec<Source> = Vec::new();
        for partition in partitions {
            let Some(guarded) = self.taken_for(&partition) else { continue };
            let known =
                sources.iter().position(|source| Arc::ptr_eq(&source.snapshot, &guarded.snapshot));
            let at = known.unwrap_or_else(|| {
                let snapshot = Arc::clone(&guarded.snapshot);
                sources.push(Source { snapshot, generations: BTreeMap::new(), is_main: false });
                sources.len() - 1
            });
            let generation = guarded.map.generation_of(partition.number);
            sources[at].generations.insert(partition, generation);
        }
        Ok(sources)
    }

    /// Takes snapshots until each of `partitions` is served, or its store is skipped. The stores are asked at the same time.
    async fn take_all(&self, app: &StorageName, partitions: &[Partition]) -> Result<(), ReadError> {
        let _taking = self.taking.lock().await;
        let mut failed = BTreeSet::new();
        // Each round serves or gives up at least one partition.
        while let Some(map) = self.directory.map_of(app) {
            let mut wanted = BTreeMap::new();
            for partition in
                partitions.iter().filter(|partition| self.taken_for(partition).is_none())
            {
                wanted.entry(map.store_of(partition.number)).or_insert(partition);
            }
            wanted.retain(|store, _| !failed.contains(store));
            if wanted.is_empty() {
                break;
            }

            let takes = Vec::from_iter(wanted.values().map(|partition| self.take(partition, &[])));
            for (store, result) in wanted.keys().zip(join_all(takes).await) {
                let Err(error) = result else { continue };
                let (Some(skipped), Some(entry)) = (&self.skipped, map.store(*store)) else {
                    return Err(error);
                };
                skipped.0.lock().insert((app.clone(), entry.name.clone()), error.to_string());
                failed.insert(*store);
            }
        }
        Ok(())
    }
}

impl Source {
    /// The first rows that it contributes. A store also has rows that are being copied to it, or have not been swept yet.
    async fn scan(
        &self,
        maps: &Maps,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
    ) -> Result<Page, ReadError> {
        let mut left = range.clone();
        let mut rows = limit;
        while self.is_main || !self.generations.is_empty() {
            let mut page = self.snapshot.scan(&left, rows, direction).await?;
            let Some(last) = page.entries.last() else { return Ok(page) };
            left = match direction {
                Direction::Forward => left.after(&last.key),
                Direction::Backward => KeyRange::new(left.start, last.key.clone()),
            };

            page.entries.retain_mut(|entry| {
                let Some(partition) = partition_of(&entry.key, &|app| maps.contains_key(app))
                else {
                    return self.is_main;
                };
                let Some(generation) = self.generations.get(&partition) else { return false };
                to_view(entry, *generation);
                true
            });
            if !page.entries.is_empty() || !page.more {
                return Ok(page);
            }
            rows = rows.max(SKIPPING_ROWS);
        }
        Ok(Page::default())
    }
}

fn to_view(entry: &mut Entry, generation: u32) {
    entry.key = with_viewed_stamp(std::mem::take(&mut entry.key));
    entry.value.revision = tagged(generation, entry.value.revision);
}

/// One page out of those of several stores. It ends where the first of them does that has more.
fn merge(pages: Vec<Page>, limit: usize, direction: Direction) -> Page {
    let order = |left: &Bytes, right: &Bytes| match direction {
        Direction::Forward => left.cmp(right),
        Direction::Backward => right.cmp(left),
    };
    let unfinished = pages.iter().filter(|page| page.more);
    let end = unfinished.filter_map(|page| Some(page.entries.last()?.key.clone())).min_by(order);

    let mut entries = Vec::from_iter(pages.into_iter().flat_map(|page| page.entries));
    entries.retain(|entry| end.as_ref().is_none_or(|end| order(&entry.key, end).is_le()));
    entries.sort_by(|left, right| order(&left.key, &right.key));
    let more = end.is_some() || entries.len() > limit;
    entries.truncate(limit);
    Page { entries, more }
}

impl Snapshot for RoutedSnapshot {
    /// That of the one store that has been read, tagged with its number.
    fn revision(&self) -> u64 {
        let taken = self.taken.lock();
        let main = taken.main.iter().map(|snapshot| (MAIN, snapshot));
        let mut all =
            main.chain(taken.guarded.iter().map(|guarded| (guarded.store, &guarded.snapshot)));
        let Some((store, first)) = all.next() else { return 0 };
        if all.all(|(_, other)| Arc::ptr_eq(first, other)) {
            tagged(store, first.revision())
        } else {
            SEVERAL_STORES
        }
    }

    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>> {
        Box::pin(async move {
            Ok(self.read_keys(&[Bytes::copy_from_slice(key)]).await?.pop().flatten())
        })
    }

    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>> {
        Box::pin(self.read_keys(keys))
    }

    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>> {
        Box::pin(self.read_range(range, limit, direction))
    }
}
