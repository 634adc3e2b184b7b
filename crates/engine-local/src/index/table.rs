//! A table (SSTable): one immutable file of a sorted run, and its reader.
//!
//! ```text
//!   head (32 bytes) | block .. block | map of the blocks | filter
//! ```
//!
//! The manifest has the positions and checksums of the map and the filter ([`TableInfo`]); the map has the checksums of
//! the blocks. Map and filter are loaded when first needed and cached while they are used ([`meta_cache`]); so are some
//! of the blocks ([`super::block_cache`]). Other blocks are read each time, from the operating system's page cache.
//! Every read verifies a checksum.

mod meta_cache;

pub(super) use meta_cache::MetaCache;

use super::{
    block::Block,
    block_cache::BlockCache,
    cell::{Entry, Starts},
    error,
    file::{HEAD_BYTES, checksum, head_of},
    filter,
    values::Refs,
};
use crate::planted::{self, Bug};
use arc_swap::{ArcSwapOption, Guard};
use bytes::Bytes;
use outrigger_kernel::disk::{Disk, DiskFile};
use outrigger_keyspace::ReadError;
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// The magic bytes of a table file.
pub(super) const MAGIC: [u8; 8] = *b"outr.run";

/// A table's entry in the manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TableInfo {
    /// Names the file; never used twice.
    pub(super) id: u64,
    /// The size of the file.
    pub(super) bytes: u64,
    /// The first key.
    pub(super) first: Bytes,
    /// The last key; the last cell may be an extent that reaches further.
    pub(super) last: Bytes,
    /// From the first start to the last end of extents wider than one key.
    pub(super) hull: Option<(Bytes, Bytes)>,
    /// The number of rows; `put_bytes` is their size.
    pub(super) puts: u64,
    pub(super) put_bytes: u64,
    /// The number of extents.
    pub(super) extents: u64,
    /// Roughly the bytes in older runs that its cells hide.
    pub(super) hidden_bytes: u64,
    /// The value files that the table's rows refer to.
    pub(super) refs: Refs,
    pub(super) map: Section,
    pub(super) filter: Section,
}

/// A piece of a file, and its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) at: u64,
    pub(super) bytes: u64,
    pub(super) checksum: u64,
}

impl TableInfo {
    /// The size of the table and of the separated values of its rows.
    pub(super) fn all_bytes(&self) -> u64 {
        self.bytes + self.refs.values().sum::<u64>()
    }

    /// Whether the table covers no key from `key` on.
    pub(super) fn is_before(&self, key: &[u8]) -> bool {
        self.last < key && self.hull.as_ref().is_none_or(|(_, end)| end <= key)
    }

    /// Whether an extent wider than one key may cover `key`.
    fn is_in_hull(&self, key: &[u8]) -> bool {
        self.hull.as_ref().is_some_and(|(start, end)| &start[..] <= key && key < &end[..])
    }
}

/// The name of the file of table `id`.
pub(super) fn file_name(id: u64) -> String {
    format!("{FILE_PREFIX}{id:020}")
}

/// The prefix of table file names.
pub(super) const FILE_PREFIX: &str = "run-";

#[derive(Debug)]
pub(super) struct Table {
    pub(super) info: TableInfo,
    disk: Arc<dyn Disk>,
    block_cache: Arc<BlockCache>,
    meta_cache: Arc<MetaCache>,
    meta: ArcSwapOption<TableMeta>,
    /// When the table was last used, in ticks of the [`MetaCache`].
    used: AtomicU64,
}

/// A table's block map and filter, which must be in memory to read from it.
#[derive(Debug)]
pub(super) struct TableMeta {
    file: Arc<dyn DiskFile>,
    map: Bytes,
    /// The offset of each block's entry in the map.
    entry_offsets: Vec<u32>,
    filter: Bytes,
}

/// Several blocks of a table that were read at once and are not verified yet.
#[derive(Debug)]
pub(super) struct ReadAhead {
    table: u64,
    at: u64,
    bytes: Bytes,
}

impl ReadAhead {
    /// The bytes of a block, if this buffer contains it.
    fn get(&self, table: u64, section: Section) -> Option<Bytes> {
        let begin = usize::try_from(section.at.checked_sub(self.at)?).ok()?;
        let end = begin.checked_add(usize::try_from(section.bytes).ok()?)?;
        (table == self.table && end <= self.bytes.len()).then(|| self.bytes.slice(begin..end))
    }
}

/// The size of a map entry without its key.
const ENTRY_HEAD_BYTES: usize = 22;

/// Decodes the first entry of `map`: the block's section, its first key, and the rest of the map.
fn entry(map: &[u8]) -> Option<(Section, &[u8], &[u8])> {
    let (key_bytes, rest) = map.split_first_chunk()?;
    let (at, rest) = rest.split_first_chunk()?;
    let (bytes, rest) = rest.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    let (key, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*key_bytes)))?;
    let section = Section {
        at: u64::from_le_bytes(*at),
        bytes: u64::from(u32::from_le_bytes(*bytes)),
        checksum: u64::from_le_bytes(*checksum),
    };
    Some((section, key, rest))
}

impl TableMeta {
    fn bytes(&self) -> usize {
        self.map.len() + self.entry_offsets.len() * size_of::<u32>() + self.filter.len() + 512
    }

    pub(super) fn blocks(&self) -> usize {
        self.entry_offsets.len()
    }

    /// Whether a key with this hash may be in the table.
    pub(super) fn may_hold(&self, hash: u64) -> bool {
        filter::may_hold(&self.filter, hash)
    }

    /// The section and first key of the block `index`.
    fn block_entry(&self, index: usize) -> Option<(Section, &[u8])> {
        let begin = *self.entry_offsets.get(index)? as usize;
        entry(self.map.get(begin..)?).map(|(section, key, _)| (section, key))
    }

    /// The block in which the last cell that starts before `key` lies, or at it if `starts` says so; the first block when there
    /// is no such cell.
    pub(super) fn block_before(&self, key: &[u8], starts: Starts) -> usize {
        let mut low = 0;
        let mut high = self.entry_offsets.len();
        while low < high {
            let middle = low.midpoint(high);
            let first = self.block_entry(middle).map_or(&[][..], |(_, first)| first);
            if starts.holds(first, key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low.saturating_sub(1)
    }
}

impl Table {
    pub(super) fn new(
        info: TableInfo,
        disk: Arc<dyn Disk>,
        block_cache: Arc<BlockCache>,
        meta_cache: Arc<MetaCache>,
    ) -> Arc<Self> {
        let meta = ArcSwapOption::empty();
        let used = AtomicU64::new(0);
        Arc::new(Self { info, disk, block_cache, meta_cache, meta, used })
    }

    pub(super) fn file_name(&self) -> String {
        file_name(self.info.id)
    }

    /// When the table was last used, in ticks of the [`MetaCache`].
    fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// Evicts the block map and filter; they are loaded again when needed.
    fn forget(&self) {
        self.meta.store(None);
    }

    /// Whether the block map and filter are in memory.
    #[cfg(test)]
    pub(super) fn is_loaded(&self) -> bool {
        self.meta.load().is_some()
    }

    pub(super) fn meta(self: &Arc<Self>) -> Result<Arc<TableMeta>, ReadError> {
        self.used.store(self.meta_cache.tick(), Ordering::Relaxed);
        if let Some(meta) = self.meta.load_full() {
            return Ok(meta);
        }
        let meta = Arc::new(self.read_meta()?);
        self.meta.store(Some(meta.clone()));
        self.meta_cache.put(self, meta.bytes());
        Ok(meta)
    }

    /// The same for a reader that passes through once. It leaves the cache as it is.
    pub(super) fn meta_uncached(&self) -> Result<Arc<TableMeta>, ReadError> {
        self.meta.load_full().map_or_else(|| self.read_meta().map(Arc::new), Ok)
    }

    fn read_meta(&self) -> Result<TableMeta, ReadError> {
        let file = self.disk.open(&self.file_name()).map_err(|error| self.unreadable(&error))?;
        let mut head = [0; HEAD_BYTES];
        file.read_at(&mut head, 0).map_err(|error| self.unreadable(&error))?;
        if head != head_of(MAGIC, self.info.id) {
            return Err(self.damaged(0));
        }

        let map = self.section(&*file, self.info.map)?;
        let filter = self.section(&*file, self.info.filter)?;
        if filter.is_empty() || filter.len() % filter::LINE_BYTES != 0 {
            return Err(self.damaged(self.info.filter.at));
        }
        let entry_offsets = entry_offsets(&map).ok_or_else(|| self.damaged(self.info.map.at))?;
        Ok(TableMeta { file, map, entry_offsets, filter })
    }

    /// The block `index`.
    pub(super) fn block(&self, meta: &TableMeta, index: usize) -> Result<Block, ReadError> {
        self.cached_block(meta, index).map_or_else(|| self.read_block(meta, index), Ok)
    }

    /// The block `index`, if the cache has it.
    pub(super) fn cached_block(&self, meta: &TableMeta, index: usize) -> Option<Block> {
        let (section, _) = meta.block_entry(index)?;
        self.block_cache.block(self.info.id, section.at)
    }

    /// Reads the block `index` from the file, and offers it to the cache.
    pub(super) fn read_block(&self, meta: &TableMeta, index: usize) -> Result<Block, ReadError> {
        let (section, _) = meta.block_entry(index).ok_or_else(|| self.damaged(self.info.map.at))?;
        let block = Block::new(self.section(&*meta.file, section)?)?;
        self.block_cache.keep(self.info.id, section.at, &block);
        Ok(block)
    }

    /// The block `index` from the buffer `read_ahead`. On a miss, refills the buffer with as many blocks as fit in
    /// `bytes`.
    pub(super) fn block_ahead(
        &self,
        meta: &TableMeta,
        index: usize,
        bytes: usize,
        read_ahead: &mut Option<ReadAhead>,
    ) -> Result<Block, ReadError> {
        let (section, _) = meta.block_entry(index).ok_or_else(|| self.damaged(self.info.map.at))?;
        if let Some(block) =
            read_ahead.as_ref().and_then(|read_ahead| read_ahead.get(self.info.id, section))
        {
            self.check(&block, section)?;
            return Block::new(block);
        }

        let end = section.at.saturating_add(bytes as u64);
        let next = (index + 1..meta.blocks()).map_while(|index| meta.block_entry(index));
        let fits = |(next, _): &(Section, &[u8])| next.at.saturating_add(next.bytes) <= end;
        let whole = next.take_while(fits).last().map_or(section, |(last, _)| Section {
            bytes: (last.at + last.bytes).saturating_sub(section.at),
            ..section
        });
        let read = ReadAhead {
            table: self.info.id,
            at: section.at,
            bytes: self.read(&*meta.file, whole)?,
        };
        let block = read.get(self.info.id, section).ok_or_else(|| self.damaged(section.at))?;
        *read_ahead = Some(read);
        self.check(&block, section)?;
        Block::new(block)
    }

    fn section(&self, file: &dyn DiskFile, section: Section) -> Result<Bytes, ReadError> {
        let bytes = self.read(file, section)?;
        self.check(&bytes, section)?;
        Ok(bytes)
    }

    fn read(&self, file: &dyn DiskFile, section: Section) -> Result<Bytes, ReadError> {
        // A section must lie within the file: a damaged length must not cause a huge allocation.
        let end = section.at.checked_add(section.bytes).filter(|end| *end <= self.info.bytes);
        let length = end.and_then(|_| usize::try_from(section.bytes).ok());
        let mut bytes = vec![0; length.ok_or_else(|| self.damaged(section.at))?];
        file.read_at(&mut bytes, section.at).map_err(|error| self.unreadable(&error))?;
        Ok(bytes.into())
    }

    fn check(&self, bytes: &[u8], section: Section) -> Result<(), ReadError> {
        let is_valid = checksum(bytes, self.info.id, section.at) == section.checksum;
        if is_valid || planted::is(Bug::SkipBlockChecksum) {
            return Ok(());
        }
        Err(self.damaged(section.at))
    }

    /// The filter, if it is in memory and can exclude `key`. Unlike [`Table::meta`] it writes to no memory that readers share.
    pub(super) fn filter_for(&self, key: &[u8]) -> Option<Guard<Option<Arc<TableMeta>>>> {
        let now = self.meta_cache.now();
        if self.used() != now {
            self.used.store(now, Ordering::Relaxed);
        }
        (!self.info.is_in_hull(key)).then(|| self.meta.load())
    }

    /// The table's entry that covers `key`, whose filter hash is `hash`.
    pub(super) fn get(self: &Arc<Self>, key: &[u8], hash: u64) -> Result<Option<Entry>, ReadError> {
        let meta = self.meta()?;
        if !self.info.is_in_hull(key) && !meta.may_hold(hash) {
            return Ok(None);
        }
        let block = self.block(&meta, meta.block_before(key, Starts::AtOrBefore))?;
        let Some(index) = block.before(key, Starts::AtOrBefore)?.checked_sub(1) else {
            return Ok(None);
        };
        let entry = block.entry(index)?;
        Ok(entry.reaches(key).then_some(entry))
    }

    /// Roughly how many bytes lie between two keys, separated values included.
    pub(super) fn bytes_between(
        self: &Arc<Self>,
        start: &[u8],
        end: &[u8],
    ) -> Result<u64, ReadError> {
        if start <= &self.info.first[..] && end > &self.info.last[..] {
            return Ok(self.info.all_bytes());
        }
        if start > &self.info.last[..] || end <= &self.info.first[..] {
            return Ok(0);
        }
        let meta = self.meta()?;
        let block_entry = |key| meta.block_entry(meta.block_before(key, Starts::Before));
        let at = |key| block_entry(key).map_or(0, |(section, _)| section.at);
        let bytes = at(end).saturating_sub(at(start));
        Ok(bytes.saturating_mul(self.info.all_bytes().div_ceil(self.info.bytes.max(1))))
    }

    fn damaged(&self, at: u64) -> ReadError {
        error::damaged(&self.file_name(), at)
    }

    fn unreadable(&self, error: &io::Error) -> ReadError {
        error::unreadable(&self.file_name(), error)
    }
}

/// Adds a block to a map: the length of its first key (2 bytes), where it lies (8), its length (4), its checksum (8), the
/// key.
pub(super) fn add_to_map(map: &mut Vec<u8>, first: &[u8], section: Section) {
    map.extend_from_slice(&u16::try_from(first.len()).unwrap_or(u16::MAX).to_le_bytes());
    map.extend_from_slice(&section.at.to_le_bytes());
    map.extend_from_slice(&u32::try_from(section.bytes).unwrap_or(u32::MAX).to_le_bytes());
    map.extend_from_slice(&section.checksum.to_le_bytes());
    map.extend_from_slice(first);
}

/// The offsets of a map's entries; `None` if the map is malformed.
fn entry_offsets(map: &[u8]) -> Option<Vec<u32>> {
    let mut entry_offsets = Vec::with_capacity(map.len() / (2 * ENTRY_HEAD_BYTES));
    let mut rest = map;
    while !rest.is_empty() {
        entry_offsets.push(u32::try_from(map.len() - rest.len()).ok()?);
        (_, _, rest) = entry(rest)?;
    }
    entry_offsets.shrink_to_fit();
    (!entry_offsets.is_empty()).then_some(entry_offsets)
}
