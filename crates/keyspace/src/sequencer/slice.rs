//! A slice of the conflict [`super::window::Window`]: consecutive writes in commit order.
//!
//! Keys are stored contiguously in one buffer, so that adding a key costs one copy and a linear scan is fast.
//! A key that mostly agrees with the last key stored whole, its *anchor*, is stored without their common prefix. The keys
//! of a bulk write differ only in their last bytes.

use crate::KeyRange;
use bytes::Bytes;
use std::{cmp::Ordering, ops::Range};

/// A slice that reaches either limit is full; it may exceed the byte limit by one key or range bound. The entry limit
/// is low in tests, so that they have many slices.
const ENTRIES_MAX: usize = if cfg!(test) { 8 } else { 4_096 };
const BYTES_MAX: usize = 1024 * 1024;
/// A full slice is sorted after this many linear scans: by then scanning has cost as much as sorting will.
const WALKS_MAX: u32 = 16;
const WORD_BYTES: usize = size_of::<u64>();

#[derive(Debug, Default)]
pub(super) struct Slice {
    bytes: Vec<u8>,
    keys: Vec<Key>,
    clears: Vec<(u64, KeyRange)>,
    /// Where the last key that is stored whole lies in `bytes`.
    anchor_bytes: Range<usize>,
    /// Its index in `keys`.
    anchor: u16,
    last: u64,
    /// Once the slice is full: its clears, disjoint and sorted by start.
    merged: Vec<KeyRange>,
    full: bool,
    walks: u32,
    sorted: Option<Box<[u32]>>,
}

/// The limits of a slice and of a key keep these numbers within their types.
#[derive(Debug)]
struct Key {
    revision: u64,
    /// Where the stored part of the key ends in the slice's bytes.
    end: u32,
    /// The index of the key that has the rest.
    anchor: u16,
    /// The length of the prefix that is not stored.
    shared: u16,
}

/// A stored key, in two parts.
#[derive(Clone, Copy)]
struct KeyParts<'a> {
    prefix: &'a [u8],
    rest: &'a [u8],
}

impl KeyParts<'_> {
    fn is_before(self, other: &[u8]) -> bool {
        if self.prefix.is_empty() {
            return self.rest < other;
        }
        let (prefix, rest) = other.split_at(self.prefix.len().min(other.len()));
        self.prefix.cmp(prefix).then_with(|| self.rest.cmp(rest)) == Ordering::Less
    }

    fn is_in(self, range: &KeyRange) -> bool {
        !self.is_before(&range.start) && range.end.as_ref().is_none_or(|end| self.is_before(end))
    }

    fn to_vec(self) -> Vec<u8> {
        [self.prefix, self.rest].concat()
    }
}

impl Slice {
    pub(super) fn push_key(&mut self, revision: u64, key: &[u8]) {
        let mut shared = shared_words_len(&self.bytes[self.anchor_bytes.clone()], key);
        if shared <= key.len() / 2 {
            shared = 0;
            self.anchor = self.keys.len() as u16;
            self.anchor_bytes = self.bytes.len()..self.bytes.len() + key.len();
        }

        self.bytes.extend_from_slice(&key[shared..]);
        let end = self.bytes.len() as u32;
        self.keys.push(Key { revision, end, anchor: self.anchor, shared: shared as u16 });
        self.last = revision;
    }

    pub(super) fn push_clear(&mut self, revision: u64, clear: &KeyRange) {
        // Copy: a bound may be a slice that keeps a large request alive.
        let copy = |end: &Bytes| Bytes::copy_from_slice(end);
        let clear = KeyRange { start: copy(&clear.start), end: clear.end.as_ref().map(copy) };
        self.clears.push((revision, clear));
        self.last = revision;
    }

    pub(super) fn is_full(&self) -> bool {
        self.keys.len() + self.clears.len() >= ENTRIES_MAX || self.bytes.len() >= BYTES_MAX
    }

    /// Marks the slice as full and merges its clears.
    pub(super) fn seal(&mut self) {
        self.full = true;
        self.bytes.shrink_to_fit();
        let clears = self.clears.iter().map(|(_, clear)| clear.clone()).collect();
        self.merged = disjoint(clears);
    }

    /// The last revision in the slice; 0 if it is empty.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Whether a clear newer than `since` covers `key`.
    pub(super) fn has_cleared(&self, key: &[u8], since: u64) -> bool {
        if self.full && self.is_wholly_after(since) {
            let before = self.merged.partition_point(|clear| clear.start <= *key);
            return before.checked_sub(1).is_some_and(|i| self.merged[i].contains(key));
        }
        self.clears_after(since).iter().any(|(_, clear)| clear.contains(key))
    }

    /// Whether anything in `range`, which is not empty, was written after `since`.
    pub(super) fn has_changed(&mut self, range: &KeyRange, since: u64) -> bool {
        if self.full && self.is_wholly_after(since) {
            return self.has_cleared_in(range) || self.has_key_in(range);
        }
        self.clears_after(since).iter().any(|(_, clear)| clear.intersects(range))
            || self.walk(self.keys.partition_point(|key| key.revision <= since), range)
    }

    fn is_wholly_after(&self, since: u64) -> bool {
        self.keys.first().is_none_or(|key| key.revision > since)
            && self.clears.first().is_none_or(|(revision, _)| *revision > since)
    }

    fn clears_after(&self, since: u64) -> &[(u64, KeyRange)] {
        &self.clears[self.clears.partition_point(|(revision, _)| *revision <= since)..]
    }

    fn has_cleared_in(&self, range: &KeyRange) -> bool {
        // Only the first clear that ends after the range's start matters: if it begins after the range, so do all later
        // clears.
        let ends_before = |clear: &KeyRange| clear.end.as_ref().is_some_and(|e| *e <= range.start);
        let first = self.merged.partition_point(ends_before);
        self.merged.get(first).is_some_and(|clear| clear.intersects(range))
    }

    fn has_key_in(&mut self, range: &KeyRange) -> bool {
        self.walks = self.walks.saturating_add(1);
        if self.walks < WALKS_MAX {
            return self.walk(0, range);
        }
        if self.sorted.is_none() {
            let mut sorted: Box<[u32]> = (0_u32..).take(self.keys.len()).collect();
            sorted.sort_by_cached_key(|index| self.at(*index as usize).to_vec());
            self.sorted = Some(sorted);
        }
        let sorted = self.sorted.as_deref().unwrap_or_default();
        let first =
            sorted.partition_point(|index| self.at(*index as usize).is_before(&range.start));
        sorted.get(first).is_some_and(|index| self.at(*index as usize).is_in(range))
    }

    fn walk(&self, from: usize, range: &KeyRange) -> bool {
        (from..self.keys.len()).any(|index| self.at(index).is_in(range))
    }

    fn at(&self, index: usize) -> KeyParts<'_> {
        let key = &self.keys[index];
        let prefix = match key.shared {
            0 => &[][..],
            shared => &self.bytes[self.start_of(key.anchor.into())..][..usize::from(shared)],
        };
        KeyParts { prefix, rest: &self.bytes[self.start_of(index)..key.end as usize] }
    }

    fn start_of(&self, index: usize) -> usize {
        index.checked_sub(1).map_or(0, |before| self.keys[before].end as usize)
    }
}

/// The length of the common prefix of `a` and `b`, rounded down to whole words, which are faster to compare than bytes.
fn shared_words_len(a: &[u8], b: &[u8]) -> usize {
    let (a, _) = a.as_chunks::<WORD_BYTES>();
    let (b, _) = b.as_chunks::<WORD_BYTES>();
    a.iter().zip(b).take_while(|(a, b)| a == b).count() * WORD_BYTES
}

/// Merges `ranges` into ranges that neither overlap nor touch, sorted by start.
fn disjoint(mut ranges: Vec<KeyRange>) -> Vec<KeyRange> {
    ranges.sort_unstable();
    let mut merged: Vec<KeyRange> = Vec::with_capacity(ranges.len());
    for range in ranges {
        match merged.last_mut() {
            Some(last) if last.end.as_ref().is_none_or(|end| range.start <= *end) => {
                let later = |end: &Bytes| last.end.as_ref().is_some_and(|last| end > last);
                if range.end.as_ref().is_none_or(later) && last.end.is_some() {
                    last.end = range.end;
                }
            }
            _ => merged.push(range),
        }
    }
    merged
}

#[cfg(test)]
mod tests;
