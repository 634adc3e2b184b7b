//! A store as the storage of a cluster's node: the same log, layers and index, without the pipeline. The cluster engine decides
//! what is written and when ([`outrigger_keyspace::replica`]).

use crate::{
    OpenError, Options, backup,
    batch::NextState,
    error::from_io,
    expiry_lookup::{self, WantedExpiries},
    folder::{self, Lock},
    headroom::Headroom,
    hints::Hints,
    index::{self, Checkpoint, Index, IndexError},
    layer::Layer,
    log::{self, History, Log, Position, Preparation, SpaceBudget},
    stack::Stack,
    store::{self, Location, Store},
    view::View,
};
use outrigger_kernel::{Mono, Wall, World, disk::Disk};
use outrigger_keyspace::{
    Committed, Entry, ReadError, Value,
    replica::{
        CommitIds, Erasure, Expiry, LogPosition, Replacement, Replica, ReplicaLog, ReplicaMap,
        ReplicaStats, ReplicaView,
    },
    sequencer::{Latest, Plan},
};
use parking_lot::Mutex;
use std::{
    fs, io, mem,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

/// Opens the store in `dir`, creating the folder and the store if necessary. It stays a standalone store until the
/// first record is appended.
///
/// # Errors
/// An [`OpenError`] with the reason and a remedy.
pub fn open(dir: &Path, world: &dyn World, options: &Options) -> Result<Replica, OpenError> {
    let (disk, lock) = folder::open(dir)?;
    let location = Location { disk: &(Arc::new(disk) as Arc<dyn Disk>), path: dir };
    open_at(&location, Some(Arc::new(lock)), world, options, Preparation::Thread)
}

/// Like `open`, on `disk` and without any thread, for simulations.
///
/// # Errors
/// An [`OpenError`] with the reason.
#[doc(hidden)]
pub fn open_on(
    disk: &Arc<dyn Disk>,
    world: &dyn World,
    options: &Options,
) -> Result<Replica, OpenError> {
    let location = Location { disk, path: Path::new("(on a disk)") };
    open_at(&location, None, world, options, Preparation::Inline)
}

/// Moves the files of the store in `dir`, damaged or not, into the new folder `to` on the same file system.
///
/// # Errors
/// When the store is in use, or a file cannot be moved.
pub fn move_aside(dir: &Path, to: &Path) -> Result<(), OpenError> {
    let (disk, _lock) = folder::open(dir)?;
    let moved = || {
        folder::make_private(to)?;
        for name in disk.list()? {
            if log::owns(&name) || index::owns(&name) || name == store::FORMAT_FILE {
                fs::rename(dir.join(&name), to.join(&name))?;
            }
        }
        folder::sync_names(to)?;
        disk.sync_folder()
    };
    moved().map_err(|error| from_io(dir, error))
}

fn open_at(
    location: &Location<'_>,
    lock: Option<Arc<Lock>>,
    world: &dyn World,
    options: &Options,
    preparation: Preparation,
) -> Result<Replica, OpenError> {
    let Store { mut log, index, stack, sequencer } =
        store::open(location, store::REPLICA_FORMAT, world, options, preparation)?;
    let last = Committed { revision: sequencer.revision(), time: sequencer.time() };
    let disk = Arc::clone(location.disk);
    let history = log.history();
    let space_budget = log.space_budget();
    let headroom = Headroom::new(
        disk.clone(),
        location.path.to_owned(),
        options.reserve_bytes,
        log.space_budget(),
    );

    let records = mem::take(&mut log.records);
    let unmarked = records.is_empty().then(|| disk.clone());
    let log_counters = log.counters();
    Ok(Replica {
        id: u128::from_be_bytes(history.store_id()) as u64,
        records,
        ids: sequencer.ids().collect(),
        log: Box::new(LogWriter { log, unmarked, _lock: lock.clone() }),
        map: Arc::new(Map {
            state: Mutex::new(MapState { stack, last, sealed: last, generation: 0 }),
            index,
            log_counters,
            commits: AtomicU64::default(),
            checkpoints: AtomicU64::default(),
            history,
            headroom: Mutex::new(headroom),
            space_budget,
            hints: Arc::default(),
            layer_bytes_max: options.layer_bytes_max,
            disk,
            lock,
        }),
    })
}

struct LogWriter {
    log: Log,
    /// The disk, while the store still has the standalone format.
    unmarked: Option<Arc<dyn Disk>>,
    _lock: Option<Arc<Lock>>,
}

impl ReplicaLog for LogWriter {
    fn append(&mut self, record: &[u8]) -> io::Result<LogPosition> {
        if let Some(disk) = self.unmarked.take() {
            store::mark_as_replica(&*disk)?;
        }
        let position = self.log.end().encode();
        self.log.append_record(record).map(|()| position)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.log.sync()
    }
}

struct Map {
    state: Mutex<MapState>,
    index: Index,
    log_counters: Arc<log::Counters>,
    commits: AtomicU64,
    checkpoints: AtomicU64,
    history: Arc<History>,
    headroom: Mutex<Headroom>,
    space_budget: Arc<SpaceBudget>,
    hints: Arc<Hints>,
    layer_bytes_max: usize,
    disk: Arc<dyn Disk>,
    lock: Option<Arc<Lock>>,
}

struct MapState {
    stack: Stack,
    last: Committed,
    /// The last commit in the sealed layer.
    sealed: Committed,
    /// Counts the changes of the stack's layers: a reader's hint is valid for one generation only.
    generation: u64,
}

impl Map {
    /// Switches reads to the current index, and applies `change` in the same step.
    fn take_index(&self, change: impl FnOnce(&mut MapState)) {
        let view = self.index.view();
        self.history.release(&view.checkpoint().log, 0);
        let mut state = self.state.lock();
        state.stack.index = view;
        state.generation += 1;
        change(&mut state);
    }
}

impl ReplicaMap for Map {
    fn view(&self) -> Arc<dyn ReplicaView> {
        let MapState { stack, last, generation, .. } = &*self.state.lock();
        let state = NextState {
            last: *last,
            next_due: None,
            stack: stack.clone(),
            generation: *generation,
        };
        Arc::new(View::new(state, Position::START, self.hints.clone(), self.lock.clone()))
    }

    fn apply(&self, plans: &[Plan]) {
        self.commits.fetch_add(plans.len() as u64, Relaxed);
        let mut state = self.state.lock();
        if let Some(empty_range) = self.hints.take(state.generation) {
            state.stack.active.fold(&empty_range.0);
        }
        for plan in plans {
            state.stack.active.apply(plan);
            state.last = plan.committed;
        }
    }

    fn recent_bytes(&self) -> usize {
        self.state.lock().stack.active.bytes()
    }

    fn seal(&self) {
        let mut state = self.state.lock();
        state.stack.sealed = Some(mem::take(&mut state.stack.active));
        state.sealed = state.last;
        state.generation += 1;
    }

    fn checkpoint(&self, from: LogPosition, ids: CommitIds, is_idle: bool) -> io::Result<()> {
        let state = self.state.lock();
        let layer = state.stack.sealed.clone().unwrap_or_default();
        let committed = state.sealed;
        drop(state);
        let checkpoint = Checkpoint { committed, log: Position::decode(from), ids };
        self.index.apply(layer.iter(), checkpoint, &mut |_bytes| ()).map_err(to_io)?;
        self.index.set_idle(is_idle.then(|| store::bytes(&*self.disk, log::owns)));
        self.take_index(|state| state.stack.sealed = None);
        self.checkpoints.fetch_add(1, Relaxed);
        Ok(())
    }

    fn compact(&self) -> io::Result<bool> {
        match self.index.maintain(&mut |_bytes| ()) {
            Ok(more) => {
                self.take_index(|_| ());
                Ok(more || self.index.has_obsolete())
            }
            // Deletes free space, and the next checkpoint triggers compaction again.
            Err(IndexError::Full(_)) => Ok(false),
            Err(error) => Err(to_io(error)),
        }
    }

    fn begin_erasure(&self, revision: u64) {
        self.index.eraser.begin(revision, &self.history);
    }

    fn erasure(&self) -> Erasure {
        self.index.eraser.progress(&self.history)
    }

    fn replacement(self: Arc<Self>) -> Box<dyn Replacement> {
        Box::new(Received {
            map: self,
            rows: Layer::default(),
            files: index::Replacement::default(),
        })
    }

    fn lacks_room(&self, bytes: usize, makes_room: bool, now: Mono) -> Option<String> {
        self.headroom.lock().check_free_space(bytes, makes_room, now)
    }

    fn disk_bytes(&self) -> (u64, u64) {
        (store::bytes(&*self.disk, |_| true), self.free_bytes())
    }

    fn stats(&self) -> ReplicaStats {
        let mut stats = ReplicaStats::default();
        stats.commits = self.commits.load(Relaxed);
        stats.flushes = self.log_counters.syncs.load(Relaxed);
        stats.checkpoints = self.checkpoints.load(Relaxed);
        stats.log_bytes = store::bytes(&*self.disk, log::owns);
        stats.index_bytes = store::bytes(&*self.disk, index::owns);
        stats.recent_bytes = self.recent_bytes() as u64;
        stats.log_bytes_written = self.log_counters.bytes_written.load(Relaxed);
        stats.log_bytes_prepared = self.log_counters.bytes_prepared.load(Relaxed);
        stats.index_bytes_written = self.index.bytes_written.load(Relaxed);
        stats
    }

    fn free_bytes(&self) -> u64 {
        self.disk.room().map_or(0, |room| room.free_bytes)
    }

    fn lacks_log_room(&self, bytes: usize, may_use_reserve: bool) -> bool {
        self.space_budget.lacks_space(bytes, may_use_reserve)
    }
}

/// Rows from another node: in memory until they fill a layer, then in files.
struct Received {
    map: Arc<Map>,
    rows: Layer,
    files: index::Replacement,
}

impl Received {
    fn write(&mut self) -> io::Result<()> {
        self.map.index.stage(&mem::take(&mut self.rows), &mut self.files).map_err(to_io)
    }
}

impl Replacement for Received {
    fn add(&mut self, rows: &[Entry]) -> io::Result<()> {
        rows.iter().for_each(|row| self.rows.put(&row.key, &row.value));
        if self.rows.bytes() >= self.map.layer_bytes_max { self.write() } else { Ok(()) }
    }

    fn install(&mut self, last: Committed, from: LogPosition, ids: CommitIds) -> io::Result<()> {
        self.write()?;
        let checkpoint = Checkpoint { committed: last, log: Position::decode(from), ids };
        self.map.index.replace(mem::take(&mut self.files), checkpoint).map_err(to_io)?;
        self.map.take_index(|state| {
            state.stack.active = Layer::default();
            state.last = last;
        });
        Ok(())
    }
}

impl Drop for Received {
    fn drop(&mut self) {
        self.map.index.discard(mem::take(&mut self.files));
    }
}

impl Latest for View {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        self.stack.get(key)
    }

    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        Latest::expiry(&self.stack, key)
    }
}

impl ReplicaView for View {
    fn last(&self) -> Committed {
        self.last
    }

    fn expiries(&self, from: Expiry) -> Result<(Vec<Expiry>, Option<Expiry>), ReadError> {
        let wanted = WantedExpiries { from, stack: self.stack.clone() };
        let found = expiry_lookup::find(&wanted, &mut || true)?.unwrap_or_else(|| wanted.nothing());
        Ok((found.expiries, found.horizon))
    }

    fn backup(
        &self,
        target: &Path,
        cluster: u64,
        since: &dyn Fn(u64) -> Option<Vec<Plan>>,
    ) -> Result<u64, ReadError> {
        let taken = backup::take_of_replica(self, cluster, since, target);
        taken.map(|last| last.revision).map_err(|error| ReadError::Unavailable(error.to_string()))
    }
}

fn to_io(error: IndexError) -> io::Error {
    match error {
        IndexError::Full(_) => io::Error::new(io::ErrorKind::StorageFull, error.to_string()),
        _ => io::Error::other(error.to_string()),
    }
}
