//! The index: a log-structured merge tree (LSM tree) on disk, for the data that the layers in memory do not hold.
//!
//! ```text
//!   layer --apply--> run   newest          each run: cells in order, in immutable files with filters
//!                    run                   a reader looks from the newest down
//!                    base  oldest          rows only, large, in many files
//!   maintain: runs are merged into each other and into the base, a piece at a time
//!   values    large ones are separated, in files that merges refer to and do not copy
//!   `index`: which files these are, and up to where in the log they hold everything (the checkpoint)
//! ```
//!
//! The log provides durability, so the index may lag behind and is updated in large sorted batches: a layer becomes a
//! run in one sequential write, and no row is looked up to be replaced. Files are never changed, only written, referred
//! to by the next manifest, and removed when no view reads them any more. After any power cut, the surviving manifest
//! and all files it lists are complete.
//!
//! The invariants: everything committed up to the checkpoint is in the index; the newest cell for a key decides; the
//! base has no extents; a corrupt byte causes an error, never a wrong result (the manifest has the checksum of each
//! file's block map, the map has those of the blocks, and a block's checksum is verified on every read).
//!
//! [`apply`] writes layers, [`maintain`] merges, [`view`] reads, [`verify`](mod@verify) checks.

mod apply;
mod block;
mod block_cache;
mod cell;
mod erasure;
mod error;
mod file;
mod filter;
mod maintain;
mod manifest;
mod merge;
mod replace;
mod run;
mod run_writer;
mod space;
mod table;
mod values;
mod verify;
mod view;
mod writer;

#[cfg(test)]
mod tests;

pub(crate) use erasure::Eraser;
pub(crate) use error::IndexError;
pub(crate) use replace::Replacement;
pub(crate) use verify::verify;
pub(crate) use view::IndexView;

use crate::{
    log::Position,
    planted::{self, Bug},
};
use block_cache::BlockCache;
use manifest::{FORMAT, Manifest, RunInfo, Unreadable};
use outrigger_kernel::disk::Disk;
use outrigger_keyspace::{CommitId, Committed, ReadError};
use parking_lot::Mutex;
use run::Run;
use std::{
    collections::BTreeSet,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use table::{FILE_PREFIX, MetaCache, Table};
use values::{Refs, Values};

/// The manifest's file.
const FILE: &str = "index";
/// The next manifest, before it is renamed into place.
const FILE_NEW: &str = "index.new";
/// The approximate size of a block.
const BLOCK_BYTES: usize = 8 << 10;
/// The largest manifest that is read; a larger file counts as damaged.
const MANIFEST_BYTES_MAX: u64 = 1 << 30;

/// Whether a file of this name belongs to the index.
pub(crate) fn owns(name: &str) -> bool {
    let prefixes = [FILE_PREFIX, values::FILE_PREFIX];
    name == FILE || name == FILE_NEW || prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The point up to which the index contains all commits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The last commit in the index.
    pub(crate) committed: Committed,
    /// The log position after that commit.
    pub(crate) log: Position,
    /// The ids of recent commits that may still be resent, with their results.
    pub(crate) ids: Vec<(CommitId, Committed)>,
}

/// The options of an index.
#[derive(Clone, Debug)]
pub(crate) struct IndexOptions {
    /// The memory limit for block maps and filters; about 1 % of the data makes every read fast.
    pub(crate) cache_bytes: usize,
    /// The size of the layers that are written to the index; the compaction thresholds derive from it.
    pub(crate) layer_bytes: u64,
}

/// The size thresholds for files and compaction.
#[derive(Clone, Debug)]
struct Sizes {
    /// The target size of a block, which is the unit that a lookup reads.
    block_bytes: usize,
    /// The target size of a file.
    table_bytes: u64,
    /// The minimum size of a separated value.
    separated_bytes: usize,
    /// The bytes of large values per layer that stay inline: not every layer is worth a value file.
    inline_bytes: usize,
    /// The approximate bytes that one step of compaction writes.
    step_bytes: u64,
    /// The dead bytes allowed beyond the share that is proportional to the live data.
    slack_bytes: u64,
    /// How many runs may lie above the base.
    runs_max: usize,
}

impl Sizes {
    fn for_layers_of(layer_bytes: u64) -> Self {
        let table_bytes = layer_bytes.saturating_mul(8) / 3;
        Self {
            block_bytes: BLOCK_BYTES,
            table_bytes,
            separated_bytes: 16 << 10,
            inline_bytes: 256 << 10,
            step_bytes: table_bytes,
            slack_bytes: layer_bytes.saturating_mul(2),
            runs_max: 32,
        }
    }
}

/// Called every few hundred KB of work with the bytes done since the last call: the place to yield or to wait.
pub(crate) type Pace<'a> = dyn FnMut(usize) + 'a;

#[derive(Debug)]
pub(crate) struct Index {
    pub(crate) eraser: Eraser,
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    block_cache: Arc<BlockCache>,
    meta_cache: Arc<MetaCache>,
    view: Mutex<Arc<IndexView>>,
    state: Mutex<State>,
    /// While the store is idle, its size outside the index; [`BUSY`] while it is written to.
    idle_other_bytes: AtomicU64,
    /// How many bytes were written to its files since it was opened.
    pub(crate) bytes_written: Arc<AtomicU64>,
}

/// A kind of compaction that is due.
enum Compaction {
    /// Drain the runs above the base into the base.
    Drain,
    /// Move the live values out of the value file with this id.
    Gather(u64),
}

/// The store is being written to: compaction does only the necessary work.
const BUSY: u64 = u64::MAX;

/// The state from which the next manifest is built.
#[derive(Debug)]
struct State {
    checkpoint: Checkpoint,
    next_id: u64,
    /// Files with this id or a higher id are not in the last manifest.
    unpublished_id: u64,
    /// Newest first; the last is the base.
    runs: Vec<Run>,
    draining: u32,
    /// The files of separated values, by their ids.
    values: Vec<Arc<Values>>,
    /// Value files that are written but in no manifest yet.
    written: Vec<Arc<Values>>,
    /// Files that are no longer in the manifest but may still be read.
    obsolete: Vec<Arc<Table>>,
    obsolete_values: Vec<Arc<Values>>,
    /// The first failure: nothing is changed after it.
    failed: Option<IndexError>,
}

impl Index {
    /// Creates an empty index at `checkpoint`, replacing any existing index.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        options: IndexOptions,
        checkpoint: Checkpoint,
    ) -> Result<Self, IndexError> {
        let manifest = Manifest {
            checkpoint,
            next_id: 1,
            runs: vec![RunInfo::default()],
            draining: 0,
            values: Vec::new(),
        };

        // In this order: until the new manifest is in place, the old one and its files are whole.
        if disk.list()?.iter().any(|name| name == FILE_NEW) {
            disk.remove(FILE_NEW)?;
        }
        put_manifest(&*disk, &manifest)?;
        sweep(&*disk, &manifest)?;
        Ok(Self::with(disk, &options, manifest))
    }

    /// Opens the index, and removes files that a crash left behind.
    pub(crate) fn open(disk: Arc<dyn Disk>, options: IndexOptions) -> Result<Self, IndexError> {
        let manifest = read_manifest(&*disk)?;
        sweep(&*disk, &manifest)?;
        Ok(Self::with(disk, &options, manifest))
    }

    fn with(disk: Arc<dyn Disk>, options: &IndexOptions, manifest: Manifest) -> Self {
        let block_cache = BlockCache::new(options.cache_bytes);
        let meta_cache = MetaCache::new(options.cache_bytes);
        let Manifest { checkpoint, next_id, runs, draining, values } = manifest;
        let mut values: Vec<_> =
            values.into_iter().map(|info| Values::new(info, disk.clone())).collect();
        values.sort_unstable_by_key(|values| values.info.id);

        let table = |info| Table::new(info, disk.clone(), block_cache.clone(), meta_cache.clone());
        let runs: Vec<Run> = runs
            .into_iter()
            .map(|RunInfo { from, tables }| Run {
                from,
                tables: tables.into_iter().map(table).collect(),
            })
            .collect();

        let view = Arc::new(IndexView::new(
            checkpoint.clone(),
            runs.clone(),
            values.clone(),
            block_cache.clone(),
        ));

        let state = State {
            checkpoint,
            next_id,
            unpublished_id: next_id,
            runs,
            draining,
            values,
            written: Vec::new(),
            obsolete: Vec::new(),
            obsolete_values: Vec::new(),
            failed: None,
        };

        let view = Mutex::new(view);
        let state = Mutex::new(state);
        let sizes = Sizes::for_layers_of(options.layer_bytes);
        let idle_other_bytes = AtomicU64::new(BUSY);
        Self {
            disk,
            sizes,
            block_cache,
            meta_cache,
            view,
            state,
            idle_other_bytes,
            eraser: Eraser::default(),
            bytes_written: Arc::default(),
        }
    }

    /// `Some` marks the store as idle, with `other_bytes` outside the index: compaction then reclaims space that is
    /// otherwise not worth the work. `None` marks the store as busy again.
    pub(crate) fn set_idle(&self, other_bytes: Option<u64>) {
        self.idle_other_bytes.store(other_bytes.unwrap_or(BUSY), Ordering::Relaxed);
    }

    /// A view of the current state.
    pub(crate) fn view(&self) -> Arc<IndexView> {
        self.view.lock().clone()
    }

    /// Runs `change` unless an earlier change has failed. A failure is final, except for a full disk or damaged data:
    /// then the change's files are removed and later changes are accepted.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut State) -> Result<T, IndexError>,
    ) -> Result<T, IndexError> {
        let mut state = self.state.lock();
        if let Some(failed) = &state.failed {
            return Err(failed.clone());
        }

        let first_id = state.next_id;
        let mut result = change(&mut state);
        state.written.clear();
        let is_recoverable =
            |error: &IndexError| matches!(error, IndexError::Full(_) | IndexError::Damaged(_));
        if result.as_ref().is_err_and(is_recoverable)
            && let Err(error) = self.clean(&state, first_id)
        {
            result = Err(error);
        }

        if let Err(error) = &result
            && !is_recoverable(error)
        {
            state.failed = Some(error.clone());
        }
        result
    }

    /// Removes the unreferenced files with ids from `first_id` on.
    fn clean(&self, state: &State, first_id: u64) -> Result<(), IndexError> {
        let named = |id| {
            let mut tables = state.runs.iter().flat_map(|run| &run.tables).chain(&state.obsolete);
            let mut values = state.values.iter().chain(&state.obsolete_values);
            tables.any(|table| table.info.id == id) || values.any(|values| values.info.id == id)
        };
        let files = (first_id..state.next_id).filter(|id| !named(*id));
        let files = files.flat_map(|id| [table::file_name(id), values::file_name(id)]);
        for name in files.chain([FILE_NEW.to_owned()]) {
            match self.disk.remove(&name) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    return Err(IndexError::failed(&error));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Makes `runs` the index, durably, and releases the files that they replace.
    fn publish(
        &self,
        state: &mut State,
        runs: Vec<Run>,
        draining: u32,
        checkpoint: Checkpoint,
    ) -> Result<Arc<IndexView>, IndexError> {
        // Value files that no table refers to become obsolete.
        let refs = refs(&runs);
        let value_files = state.values.iter().chain(&state.written);
        let (values, unused): (Vec<_>, Vec<_>) =
            value_files.cloned().partition(|values| refs.contains_key(&values.info.id));
        put_manifest(
            &*self.disk,
            &Manifest {
                checkpoint: checkpoint.clone(),
                next_id: state.next_id,
                runs: runs.iter().map(Run::info).collect(),
                draining,
                values: values.iter().map(|values| values.info).collect(),
            },
        )?;

        let tables = runs.iter().flat_map(|run| &run.tables);
        let tables = tables.map(|table| (table.info.id, table.info.bytes));
        let files = tables.chain(values.iter().map(|values| (values.info.id, values.info.bytes)));
        let new_files = files.filter(|(id, _)| *id >= state.unpublished_id);
        let new_bytes = new_files.map(|(_, bytes)| bytes).sum();
        self.bytes_written.fetch_add(new_bytes, Ordering::Relaxed);
        state.unpublished_id = state.next_id;
        let block_cache = self.block_cache.clone();
        let view =
            Arc::new(IndexView::new(checkpoint.clone(), runs.clone(), values.clone(), block_cache));
        *self.view.lock() = view.clone();

        let before = std::mem::replace(&mut state.runs, runs);
        let kept: Vec<u64> =
            state.runs.iter().flat_map(|run| &run.tables).map(|table| table.info.id).collect();
        for table in before.iter().flat_map(|run| &run.tables) {
            if !kept.contains(&table.info.id)
                && !state.obsolete.iter().any(|obsolete| Arc::ptr_eq(obsolete, table))
            {
                state.obsolete.push(table.clone());
            }
        }

        // A file is removed only when its list has the last reference to it.
        drop(before);
        state.values = values;
        state.written.clear();
        state.obsolete_values.extend(unused);
        state.draining = draining;
        state.checkpoint = checkpoint;
        self.remove_obsolete(state)?;
        Ok(view)
    }

    /// Removes files that are not read any more.
    fn remove_obsolete(&self, state: &mut State) -> Result<(), IndexError> {
        let (gone, read): (Vec<_>, Vec<_>) =
            state.obsolete.drain(..).partition(|table| Arc::strong_count(table) == 1);
        state.obsolete = read;
        let gone = gone.iter().map(|table| table.file_name());
        let (gone_values, read): (Vec<_>, Vec<_>) =
            state.obsolete_values.drain(..).partition(|values| Arc::strong_count(values) == 1);
        state.obsolete_values = read;
        for name in gone.chain(gone_values.iter().map(|values| values.file_name())) {
            self.disk.remove(&name).map_err(|error| IndexError::failed(&error))?;
        }
        Ok(())
    }

    /// Whether obsolete files wait for their last reader before they can be removed.
    pub(crate) fn has_obsolete(&self) -> bool {
        let state = self.state.lock();
        !state.obsolete.is_empty() || !state.obsolete_values.is_empty()
    }

    /// The id of the next file.
    fn next_id(state: &mut State) -> u64 {
        let id = state.next_id;
        state.next_id += 1;
        id
    }

    fn table(&self, info: table::TableInfo) -> Arc<Table> {
        Table::new(info, self.disk.clone(), self.block_cache.clone(), self.meta_cache.clone())
    }
}

/// For each value file, the bytes that the rows of `runs` refer to.
fn refs(runs: &[Run]) -> Refs {
    let mut refs = Refs::new();
    let mut seen = BTreeSet::new();
    for table in runs.iter().flat_map(|run| &run.tables) {
        // While a run is being drained, a file of it may be part of the base already.
        if seen.insert(table.info.id) {
            for (file, bytes) in &table.info.refs {
                *refs.entry(*file).or_default() += bytes;
            }
        }
    }
    refs
}

fn read_manifest(disk: &dyn Disk) -> Result<Manifest, IndexError> {
    Manifest::decode(&read_manifest_file(disk)?).map_err(unreadable)
}

fn read_manifest_file(disk: &dyn Disk) -> Result<Vec<u8>, IndexError> {
    let reading = |error: io::Error| IndexError::Failed(format!("reading the index: {error}"));
    let file = match disk.open(FILE) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(IndexError::Missing),
        file => file.map_err(reading)?,
    };
    let length = file.length().map_err(reading)?;
    if length > MANIFEST_BYTES_MAX {
        return Err(unreadable(Unreadable::Damaged));
    }

    let length = usize::try_from(length).map_err(|_| unreadable(Unreadable::Damaged))?;
    let mut bytes = vec![0; length];
    file.read_at(&mut bytes, 0).map_err(reading)?;
    Ok(bytes)
}

fn unreadable(unreadable: Unreadable) -> IndexError {
    match unreadable {
        Unreadable::Newer(found) => IndexError::Newer { found, known: FORMAT },
        Unreadable::Damaged => IndexError::Damaged(format!(
            "file {FILE} holds other bytes than were written: restore the folder from a backup"
        )),
    }
}

/// Writes `manifest` to a temporary file and renames it into place. The contents of its files must be durable already.
fn put_manifest(disk: &dyn Disk, manifest: &Manifest) -> Result<(), IndexError> {
    let file = disk.create(FILE_NEW)?;
    file.write_at(&manifest.encode(), 0)?;
    file.sync()?;
    // Sync the names of the listed files first, then the manifest's own name.
    disk.sync_folder()?;
    // From here on, a crash may leave either manifest.
    disk.rename(FILE_NEW, FILE).map_err(|error| IndexError::failed(&error))?;
    if !planted::is(Bug::ForgetManifestName) {
        disk.sync_folder().map_err(|error| IndexError::failed(&error))?;
    }
    Ok(())
}

/// Removes files that the manifest does not list, and fails if a listed file is missing.
fn sweep(disk: &dyn Disk, manifest: &Manifest) -> Result<(), IndexError> {
    let mut named: Vec<String> = manifest
        .runs
        .iter()
        .flat_map(|run| &run.tables)
        .map(|info| table::file_name(info.id))
        .chain(manifest.values.iter().map(|info| values::file_name(info.id)))
        .collect();
    named.sort_unstable();

    let mut present = 0;
    let mut leftovers = Vec::new();
    for name in disk.list()? {
        if named.binary_search(&name).is_ok() {
            present += 1;
        } else if name != FILE && owns(&name) {
            leftovers.push(name);
        }
    }

    named.dedup();
    if present < named.len() {
        let missing = named.len() - present;
        return Err(ReadError::Damaged(format!("{missing} files of the index are missing")).into());
    }
    if !leftovers.is_empty() {
        // The process that wrote the manifest may have ended before the rename was durable; the files of the previous
        // manifest must not be removed before it is.
        disk.sync_folder()?;
    }

    for name in leftovers {
        disk.remove(&name)?;
    }
    Ok(())
}
