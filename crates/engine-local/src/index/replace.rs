//! Atomic replacement of the whole index: the new files are written beside the old ones, and one manifest swaps them.

use super::{Checkpoint, Index, IndexError, apply::Paced, run::Run, table::Table, values::Values};
use crate::layer::Layer;
use bytes::Bytes;
use std::{mem, sync::Arc};

/// Files that no manifest names yet. After a crash they are removed like any other such file.
#[derive(Default)]
pub(crate) struct Replacement {
    tables: Vec<Arc<Table>>,
    values: Vec<Arc<Values>>,
}

impl Index {
    /// Writes `rows`, whose keys come after all that `replacement` has.
    pub(crate) fn stage(
        &self,
        rows: &Layer,
        replacement: &mut Replacement,
    ) -> Result<(), IndexError> {
        self.change(|state| {
            // They will lie over nothing.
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

    /// Removes the files of a replacement that was given up.
    pub(crate) fn discard(&self, replacement: Replacement) {
        let tables = replacement.tables.iter().map(|table| table.file_name());
        for name in tables.chain(replacement.values.iter().map(|values| values.file_name())) {
            // What stays is removed at the next start.
            drop(self.disk.remove(&name));
        }
    }
}
