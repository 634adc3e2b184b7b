//! An immutable snapshot of the index: read by any number of threads, valid for as long as it is held.

use super::{
    Checkpoint,
    block_cache::BlockCache,
    cell::{Family, Item, decode_expiry, decode_row, decode_row_expiry},
    merge::MergedRows,
    run::{Run, newest},
    values::Values,
};
use crate::stack::{Entries, IndexSource};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Direction, KeyRange, ReadError, Value};
use std::{ops::ControlFlow, sync::Arc};

#[derive(Debug)]
pub(crate) struct IndexView {
    checkpoint: Checkpoint,
    /// Newest first.
    runs: Vec<Run>,
    /// The files of separated values, by their ids.
    values: Vec<Arc<Values>>,
    block_cache: Arc<BlockCache>,
}

impl IndexView {
    pub(super) fn new(
        checkpoint: Checkpoint,
        runs: Vec<Run>,
        values: Vec<Arc<Values>>,
        block_cache: Arc<BlockCache>,
    ) -> Self {
        Self { checkpoint, runs, values, block_cache }
    }

    /// The checkpoint up to which the view contains all commits.
    pub(crate) fn checkpoint(&self) -> &Checkpoint {
        &self.checkpoint
    }

    fn row(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        Ok(match newest(&self.runs, &Family::Rows.key(key))?.map(|entry| entry.item) {
            Some(Item::Put(payload)) => Some(payload),
            _ => None,
        })
    }

    pub(super) fn runs(&self) -> &[Run] {
        &self.runs
    }

    pub(super) fn values(&self) -> &[Arc<Values>] {
        &self.values
    }

    /// The total size of the view's files.
    pub(crate) fn bytes(&self) -> u64 {
        let values = self.values.iter().map(|values| values.info.bytes);
        self.runs.iter().map(Run::bytes).chain(values).sum()
    }
}

impl IndexSource for IndexView {
    fn get(&self, key: &[u8]) -> Result<Option<Value>, ReadError> {
        self.row(key)?.map(|payload| decode_row(&payload, &self.values)).transpose()
    }

    /// A separated value is not read for this.
    fn expiry(&self, key: &[u8]) -> Result<Option<Wall>, ReadError> {
        self.row(key)?.map_or(Ok(None), |payload| decode_row_expiry(&payload))
    }

    /// Nothing is read before the first entry is requested; the iterator ends after an error.
    fn range<'a>(&'a self, range: &KeyRange, direction: Direction) -> Entries<'a> {
        let (start, end) = Family::Rows.range(range);
        Box::new(Rows { view: self, state: ScanState::New { start, end, direction } })
    }

    fn expiries(
        &self,
        range: &KeyRange,
        visit: &mut dyn FnMut(Wall, &[u8]) -> ControlFlow<()>,
    ) -> Result<(), ReadError> {
        let (start, end) = Family::Expiries.range(range);
        let mut merged = MergedRows::new(&self.runs, start, end, Direction::Forward)?;
        while let Some((key, payload)) = merged.next_row()? {
            let due = decode_expiry(&payload)?;
            if visit(due, key.get(1..).unwrap_or_default()).is_break() {
                break;
            }
        }
        Ok(())
    }
}

/// Entries of a view.
#[derive(Debug)]
struct Rows<'a> {
    view: &'a IndexView,
    state: ScanState<'a>,
}

#[derive(Debug)]
enum ScanState<'a> {
    New { start: Bytes, end: Bytes, direction: Direction },
    Open(MergedRows<'a>),
    Done,
}

impl Rows<'_> {
    fn read(&mut self) -> Result<Option<(Bytes, Value)>, ReadError> {
        if let ScanState::New { start, end, direction } = &mut self.state {
            let start = std::mem::take(start);
            let end = std::mem::take(end);
            let merged = MergedRows::new(&self.view.runs, start, end, *direction)?;
            self.view.block_cache.note_scan(self.view.runs.len(), merged.runs_missed());
            self.state = ScanState::Open(merged);
        }

        let ScanState::Open(merged) = &mut self.state else { return Ok(None) };
        match merged.next_row()? {
            Some((key, payload)) => {
                let key = Bytes::copy_from_slice(key.get(1..).unwrap_or_default());
                Ok(Some((key, decode_row(&payload, &self.view.values)?)))
            }
            None => Ok(None),
        }
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<(Bytes, Value), ReadError>;

    fn next(&mut self) -> Option<Self::Item> {
        let row = self.read().transpose();
        if !matches!(row, Some(Ok(_))) {
            self.state = ScanState::Done;
        }
        row
    }
}
