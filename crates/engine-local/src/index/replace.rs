//! Atomic replacement of the whole index: the new files are written beside the old ones, and one manifest swaps them.

use super::{
    Checkpoint, Index, IndexError, run::Run, run_writer::Paced, table::Table, values::Values,
};
use crate::layer::Layer;
use bytes::Bytes;
use std::{mem, sync::Arc};

/// Files that no manifest lists yet. After a crash they are removed like any other unlisted file.
#[derive(Default)]
pub(crate) struct Replacement {
    tables: Vec<Arc<Table>>,
    values: Vec<Arc<Values>>,
}

impl Index {
    /// Writes `rows`, whose keys must come after all keys in `replacement`.
    pub(crate) fn stage(
        &self,
        rows: &Layer,
        replacement: &mut Replacement,
    ) -> Result<(), IndexError> {
        self.change(|state| {
            // The new files will have no older runs below them.
            let runs = mem::take(&mut state.runs);
            let run = self.write_run(state, rows.iter(), &mut Paced::new(&mut |_bytes| ()));
            state.runs = runs;
            replacement.tables.extend(run?.tables);
            replacement.values.append(&mut state.written);
            Ok(())
        })
    }

    /// Makes `replacement` the whole index, durably.
    pub(crate) fn replace(
        &self,
        replacement: Replacement,
        checkpoint: Checkpoint,
    ) -> Result<(), IndexError> {
        let Replacement { mut tables, values } = replacement;
        tables.sort_by(|one, other| one.info.first.cmp(&other.info.first));
        self.change(|state| {
            state.written = values;
            self.publish(state, vec![Run { tables, from: Bytes::new() }], 0, checkpoint).map(drop)
        })
    }

    /// Removes the files of a cancelled replacement.
    pub(crate) fn discard(&self, replacement: Replacement) {
        let tables = replacement.tables.iter().map(|table| table.file_name());
        for name in tables.chain(replacement.values.iter().map(|values| values.file_name())) {
            // A file that cannot be removed now is removed at the next start.
            drop(self.disk.remove(&name));
        }
    }
}
