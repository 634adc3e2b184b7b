//! Point-in-time restore: creates a store from a backup, as of any commit that the backup holds.

use super::{
    BackupError,
    manifest::{BackupManifest, Part, PartKind},
    part::PartReader,
};
use crate::{
    OpenError, Options,
    disk::FolderDisk,
    error::{from_index, from_io},
    folder,
    index::{Checkpoint, Index},
    layer::Layer,
    log::{Position, Preparation},
    record::{decode_plan, decode_value},
    store::{self, Location},
};
use bytes::Bytes;
use jiff::Timestamp;
use outrigger_kernel::{Wall, World, disk::Disk};
use outrigger_keyspace::{
    Committed, Value,
    sequencer::{Change, Plan},
};
use std::{io, path::Path, sync::Arc, time::Duration};

/// The point in time that a store is restored to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// Everything that the backup holds.
    Latest,
    /// The last commit up to this revision.
    Revision(u64),
    /// The last commit up to this time that the backup holds.
    Time(Wall),
}

/// The result of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The last commit in the new store.
    pub last: Committed,
    /// The number of commits that were applied on top of the full backup.
    pub commits: u64,
}

/// The bytes that are written to the index at once.
const FLUSH_BYTES: usize = 24 * 1024 * 1024;

/// Creates a store in the empty or absent folder `to` from the backup in the folder `from`. The new store has its own
/// id: its revisions continue far ahead of any revision of the original, and it needs a backup folder of its own.
///
/// # Errors
/// A [`BackupError`] if the restore fails. No store is left in `to` then.
pub fn restore(
    from: &Path,
    to: &Path,
    goal: Goal,
    world: &dyn World,
    options: &Options,
) -> Result<Restored, BackupError> {
    let backup = open(from)?;
    let manifest = BackupManifest::read(&backup)?;
    let manifest = manifest.ok_or_else(|| BackupError::Absent { path: from.to_owned() })?;
    let chain = choose(&manifest.parts, goal)?;
    // Verify all parts before creating anything.
    for part in chain {
        read(&backup, part, &mut |_| Ok(()))?;
    }
    restore_into(&backup, Selection { chain, goal, rewind: Duration::ZERO }, to, world, options)
}

/// What is restored.
#[derive(Clone, Copy)]
pub(super) struct Selection<'a> {
    pub(super) chain: &'a [Part],
    pub(super) goal: Goal,
    /// By how much the store's time and all expiries are set back.
    pub(super) rewind: Duration,
}

pub(super) fn restore_into(
    backup: &dyn Disk,
    selection: Selection<'_>,
    to: &Path,
    world: &dyn World,
    options: &Options,
) -> Result<Restored, BackupError> {
    if folder::folder_content(to).is_ok_and(|names| !names.is_empty()) {
        let reason = "a store is restored into an empty folder".to_owned();
        return Err(OpenError::Occupied { path: to.to_owned(), reason }.into());
    }
    let (disk, _lock) = folder::open(to)?;
    let disk: Arc<dyn Disk> = Arc::new(disk);
    let restored = restore_on(backup, selection, &disk, to, world, options);
    if restored.is_err() {
        store::remove(&*disk);
    }
    restored
}

pub(super) fn open(folder: &Path) -> Result<FolderDisk, BackupError> {
    FolderDisk::open(folder).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => BackupError::Absent { path: folder.to_owned() },
        _ => from_io(folder, error).into(),
    })
}

pub(super) fn restore_on(
    backup: &dyn Disk,
    Selection { chain, goal, rewind }: Selection<'_>,
    disk: &Arc<dyn Disk>,
    path: &Path,
    world: &dyn World,
    options: &Options,
) -> Result<Restored, BackupError> {
    let location = Location { disk, path };
    let nothing = Committed { revision: 0, time: Wall::default() };
    let mut restored = Restored { last: nothing, commits: 0 };
    let mut backup_error = None;
    let fill = |index: &mut Index, log: Position| {
        let mut builder = StoreBuilder {
            index,
            log,
            path,
            layer: Layer::default(),
            last: nothing,
            now: world.wall(),
            rewind,
        };

        let filled = builder.fill(backup, chain, goal, &mut restored.commits);
        restored.last = builder.last;
        match filled {
            Ok(()) => Ok(()),
            Err(BackupError::Folder(error)) => Err(error),
            Err(error) => {
                let reason = error.to_string();
                backup_error = Some(error);
                Err(OpenError::Occupied { path: path.to_owned(), reason })
            }
        }
    };

    match (store::create(&location, world, options, Preparation::Inline, fill), backup_error) {
        (_, Some(error)) => Err(error),
        (Err(error), None) => Err(error.into()),
        (Ok((log, _index)), None) => {
            log.close().map_err(|error| from_io(path, error))?;
            Ok(restored)
        }
    }
}

/// The parts that lead to `goal`: rows, and the plans after them.
pub(super) fn choose(parts: &[Part], goal: Goal) -> Result<&[Part], BackupError> {
    let starts = |part: &Part| part.kind == PartKind::Rows;
    let first = parts.iter().rposition(|part| {
        starts(part)
            && match goal {
                Goal::Latest => true,
                Goal::Revision(revision) => part.last.revision <= revision,
                Goal::Time(time) => part.last.time <= time,
            }
    });
    let Some(first) = first else { return Err(not_held(parts, goal)) };
    let length = 1 + parts[first + 1..].iter().take_while(|part| !starts(part)).count();
    let chain = &parts[first..first + length];
    let end = chain.last().map_or(0, |part| part.last.revision);

    // A time between two chains gets the end of the earlier one, which is the closest that any backup comes.
    if matches!(goal, Goal::Revision(revision) if revision > end) {
        return Err(not_held(parts, goal));
    }

    // Later parts are not read, so their damage does not matter.
    let is_enough =
        |part: &Part| goal == Goal::Revision(part.last.revision) || !is_within(part.last, goal);
    Ok(chain.iter().position(is_enough).map_or(chain, |last| &chain[..=last]))
}

fn not_held(parts: &[Part], goal: Goal) -> BackupError {
    let date =
        |time: Wall| Timestamp::from_millisecond(time.0.cast_signed()).unwrap_or(Timestamp::MAX);
    let mut held: Vec<String> = Vec::new();
    for chain in parts.chunk_by(|_, next| next.kind == PartKind::Plans) {
        let [first, ..] = chain else { continue };
        let last = chain.last().unwrap_or(first).last;
        held.push(format!(
            "revisions {} ({}) to {} ({})",
            first.last.revision,
            date(first.last.time),
            last.revision,
            date(last.time)
        ));
    }

    let held = if held.is_empty() { "nothing".to_owned() } else { held.join(", and ") };
    let goal = match goal {
        Goal::Latest => "the latest commit".to_owned(),
        Goal::Revision(revision) => format!("revision {revision}"),
        Goal::Time(time) => format!("the state at {}", date(time)),
    };
    BackupError::NotHeld { goal, held }
}

/// Passes each record of a part to `visit`, a row as a plan that puts it. Returns the number of records.
pub(super) fn read(
    backup: &dyn Disk,
    part: &Part,
    visit: &mut dyn FnMut(Plan) -> Result<(), BackupError>,
) -> Result<u64, BackupError> {
    let mut reader = PartReader::open(backup, &part.name, part.digest)?;
    let mut count = 0;
    while let Some(record) = reader.next()? {
        let plan = match part.kind {
            PartKind::Rows => decode_row(record, part.last.time),
            PartKind::Plans => decode_plan(record).ok(),
        };
        visit(plan.ok_or_else(|| reader.damaged("a record cannot be read"))?)?;
        count += 1;
    }
    Ok(count)
}

fn decode_row(record: &[u8], time: Wall) -> Option<Plan> {
    let (length, rest) = record.split_first_chunk::<2>()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
    let value: Value = decode_value(rest).ok()?;
    let committed = Committed { revision: value.revision, time };
    let changes = vec![Change { key: Bytes::copy_from_slice(key), value: Some(value) }];
    Some(Plan { committed, id: None, clears: Vec::new(), changes })
}

/// A store that is being filled.
struct StoreBuilder<'a> {
    index: &'a mut Index,
    log: Position,
    path: &'a Path,
    layer: Layer,
    last: Committed,
    now: Wall,
    rewind: Duration,
}

impl StoreBuilder<'_> {
    fn fill(
        &mut self,
        backup: &dyn Disk,
        chain: &[Part],
        goal: Goal,
        commits: &mut u64,
    ) -> Result<(), BackupError> {
        for part in chain {
            match part.kind {
                PartKind::Rows => {
                    read(backup, part, &mut |row| self.put(row))?;
                    self.last = part.last;
                }
                PartKind::Plans => {
                    read(backup, part, &mut |plan| {
                        if !is_within(plan.committed, goal) {
                            return Ok(());
                        }
                        self.last = plan.committed;
                        *commits += 1;
                        self.put(plan)
                    })?;
                }
            }
        }
        self.write(self.last.after_loss(self.now))
    }

    fn put(&mut self, mut plan: Plan) -> Result<(), BackupError> {
        for expiry in
            plan.changes.iter_mut().filter_map(|change| change.value.as_mut()?.expires_at.as_mut())
        {
            *expiry = expiry.minus(self.rewind);
        }
        self.layer.apply(&plan);
        if self.layer.bytes() >= FLUSH_BYTES { self.write(self.last) } else { Ok(()) }
    }

    /// Flushes the buffered layer to the index, with a checkpoint at `committed`.
    fn write(&mut self, committed: Committed) -> Result<(), BackupError> {
        let layer = std::mem::take(&mut self.layer);
        let committed = Committed { time: committed.time.minus(self.rewind), ..committed };
        let checkpoint = Checkpoint { committed, log: self.log, ids: Vec::new() };
        let applied = self.index.apply(layer.iter(), checkpoint, &mut |_bytes| ());
        applied.map(drop).map_err(|error| from_index(self.path, error).into())
    }
}

fn is_within(committed: Committed, goal: Goal) -> bool {
    match goal {
        Goal::Latest => true,
        Goal::Revision(revision) => committed.revision <= revision,
        Goal::Time(time) => committed.time <= time,
    }
}
