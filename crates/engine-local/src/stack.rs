//! The read path: the layers in memory over the index on disk, merged into one map at one instant.
//!
//! A key is looked up from the top down. A range is merged: [`Overlay`] lays one layer over the sources below it and
//! yields the visible entries, and the layers nest (`active over (sealed over index)`). Where a layer has an extent of
//! deleted keys, the sources below are moved past it in one step, so hiding a range costs a reader nothing.
//!
//! Single deletions are extents of one key each, and a reader that has scanned many of them reports that
//! ([`EmptyRange`]): the committer folds them into one extent, and the next reader takes one step. Without that,
//! finding the head of a queue would scan all entries removed from it since the last checkpoint.

use crate::layer::{Cell, Cells, Key, Layer, before_end};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    Direction, Entry, KeyRange, Page, ReadError, Value,
    limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX},
    sequencer::Latest,
};
use std::{iter::Peekable, ops::ControlFlow, sync::Arc};

/// The source below the layers: a snapshot of the index.
pub(crate) trait IndexSource: Send + Sync {
    /// The value at `key`.
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError>;

    /// When the value at `key` expires, if there is one and it does.
    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        Ok(self.get(key)?.and_then(|value| value.expires_at))
    }

    /// The entries of `range`, in `direction`.
    fn range<'a>(&'a self, range: &KeyRange, direction: Direction) -> Entries<'a>;

    /// Visits the expiries of the keys in `range`, ordered by key. An expiry may be stale if the key was put again
    /// without one.
    fn expiries(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(Wall, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), ReadError>;
}

/// Entries in order, as they are read.
pub(crate) type Entries<'a> = Box<dyn Iterator<Item = EntryResult> + Send + 'a>;

/// An entry, or a read error.
pub(crate) type EntryResult = Result<(Bytes, Value), ReadError>;

/// The map at one instant. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Stack {
    /// The changes since the last checkpoint was begun.
    pub(crate) active: Layer,
    /// The layer that a checkpoint is writing into the index.
    pub(crate) sealed: Option<Layer>,
    pub(crate) index: Arc<dyn IndexSource>,
}

/// A range in which a reader found only deleted keys: worth folding into one extent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EmptyRange(pub(crate) KeyRange);

/// The minimum number of consecutive dead cells (tombstones) that is reported as an empty range.
const EMPTY_RANGE_CELLS_MIN: usize = 64;

impl Stack {
    /// The value stored at `key`, even if it has expired.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        for layer in std::iter::once(&self.active).chain(&self.sealed) {
            if let Some(value) = layer.get(key) {
                return Ok(value.cloned());
            }
        }
        self.index.get(key)
    }

    /// The expiry of the value stored at `key`, if it has one.
    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        for layer in std::iter::once(&self.active).chain(&self.sealed) {
            if let Some(value) = layer.get(key) {
                return Ok(value.and_then(|value| value.expires_at));
            }
        }
        self.index.expiry(key)
    }

    /// A page of `range` at `time`, without the keys that have expired by then. Also returns the widest empty range
    /// crossed.
    pub(crate) fn page(
        &self,
        range: &KeyRange,
        limit: usize,
        direction: Direction,
        time: Wall,
    ) -> Result<(Page, Option<EmptyRange>), ReadError> {
        let limit = limit.min(PAGE_ENTRIES_MAX);
        let mut page = Page::default();
        let mut bytes = 0;
        let mut entries = self.entries(range, direction);
        let mut empty_ranges = EmptyRanges::new(range, direction);
        loop {
            let Some(entry) = entries.next() else {
                empty_ranges.end(entries.take_dead_cells());
                break;
            };
            let (key, value) = entry?;
            empty_ranges.step(&key, entries.take_dead_cells());
            if value.expires_at.is_some_and(|at| at <= time) {
                continue;
            }
            if page.entries.len() >= limit || bytes > PAGE_BYTES_MAX {
                page.more = true;
                break;
            }
            bytes += key.len() + value.bytes.len();
            page.entries.push(Entry { key, value });
        }
        Ok((page, empty_ranges.widest))
    }

    /// All entries in `range`, including expired entries.
    pub(crate) fn entries(&self, range: &KeyRange, direction: Direction) -> Overlay<'_> {
        let below = self.below(Depth::Active, range, direction);
        Overlay::new(self, Depth::Active, &self.active, below, range, direction)
    }

    /// The sources below the layer at `depth`.
    fn below(&self, depth: Depth, range: &KeyRange, direction: Direction) -> Below<'_> {
        let bottom = Below::Index(self.index.range(range, direction));
        match (depth, &self.sealed) {
            (Depth::Active, Some(sealed)) => {
                let over = Overlay::new(self, Depth::Sealed, sealed, bottom, range, direction);
                Below::Layer(Box::new(over))
            }
            _ => bottom,
        }
    }
}

impl Latest for Stack {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        // Right for any key. It is tried first because the sequencer mostly reads a counter that it has just added to.
        match self.active.last_counter(key) {
            Some(value) => Ok(Some(value.clone())),
            None => Stack::get(self, key),
        }
    }

    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        Stack::expiry(self, key)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Depth {
    Active,
    Sealed,
}

enum Below<'a> {
    Index(Entries<'a>),
    Layer(Box<Overlay<'a>>),
}

impl Iterator for Below<'_> {
    type Item = EntryResult;

    fn next(&mut self) -> Option<EntryResult> {
        match self {
            Self::Index(entries) => entries.next(),
            Self::Layer(over) => over.next(),
        }
    }
}

/// An iterator that merges a layer with the sources below it.
pub(crate) struct Overlay<'a> {
    stack: &'a Stack,
    depth: Depth,
    top: Peekable<Directed<'a>>,
    below: Below<'a>,
    /// The next entry from below, read ahead.
    ahead: Option<Option<EntryResult>>,
    range: KeyRange,
    direction: Direction,
    dead_cells: DeadCells,
}

/// The dead cells that a scan has passed since they were last taken, and the key range that they span.
#[derive(Default)]
pub(crate) struct DeadCells {
    cells: usize,
    /// The start of the first cell and the end of the last cell.
    hull: Option<(Key, Option<Key>)>,
}

impl DeadCells {
    fn add(&mut self, start: &Key, end: Option<&Key>) {
        self.merge(Self { cells: 1, hull: Some((start.clone(), end.cloned())) });
    }

    fn merge(&mut self, other: Self) {
        self.cells += other.cells;
        self.hull = match (self.hull.take(), other.hull) {
            (Some((a, a_end)), Some((b, b_end))) => {
                Some((a.min(b), a_end.zip(b_end).map(|(a, b)| a.max(b))))
            }
            (hull, None) | (None, hull) => hull,
        };
    }
}

/// The position of an extent relative to a key, in scan order.
enum ExtentPosition {
    /// The scan meets the key first.
    Later,
    /// The extent contains the key.
    Covers,
    /// The scan has passed the extent.
    Passed,
}

impl<'a> Overlay<'a> {
    fn new(
        stack: &'a Stack,
        depth: Depth,
        layer: &'a Layer,
        below: Below<'a>,
        range: &KeyRange,
        direction: Direction,
    ) -> Self {
        let top = Directed { cells: layer.range(range), direction }.peekable();
        let range = range.clone();
        Self {
            stack,
            depth,
            top,
            below,
            ahead: None,
            range,
            direction,
            dead_cells: DeadCells::default(),
        }
    }

    /// The dead cells passed since the last call, in this layer or below it.
    fn take_dead_cells(&mut self) -> DeadCells {
        let mut dead_cells = std::mem::take(&mut self.dead_cells);
        if let Below::Layer(over) = &mut self.below {
            dead_cells.merge(over.take_dead_cells());
        }
        dead_cells
    }

    fn ahead(&mut self) -> Option<&EntryResult> {
        let below = &mut self.below;
        self.ahead.get_or_insert_with(|| below.next()).as_ref()
    }

    fn take_ahead(&mut self) -> Option<EntryResult> {
        match self.ahead.take() {
            Some(ahead) => ahead,
            None => self.below.next(),
        }
    }

    /// Moves the sources below past the extent from `start` to `end`.
    fn skip_extent(&mut self, start: &[u8], end: Option<&[u8]>) {
        let copied = Bytes::copy_from_slice;
        let rest = match (self.direction, end) {
            (Direction::Forward, Some(end)) => {
                KeyRange { start: copied(end), end: self.range.end.clone() }
            }
            // Nothing lies beyond: an empty range.
            (Direction::Forward, None) => KeyRange::new(Bytes::new(), Bytes::new()),
            (Direction::Backward, _) => KeyRange::new(self.range.start.clone(), copied(start)),
        };
        self.ahead = None;
        self.below = self.stack.below(self.depth, &rest, self.direction);
    }

    fn locate(&self, start: &[u8], end: Option<&[u8]>, key: &[u8]) -> ExtentPosition {
        match (key < start, before_end(key, end)) {
            (false, true) => ExtentPosition::Covers,
            (true, _) if self.direction == Direction::Forward => ExtentPosition::Later,
            (false, false) if self.direction == Direction::Backward => ExtentPosition::Later,
            _ => ExtentPosition::Passed,
        }
    }
}

impl Iterator for Overlay<'_> {
    type Item = EntryResult;

    fn next(&mut self) -> Option<EntryResult> {
        loop {
            let Some(&(start, cell)) = self.top.peek() else { return self.take_ahead() };
            let lower = match self.ahead() {
                Some(Ok((key, _))) => Some(key.clone()),
                Some(Err(_)) => return self.take_ahead(),
                None => None,
            };
            match (cell, lower) {
                (Cell::Live(value), lower) => {
                    let first = match (&lower, self.direction) {
                        (None, _) => true,
                        (Some(lower), Direction::Forward) => start[..] <= lower[..],
                        (Some(lower), Direction::Backward) => start[..] >= lower[..],
                    };
                    if !first {
                        return self.take_ahead();
                    }

                    if lower.is_some_and(|lower| lower[..] == start[..]) {
                        self.ahead = None;
                    }
                    self.top.next();
                    let key = Bytes::copy_from_slice(start);
                    return Some(Ok((key, value.clone())));
                }
                (Cell::Deleted { end }, None) => {
                    self.dead_cells.add(start, end.as_ref());
                    self.top.next();
                }
                (Cell::Deleted { end }, Some(lower)) => {
                    match self.locate(start, end.as_deref(), &lower) {
                        ExtentPosition::Later => return self.take_ahead(),
                        ExtentPosition::Passed => {
                            self.dead_cells.add(start, end.as_ref());
                            self.top.next();
                        }
                        // An extent of one key: skip that key in the sources below.
                        ExtentPosition::Covers if is_point(start, end.as_deref()) => {
                            self.ahead = None
                        }
                        ExtentPosition::Covers => self.skip_extent(start, end.as_deref()),
                    }
                }
            }
        }
    }
}

fn is_point(start: &[u8], end: Option<&[u8]>) -> bool {
    end.is_some_and(|end| end.len() == start.len() + 1 && end.starts_with(start))
}

/// An iterator over cells in a given direction.
struct Directed<'a> {
    cells: Cells<'a>,
    direction: Direction,
}

impl<'a> Iterator for Directed<'a> {
    type Item = (&'a Key, &'a Cell);

    fn next(&mut self) -> Option<Self::Item> {
        match self.direction {
            Direction::Forward => self.cells.next(),
            Direction::Backward => self.cells.next_back(),
        }
    }
}

/// Watches a scan for empty ranges.
struct EmptyRanges<'a> {
    range: &'a KeyRange,
    direction: Direction,
    /// The last key that the scan has reached. One buffer serves all keys, since few gaps are ever needed.
    previous: Option<Vec<u8>>,
    cells: usize,
    widest: Option<EmptyRange>,
}

impl<'a> EmptyRanges<'a> {
    fn new(range: &'a KeyRange, direction: Direction) -> Self {
        Self { range, direction, previous: None, cells: EMPTY_RANGE_CELLS_MIN - 1, widest: None }
    }

    /// Records that the scan has reached `key`.
    fn step(&mut self, key: &[u8], dead_cells: DeadCells) {
        self.close_gap(Some(key), dead_cells);
        let previous = self.previous.get_or_insert_default();
        previous.clear();
        previous.extend_from_slice(key);
    }

    /// Records that the scan has reached the end of its range.
    fn end(&mut self, dead_cells: DeadCells) {
        self.close_gap(None, dead_cells);
    }

    /// The gap between the previous key and the `next`, or the end of the range.
    fn gap_before(&self, next: Option<&[u8]>) -> KeyRange {
        let previous = self.previous.as_deref();
        let (lower, upper) = match self.direction {
            Direction::Forward => (previous, next),
            Direction::Backward => (next, previous),
        };
        let mut gap = lower.map_or_else(|| self.range.clone(), |key| self.range.after(key));
        if let Some(key) = upper {
            gap.end = Some(Bytes::copy_from_slice(key));
        }
        gap
    }

    fn close_gap(&mut self, next: Option<&[u8]>, dead_cells: DeadCells) {
        let DeadCells { cells, hull: Some((start, end)) } = dead_cells else { return };
        if cells <= self.cells {
            return;
        }
        let gap = self.gap_before(next);
        let start = gap.start.max(Bytes::copy_from_slice(&start));
        let end = match (end.as_deref().map(Bytes::copy_from_slice), gap.end) {
            (Some(end), Some(gap)) => Some(end.min(gap)),
            (end, gap) => end.or(gap),
        };
        self.cells = cells;
        self.widest = Some(EmptyRange(KeyRange { start, end }));
    }
}

#[cfg(test)]
pub(crate) mod tests;
