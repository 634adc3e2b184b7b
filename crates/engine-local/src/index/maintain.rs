//! Compaction: merges runs to keep the index small and fast to read, in steps that fit between two layer flushes.
//!
//! Two rules decide. When too many runs lie above the base, or scans have read more in them than folding would, a few
//! adjacent runs are *folded* (merged) into one: the runs that cost the fewest bytes per eliminated run. When the
//! hidden data in older runs approaches the size of the live data, or folding would produce very large runs, all runs
//! above the base are *drained* into it. So the disk holds less than twice the live data, and rows that are never
//! replaced are not rewritten again and again.
//!
//! Folds leave several large runs, and a short scan at a random key reads a block of each. So those runs are also drained
//! once scans have read as much in their files as the drain would write. A queue is scanned at the same keys again and
//! again, where the blocks are cached, and causes no drain.
//!
//! Merges refer to separated values and do not copy them. When much of the value files is dead, the tables that refer
//! to the file with the most dead bytes are rewritten with that file's live values (*gathered*: garbage collection of
//! values), and the file is removed.
//!
//! While the store is idle, or its disk has little space left, less dead data is tolerated.
//!
//! A drain goes through the keys in order and stops after each step, however large the base is; its progress is the key
//! at which the drained runs then begin ([`Run::from`]). Base files that the drained runs do not overlap stay as they
//! are; and a file of new rows that nothing overlaps moves into the base unchanged, so append-only rows are written
//! once.

use super::{
    BUSY, Compaction, Index, IndexError, Pace, State,
    cell::{CellRef, Content, END, Family, Starts, after, decode_expiry, decode_row, expiry_of},
    merge::{MergedCells, MergedRows},
    run::{Cursor, Run},
    run_writer::{Paced, RunWriter},
    space::Space,
    table::Table,
};
use crate::record;
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, ReadError};
use std::{
    ops::Range,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// Compaction drops rows that expired this long ago: they have been invisible since, and the store had every occasion
/// to remove them.
const EXPIRED_RETENTION: Duration = Duration::from_secs(3_600);

/// The approximate maximum number of files in the base.
const BASE_FILES: u64 = 256;

/// While the store is idle, the fixed allowance for dead data is divided by this.
const IDLE_SLACK_DIVISOR: u64 = 12;

/// The minimum and maximum runs in one fold. Folding more at once would leave fewer runs for the same writing, but
/// write it all sooner: much of a store is never folded at all.
const FOLD_MIN: usize = 4;
const FOLD_MAX: usize = 8;

impl Index {
    /// Does one step of compaction, if it is worthwhile and there is space. Returns whether there may be more to do.
    pub(crate) fn maintain(&self, pace: &mut Pace<'_>) -> Result<bool, IndexError> {
        self.change(|state| {
            let more = self.step(state, &mut Paced::new(pace))?;
            self.remove_obsolete(state)?;
            Ok(more)
        })
    }

    /// Whether scans can make a fold or a drain worthwhile, although nothing is written.
    pub(crate) fn has_many_runs(&self) -> bool {
        let view = self.view();
        view.runs().len() > FOLD_MAX + 1 || self.may_drain_for_scans(view.runs())
    }

    /// Whether enough lies above the base that scans may have it drained. The base then grows by half or more, so however much is
    /// scanned, a growing store is not rewritten again and again.
    fn may_drain_for_scans(&self, runs: &[Run]) -> bool {
        let Some((base, above)) = runs.split_last() else { return false };
        let above_bytes: u64 = above.iter().map(Run::bytes).sum();
        above.len() >= FOLD_MIN && above_bytes >= self.sizes.step_bytes.max(base.bytes() / 2)
    }

    pub(super) fn step(
        &self,
        state: &mut State,
        pace: &mut Paced<'_, '_>,
    ) -> Result<bool, IndexError> {
        let above = state.runs.len() - 1;
        let fresh = above - state.draining as usize;
        let free = self.disk.room().map_or(u64::MAX, |room| room.free_bytes);
        if let Some(folded) = self.runs_to_fold(&state.runs[..fresh]) {
            // A merge must not use the space that commits need; it can wait until there is more.
            if state.runs[folded.clone()].iter().map(Run::bytes).sum::<u64>() > free / 2 {
                return Ok(false);
            }
            self.fold(state, folded, pace)?;
            return Ok(true);
        }

        let step_bytes_max = self.sizes.step_bytes.min(free / 8).max(1);
        match self.next_compaction(state, free) {
            None => Ok(false),
            Some(Compaction::Gather(file)) => {
                self.gather(state, file, step_bytes_max, free / 2, pace)
            }
            Some(Compaction::Drain) => {
                if drained_bytes(state, step_bytes_max) > free / 2 {
                    return Ok(false);
                }
                if state.draining == 0 {
                    state.draining = u32::try_from(above).unwrap_or(u32::MAX);
                    self.eraser.note_drain(state);
                }
                self.drain(state, step_bytes_max, pace)?;
                self.block_cache.forget_misses();
                // The next call removes the files that are no longer read by then.
                Ok(true)
            }
        }
    }

    /// The compaction that is due, to free space or to reduce the number of runs.
    fn next_compaction(&self, state: &State, free: u64) -> Option<Compaction> {
        let above = state.runs.len() - 1;
        if state.draining > 0 || above > self.sizes.runs_max {
            return Some(Compaction::Drain);
        }
        if let Some(compaction) = self.eraser.next_compaction(state) {
            return Some(compaction);
        }

        let missed_bytes = self.block_cache.missed() * self.sizes.block_bytes as u64;
        let all_bytes: u64 = state.runs.iter().map(Run::bytes).sum();
        if missed_bytes >= all_bytes && self.may_drain_for_scans(&state.runs) {
            return Some(Compaction::Drain);
        }

        let Space { live, hidden, unused } = state.space();
        let slack = self.sizes.slack_bytes;
        let allowed = match self.idle_other_bytes.load(Ordering::Relaxed) {
            BUSY => live / 10 * 7 + slack,
            other_bytes => {
                (live / 5 * 4).saturating_sub(other_bytes).max(live / 4)
                    + slack / IDLE_SLACK_DIVISOR
            }
        };

        // Otherwise dead data fills a small disk, and then no write comes that would take it over the threshold.
        let allowed = allowed.min((free / 2).max(live / 4 + slack / IDLE_SLACK_DIVISOR));
        if hidden + unused <= allowed {
            return None;
        }
        let gather = state.most_unused().map(Compaction::Gather);
        match above > 0 && (hidden >= unused || gather.is_none()) {
            true => Some(Compaction::Drain),
            false => gather,
        }
    }

    /// Which of the newest runs to fold, if any.
    fn runs_to_fold(&self, runs: &[Run]) -> Option<Range<usize>> {
        if runs.len() <= self.sizes.runs_max.min(FOLD_MAX) {
            return None;
        }
        let sizes: Vec<u64> = runs.iter().map(Run::bytes).collect();
        let (bytes, folded) = cheapest_fold(&sizes, 4 * self.sizes.step_bytes)?;
        let read = self.block_cache.scanned() * self.sizes.block_bytes as u64;
        if runs.len() <= self.sizes.runs_max && read < bytes {
            return None;
        }
        self.block_cache.forget_scans();
        Some(folded)
    }

    /// Merges the adjacent runs `at` into one run.
    fn fold(
        &self,
        state: &mut State,
        at: Range<usize>,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        let folded: Vec<Run> = state.runs[at.clone()].to_vec();
        let tables = match disjoint_tables(&folded) {
            Some(tables) => tables,
            None => self.fold_tables(state, &folded, pace)?,
        };
        let mut runs = state.runs[..at.start].to_vec();
        if !tables.is_empty() {
            runs.push(Run { tables, from: Bytes::new() });
        }
        runs.extend_from_slice(&state.runs[at.end..]);

        let draining = state.draining;
        let checkpoint = state.checkpoint.clone();
        self.publish(state, runs, draining, checkpoint)?;
        Ok(())
    }

    fn fold_tables(
        &self,
        state: &mut State,
        folded: &[Run],
        pace: &mut Paced<'_, '_>,
    ) -> Result<Vec<Arc<Table>>, IndexError> {
        let mut tables = RunWriter::new(self, self.sizes.table_bytes);
        let mut cells = MergedCells::new(folded, Bytes::new(), END)?;
        while let Some(entry) = cells.next_cell()? {
            tables.push(state, &entry.written(), pace)?;
        }
        let old_tables = folded.iter().flat_map(|run| &run.tables);
        let hidden: u64 = old_tables.map(|table| table.info.hidden_bytes).sum();
        // The data that the folded runs hid in each other is gone now.
        let before: u64 = folded.iter().map(Run::all_bytes).sum();
        tables.add_hidden_bytes(hidden.saturating_sub(before.saturating_sub(tables.all_bytes())));
        tables.finish(state)
    }

    /// Merges the next piece of the runs being drained into the base.
    fn drain(
        &self,
        state: &mut State,
        step_bytes_max: u64,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        let draining = state.draining as usize;
        let fresh = state.runs.len() - 1 - draining;
        let (drained, base) = match state.runs[fresh..].split_last() {
            Some((base, drained)) => (drained.to_vec(), base.clone()),
            None => return Ok(()),
        };
        let from = drained.first().map(|run| run.from.clone()).unwrap_or_default();
        let done = base.tables_before(&from, Starts::Before);
        let mut step = DrainStep {
            index: self,
            tables: RunWriter::new(self, self.table_bytes(&base)),
            drained: &drained,
            rest: &base.tables[done..],
            from,
            written: 0,
            step_bytes_max,
            dead_before: state.checkpoint.committed.time.minus(EXPIRED_RETENTION),
        };
        step.run(state, pace)?;

        let DrainStep { tables, rest, from, .. } = step;
        let mut merged = base.tables[..done].to_vec();
        merged.extend(tables.finish(state)?);
        merged.extend(rest.iter().cloned());

        let mut runs = state.runs[..fresh].to_vec();
        let ended = from == END;
        if !ended {
            for run in &drained {
                let tables = run.tables.iter().filter(|table| !table.info.is_before(&from));
                let tables = tables.cloned().collect();
                // A run of which nothing is left stays, so that the count of the drained remains right.
                runs.push(Run { tables, from: from.clone() });
            }
        }
        runs.push(Run { tables: merged, from: Bytes::new() });

        let draining = if ended { 0 } else { state.draining };
        let checkpoint = state.checkpoint.clone();
        self.publish(state, runs, draining, checkpoint)?;
        Ok(())
    }

    /// Rewrites tables that refer to the value file `file`, moving their values out of it. Returns
    /// whether there was space.
    fn gather(
        &self,
        state: &mut State,
        file: u64,
        step_bytes_max: u64,
        room: u64,
        pace: &mut Paced<'_, '_>,
    ) -> Result<bool, IndexError> {
        let mut runs = state.runs.clone();
        let mut moved = RunWriter::new(self, self.sizes.table_bytes);
        let mut written = 0;
        for table in runs.iter_mut().flat_map(|run| &mut run.tables) {
            let Some(value_bytes) = table.info.refs.get(&file) else { continue };
            let bytes = table.info.bytes + value_bytes;
            match written {
                0 if bytes > room => return Ok(false),
                0 => {}
                _ if written + bytes > step_bytes_max.min(room) => break,
                _ => {}
            }
            written += bytes;
            *table = self.rewrite_without_file(state, table, file, &mut moved, pace)?;
        }
        moved.finish(state)?;

        let checkpoint = state.checkpoint.clone();
        self.publish(state, runs, 0, checkpoint)?;
        Ok(true)
    }

    /// Rewrites `table` with its values in `file` moved to `moved`.
    fn rewrite_without_file(
        &self,
        state: &mut State,
        table: &Arc<Table>,
        file: u64,
        moved: &mut RunWriter<'_>,
        pace: &mut Paced<'_, '_>,
    ) -> Result<Arc<Table>, IndexError> {
        let mut tables = RunWriter::new(self, u64::MAX);
        let alone = Run { tables: vec![table.clone()], from: Bytes::new() };
        let mut cursor = Cursor::through(&alone);
        let mut row = Vec::new();
        cursor.seek(&[])?;
        while let Some(entry) = cursor.take() {
            let mut cell = entry.written();
            if let Content::Put(payload, _) = cell.content
                && let Some(pointer) = cell.pointer(payload).filter(|pointer| pointer.file == file)
            {
                let value = decode_row(payload, &state.values)?;
                debug_assert_eq!(value.bytes.len() as u64, pointer.bytes, "all of it is there");
                let pointer = moved.push_value(state, &value.bytes, pace)?;
                row.clear();
                record::encode_separated(value.revision, value.expires_at, &pointer, &mut row);
                cell.content = Content::Put(&row, &[]);
            }
            tables.push(state, &cell, pace)?;
            cursor.step()?;
        }

        tables.add_hidden_bytes(table.info.hidden_bytes);
        let rewritten = tables.finish(state)?.pop();
        rewritten.ok_or_else(|| IndexError::Failed("a table of the index has no cells".to_owned()))
    }

    /// The target size of a base file: larger in a large base, to limit the number of files.
    fn table_bytes(&self, base: &Run) -> u64 {
        self.sizes.table_bytes.max(base.bytes() / BASE_FILES)
    }
}

/// An estimate of the most bytes that a drain step writes: it ends within one base file and the data merged with it.
fn drained_bytes(state: &State, step_bytes_max: u64) -> u64 {
    let Some((base, above)) = state.runs.split_last() else { return 0 };
    let files = u64::try_from(base.tables.len()).unwrap_or(u64::MAX).max(1);
    let largest = base.tables.iter().map(|table| table.info.bytes).max().unwrap_or(0);
    let share = above.iter().map(Run::bytes).sum::<u64>() / files;
    (step_bytes_max + largest + 2 * share).min(state.space().live + step_bytes_max / 8)
}

/// The tables of all runs in key order, if no two overlap: then they form one run without rewriting.
fn disjoint_tables(runs: &[Run]) -> Option<Vec<Arc<Table>>> {
    let mut tables: Vec<_> = runs.iter().flat_map(|run| &run.tables).cloned().collect();
    tables.sort_by(|a, b| a.info.first.cmp(&b.info.first));
    let disjoint = |pair: &[Arc<Table>]| match pair {
        [before, after] => before.info.is_before(&after.info.first),
        _ => true,
    };
    tables.windows(2).all(disjoint).then_some(tables)
}

/// Chooses the adjacent runs to fold, given their sizes: those with the fewest bytes written per eliminated run.
/// Returns the bytes to write and the runs; `None` if every choice exceeds `bytes_max`.
fn cheapest_fold(sizes: &[u64], bytes_max: u64) -> Option<(u64, Range<usize>)> {
    let mut best: Option<(u64, u64, Range<usize>)> = None;
    for start in 0..sizes.len() {
        let mut bytes = 0;
        for (count, size) in (1..=FOLD_MAX).zip(&sizes[start..]) {
            bytes += size;
            if bytes > bytes_max {
                break;
            }
            let each = bytes / (count as u64 - 1).max(1);
            if count >= FOLD_MIN && best.as_ref().is_none_or(|(least, ..)| each < *least) {
                best = Some((each, bytes, start..start + count));
            }
        }
    }
    best.map(|(_, bytes, folded)| (bytes, folded))
}

/// Where a merge within a drain ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum MergeEnd {
    /// Only at its last key: a file of the base is replaced as a whole.
    AtKey,
    /// Earlier, once the step has written enough.
    AtKeyOrEnough,
}

/// One step of a drain.
struct DrainStep<'a> {
    index: &'a Index,
    tables: RunWriter<'a>,
    /// The runs being drained, newest first.
    drained: &'a [Run],
    /// The base files that the drain has not reached yet.
    rest: &'a [Arc<Table>],
    /// Everything before this key is done.
    from: Bytes,
    written: u64,
    /// The approximate bytes that a step writes.
    step_bytes_max: u64,
    dead_before: Wall,
}

impl DrainStep<'_> {
    fn run(&mut self, state: &mut State, pace: &mut Paced<'_, '_>) -> Result<(), IndexError> {
        let end = END;
        while self.from < end && !self.is_enough() {
            match self.rest {
                [table, ..] if self.from < table.info.first => {
                    let until = table.info.first.clone();
                    self.gap(state, until, pace)?;
                }
                [table, rest @ ..] => {
                    let table = table.clone();
                    self.file(state, table, pace)?;
                    self.rest = rest;
                }
                [] => self.gap(state, end.clone(), pace)?,
            }
        }
        Ok(())
    }

    fn is_enough(&self) -> bool {
        self.written >= self.step_bytes_max
    }

    /// Drains the key range of one base file.
    fn file(
        &mut self,
        state: &mut State,
        table: Arc<Table>,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        let until = after(&table.info.last);
        let alone = self.next_drained(&self.from)?.is_none_or(|(key, ..)| key >= until);
        // Extend a small open table rather than leave it small.
        let small = 1..self.index.sizes.table_bytes / 4;
        if alone && !small.contains(&self.tables.open_bytes()) {
            self.tables.add_existing_table(table)?;
        } else {
            let mut runs = self.drained.to_vec();
            runs.push(Run { tables: vec![table], from: Bytes::new() });
            self.merge(state, &runs, &until, MergeEnd::AtKey, pace)?;
        }
        self.from = until;
        Ok(())
    }

    /// Drains a key range up to `until` in which the base has no file.
    fn gap(
        &mut self,
        state: &mut State,
        until: Bytes,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        while self.from < until && !self.is_enough() {
            let Some((key, run, table)) =
                self.next_drained(&self.from)?.filter(|(key, ..)| *key < until)
            else {
                self.from = until;
                return Ok(());
            };
            if self.is_movable(&key, run, &table, &until)? {
                self.from = after(&table.info.last);
                self.tables.add_existing_table(table)?;
                continue;
            }

            // Merge up to the next file that might be moved into the base unchanged.
            let firsts = self.drained.iter().flat_map(|run| &run.tables);
            let firsts = firsts.map(|table| &table.info.first).filter(|first| **first > key);
            let stop = firsts.min().map_or(&until, |first| first.min(&until)).clone();
            let drained = self.drained.to_vec();
            self.merge(state, &drained, &stop, MergeEnd::AtKeyOrEnough, pace)?;
        }
        Ok(())
    }

    /// Merges `runs` up to `until`.
    fn merge(
        &mut self,
        state: &mut State,
        runs: &[Run],
        until: &Bytes,
        end: MergeEnd,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        let mut rows = MergedRows::through(runs, self.from.clone(), until.clone())?;
        while let Some((key, payload)) = rows.next_row()? {
            if end == MergeEnd::AtKeyOrEnough && self.is_enough() {
                self.from = key;
                return Ok(());
            }
            if self.is_dead(&key, &payload) {
                continue;
            }
            let cell = CellRef { key: &key, content: Content::Put(&payload, &[]) };
            self.written += cell.bytes() as u64;
            self.tables.push(state, &cell, pace)?;
        }
        self.from = until.clone();
        Ok(())
    }

    fn is_dead(&self, key: &[u8], payload: &[u8]) -> bool {
        let due = match Family::Rows.has(key) {
            true => expiry_of(payload),
            false => decode_expiry(payload).ok(),
        };
        due.is_some_and(|due| due < self.dead_before)
    }

    /// The first key of the drained runs from `from` on, with the index of its run and its table.
    fn next_drained(&self, from: &[u8]) -> Result<Option<(Bytes, usize, Arc<Table>)>, ReadError> {
        let mut first: Option<(Bytes, usize, Arc<Table>)> = None;
        for (at, run) in self.drained.iter().enumerate() {
            let mut cursor = Cursor::new(run, Direction::Forward);
            cursor.seek(from)?;
            if let Some((entry, table)) = cursor.current().zip(cursor.table())
                && first.as_ref().is_none_or(|(key, ..)| entry.key < *key)
            {
                first = Some((entry.key.clone(), at, table));
            }
        }
        Ok(first)
    }

    /// Whether `table` of the drained run `run`, in which `key` is the next cell, can move into the base unchanged.
    fn is_movable(
        &self,
        key: &Bytes,
        run: usize,
        table: &Table,
        until: &Bytes,
    ) -> Result<bool, ReadError> {
        let info = &table.info;
        let large_enough = info.bytes >= self.index.sizes.table_bytes / 8;
        if info.first != *key || info.extents > 0 || info.last >= *until || !large_enough {
            return Ok(false);
        }

        for (at, other) in self.drained.iter().enumerate() {
            let mut cursor = Cursor::new(other, Direction::Forward);
            cursor.seek(&info.first)?;
            if at != run && cursor.current().is_some_and(|entry| entry.key <= info.last) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
