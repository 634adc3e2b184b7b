//! Index of an engine's watches by key, with one cell per watched range; see the head of [`super`].

use super::{lengths::Lengths, slot::Slot};
use crate::{KeyRange, hashing::Hashing};
use bytes::Bytes;
use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    ops::Bound,
    sync::Arc,
};

/// The index of a cell in `cells`.
pub(super) type CellId = usize;

#[derive(Default)]
pub(super) struct WatchIndex {
    /// Cells by id; the unused ids are listed in `free`.
    cells: Vec<Option<Cell>>,
    free: Vec<CellId>,
    by_prefix: HashMap<Bytes, Vec<CellId>, Hashing>,
    /// The prefixes in order.
    prefixes: BTreeSet<Bytes>,
    lengths: Lengths,
    /// The cells that the current notification touches. A field so that the allocation is reused.
    touched: Vec<CellId>,
}

struct Cell {
    range: KeyRange,
    watches: Vec<Arc<Slot>>,
    /// The last revision of the current notification that touches the cell; 0 otherwise.
    touched: u64,
}

impl WatchIndex {
    pub(super) fn is_empty(&self) -> bool {
        self.by_prefix.is_empty()
    }

    /// The allocated capacity for cells, watches, prefixes and touched cells.
    #[cfg(test)]
    pub(super) fn room(&self) -> [usize; 4] {
        let watches = self.cells.iter().flatten().map(|cell| cell.watches.capacity()).sum();
        [self.cells.capacity(), watches, self.prefixes.len(), self.touched.capacity()]
    }

    pub(super) fn insert(&mut self, range: KeyRange, slot: Arc<Slot>) -> CellId {
        let prefix = common_prefix(&range);
        let Self { cells, by_prefix, .. } = self;
        let same = |cell_id: &&CellId| cells[**cell_id].as_ref().is_some_and(|c| c.range == range);
        let existing =
            by_prefix.get(&prefix).and_then(|cell_ids| cell_ids.iter().find(same)).copied();
        let cell_id = existing.unwrap_or_else(|| self.add(prefix, range));
        if let Some(cell) = &mut self.cells[cell_id] {
            cell.watches.push(slot);
        }
        cell_id
    }

    fn add(&mut self, prefix: Bytes, range: KeyRange) -> CellId {
        let cell = Some(Cell { range, watches: Vec::with_capacity(1), touched: 0 });
        let cell_id = match self.free.pop() {
            Some(cell_id) => {
                self.cells[cell_id] = cell;
                cell_id
            }
            None => {
                self.cells.push(cell);
                self.cells.len() - 1
            }
        };
        if self.prefixes.insert(prefix.clone()) {
            self.lengths.add(&prefix);
        }
        self.by_prefix.entry(prefix).or_insert_with(|| Vec::with_capacity(1)).push(cell_id);
        cell_id
    }

    /// Removes a watch, and its cell if it was the last watch.
    pub(super) fn remove(&mut self, cell_id: CellId, slot: &Arc<Slot>) {
        let Some(Some(cell)) = self.cells.get_mut(cell_id) else { return };
        cell.watches.retain(|watch| !Arc::ptr_eq(watch, slot));
        if !cell.watches.is_empty() {
            return;
        }

        let prefix = common_prefix(&cell.range);
        self.cells[cell_id] = None;
        self.free.push(cell_id);

        let Some(cell_ids) = self.by_prefix.get_mut(&prefix) else { return };
        cell_ids.retain(|index| *index != cell_id);
        if !cell_ids.is_empty() {
            return;
        }

        self.by_prefix.remove(&prefix);
        self.prefixes.remove(&prefix);
        self.lengths.remove(&prefix);
    }

    pub(super) fn touch_key(&mut self, revision: u64, key: &[u8]) {
        let Self { cells, by_prefix, lengths, touched, .. } = self;
        lengths.for_each_prefix(key, |prefix| {
            for &cell_id in by_prefix.get(prefix).into_iter().flatten() {
                touch(cells, touched, cell_id, revision, |range| range.contains(key));
            }
        });
    }

    /// A range can overlap a prefix if its start begins with the prefix, or if the prefix lies in the range.
    pub(super) fn touch_range(&mut self, revision: u64, cleared: &KeyRange) {
        if cleared.is_empty() {
            return;
        }

        let Self { cells, by_prefix, prefixes, lengths, touched, .. } = self;
        let start = &cleared.start[..];
        let mut touch_prefix = |prefix: &[u8]| {
            for &cell_id in by_prefix.get(prefix).into_iter().flatten() {
                touch(cells, touched, cell_id, revision, |range| {
                    !range.is_empty() && range.intersects(cleared)
                });
            }
        };
        lengths.for_each_prefix(start, &mut touch_prefix);
        let end = cleared.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        for inside in prefixes.range::<[u8], _>((Bound::Excluded(start), end)) {
            touch_prefix(inside);
        }
    }

    pub(super) fn wake_touched(&mut self) {
        for cell_id in self.touched.drain(..) {
            let Some(Some(cell)) = self.cells.get_mut(cell_id) else { continue };
            let revision = std::mem::take(&mut cell.touched);
            for watch in &cell.watches {
                watch.raise(revision);
            }
        }
    }
}

fn touch(
    cells: &mut [Option<Cell>],
    touched: &mut Vec<CellId>,
    cell_id: CellId,
    revision: u64,
    is_hit: impl Fn(&KeyRange) -> bool,
) {
    let Some(Some(cell)) = cells.get_mut(cell_id) else { return };
    if cell.touched < revision && is_hit(&cell.range) {
        if cell.touched == 0 {
            touched.push(cell_id);
        }
        cell.touched = revision;
    }
}

impl fmt::Debug for WatchIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells = self.cells.len() - self.free.len();
        write!(f, "Registry({cells} ranges, {} prefix lengths)", self.lengths.len())
    }
}

/// The longest prefix that every key in `range` begins with.
pub(super) fn common_prefix(range: &KeyRange) -> Bytes {
    let start = &range.start;
    let Some(end) = &range.end else {
        // Without an end only a run of ff at the start is common to all: nothing sorts after it.
        let run = start.iter().take_while(|byte| **byte == 0xff).count();
        return start.slice(..run);
    };
    let mut length = start.iter().zip(end.iter()).take_while(|(a, b)| a == b).count();

    // An end that is the successor of a prefix (`ab`..`ac`) excludes exactly the keys without that prefix; ff has no
    // successor of its own, so it belongs to the prefix too (`a ff`..`b`).
    let successor = end.len() == length + 1
        && start.get(length).is_some_and(|byte| byte.checked_add(1) == Some(end[length]));
    if successor {
        length += 1;
        length += start[length..].iter().take_while(|byte| **byte == 0xff).count();
    }
    start.slice(..length)
}
