//! Flushes a layer (memtable) to the index as the newest sorted run: one sequential write, then a new manifest.
//!
//! Deleted keys that are adjacent in the index are joined into one extent ([`ExtentJoiner`]). Without that, a reader of
//! the head of a queue would scan all entries that were ever removed from it and not yet merged.

use super::{
    Checkpoint, Index, IndexError, IndexView, Pace, State,
    cell::{CellRef, Content, END, Family, Item, cut, encode_expiry, is_point},
    merge::MergedRows,
    run::Run,
    run_writer::{Paced, RunWriter},
};
use crate::{
    layer::{Cell, Key},
    planted::{self, Bug},
    record,
};
use bytes::{Bytes, BytesMut};
use outrigger_keyspace::{Direction, ReadError};
use std::sync::Arc;

impl Index {
    /// Writes a layer's ordered `cells` as a new run, and records that the index covers everything up to `checkpoint`.
    /// Durable when it returns. Readers are not blocked; changes of the index run one after the other. After
    /// `IndexError::Failed` the index accepts no changes until it is opened again.
    pub(crate) fn apply<'a>(
        &self,
        cells: impl Iterator<Item = (&'a Key, &'a Cell)>,
        checkpoint: Checkpoint,
        pace: &mut Pace<'_>,
    ) -> Result<Arc<IndexView>, IndexError> {
        self.change(|state| {
            let pace = &mut Paced::new(pace);
            // Every run slows reads down, so a flush does the compaction itself once that has fallen far behind.
            while state.runs.len() > 2 * self.sizes.runs_max + 1 {
                if !self.step(state, pace)? {
                    break;
                }
            }

            let run = self.write_run(state, cells, pace)?;
            let mut runs = Vec::with_capacity(state.runs.len() + 1);
            if !run.tables.is_empty() {
                runs.push(run);
            }
            runs.extend(state.runs.iter().cloned());
            let draining = state.draining;
            self.publish(state, runs, draining, checkpoint)
        })
    }

    pub(super) fn write_run<'a>(
        &self,
        state: &mut State,
        cells: impl Iterator<Item = (&'a Key, &'a Cell)>,
        pace: &mut Paced<'_, '_>,
    ) -> Result<Run, IndexError> {
        // Expiry entries need tombstones only if an older run has expiry entries.
        let below = state.runs.iter().flat_map(|run| &run.tables);
        let has_older_expiries =
            below.into_iter().any(|table| Family::Expiries.reaches(&table.info.first));
        let mut expiring = Vec::new();
        let cells = cells.inspect(|(key, cell)| {
            let affects_expiries = match cell {
                Cell::Live(value) => value.expires_at.is_some(),
                Cell::Deleted { .. } => has_older_expiries,
            };
            if affects_expiries {
                expiring.push((*key, *cell));
            }
        });
        let mut rows = RunWriter::new(self, self.sizes.table_bytes);
        push_cells(&mut rows, state, Family::Rows, cells, pace)?;

        let rows = rows.finish(state)?;
        let mut expiries = RunWriter::new(self, self.sizes.table_bytes);
        push_cells(&mut expiries, state, Family::Expiries, expiring.into_iter(), pace)?;

        // The tables of a run are ordered by key, and the family of expiries sorts first.
        let mut tables = expiries.finish(state)?;
        tables.extend(rows);
        Ok(Run { tables, from: Bytes::new() })
    }
}

/// Adds the entries of `family` for a layer's cells.
fn push_cells<'c>(
    writer: &mut RunWriter<'_>,
    state: &mut State,
    family: Family,
    cells: impl Iterator<Item = (&'c Key, &'c Cell)>,
    pace: &mut Paced<'_, '_>,
) -> Result<(), IndexError> {
    let below = state.runs.clone();
    let mut joiner = ExtentJoiner::new(&below);
    let mut sample = OverwriteSample::new(&below);
    let mut narrow = NarrowExtents::new(&below);
    let mut copies = ByteArena::default();
    let mut name = Vec::new();
    let mut head = Vec::new();
    for (key, cell) in cells {
        name.clear();
        name.push(family as u8);
        name.extend_from_slice(cut(key));

        let value = match cell {
            Cell::Live(value) => value,
            Cell::Deleted { .. } if planted::is(Bug::ForgetRemovals) => continue,
            Cell::Deleted { end } => {
                let start = copies.copy(&name);
                let end = family.end(end.as_deref().map(cut));
                if start < end
                    && let Some(extent) = joiner.push(start, end)?
                {
                    push_extent(writer, state, extent, &mut narrow, pace)?;
                }
                continue;
            }
        };
        head.clear();

        let rest = match (family, value.expires_at) {
            (Family::Rows, expires_at) if writer.is_separated(value.bytes.len()) => {
                let pointer = writer.push_value(state, &value.bytes, pace)?;
                record::encode_separated(value.revision, expires_at, &pointer, &mut head);
                &[]
            }
            (Family::Rows, expires_at) => {
                record::encode_inline_head(value.revision, expires_at, &mut head);
                &value.bytes[..]
            }
            (Family::Expiries, Some(due)) => {
                head.extend_from_slice(&encode_expiry(due));
                &[]
            }
            (Family::Expiries, None) => continue,
        };
        if let Some(extent) = joiner.take() {
            push_extent(writer, state, extent, &mut narrow, pace)?;
        }

        let cell = CellRef { key: &name, content: Content::Put(&head, rest) };
        sample.observe(&name, name.len() + value.bytes.len())?;
        writer.push(state, &cell, pace)?;
    }

    if let Some(extent) = joiner.take() {
        push_extent(writer, state, extent, &mut narrow, pace)?;
    }
    writer.add_hidden_bytes(sample.hidden_bytes() + narrow.hidden_bytes());
    Ok(())
}

/// Adds an extent, and estimates the bytes that it hides.
fn push_extent(
    writer: &mut RunWriter<'_>,
    state: &mut State,
    (start, end): (Bytes, Bytes),
    narrow: &mut NarrowExtents<'_>,
    pace: &mut Paced<'_, '_>,
) -> Result<(), IndexError> {
    let mut hidden = 0;
    if !is_point(&start, &end) {
        for run in &state.runs {
            hidden += run.bytes_between(&start, &end)?;
        }
    }
    if hidden == 0 {
        narrow.observe(&start, &end)?;
    }
    writer.push(state, &CellRef { key: &start, content: Content::Deleted(&end) }, pace)?;
    writer.add_hidden_bytes(hidden);
    Ok(())
}

/// An arena that copies many small byte strings into each large allocation.
#[derive(Default)]
struct ByteArena(BytesMut);

const ARENA_CHUNK_BYTES: usize = 64 << 10;

impl ByteArena {
    fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() {
            self.0 = BytesMut::with_capacity(ARENA_CHUNK_BYTES.max(bytes.len()));
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

/// The approximate size of the row at `key` in `below`; 0 if there is none.
fn row_bytes(below: &[Run], key: &[u8]) -> Result<u64, ReadError> {
    let Some(entry) = super::run::newest(below, key)? else { return Ok(0) };
    Ok(match &entry.item {
        Item::Put(payload) => entry.bytes() as u64 + separated_bytes(&entry.key, payload),
        Item::Deleted(_) => 0,
    })
}

/// The length of a row's separated value.
fn separated_bytes(key: &[u8], payload: &[u8]) -> u64 {
    let row = CellRef { key, content: Content::Put(payload, &[]) };
    row.pointer(payload).map_or(0, |pointer| pointer.bytes)
}

/// Estimates how many written bytes replace rows in older runs, by looking up a sample of the keys.
struct OverwriteSample<'a> {
    below: &'a [Run],
    rows: u64,
    bytes: u64,
    sampled: u64,
    overwritten: u64,
}

/// The first rows, up to this number, are all sampled; after them one in [`SAMPLE_EACH`].
const SAMPLE_ALL: u64 = 128;
const SAMPLE_EACH: u64 = 128;

impl<'a> OverwriteSample<'a> {
    fn new(below: &'a [Run]) -> Self {
        Self { below, rows: 0, bytes: 0, sampled: 0, overwritten: 0 }
    }

    fn observe(&mut self, key: &[u8], bytes: usize) -> Result<(), ReadError> {
        self.rows += 1;
        self.bytes += bytes as u64;
        if self.rows > SAMPLE_ALL && !self.rows.is_multiple_of(SAMPLE_EACH) {
            return Ok(());
        }
        self.sampled += 1;
        self.overwritten += u64::from(row_bytes(self.below, key)? > 0);
        Ok(())
    }

    fn hidden_bytes(&self) -> u64 {
        self.bytes / self.sampled.max(1) * self.overwritten
    }
}

/// Estimates the bytes hidden by extents within about one block, which block maps cannot measure, by counting the rows
/// of a sample of the extents.
struct NarrowExtents<'a> {
    below: &'a [Run],
    extents: u64,
    sampled: u64,
    bytes: u64,
}

/// The most rows counted for one extent.
const NARROW_ROWS_MAX: usize = 64;

impl<'a> NarrowExtents<'a> {
    fn new(below: &'a [Run]) -> Self {
        Self { below, extents: 0, sampled: 0, bytes: 0 }
    }

    fn observe(&mut self, start: &Bytes, end: &Bytes) -> Result<(), ReadError> {
        self.extents += 1;
        if self.extents > SAMPLE_ALL && !self.extents.is_multiple_of(SAMPLE_EACH) {
            return Ok(());
        }
        self.sampled += 1;
        if is_point(start, end) {
            self.bytes += row_bytes(self.below, start)?;
            return Ok(());
        }

        let start = start.clone();
        let end = end.clone();
        let mut rows = MergedRows::new(self.below, start, end, Direction::Forward)?;
        for _ in 0..NARROW_ROWS_MAX {
            let Some((key, payload)) = rows.next_row()? else { break };
            self.bytes += (key.len() + payload.len()) as u64 + separated_bytes(&key, &payload);
        }
        Ok(())
    }

    fn hidden_bytes(&self) -> u64 {
        self.bytes / self.sampled.max(1) * self.extents
    }
}

/// Joins extents between which the index has no rows.
struct ExtentJoiner<'a> {
    below: &'a [Run],
    open: Option<(Bytes, Bytes)>,
    probe: Option<Probe<'a>>,
    /// The remaining probes before backing off; refilled by a successful join. With scattered deletes, probes never
    /// succeed.
    credit: u32,
    skipped: u32,
    probe_interval: u32,
}

/// A cursor over the rows of the older runs.
struct Probe<'a> {
    rows: MergedRows<'a>,
    next: Option<Bytes>,
}

const CREDIT_MAX: u32 = 16;
/// Without credit, one in this many gaps is still probed; each failed probe doubles the interval, up to the maximum
/// below.
const PROBE_INTERVAL_MIN: u32 = 64;
const PROBE_INTERVAL_MAX: u32 = 2_048;
/// A probe steps over this many rows before it seeks.
const STEPS_MAX: usize = 16;

impl<'a> ExtentJoiner<'a> {
    fn new(below: &'a [Run]) -> Self {
        Self {
            below,
            open: None,
            probe: None,
            credit: CREDIT_MAX,
            skipped: 0,
            probe_interval: PROBE_INTERVAL_MIN,
        }
    }

    /// Takes the open extent, which ends it.
    fn take(&mut self) -> Option<(Bytes, Bytes)> {
        self.open.take()
    }

    /// Adds an extent, which must come after those added before. Returns the previous extent if the two cannot be
    /// joined.
    fn push(&mut self, start: Bytes, end: Bytes) -> Result<Option<(Bytes, Bytes)>, ReadError> {
        let Some((open_start, open_end)) = self.open.take() else {
            self.open = Some((start, end));
            return Ok(None);
        };
        if self.is_empty_between(&open_end, &start)? {
            self.open = Some((open_start, end));
            return Ok(None);
        }
        self.open = Some((start, end));
        Ok(Some((open_start, open_end)))
    }

    fn is_empty_between(&mut self, from: &Bytes, to: &Bytes) -> Result<bool, ReadError> {
        if from == to {
            return Ok(true);
        }
        if self.credit == 0 {
            self.skipped += 1;
            if self.skipped < self.probe_interval {
                return Ok(false);
            }
            self.skipped = 0;
            self.probe_interval = PROBE_INTERVAL_MAX.min(2 * self.probe_interval);
        }

        let next = self.next_row_from(from)?;
        let empty = next.is_none_or(|next| next >= *to);
        if empty {
            self.credit = CREDIT_MAX;
            self.probe_interval = PROBE_INTERVAL_MIN;
        } else {
            self.credit = self.credit.saturating_sub(1);
        }
        Ok(empty)
    }

    /// The first key from `from` on that has a row in the older runs.
    fn next_row_from(&mut self, from: &Bytes) -> Result<Option<Bytes>, ReadError> {
        if let Some(Probe { rows, next }) = &mut self.probe {
            for _ in 0..STEPS_MAX {
                match next {
                    Some(key) if *key < *from => *next = rows.next_row()?.map(|(key, _)| key),
                    _ => return Ok(next.clone()),
                }
            }
        }
        let mut rows = MergedRows::new(self.below, from.clone(), END, Direction::Forward)?;
        let next = rows.next_row()?.map(|(key, _)| key);
        self.probe = Some(Probe { rows, next: next.clone() });
        Ok(next)
    }
}
