//! A sorted run and its cursor: ordered cells in one or more non-overlapping tables. A newer run's entry for a key hides
//! those of older runs.
//!
//! A run may begin at a key (`from`): its entries before that key have been merged into an older run and are ignored.
//! That is how a large merge proceeds in steps ([`super::merge`]).

use super::{
    block::Block,
    cell::{Entry, Item, Starts},
    filter,
    manifest::RunInfo,
    table::{ReadAhead, Table, TableMeta},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, ReadError};
use std::sync::Arc;

/// A cursor that has read this many blocks bypasses the cache, which a backup would otherwise fill with blocks and block maps that nobody reads again.
const CACHED_BLOCKS_MAX: usize = 256;

#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    /// Ordered by key.
    pub(super) tables: Vec<Arc<Table>>,
    /// Cells before this key are ignored; an extent that crosses it begins there.
    pub(super) from: Bytes,
}

impl Run {
    /// The run's entry in the manifest.
    pub(super) fn info(&self) -> RunInfo {
        let tables = self.tables.iter().map(|table| table.info.clone()).collect();
        RunInfo { from: self.from.clone(), tables }
    }

    /// The total size of the run's tables.
    pub(super) fn bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.info.bytes).sum()
    }

    /// The total size of the run's tables and their separated values.
    pub(super) fn all_bytes(&self) -> u64 {
        self.tables.iter().map(|table| table.info.all_bytes()).sum()
    }

    /// The table that may cover `key`.
    fn table_of(&self, key: &[u8]) -> Option<&Arc<Table>> {
        let table = self.tables.get(self.tables_before(key, Starts::AtOrBefore).checked_sub(1)?)?;
        (key >= &self.from[..] && !table.info.is_before(key)).then_some(table)
    }

    /// How many tables begin before `key`, or at it if `starts` says so.
    pub(super) fn tables_before(&self, key: &[u8], starts: Starts) -> usize {
        self.tables.partition_point(|table| starts.holds(&table.info.first, key))
    }

    /// Roughly how many bytes lie between two keys.
    pub(super) fn bytes_between(&self, start: &[u8], end: &[u8]) -> Result<u64, ReadError> {
        let start = start.max(&self.from);
        let mut bytes = 0;
        for table in &self.tables {
            bytes += table.bytes_between(start, end)?;
        }
        Ok(bytes)
    }
}

/// How many filters a lookup probes at once, so that it waits for memory once for all of them. `arc_swap` lends a thread
/// eight pointers without counting references.
const PROBED_TOGETHER: usize = 6;

/// The entry that covers `key` in the first of `runs` that has one.
pub(super) fn newest(runs: &[Run], key: &[u8]) -> Result<Option<Entry>, ReadError> {
    let hash = filter::hash(key);
    let mut tables = runs.iter().filter_map(|run| run.table_of(key)).peekable();
    while tables.peek().is_some() {
        let probed: [_; PROBED_TOGETHER] = std::array::from_fn(|_| tables.next());
        let filters = probed.map(|table| table?.filter_for(key));
        let excluded = filters.each_ref().map(|filter| {
            filter.as_deref().and_then(Option::as_ref).is_some_and(|meta| !meta.may_hold(hash))
        });
        drop(filters);
        for (table, _) in probed.iter().flatten().zip(excluded).filter(|(_, excluded)| !excluded) {
            if let Some(entry) = table.get(key, hash)? {
                return Ok(Some(entry));
            }
        }
    }
    Ok(None)
}

/// A position in a run, moving in one direction. It holds the current cell.
#[derive(Debug)]
pub(super) struct Cursor<'a> {
    run: &'a Run,
    direction: Direction,
    table: usize,
    meta: Option<Arc<TableMeta>>,
    block_at: usize,
    block: Option<Block>,
    entry_at: usize,
    current: Option<Entry>,
    /// The approximate read-ahead size; 0 reads one block at a time.
    ahead_bytes: usize,
    blocks_loaded: usize,
    has_missed_cache: bool,
    read_ahead: Option<ReadAhead>,
}

/// The read-ahead size of a cursor that reads to the end.
const AHEAD_BYTES: usize = 64 << 10;

impl<'a> Cursor<'a> {
    /// A cursor that is not positioned yet.
    pub(super) fn new(run: &'a Run, direction: Direction) -> Self {
        Self {
            run,
            direction,
            table: 0,
            meta: None,
            block_at: 0,
            block: None,
            entry_at: 0,
            current: None,
            ahead_bytes: 0,
            blocks_loaded: 0,
            has_missed_cache: false,
            read_ahead: None,
        }
    }

    /// A forward cursor with read-ahead, for reading to the end.
    pub(super) fn through(run: &'a Run) -> Self {
        Self { ahead_bytes: AHEAD_BYTES, ..Self::new(run, Direction::Forward) }
    }

    /// The current cell; `None` past the last cell.
    pub(super) fn current(&self) -> Option<&Entry> {
        self.current.as_ref()
    }

    /// Takes the current cell; the cursor must be moved next.
    pub(super) fn take(&mut self) -> Option<Entry> {
        self.current.take()
    }

    /// Whether it has looked for a block that the cache did not have.
    pub(super) fn has_missed_cache(&self) -> bool {
        self.has_missed_cache
    }

    /// The current table.
    pub(super) fn table(&self) -> Option<Arc<Table>> {
        self.run.tables.get(self.table).cloned()
    }

    /// Moves to the first cell that covers a key from `key` on. An extent that begins earlier is clipped.
    pub(super) fn seek(&mut self, key: &[u8]) -> Result<(), ReadError> {
        let key = key.max(&self.run.from);
        self.find(key, Starts::AtOrBefore)?;
        let Some(entry) = self.entry()? else {
            self.current = None;
            return Ok(());
        };
        if &entry.key[..] >= key {
            self.current = Some(entry);
        } else if entry.reaches(key) {
            self.current = Some(Entry { key: Bytes::copy_from_slice(key), item: entry.item });
        } else {
            self.current = None;
            self.step_forward()?;
        }
        Ok(())
    }

    /// Moves to the last cell that covers a key before `end`. An extent that reaches further is clipped.
    pub(super) fn seek_back(&mut self, end: &[u8]) -> Result<(), ReadError> {
        self.find(end, Starts::Before)?;
        let entry = self.entry()?.filter(|entry| &entry.key[..] < end);
        self.current = entry.map(|entry| match entry.item {
            Item::Deleted(extent_end) if &extent_end[..] > end => {
                Entry { key: entry.key, item: Item::Deleted(Bytes::copy_from_slice(end)) }
            }
            item => Entry { key: entry.key, item },
        });
        self.clip_to_from();
        Ok(())
    }

    /// Moves to the next cell in its direction.
    pub(super) fn step(&mut self) -> Result<(), ReadError> {
        match self.direction {
            Direction::Forward => self.step_forward(),
            Direction::Backward => self.step_back(),
        }
    }

    fn step_forward(&mut self) -> Result<(), ReadError> {
        self.current = None;
        self.entry_at += 1;
        loop {
            let at = self.entry_at;
            let Some(block) = self.load()? else { return Ok(()) };
            if at < block.count() {
                self.current = Some(block.entry(at)?);
                return Ok(());
            }

            self.block = None;
            self.block_at += 1;
            self.entry_at = 0;
            if self.meta.as_ref().is_none_or(|meta| self.block_at >= meta.blocks()) {
                self.meta = None;
                self.table += 1;
                self.block_at = 0;
            }
        }
    }

    fn step_back(&mut self) -> Result<(), ReadError> {
        self.current = None;
        if self.entry_at > 0 {
            self.entry_at -= 1;
        } else {
            self.block = None;
            if self.block_at > 0 {
                self.block_at -= 1;
            } else {
                let Some(table) = self.table.checked_sub(1) else {
                    // Past the first cell: nothing is loaded any more.
                    self.table = self.run.tables.len();
                    self.meta = None;
                    return Ok(());
                };
                self.table = table;
                self.meta = None;
                // `load` lowers this to the table's last block.
                self.block_at = usize::MAX;
            }
            let Some(block) = self.load()? else { return Ok(()) };
            self.entry_at = block.count() - 1;
        }

        self.current = self.entry()?;
        self.clip_to_from();
        Ok(())
    }

    /// Clips the current cell to the run's `from`.
    fn clip_to_from(&mut self) {
        let from = &self.run.from;
        if let Some(entry) = self.current.take_if(|entry| entry.key < *from)
            && entry.reaches(from)
        {
            self.current = Some(Entry { key: from.clone(), item: entry.item });
        }
    }

    /// Moves to the last cell that starts before `key`, or at it if `starts` says so; to the first cell if there is none.
    fn find(&mut self, key: &[u8], starts: Starts) -> Result<(), ReadError> {
        let table = self.run.tables_before(key, starts).saturating_sub(1);
        if table != self.table {
            self.table = table;
            self.meta = None;
            self.block = None;
        }

        let Some(meta) = self.meta()? else { return Ok(()) };
        let block_at = meta.block_before(key, starts);
        if block_at != self.block_at {
            self.block_at = block_at;
            self.block = None;
        }
        let Some(block) = self.load()? else { return Ok(()) };
        self.entry_at = block.before(key, starts)?.saturating_sub(1);
        Ok(())
    }

    fn entry(&mut self) -> Result<Option<Entry>, ReadError> {
        let at = self.entry_at;
        self.load()?.map(|block| block.entry(at)).transpose()
    }

    fn meta(&mut self) -> Result<Option<Arc<TableMeta>>, ReadError> {
        if self.meta.is_none() {
            let Some(table) = self.run.tables.get(self.table) else { return Ok(None) };
            self.meta = Some(if self.blocks_loaded <= CACHED_BLOCKS_MAX {
                table.meta()?
            } else {
                table.meta_uncached()?
            });
        }
        Ok(self.meta.clone())
    }

    /// Loads the current block; `None` past the last table.
    fn load(&mut self) -> Result<Option<&Block>, ReadError> {
        if self.block.is_none() {
            let Some(meta) = self.meta()? else { return Ok(None) };
            let Some(table) = self.run.tables.get(self.table) else { return Ok(None) };
            self.block_at = self.block_at.min(meta.blocks().saturating_sub(1));
            self.blocks_loaded += 1;
            self.block = Some(match self.ahead_bytes {
                0 if self.blocks_loaded <= CACHED_BLOCKS_MAX => {
                    if let Some(block) = table.cached_block(&meta, self.block_at) {
                        block
                    } else {
                        self.has_missed_cache = true;
                        table.read_block(&meta, self.block_at)?
                    }
                }
                bytes => table.block_ahead(&meta, self.block_at, bytes, &mut self.read_ahead)?,
            });
        }
        Ok(self.block.as_ref())
    }
}
