//! Creates a store's files atomically, and opens and recovers them up to the last commit on disk.
//!
//! While a store is being created it has the file `NEW`, and when everything else is on disk this is renamed to
//! `FORMAT`. So a crash at any instant leaves one of three states:
//!
//! | files | state |
//! |---|---|
//! | no files of a store, or some beside `NEW` | no store yet: the files are removed, and the store is created |
//! | `FORMAT` and others | a store |
//! | some, but neither `NEW` nor `FORMAT` | a store that has lost a part: an error, never recreated |
//!
//! `FORMAT` says `outrigger-local 2 <id>`: the version of the layout, and the store's unique id. The id is in every
//! segment of the log too, so that files of two stores cannot be mixed up.

use crate::{
    OpenError, Options,
    error::{damaged, from_index, from_io, from_log},
    expiry_lookup::{self, EXPIRIES_MAX, Nearest},
    index::{self, Checkpoint, Index, IndexOptions, IndexView},
    layer::Layer,
    log::{self, Log, LogError, Position, Preparation},
    planted::{self, Bug},
    stack::{IndexSource, Stack},
};
use bytes::Bytes;
use outrigger_kernel::{Wall, World, disk::Disk};
use outrigger_keyspace::{
    Committed, KeyRange, ReadError,
    sequencer::{Plan, Sequencer},
};
use std::{io, ops::ControlFlow, path::Path, sync::Arc};

/// The layout of a standalone store.
pub(crate) const FORMAT: u32 = 2;
/// The layout of a cluster's node: the same files, with the cluster's records in the log. Only a replica opens it.
pub(crate) const REPLICA_FORMAT: u32 = 3;
pub(crate) const FORMAT_FILE: &str = "FORMAT";
const FORMAT_NAME: &str = "outrigger-local";
const UNFINISHED_FILE: &str = "NEW";
/// The bytes of the `FORMAT` file that are read: more than it ever holds.
const FORMAT_BYTES_MAX: u64 = 256;

/// The most revisions that may be visible before they are on disk: time steps, and commits that did not ask for a
/// flush. The former are derived again after a crash and the latter may be lost, but their revisions must not be
/// reused: opening a store after a crash skips this many.
pub(crate) const UNWRITTEN_REVISIONS_MAX: u64 = 16_384;

/// An open store and its recovered state.
pub(crate) struct Store {
    pub(crate) log: Log,
    pub(crate) index: Index,
    pub(crate) stack: Stack,
    pub(crate) sequencer: Sequencer,
}

/// A store's disk, and its path for messages.
pub(crate) struct Location<'a> {
    pub(crate) disk: &'a Arc<dyn Disk>,
    pub(crate) path: &'a Path,
}

/// Opens the store, creating it if there is none. A layout newer than `format_max` is refused.
pub(crate) fn open(
    location: &Location<'_>,
    format_max: u32,
    world: &dyn World,
    options: &Options,
    preparation: Preparation,
) -> Result<Store, OpenError> {
    match find(location, format_max)? {
        Some(id) => recover(location, id, world, options, preparation),
        None => {
            let (log, index) = create(location, world, options, preparation, |_, _| Ok(()))?;
            let active = Layer::default();
            let sealed = None;
            let stack = Stack { active, sealed, index: index.view() };
            Ok(Store { log, index, stack, sequencer: Sequencer::new(0, Wall::default()) })
        }
    }
}

fn log_options(options: &Options, preparation: Preparation) -> log::LogOptions {
    let first_bytes = options.log_first_bytes;
    let max_bytes = options.log_max_bytes;
    log::LogOptions { first_bytes, max_bytes, preparation }
}

fn index_options(options: &Options) -> IndexOptions {
    IndexOptions { cache_bytes: options.cache_bytes, layer_bytes: options.layer_bytes_max as u64 }
}

/// The content of a folder.
enum FolderContent {
    /// A store with this id.
    Store([u8; 16]),
    /// A store whose creation was interrupted.
    Unfinished,
    Nothing,
}

/// Classifies the folder's content without changing it.
fn inspect(location: &Location<'_>, format_max: u32) -> Result<FolderContent, OpenError> {
    let names = location.disk.list().map_err(|error| from_io(location.path, error))?;
    let has = |name: &str| names.iter().any(|listed| listed == name);
    if has(FORMAT_FILE) {
        read_format(location, format_max).map(FolderContent::Store)
    } else if has(UNFINISHED_FILE) {
        Ok(FolderContent::Unfinished)
    } else if names.iter().any(|name| is_store_file(name)) {
        Err(damaged(location.path, format!("the file {FORMAT_FILE} is missing")))
    } else {
        Ok(FolderContent::Nothing)
    }
}

/// The id of the existing store, if any. The files of an unfinished store are removed.
fn find(location: &Location<'_>, format_max: u32) -> Result<Option<[u8; 16]>, OpenError> {
    match inspect(location, format_max)? {
        FolderContent::Store(id) => return Ok(Some(id)),
        FolderContent::Nothing => return Ok(None),
        FolderContent::Unfinished => {}
    }

    let failed = |error| from_io(location.path, error);
    for name in location.disk.list().map_err(failed)?.iter().filter(|name| is_store_file(name)) {
        location.disk.remove(name).map_err(failed)?;
    }
    // Remove `NEW` last, after the removal of all other files is durable.
    location.disk.sync_folder().map_err(failed)?;
    location.disk.remove(UNFINISHED_FILE).map_err(failed)?;
    Ok(None)
}

fn is_store_file(name: &str) -> bool {
    log::owns(name) || index::owns(name)
}

fn read_format(location: &Location<'_>, format_max: u32) -> Result<[u8; 16], OpenError> {
    let failed = |error| from_io(location.path, error);
    let file = location.disk.open(FORMAT_FILE).map_err(failed)?;
    let length = file.length().map_err(failed)?.min(FORMAT_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(length).unwrap_or(0)];
    file.read_at(&mut bytes, 0).map_err(failed)?;

    let text = String::from_utf8_lossy(&bytes);
    let unreadable = || damaged(location.path, format!("the file {FORMAT_FILE} says {text:?}"));
    let mut words = text.split_whitespace();
    let name = words.next();
    let version = words.next();
    let id = words.next();
    if name != Some(FORMAT_NAME) {
        return Err(unreadable());
    }

    let version = version.and_then(|text| text.parse().ok());
    let path = location.path.to_owned();
    match version.ok_or_else(unreadable)? {
        found if (FORMAT..=format_max).contains(&found) => {
            let id = id.filter(|id| id.len() == 32);
            let id = id.and_then(|id| u128::from_str_radix(id, 16).ok()).ok_or_else(unreadable)?;
            Ok(id.to_be_bytes())
        }
        found if found > format_max => {
            Err(OpenError::NewerFormat { path, found, known: format_max })
        }
        found => Err(OpenError::EarlyFormat { path, found }),
    }
}

/// Changes the layout to that of a cluster's node, so that the store can no longer be opened standalone. Writes one
/// byte.
pub(crate) fn mark_as_replica(disk: &dyn Disk) -> io::Result<()> {
    let file = disk.open(FORMAT_FILE)?;
    file.write_at(REPLICA_FORMAT.to_string().as_bytes(), FORMAT_NAME.len() as u64 + 1)?;
    file.sync()
}

/// Creates a store in an empty folder; `fill` may write to its index. Returns its log and index, which are on disk.
pub(crate) fn create(
    location: &Location<'_>,
    world: &dyn World,
    options: &Options,
    preparation: Preparation,
    fill: impl FnOnce(&mut Index, Position) -> Result<(), OpenError>,
) -> Result<(Log, Index), OpenError> {
    let failed = |error| from_io(location.path, error);
    let id = u128::from(world.random()) << 64 | u128::from(world.random());
    let format = location.disk.create(UNFINISHED_FILE).map_err(failed)?;
    let text = format!("{FORMAT_NAME} {FORMAT} {id:032x}\n");
    format.write_at(text.as_bytes(), 0).map_err(failed)?;
    format.sync().map_err(failed)?;
    location.disk.sync_folder().map_err(failed)?;

    let log_options = log_options(options, preparation);
    let log = Log::create(location.disk.clone(), id.to_be_bytes(), log_options)
        .map_err(|error| from_log(location.path, error))?;
    let nothing = Committed { revision: 0, time: Wall::default() };
    let first = Checkpoint { committed: nothing, log: log.end(), ids: Vec::new() };
    let mut index = Index::create(location.disk.clone(), index_options(options), first)
        .map_err(|error| from_index(location.path, error))?;
    fill(&mut index, log.end())?;
    location.disk.sync_folder().map_err(failed)?;
    location.disk.rename(UNFINISHED_FILE, FORMAT_FILE).map_err(failed)?;
    location.disk.sync_folder().map_err(failed)?;
    Ok((log, index))
}

/// Opens the index and replays the log from the index's checkpoint.
fn recover(
    location: &Location<'_>,
    id: [u8; 16],
    world: &dyn World,
    options: &Options,
    preparation: Preparation,
) -> Result<Store, OpenError> {
    let index = Index::open(location.disk.clone(), index_options(options))
        .map_err(|error| from_index(location.path, error))?;
    let view = index.view();
    let checkpoint = view.checkpoint().clone();
    let mut stack = Stack { active: Layer::default(), sealed: None, index: view.clone() };
    let mut last = checkpoint.committed;
    let mut ids = checkpoint.ids;
    let mut expiring = Vec::new();
    let mut visit = |mut plan: Plan| {
        if planted::is(Bug::ForgetClearsAtReplay) {
            plan.clears.clear();
        }
        if planted::is(Bug::ForgetIdsAtReplay) {
            plan.id = None;
        }
        last = plan.committed;
        stack.active.apply(&plan);
        if let Some(id) = plan.id {
            ids.push((id, plan.committed));
        }

        let changes = plan.changes.into_iter();
        expiring.extend(changes.filter_map(|change| Some((change.value?.expires_at?, change.key))));
        Ok::<(), LogError>(())
    };

    let log_options = log_options(options, preparation);
    let from = checkpoint.log;
    let opened =
        Log::open(location.disk.clone(), id, from, world.random(), log_options, &mut visit);
    let (mut log, opened) = opened.map_err(|error| from_log(location.path, error))?;
    if opened.torn_bytes > 0 {
        tracing::info!(
            folder = %location.path.display(),
            bytes = opened.torn_bytes,
            "the end of the log was cut off: a write that was never finished"
        );
    }

    // The revisions of a cluster are decided by its leader alone.
    if !opened.clean && log.records.is_empty() && !planted::is(Bug::ReuseRevisions) {
        last.revision += UNWRITTEN_REVISIONS_MAX;
        skip_revisions(&mut log, last).map_err(|error| from_io(location.path, error))?;
    }

    // After this sync the store no longer counts as cleanly closed, whatever happens.
    log.sync().map_err(|error| from_io(location.path, error))?;
    let mut sequencer = Sequencer::new(last.revision, last.time);
    restore_expiries(&mut sequencer, &view, expiring)
        .map_err(|error| damaged(location.path, error.to_string()))?;
    for (id, committed) in ids {
        sequencer.remember(id, committed, world.mono());
    }
    Ok(Store { log, index, stack, sequencer })
}

/// Logs an empty plan at `last`, so that the revisions up to it are never reused.
fn skip_revisions(log: &mut Log, last: Committed) -> io::Result<()> {
    let mut frame = log::Frame::default();
    frame.push(&Plan { committed: last, id: None, clears: Vec::new(), changes: Vec::new() });
    log.append(&mut frame).map(drop)
}

/// Restores the nearest expiries. Some keys have been put again or removed since; the sequencer checks before it acts.
fn restore_expiries(
    sequencer: &mut Sequencer,
    view: &IndexView,
    expiring: Vec<(Wall, Bytes)>,
) -> Result<(), ReadError> {
    let mut nearest = Nearest::new(None, EXPIRIES_MAX);
    view.expiries(&KeyRange::all(), &mut |at, key| {
        nearest.offer(at, key);
        ControlFlow::Continue(())
    })?;
    if !planted::is(Bug::ForgetExpiryAtReplay) {
        for (at, key) in expiring {
            nearest.offer(at, &key);
        }
    }

    let expiry_lookup::FoundExpiries { expiries, horizon } = nearest.found();
    for (at, key) in expiries {
        sequencer.restore_expiry(&key, at);
    }
    sequencer.end_filling(horizon);
    Ok(())
}

/// Counts of the data of a store that was read and passed its checksums.
pub(crate) struct Checked {
    pub(crate) rows: u64,
    /// The commits in the retained log.
    pub(crate) commits: u64,
    pub(crate) bytes: u64,
    pub(crate) revision: u64,
}

/// Reads every byte of a store that is not open, and changes nothing.
pub(crate) fn verify(location: &Location<'_>) -> Result<Checked, OpenError> {
    let id = match inspect(location, REPLICA_FORMAT)? {
        FolderContent::Store(id) => id,
        FolderContent::Unfinished => {
            let reason = format!("it was never finished: it has the file {UNFINISHED_FILE}");
            return Err(damaged(location.path, reason));
        }
        FolderContent::Nothing => {
            return Err(damaged(location.path, format!("the file {FORMAT_FILE} is missing")));
        }
    };

    let (checkpoint, rows) =
        index::verify(location.disk).map_err(|error| from_index(location.path, error))?;
    let log = log::verify(location.disk, id, checkpoint.log)
        .map_err(|error| from_log(location.path, error))?;
    let last = log.last.unwrap_or(checkpoint.committed).revision;
    Ok(Checked {
        rows: rows.rows,
        commits: log.plans,
        bytes: rows.bytes + log.bytes,
        revision: last.max(checkpoint.committed.revision),
    })
}

/// Removes the files of a store whose creation failed.
pub(crate) fn remove(disk: &dyn Disk) {
    let names = disk.list().unwrap_or_default();
    let is_ours = |name: &&String| {
        is_store_file(name) || [FORMAT_FILE, UNFINISHED_FILE].contains(&name.as_str())
    };
    for name in names.iter().filter(is_ours) {
        // Files that cannot be removed are later treated as an unfinished store, which they are.
        let _removed: io::Result<()> = disk.remove(name);
    }
}

/// The total size of the store's files that `is_counted` selects.
pub(crate) fn bytes(disk: &dyn Disk, is_counted: impl Fn(&str) -> bool) -> u64 {
    let names = disk.list().unwrap_or_default();
    let files = names.iter().filter(|name| is_store_file(name) && is_counted(name));
    // Files are created and removed meanwhile; a file that cannot be opened is not counted.
    files.filter_map(|name| disk.open(name).and_then(|file| file.length()).ok()).sum()
}
