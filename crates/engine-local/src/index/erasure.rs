//! Erasure: a compaction that leaves no deleted or overwritten data in the files, however little space that frees.

use super::{Compaction, State};
use crate::log::History;
use outrigger_keyspace::replica::Erasure;
use parking_lot::{Mutex, MutexGuard};
use std::sync::Arc;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// Waits until the index has `revision`, and until a drain that began earlier has ended.
    Requested { revision: u64 },
    /// All runs are being drained into the base, which drops hidden rows and tombstones.
    Draining,
    /// The value files with a smaller id are gathered if any of their bytes is unused.
    Gathering { below: u64 },
    /// The obsolete files with a smaller id wait for their last readers.
    Removing { below: u64 },
    #[default]
    Done,
}

/// The erasure of one store. It has its own lock, since that of the index is held for a whole merge.
#[derive(Clone, Debug, Default)]
pub(crate) struct Eraser(Arc<Mutex<Stage>>);

impl Eraser {
    pub(crate) fn begin(&self, revision: u64, log: &History) {
        log.begin_erasure();
        *self.stage() = Stage::Requested { revision };
    }

    pub(crate) fn progress(&self, log: &History) -> Erasure {
        if log.holds_erased_data() {
            Erasure::InLog
        } else if *self.stage() == Stage::Done {
            Erasure::Done
        } else {
            Erasure::InIndex
        }
    }

    /// Advances past the stages that are complete, and returns the work of the current one. No drain may be in progress.
    pub(super) fn next_compaction(&self, state: &State) -> Option<Compaction> {
        let mut stage = self.stage();
        loop {
            *stage = match *stage {
                Stage::Requested { revision } if state.checkpoint.committed.revision < revision => {
                    return None;
                }
                Stage::Requested { .. } if state.runs.len() > 1 => return Some(Compaction::Drain),
                Stage::Requested { .. } | Stage::Draining => {
                    Stage::Gathering { below: state.next_id }
                }
                Stage::Gathering { below } => {
                    match state.value_files().find(|file| file.id < below && file.unused > 0) {
                        Some(file) => return Some(Compaction::Gather(file.id)),
                        None => Stage::Removing { below: state.next_id },
                    }
                }
                Stage::Removing { below } => {
                    let tables = state.obsolete.iter().map(|table| table.info.id);
                    let values = state.obsolete_values.iter().map(|values| values.info.id);
                    if tables.chain(values).any(|id| id < below) {
                        return None;
                    }
                    Stage::Done
                }
                Stage::Done => return None,
            };
        }
    }

    /// Notes that a drain of all runs begins, for whatever reason.
    pub(super) fn note_drain(&self, state: &State) {
        let mut stage = self.stage();
        if matches!(*stage, Stage::Requested { revision } if state.checkpoint.committed.revision >= revision)
        {
            *stage = Stage::Draining;
        }
    }

    fn stage(&self) -> MutexGuard<'_, Stage> {
        self.0.lock()
    }
}
