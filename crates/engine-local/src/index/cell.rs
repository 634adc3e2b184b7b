//! Cells, the entries of a sorted run: a row, or an extent of deleted keys (a range tombstone).
//!
//! Two families of keys share every run. A leading byte distinguishes them, so that the rows of each are adjacent:
//!
//! | first byte | then | payload                                                                  |
//! |------------|------|--------------------------------------------------------------------------|
//! | `00`       | key  | when the key expires (8 bytes, little-endian)                            |
//! | `01`       | key  | the value, as everywhere ([`crate::record`])                             |
//!
//! The first family exists so that startup need not read all rows to find the expiries. It is ordered by key, not by
//! time, so that a key that is put repeatedly has one entry, not many. An entry may be stale if its key was put again
//! without an expiry.
//!
//! The invariants are those of a layer in memory: cells are ordered by where they start, extents never overlap, and no
//! cell starts inside another's extent.

use super::values::{self, Values};
use crate::record::{self, ValuePointer};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyRange, ReadError, Value, limits::KEY_BYTES_MAX};
use std::sync::Arc;

/// A family of keys; the discriminant is their first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    /// When keys expire.
    Expiries = 0,
    Rows = 1,
}

/// Past every key of every family.
pub(super) const END: Bytes = Bytes::from_static(&[Family::Rows as u8 + 1]);

/// A cell with its start key; keys include the byte of their family.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) key: Bytes,
    pub(super) item: Item,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Item {
    /// The key has this payload.
    Put(Bytes),
    /// Every key from the entry's key up to this end (excluded) is absent.
    Deleted(Bytes),
}

/// A borrowed cell that is about to be written.
#[derive(Clone, Copy, Debug)]
pub(super) struct CellRef<'a> {
    pub(super) key: &'a [u8],
    pub(super) content: Content<'a>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Content<'a> {
    /// The key has this payload, which is in two pieces.
    Put(&'a [u8], &'a [u8]),
    /// As [`Item::Deleted`].
    Deleted(&'a [u8]),
}

impl CellRef<'_> {
    /// The value pointer in the row head `head`, if the value is separated.
    pub(super) fn pointer(&self, head: &[u8]) -> Option<ValuePointer> {
        if Family::Rows.has(self.key) { record::pointer_of(head) } else { None }
    }

    /// The cell's approximate size in a run.
    pub(super) fn bytes(&self) -> usize {
        let more = match self.content {
            Content::Put(head, rest) => head.len() + rest.len(),
            Content::Deleted(end) if is_point(self.key, end) => 0,
            Content::Deleted(end) => end.len(),
        };
        self.key.len() + more
    }
}

impl Entry {
    /// The entry as a borrowed cell, for writing.
    pub(super) fn written(&self) -> CellRef<'_> {
        let content = match &self.item {
            Item::Put(payload) => Content::Put(payload, &[]),
            Item::Deleted(end) => Content::Deleted(end),
        };
        CellRef { key: &self.key, content }
    }

    /// Whether the entry covers `key`, which must not be before the entry's key.
    pub(super) fn reaches(&self, key: &[u8]) -> bool {
        match &self.item {
            Item::Put(_) => self.key == key,
            Item::Deleted(end) => key < &end[..],
        }
    }

    /// The entry's approximate size in a run.
    pub(super) fn bytes(&self) -> usize {
        self.written().bytes()
    }
}

/// Where a cell, block or table must start, relative to the key of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Starts {
    Before,
    AtOrBefore,
}

impl Starts {
    /// Whether that is true of something that starts at `start`.
    pub(super) fn holds(self, start: &[u8], key: &[u8]) -> bool {
        match self {
            Self::Before => start < key,
            Self::AtOrBefore => start <= key,
        }
    }
}

/// Whether the extent from `start` to `end` covers exactly one key.
pub(super) fn is_point(start: &[u8], end: &[u8]) -> bool {
    end.len() == start.len() + 1 && end[start.len()] == 0 && end.starts_with(start)
}

/// The key right after `key`: nothing sorts between them.
pub(super) fn after(key: &[u8]) -> Bytes {
    let mut after = Vec::with_capacity(key.len() + 1);
    after.extend_from_slice(key);
    after.push(0);
    after.into()
}

/// Truncates a range bound. No key is longer than [`KEY_BYTES_MAX`], so the truncated bound selects the same keys.
pub(super) fn cut(bound: &[u8]) -> &[u8] {
    bound.get(..=KEY_BYTES_MAX).unwrap_or(bound)
}

impl Family {
    /// A key with its family.
    pub(super) fn key(self, key: &[u8]) -> Bytes {
        let mut whole = Vec::with_capacity(key.len() + 1);
        whole.push(self as u8);
        whole.extend_from_slice(key);
        whole.into()
    }

    /// The end of an extent; no end means to the end of the map.
    pub(super) fn end(self, end: Option<&[u8]>) -> Bytes {
        end.map_or_else(|| Bytes::copy_from_slice(&[self as u8 + 1]), |end| self.key(end))
    }

    /// The bounds of `range` within this family.
    pub(super) fn range(self, range: &KeyRange) -> (Bytes, Bytes) {
        (self.key(&range.start), self.end(range.end.as_deref()))
    }

    /// Whether a file that begins with `first` may hold keys of this family.
    pub(super) fn reaches(self, first: &[u8]) -> bool {
        first.first().is_some_and(|family| *family <= self as u8)
    }

    /// Whether `key`, with its family byte, belongs to this family.
    pub(super) fn has(self, key: &[u8]) -> bool {
        key.first() == Some(&(self as u8))
    }
}

/// Encodes the expiry time `due` as the payload of an expiry entry.
pub(super) fn encode_expiry(due: Wall) -> [u8; 8] {
    due.0.to_le_bytes()
}

/// Decodes the payload of an expiry entry.
pub(super) fn decode_expiry(payload: &[u8]) -> Result<Wall, ReadError> {
    let due = payload.try_into().map_err(|_| malformed("an expiry"))?;
    Ok(Wall(u64::from_le_bytes(due)))
}

fn malformed(what: &str) -> ReadError {
    ReadError::Damaged(format!("{what} in the index is malformed"))
}

/// Decodes a row's value. The bytes are copied, so that a long-lived value does not keep a whole block alive; a
/// separated value is read from one of `files`.
pub(super) fn decode_row(payload: &[u8], files: &[Arc<Values>]) -> Result<Value, ReadError> {
    match record::decode_stored(payload).map_err(|_| malformed("a row"))? {
        (value, None) => Ok(value),
        (value, Some(pointer)) => Ok(Value { bytes: values::get(files, &pointer)?, ..value }),
    }
}

/// When the row with `payload` expires, if it does.
pub(super) fn decode_row_expiry(payload: &[u8]) -> Result<Option<Wall>, ReadError> {
    let (head, _) = record::decode_head(payload).map_err(|_| malformed("a row"))?;
    Ok(head.expires_at)
}

/// Like `decode_row_expiry`, for callers that ignore corruption.
pub(super) fn expiry_of(payload: &[u8]) -> Option<Wall> {
    decode_row_expiry(payload).ok().flatten()
}
