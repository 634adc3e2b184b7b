//! Data block of a table: a few adjacent cells, read and checksummed as a unit.
//!
//! ```text
//!   cell .. cell | where each cell begins (4 bytes each) | how many (4 bytes)
//!   cell: kind (1) | key length (2) | payload length (4) | key | payload       integers little-endian
//! ```
//!
//! A block carries no checksum of its own: the table's block map has it, and the manifest has that of the map. So a
//! block that was lost, misplaced or left over from another file is detected like a flipped bit.

use super::cell::{CellRef, Content, Entry, Item, Starts, after, is_point};
use bytes::Bytes;
use outrigger_keyspace::ReadError;

const KIND_PUT: u8 = 1;
const KIND_DELETED: u8 = 2;
const KIND_DELETED_KEY: u8 = 3;
const CELL_HEAD_BYTES: usize = 7;

/// Builds a block at the end of its file's write buffer.
#[derive(Debug, Default)]
pub(super) struct BlockBuilder {
    /// The total size of the cells.
    bytes: usize,
    offsets: Vec<u32>,
    first: Vec<u8>,
}

impl BlockBuilder {
    /// Appends a cell to `to`. Cells must be pushed in key order.
    pub(super) fn push(&mut self, cell: &CellRef<'_>, to: &mut Vec<u8>) {
        if self.offsets.is_empty() {
            self.first.clear();
            self.first.extend_from_slice(cell.key);
        }
        self.offsets.push(u32::try_from(self.bytes).unwrap_or(u32::MAX));

        let (kind, payload): (u8, [&[u8]; 2]) = match cell.content {
            Content::Put(head, rest) => (KIND_PUT, [head, rest]),
            Content::Deleted(end) if is_point(cell.key, end) => (KIND_DELETED_KEY, [&[], &[]]),
            Content::Deleted(end) => (KIND_DELETED, [end, &[]]),
        };
        let payload_bytes = payload[0].len() + payload[1].len();
        let mut head = [0; CELL_HEAD_BYTES];
        head[0] = kind;

        let key_bytes = u16::try_from(cell.key.len()).unwrap_or(u16::MAX);
        head[1..3].copy_from_slice(&key_bytes.to_le_bytes());
        let length = u32::try_from(payload_bytes).unwrap_or(u32::MAX);
        head[3..].copy_from_slice(&length.to_le_bytes());
        for part in [&head, cell.key, payload[0], payload[1]] {
            to.extend_from_slice(part);
        }
        self.bytes += CELL_HEAD_BYTES + cell.key.len() + payload_bytes;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    /// The size of the block so far.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.offsets.len() * 4
    }

    /// The first key of the block.
    pub(super) fn first(&self) -> &[u8] {
        &self.first
    }

    /// Ends the block in `to`, returns its length, and begins the next block.
    pub(super) fn finish(&mut self, to: &mut Vec<u8>) -> usize {
        for begin in &self.offsets {
            to.extend_from_slice(&begin.to_le_bytes());
        }
        let count = u32::try_from(self.offsets.len()).unwrap_or(u32::MAX);
        to.extend_from_slice(&count.to_le_bytes());
        let bytes = self.bytes() + 4;
        self.bytes = 0;
        self.offsets.clear();
        bytes
    }
}

/// A block that was read and whose checksum was verified.
#[derive(Clone, Debug)]
pub(super) struct Block {
    bytes: Bytes,
    /// The offset at which the cells end.
    cells_end: usize,
    count: usize,
}

impl Block {
    pub(super) fn new(bytes: Bytes) -> Result<Self, ReadError> {
        let (rest, count) = bytes.split_last_chunk().ok_or_else(malformed)?;
        let count = u32::from_le_bytes(*count) as usize;
        let cells_end = rest.len().checked_sub(count.saturating_mul(4)).ok_or_else(malformed)?;
        if count == 0 {
            return Err(malformed());
        }
        Ok(Self { bytes, cells_end, count })
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    /// The size of the block.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    fn begin(&self, index: usize) -> Option<usize> {
        let at = self.cells_end + index * 4;
        Some(u32::from_le_bytes(self.bytes.get(at..at + 4)?.try_into().ok()?) as usize)
    }

    /// The kind of a cell, and the offsets of its key, its payload and its end.
    fn parts(&self, index: usize) -> Option<(u8, usize, usize, usize)> {
        let begin = self.begin(index)?;
        let head = self.bytes.get(begin..begin + CELL_HEAD_BYTES)?;
        let key = begin + CELL_HEAD_BYTES;
        let payload = key + usize::from(u16::from_le_bytes(head[1..3].try_into().ok()?));
        let end = payload + u32::from_le_bytes(head[3..7].try_into().ok()?) as usize;
        (end <= self.cells_end).then_some((head[0], key, payload, end))
    }

    /// The key of the cell `index`.
    pub(super) fn key(&self, index: usize) -> Result<&[u8], ReadError> {
        let (_, key, payload, _) = self.parts(index).ok_or_else(malformed)?;
        self.bytes.get(key..payload).ok_or_else(malformed)
    }

    /// The cell `index`; it shares the block's memory.
    pub(super) fn entry(&self, index: usize) -> Result<Entry, ReadError> {
        let (kind, key, payload, end) = self.parts(index).ok_or_else(malformed)?;
        let key = self.bytes.slice(key..payload);
        let item = match kind {
            KIND_PUT => Item::Put(self.bytes.slice(payload..end)),
            KIND_DELETED => Item::Deleted(self.bytes.slice(payload..end)),
            KIND_DELETED_KEY => Item::Deleted(after(&key)),
            _ => return Err(malformed()),
        };
        Ok(Entry { key, item })
    }

    /// How many cells start before `key`, or at it if `starts` says so.
    pub(super) fn before(&self, key: &[u8], starts: Starts) -> Result<usize, ReadError> {
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = low.midpoint(high);
            if starts.holds(self.key(middle)?, key) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        Ok(low)
    }
}

fn malformed() -> ReadError {
    ReadError::Damaged("a block of the index is malformed".into())
}
