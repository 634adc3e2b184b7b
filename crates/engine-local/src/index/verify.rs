//! Integrity check of the index, for `verify` and for tests: every file, block, cell and checksum.

use super::{
    Checkpoint, Index, IndexError, IndexOptions, IndexView,
    cell::{Entry, Family, Item, decode_expiry, decode_row},
    filter,
    manifest::Manifest,
    read_manifest_file,
    run::Run,
    table::Table,
    unreadable,
    values::{Refs, Values},
};
use bytes::Bytes;
use outrigger_kernel::disk::Disk;
use outrigger_keyspace::ReadError;
use std::sync::Arc;

/// Counts of the data that was read and passed its checksums.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct VerifiedIndex {
    pub(crate) files: u64,
    pub(crate) blocks: u64,
    pub(crate) rows: u64,
    pub(crate) extents: u64,
    pub(crate) bytes: u64,
}

/// Reads the whole index on `disk`, which must not be open, and changes nothing. Fails with the first damage found.
pub(crate) fn verify(disk: &Arc<dyn Disk>) -> Result<(Checkpoint, VerifiedIndex), IndexError> {
    let manifest = Manifest::decode_both(&read_manifest_file(&**disk)?).map_err(unreadable)?;
    let index =
        Index::with(disk.clone(), &IndexOptions { cache_bytes: 0, layer_bytes: 0 }, manifest);
    let view = index.view();
    Ok((view.checkpoint().clone(), view.verify()?))
}

impl IndexView {
    /// Reads every file completely, without blocking readers or writers. Fails with the first damage found.
    pub(crate) fn verify(&self) -> Result<VerifiedIndex, IndexError> {
        let mut verified = VerifiedIndex::default();
        let base = self.runs().len().saturating_sub(1);
        for (at, run) in self.runs().iter().enumerate() {
            verify_run(run, self.values(), at == base, &mut verified)?;
        }
        for values in self.values() {
            // Referenced values were already verified. This also detects a disk that cannot read the rest.
            values.read_all_bytes()?;
            verified.files += 1;
            verified.bytes += values.info.bytes;
        }
        Ok(verified)
    }
}

fn verify_run(
    run: &Run,
    values: &[Arc<Values>],
    is_base: bool,
    verified: &mut VerifiedIndex,
) -> Result<(), IndexError> {
    let mut reached = Bytes::new();
    for table in &run.tables {
        let extents = verified.extents;
        verify_table(table, values, &mut reached, verified)?;
        if is_base && verified.extents > extents {
            return Err(malformed(table, "it is part of the base and has extents").into());
        }
    }
    Ok(())
}

fn verify_table(
    table: &Arc<Table>,
    values: &[Arc<Values>],
    reached: &mut Bytes,
    verified: &mut VerifiedIndex,
) -> Result<(), IndexError> {
    let meta = table.meta()?;
    let mut puts = 0;
    let mut extents = 0;
    let mut last = Bytes::new();
    let mut refs = Refs::new();
    for index in 0..meta.blocks() {
        let block = table.block(&meta, index)?;
        for at in 0..block.count() {
            let entry = block.entry(at)?;
            verify_entry(table, values, &entry, reached)?;
            if !meta.may_hold(filter::hash(&entry.key)) {
                return Err(malformed(table, "a key is missing from its filter").into());
            }

            match &entry.item {
                Item::Put(payload) => {
                    puts += 1;
                    if let Some(pointer) = entry.written().pointer(payload) {
                        *refs.entry(pointer.file).or_default() += pointer.bytes;
                    }
                }
                Item::Deleted(_) => extents += 1,
            }
            last = Bytes::copy_from_slice(&entry.key);
        }
        verified.blocks += 1;
    }

    let info = &table.info;
    if (puts, extents, &last, &refs) != (info.puts, info.extents, &info.last, &info.refs) {
        return Err(malformed(table, "it holds other cells than the manifest says").into());
    }
    verified.files += 1;
    verified.rows += puts;
    verified.extents += extents;
    verified.bytes += info.bytes;
    Ok(())
}

fn verify_entry(
    table: &Table,
    values: &[Arc<Values>],
    entry: &Entry,
    reached: &mut Bytes,
) -> Result<(), ReadError> {
    if entry.key < *reached {
        return Err(malformed(table, "its cells are out of order"));
    }

    *reached = match &entry.item {
        Item::Put(payload) => {
            if Family::Rows.has(&entry.key) {
                decode_row(payload, values)?;
            } else {
                decode_expiry(payload)?;
            }
            super::cell::after(&entry.key)
        }
        Item::Deleted(end) if *end <= entry.key => {
            return Err(malformed(table, "an extent ends before it begins"));
        }
        Item::Deleted(end) => Bytes::copy_from_slice(end),
    };
    Ok(())
}

fn malformed(table: &Table, what: &str) -> ReadError {
    ReadError::Damaged(format!("file {} of the index: {what}", table.file_name()))
}
