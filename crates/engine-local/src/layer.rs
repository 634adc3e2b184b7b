//! A layer (memtable): recent changes in memory, as a persistent ordered map. Cloning it is O(1), so every published view
//! holds one.
//!
//! ```text
//!   active layer    a=1      [c .. f) gone                 newest; the committer writes here
//!   sealed layer    a=0  b=2          d=4                  on its way into the index
//!   index           a=9           e=5          z=7         on disk
//!   visible         a=1  b=2                   z=7
//! ```
//!
//! A cell is a value, or an *extent* of deleted keys (a tombstone): one deleted key is the extent of that key alone, a
//! deleted range is one extent however many keys it hides. That makes clearing a range one cell, and lets adjacent
//! deletions be folded into one ([`Layer::fold`]), so that finding the head of a queue does not scan its tombstones.
//!
//! Invariants: cells are ordered by where they start; extents do not overlap, and no cell starts inside another's extent.

mod tree;

use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Value, sequencer::Plan};
use std::sync::Arc;
use tree::{Keys, Path, Place, Route, Tree};

/// A key in a layer: the smallest possible handle.
pub(crate) type Key = Arc<[u8]>;

/// A layer's entry for one key, or for a range that starts at the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Cell {
    /// The key has this value.
    Live(Value),
    /// Every key from this one up to `end` (excluded) is absent; no `end` means to the end of the map.
    Deleted { end: Option<Key> },
}

impl Cell {
    fn is_extent(&self) -> bool {
        matches!(self, Self::Deleted { .. })
    }
}

/// The memory of a cell beyond its key and value: its slot, its place in a node about half full, and two allocations.
const CELL_OVERHEAD_BYTES: usize = 128;

/// The length of a value that `Write::Add` changes.
const COUNTER_BYTES: usize = size_of::<i64>();

/// Cells in insertion order. A replaced cell stays as long as the layer does, for readers of an earlier state.
#[derive(Debug, Default)]
struct Arena(boxcar::Vec<(Key, Cell)>);

impl Arena {
    fn push(&self, key: Key, cell: Cell) -> u32 {
        // Memory runs out long before the slot numbers do.
        u32::try_from(self.0.push((key, cell))).unwrap_or(u32::MAX)
    }

    fn at(&self, slot: u32) -> (&Key, &Cell) {
        let (key, cell) = &self.0[slot as usize];
        (key, cell)
    }
}

impl Keys for Arena {
    fn key(&self, slot: u32) -> &[u8] {
        self.at(slot).0
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Layer {
    arena: Arc<Arena>,
    tree: Tree,
    /// Whether a range was cleared. Otherwise each extent is one key, which a read finds and a put replaces like a value.
    has_ranges: bool,
    /// The slot of the last value that has the length of a counter, for as long as it is in the tree, and where it was put.
    last_counter: Option<(u32, Route)>,
    bytes: usize,
}

impl Layer {
    /// Applies the changes of `plan`.
    pub(crate) fn apply(&mut self, plan: &Plan) {
        for range in &plan.clears {
            self.clear(range);
        }
        for change in &plan.changes {
            match &change.value {
                Some(value) => self.put(&change.key, value),
                None => self.delete(&change.key),
            }
        }
    }

    /// The layer's approximate memory, including replaced cells.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.tree.is_empty()
    }

    /// All cells, ordered by where they start.
    pub(crate) fn iter(&self) -> Cells<'_> {
        self.cells(self.tree.begin(), self.tree.end())
    }

    /// The value at `key`: `Some(None)` if the layer deletes the key, `None` if the layer has no cell for it.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&Value>> {
        let place = self.tree.place(&*self.arena, key);
        if let Place::Taken(slot) = place {
            return match self.arena.at(slot).1 {
                Cell::Live(value) => Some(Some(value)),
                Cell::Deleted { .. } => Some(None),
            };
        }
        self.extent_at(place, key).map(|_| None)
    }

    /// The value at `key`, if that is the counter which was written last. A busy counter is found here without a search.
    pub(crate) fn last_counter(&self, key: &[u8]) -> Option<&Value> {
        let (slot, _) = self.last_counter?;
        match self.arena.at(slot) {
            (known, Cell::Live(value)) if known[..] == *key => Some(value),
            _ => None,
        }
    }

    /// The extent that `key` lies in, unless the layer has no ranges.
    fn extent_over(&self, key: &[u8]) -> Option<(&Key, Option<&Key>)> {
        if !self.has_ranges {
            return None;
        }
        self.extent_at(self.tree.place(&*self.arena, key), key)
    }

    /// The same for a key whose `place` is known, which nearly always saves a second search.
    fn extent_at(&self, place: Place, key: &[u8]) -> Option<(&Key, Option<&Key>)> {
        if !self.has_ranges {
            return None;
        }

        let slot = match place {
            Place::Taken(slot) | Place::After(slot) => slot,
            Place::LeafStart => self.tree.before(&*self.arena, key)?,
        };
        match self.arena.at(slot) {
            (start, Cell::Deleted { end }) if before_end(key, end.as_deref()) => {
                Some((start, end.as_ref()))
            }
            _ => None,
        }
    }

    /// The cells that cover keys in `range`, ordered by start. The first may start before the range.
    pub(crate) fn range(&self, range: &KeyRange) -> Cells<'_> {
        if range.is_empty() {
            return self.cells(self.tree.end(), self.tree.end());
        }
        let start =
            self.extent_over(&range.start).map_or(&range.start[..], |(start, _)| &start[..]);
        let end = range.end.as_ref().map(|end| self.tree.seek(&*self.arena, end));
        let front = self.tree.seek(&*self.arena, start);
        self.cells(front, end.unwrap_or_else(|| self.tree.end()))
    }

    fn cells<'a>(&'a self, front: Path<'a>, back: Path<'a>) -> Cells<'a> {
        Cells { arena: &self.arena, front, back }
    }

    /// Merges the cells in `range` into one extent if they are all extents; a reader must have found no visible key
    /// between them. Returns whether they were merged.
    pub(crate) fn fold(&mut self, range: &KeyRange) -> bool {
        let dead = self.range(range).all(|(_, cell)| cell.is_extent());
        if dead {
            self.clear(range);
        }
        dead
    }

    pub(crate) fn put(&mut self, key: &Bytes, value: &Value) {
        // Copy: a key or value may be a slice that keeps a large request alive.
        let value = Value { bytes: Bytes::copy_from_slice(&value.bytes), ..*value };
        let place = self.set(Key::from(&key[..]), Cell::Live(value));
        self.split_extent_at(place, key);
    }

    fn delete(&mut self, key: &Bytes) {
        if self.get(key) != Some(None) {
            let end = Some(successor(key));
            self.set(Key::from(&key[..]), Cell::Deleted { end });
        }
    }

    fn clear(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        self.has_ranges = true;

        let mut start = Key::from(&range.start[..]);
        let mut end = range.end.as_deref().map(Key::from);
        let reached: Vec<Key> = self.range(range).map(|(start, _)| start.clone()).collect();
        for reached in reached {
            if let Some(Cell::Deleted { end: extent_end }) = self.unset(&reached) {
                end = match (end, extent_end) {
                    (Some(end), Some(extent_end)) => Some(end.max(extent_end.clone())),
                    _ => None,
                };
                start = start.min(reached);
            }
        }
        self.set(start, Cell::Deleted { end });
    }

    /// Splits any extent that covered `key`, which was just put at `place`; the keys before and after `key` stay hidden.
    fn split_extent_at(&mut self, place: Place, key: &[u8]) {
        let Some((start, end)) = self.extent_at(place, key) else { return };
        let start = start.clone();
        let end = end.cloned();
        // An extent that started at the key has been replaced.
        if start[..] != *key {
            self.set(start, Cell::Deleted { end: Some(Key::from(key)) });
        }
        let after = successor(key);
        if before_end(&after, end.as_deref()) {
            self.set(after, Cell::Deleted { end });
        }
    }

    fn set(&mut self, key: Key, cell: Cell) -> Place {
        self.bytes += cost(key.len(), &cell);
        let is_counter = matches!(&cell, Cell::Live(value) if value.bytes.len() == COUNTER_BYTES);
        let slot = self.arena.push(key, cell);
        if is_counter {
            return self.insert_counter(slot);
        }
        let (place, _) = self.tree.insert(&*self.arena, slot);
        self.last_counter.take_if(|(counter, _)| place == Place::Taken(*counter));
        place
    }

    fn insert_counter(&mut self, slot: u32) -> Place {
        if let Some((last, route)) = self.last_counter
            && self.arena.key(last) == self.arena.key(slot)
            && self.tree.replace(route, last, slot)
        {
            self.last_counter = Some((slot, route));
            return Place::Taken(last);
        }
        let (place, route) = self.tree.insert(&*self.arena, slot);
        self.last_counter = Some((slot, route));
        place
    }

    fn unset(&mut self, key: &Key) -> Option<&Cell> {
        let before = self.tree.remove(&*self.arena, key)?;
        self.last_counter.take_if(|(counter, _)| *counter == before);
        Some(self.arena.at(before).1)
    }
}

/// A double-ended iterator over the cells of a layer.
#[derive(Clone)]
pub(crate) struct Cells<'a> {
    arena: &'a Arena,
    front: Path<'a>,
    back: Path<'a>,
}

impl<'a> Iterator for Cells<'a> {
    type Item = (&'a Key, &'a Cell);

    fn next(&mut self) -> Option<Self::Item> {
        if self.front.is_at(&self.back) {
            return None;
        }
        let slot = self.front.slot()?;
        self.front.advance();
        Some(self.arena.at(slot))
    }
}

impl DoubleEndedIterator for Cells<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.front.is_at(&self.back) || !self.back.retreat() {
            return None;
        }
        self.back.slot().map(|slot| self.arena.at(slot))
    }
}

fn cost(key_bytes: usize, cell: &Cell) -> usize {
    let more = match cell {
        Cell::Live(value) => value.bytes.len(),
        Cell::Deleted { end } => end.as_ref().map_or(0, |end| end.len()),
    };
    CELL_OVERHEAD_BYTES + key_bytes + more
}

/// Whether `key` lies before the end of an extent.
pub(crate) fn before_end(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

/// The key right after `key`: nothing sorts between them.
fn successor(key: &[u8]) -> Key {
    let mut after = Vec::with_capacity(key.len() + 1);
    after.extend_from_slice(key);
    after.push(0);
    after.into()
}

#[cfg(test)]
pub(crate) mod tests;
