//! Taking a backup: the first one is full, later ones are incremental.

use super::{
    BackupError, Goal,
    manifest::{BackupManifest, FILE, Part, PartKind},
    part::PartWriter,
    restore::choose,
};
use crate::{
    OpenError,
    error::from_io,
    folder,
    log::{History, Position},
    record::{encode_plan, encode_value},
    view::View,
};
use bytes::{BufMut, Bytes};
use outrigger_kernel::disk::Disk;
use outrigger_keyspace::{Committed, Direction, KeyRange, ReadError, Value, sequencer::Plan};
use std::{collections::BTreeSet, iter, path::Path, sync::Arc};

/// The view and log history that a backup copies.
pub(crate) struct Source {
    pub(crate) view: Arc<View>,
    pub(crate) history: Arc<History>,
}

/// Updates the backup in the folder `target` to `source`, or starts a backup if the folder is empty or absent. Returns
/// the backup's last commit.
pub(crate) fn take(source: &Source, target: &Path) -> Result<Committed, BackupError> {
    refuse_other_uses(target)?;
    let (disk, _lock) = folder::open(target)?;
    take_on(source, &disk, target)
}

/// Rejects a folder that holds other files: deleting the backup would delete them too.
pub(super) fn refuse_other_uses(target: &Path) -> Result<(), BackupError> {
    for name in folder::folder_content(target).map_err(|error| from_io(target, error))? {
        if !name.to_str().is_some_and(is_backup_file) {
            let reason = format!("{} is not part of a backup", name.display());
            return Err(OpenError::Occupied { path: target.to_owned(), reason }.into());
        }
    }
    Ok(())
}

fn is_backup_file(name: &str) -> bool {
    let parts = [PartKind::Rows, PartKind::Plans].map(PartKind::word);
    name == "lock" || name.starts_with(FILE) || parts.iter().any(|word| name.starts_with(word))
}

pub(crate) fn take_on(
    source: &Source,
    disk: &dyn Disk,
    target: &Path,
) -> Result<Committed, BackupError> {
    prepare(source, disk, target)?.commit(disk)
}

pub(super) fn prepare(
    source: &Source,
    disk: &dyn Disk,
    target: &Path,
) -> Result<BackupUpdate, BackupError> {
    let store_id = u128::from_be_bytes(source.history.store_id());
    let full = |ordinal| rows_of(&source.view, disk, ordinal);
    extend(store_id, disk, target, full, |last, ordinal| plans_since(last, source, disk, ordinal))
}

/// Like `take`, for a node of a cluster. `since` returns the plans from a revision up to `view`, if they are still
/// retained.
pub(crate) fn take_of_replica(
    view: &View,
    cluster: u64,
    since: &dyn Fn(u64) -> Option<Vec<Plan>>,
    target: &Path,
) -> Result<Committed, BackupError> {
    refuse_other_uses(target)?;
    let (disk, _lock) = folder::open(target)?;
    let full = |ordinal| rows_of(view, &disk, ordinal);
    extend(cluster.into(), &disk, target, full, |last, ordinal| {
        // The last part may come from a node that is ahead of this one.
        if last.last.revision >= view.last.revision {
            return Ok(Some(Increment::Nothing(last.last)));
        }
        let Some(kept) = since(last.last.revision) else { return Ok(None) };
        plans(last, kept.into_iter().map(Ok), view.position, &disk, ordinal).map(Some)
    })?
    .commit(&disk)
}

/// A part that is written, but that the manifest does not name yet.
#[derive(Debug)]
#[must_use]
pub struct BackupUpdate {
    /// `None` if there is nothing new.
    manifest: Option<BackupManifest>,
    last: Committed,
}

impl BackupUpdate {
    /// Makes it a part of the backup on `disk`, and returns the last commit.
    ///
    /// # Errors
    /// If the manifest cannot be written.
    pub fn commit(self, disk: &dyn Disk) -> Result<Committed, BackupError> {
        if let Some(manifest) = self.manifest {
            manifest.write(disk).map_err(|error| BackupError::io(FILE, error))?;
        }
        Ok(self.last)
    }
}

/// Writes a part: the increment after the last part if `increment` returns one, otherwise the whole map.
pub(super) fn extend(
    store_id: u128,
    disk: &dyn Disk,
    target: &Path,
    full: impl FnOnce(usize) -> Result<Part, BackupError>,
    increment: impl FnOnce(&Part, usize) -> Result<Option<Increment>, BackupError>,
) -> Result<BackupUpdate, BackupError> {
    let mut manifest =
        BackupManifest::read(disk)?.unwrap_or(BackupManifest { store_id, parts: Vec::new() });
    if manifest.store_id != store_id {
        return Err(BackupError::Foreign { path: target.to_owned() });
    }

    let ordinal = manifest.parts.len() + 1;
    let increment = match manifest.parts.last() {
        Some(last) if deleted_part(&manifest, disk)?.is_none() => increment(last, ordinal)?,
        _ => None,
    };
    let part = match increment {
        Some(Increment::Nothing(last)) => return Ok(BackupUpdate { manifest: None, last }),
        Some(Increment::Part(part)) => part,
        // The first backup, or an earlier part or the log since the last one is gone.
        None => full(ordinal)?,
    };

    let last = part.last;
    manifest.parts.push(part);
    Ok(BackupUpdate { manifest: Some(manifest), last })
}

/// The first part that a restore of the latest commit needs, and that `disk` no longer has.
pub(super) fn deleted_part<'a>(
    manifest: &'a BackupManifest,
    disk: &dyn Disk,
) -> Result<Option<&'a Part>, BackupError> {
    let names = BTreeSet::from_iter(disk.list().map_err(|error| BackupError::io("*", error))?);
    Ok(choose(&manifest.parts, Goal::Latest)?.iter().find(|part| !names.contains(&part.name)))
}

pub(super) enum Increment {
    Nothing(Committed),
    Part(Part),
}

/// Writes the commits since `last`; `None` if they can no longer be read from the log.
fn plans_since(
    last: &Part,
    source: &Source,
    disk: &dyn Disk,
    ordinal: usize,
) -> Result<Option<Increment>, BackupError> {
    let end = source.view.position;
    if last.position == end {
        return Ok(Some(Increment::Nothing(last.last)));
    }
    if is_before(&end, &last.position) {
        return Ok(None);
    }
    // The log is no longer retained, or the store has since continued from an earlier position.
    let Ok(mut reader) = source.history.read(last.position, end) else { return Ok(None) };
    let Ok(first) = reader.next() else { return Ok(None) };
    let Some(first) = first else { return Ok(Some(Increment::Nothing(last.last))) };
    let rest = iter::from_fn(|| reader.next().map_err(BackupError::from).transpose());
    plans(last, iter::once(Ok(first)).chain(rest), end, disk, ordinal).map(Some)
}

/// Writes the plans that follow `previous`.
pub(super) fn plans(
    previous: &Part,
    plans: impl Iterator<Item = Result<Plan, BackupError>>,
    position: Position,
    disk: &dyn Disk,
    ordinal: usize,
) -> Result<Increment, BackupError> {
    let name = format!("{}-{ordinal:06}", PartKind::Plans.word());
    let failed = |error| BackupError::io(&name, error);
    let mut writer = PartWriter::create(disk, &name).map_err(failed)?;
    let from = previous.last.revision;
    let mut last = previous.last;
    for plan in plans {
        let plan = plan?;
        writer.push(|out| encode_plan(&plan, out)).map_err(failed)?;
        last = plan.committed;
    }
    let digest = writer.finish().map_err(failed)?;
    Ok(Increment::Part(Part { kind: PartKind::Plans, name, from, last, digest, position }))
}

fn is_before(a: &Position, b: &Position) -> bool {
    (a.segment, a.offset) < (b.segment, b.offset)
}

fn rows_of(view: &View, disk: &dyn Disk, ordinal: usize) -> Result<Part, BackupError> {
    rows(
        view.stack.entries(&KeyRange::all(), Direction::Forward),
        view.last,
        view.position,
        disk,
        ordinal,
    )
}

/// Writes the whole map, as of the commit `last`, as a `rows` part.
pub(super) fn rows(
    entries: impl Iterator<Item = Result<(Bytes, Value), ReadError>>,
    last: Committed,
    position: Position,
    disk: &dyn Disk,
    ordinal: usize,
) -> Result<Part, BackupError> {
    let name = format!("{}-{ordinal:06}", PartKind::Rows.word());
    let failed = |error| BackupError::io(&name, error);
    let mut writer = PartWriter::create(disk, &name).map_err(failed)?;
    for entry in entries {
        let (key, value) = entry?;
        let record = |out: &mut Vec<u8>| {
            // Keys are a few kilobytes at most.
            out.put_u16_le(u16::try_from(key.len()).unwrap_or(u16::MAX));
            out.extend_from_slice(&key);
            encode_value(&value, out);
        };
        writer.push(record).map_err(failed)?;
    }
    let digest = writer.finish().map_err(failed)?;
    Ok(Part { kind: PartKind::Rows, name, from: 0, last, digest, position })
}
