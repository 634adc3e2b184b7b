//! Writes a sorted run: cells go into tables of a target size, and large values into value files.

use super::{
    Index, IndexError, Pace, State,
    cell::CellRef,
    table::Table,
    values::{Values, ValuesWriter},
    writer::TableWriter,
};
use crate::record::ValuePointer;
use std::sync::Arc;

/// The bytes of work between two calls of the pace callback.
const PACE_BYTES: usize = 256 << 10;

/// Counts the bytes of work and calls the pace callback.
pub(super) struct Paced<'a, 'b> {
    pace: &'a mut Pace<'b>,
    bytes: usize,
}

impl<'a, 'b> Paced<'a, 'b> {
    pub(super) fn new(pace: &'a mut Pace<'b>) -> Self {
        Self { pace, bytes: 0 }
    }

    pub(super) fn add_work(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= PACE_BYTES {
            (self.pace)(self.bytes);
            self.bytes = 0;
        }
    }
}

/// The tables of a run being written.
pub(super) struct RunWriter<'a> {
    index: &'a Index,
    table_bytes: u64,
    writer: Option<TableWriter>,
    values: Option<ValuesWriter>,
    /// Bytes of large values that were stored inline with their rows.
    inline: usize,
    done: Vec<Arc<Table>>,
    /// The approximate bytes in older runs that the current table's cells hide.
    hidden: u64,
}

impl<'a> RunWriter<'a> {
    pub(super) fn new(index: &'a Index, table_bytes: u64) -> Self {
        Self {
            index,
            table_bytes,
            writer: None,
            values: None,
            inline: 0,
            done: Vec::new(),
            hidden: 0,
        }
    }

    /// The size of all tables so far, with their separated values.
    pub(super) fn all_bytes(&self) -> u64 {
        let done = self.done.iter().map(|table| table.info.all_bytes());
        done.chain(self.writer.as_ref().map(TableWriter::all_bytes)).sum()
    }

    /// The size of the current table so far.
    pub(super) fn open_bytes(&self) -> u64 {
        self.writer.as_ref().map_or(0, TableWriter::bytes)
    }

    pub(super) fn push(
        &mut self,
        state: &mut State,
        cell: &CellRef<'_>,
        pace: &mut Paced<'_, '_>,
    ) -> Result<(), IndexError> {
        if self.open_bytes() >= self.table_bytes {
            self.end_table()?;
        }

        let writer = match &mut self.writer {
            Some(writer) => writer,
            none => {
                let disk = &*self.index.disk;
                let id = Index::next_id(state);
                none.insert(TableWriter::new(disk, id, self.index.sizes.block_bytes)?)
            }
        };
        writer.push(cell)?;
        pace.add_work(cell.bytes());
        Ok(())
    }

    /// Whether the next value, of size `bytes`, goes into a value file.
    pub(super) fn is_separated(&mut self, bytes: usize) -> bool {
        let sizes = &self.index.sizes;
        let large = bytes >= sizes.separated_bytes;
        if large && self.values.is_none() && self.inline + bytes <= sizes.inline_bytes {
            self.inline += bytes;
            return false;
        }
        large
    }

    /// Adds a separated value.
    pub(super) fn push_value(
        &mut self,
        state: &mut State,
        value: &[u8],
        pace: &mut Paced<'_, '_>,
    ) -> Result<ValuePointer, IndexError> {
        if self.values.as_ref().is_some_and(|values| values.bytes() >= self.table_bytes) {
            self.end_values(state)?;
        }
        let values = match &mut self.values {
            Some(values) => values,
            none => none.insert(ValuesWriter::new(&*self.index.disk, Index::next_id(state))?),
        };
        let pointer = values.push(value)?;
        pace.add_work(value.len());
        Ok(pointer)
    }

    fn end_values(&mut self, state: &mut State) -> Result<(), IndexError> {
        if let Some(values) = self.values.take() {
            state.written.push(Values::new(values.finish()?, self.index.disk.clone()));
        }
        Ok(())
    }

    /// Adds `bytes` to the estimate of data hidden in older runs.
    pub(super) fn add_hidden_bytes(&mut self, bytes: u64) {
        self.hidden += bytes;
    }

    /// Ends the table being written, if there is one.
    pub(super) fn end_table(&mut self) -> Result<(), IndexError> {
        if let Some(mut writer) = self.writer.take() {
            writer.add_hidden_bytes(std::mem::take(&mut self.hidden));
            self.done.push(self.index.table(writer.finish()?));
        }
        Ok(())
    }

    /// Adds an existing table without rewriting it; its keys must come after all keys added before.
    pub(super) fn add_existing_table(&mut self, table: Arc<Table>) -> Result<(), IndexError> {
        self.end_table()?;
        self.done.push(table);
        Ok(())
    }

    pub(super) fn finish(mut self, state: &mut State) -> Result<Vec<Arc<Table>>, IndexError> {
        self.end_values(state)?;
        self.end_table()?;
        Ok(self.done)
    }
}
