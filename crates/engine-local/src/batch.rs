//! Group commit: a batch of commits that are sequenced, written, synced and published together, and the committer's
//! input.

use crate::{
    expiry_lookup::{FoundExpiries, WantedExpiries},
    index::IndexView,
    lanes::Load,
    layer::Layer,
    log::{Frame, Position},
    stack::Stack,
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{CommitError, CommitId, Committed, Transaction, sequencer::Plan};
use std::{collections::VecDeque, sync::Arc};
use tokio::sync::oneshot;

pub(crate) type CommitResult = Result<Committed, CommitError>;

/// A commit that waits to be sequenced.
pub(crate) struct Queued {
    pub(crate) transaction: Transaction,
    pub(crate) result_sender: oneshot::Sender<CommitResult>,
}

/// The work that the pipeline passes to the committer.
#[derive(Default)]
pub(crate) struct CommitterInput {
    /// The queued commits, each with its size in bytes.
    pub(crate) commits: VecDeque<(usize, Queued)>,
    /// The number of the latest request by readers to advance time.
    pub(crate) step: Option<u64>,
    pub(crate) new_index: Option<NewIndex>,
    /// Expiries that were looked up.
    pub(crate) found_expiries: Option<FoundExpiries>,
    pub(crate) idle_task: Option<IdleTask>,
}

impl CommitterInput {
    pub(crate) fn is_empty(&self) -> bool {
        self.commits.is_empty()
            && self.step.is_none()
            && self.new_index.is_none()
            && self.found_expiries.is_none()
            && self.idle_task.is_none()
    }
}

/// A newer index.
pub(crate) struct NewIndex {
    pub(crate) index: Arc<IndexView>,
    /// Whether the index contains the sealed layer. Otherwise it is only the result of a compaction.
    pub(crate) holds_sealed: bool,
}

/// Work that is done when the engine is idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdleTask {
    /// After a short idle time: flush the unflushed writes, and write a mark to the log.
    Flush,
    /// After a longer idle time: seal the active layer, so that it is written to the index.
    Seal,
}

/// A batch in the pipeline.
#[derive(Default)]
pub(crate) struct Batch {
    pub(crate) load: Load,
    pub(crate) results: Vec<(oneshot::Sender<CommitResult>, CommitResult)>,
    /// The batch's last revision, time steps included.
    pub(crate) last: u64,
    /// How many of the commits change something.
    pub(crate) commits: u64,
    /// The batch's changes, for watches.
    pub(crate) plans: Vec<Plan>,
    /// The log frame to write.
    pub(crate) frame: Frame,
    pub(crate) flush: Flush,
    /// Whether the active layer is sealed after this batch, however small the layer is.
    pub(crate) seals: bool,
    /// Whether the log is flushed and a mark is written after this batch.
    pub(crate) writes_mark: bool,
    /// The state after the batch, unless that state was published before.
    pub(crate) next_state: Option<NextState>,
    /// The layer that was sealed with this batch as its last.
    pub(crate) sealed: Option<Sealed>,
    /// A layer that is now part of the index, kept until no view refers to it.
    pub(crate) retired: Option<Layer>,
    pub(crate) step: Option<u64>,
    /// Expiries that should be looked up.
    pub(crate) expiry_request: Option<WantedExpiries>,
    /// The end of the log after the batch.
    pub(crate) position: Option<Position>,
    /// The error, if the batch could not be written.
    pub(crate) failed: Option<String>,
    /// The queue capacity that the batch's commits hold.
    pub(crate) capacity: QueueCapacity,
}

impl Batch {
    /// Whether the batch holds more than time steps.
    pub(crate) fn has_changes(&self) -> bool {
        self.commits > 0
    }
}

/// Whether a batch must be on the disk before its results are sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Flush {
    /// No commit in the batch asked for a flush.
    #[default]
    No,
    /// Only earlier writes must be flushed: a commit that changes nothing asked for a flush.
    Before,
    /// The batch must be flushed.
    Yes,
}

/// The state after a batch.
pub(crate) struct NextState {
    pub(crate) last: Committed,
    pub(crate) next_due: Option<Wall>,
    pub(crate) stack: Stack,
    pub(crate) generation: u64,
}

/// A sealed layer, to be written to the index.
pub(crate) struct Sealed {
    pub(crate) layer: Layer,
    /// The last commit in the layer.
    pub(crate) committed: Committed,
    /// The ids of recent commits, with their results.
    pub(crate) ids: Vec<(CommitId, Committed)>,
}

/// Capacity in the two queues, in units of [`QueueCapacity::UNIT_BYTES`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct QueueCapacity {
    pub(crate) small: usize,
    pub(crate) bulk: usize,
}

impl QueueCapacity {
    pub(crate) const UNIT_BYTES: usize = 1_024;

    /// The number of units that a commit of `bytes` needs.
    pub(crate) fn units(bytes: usize) -> usize {
        bytes.div_ceil(Self::UNIT_BYTES).max(1)
    }
}
