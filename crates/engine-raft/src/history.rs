//! Applied entries stay in memory for nodes that lag and for the next incremental backup, up to a size. Those that no backup waits for
//! also leave by age, so that the memory of a quiet node does not grow for hours.

use crate::{
    core::Core,
    log::Log,
    records::{Batch, Entry},
};
use outrigger_kernel::Mono;
use outrigger_keyspace::{Commits, ReadError};
use std::{
    collections::VecDeque,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// It covers the reboot of a machine.
const AGE_MAX: Duration = Duration::from_secs(600);
/// For a node that is catching up, the leader keeps this multiple of the usual log size.
const CATCH_UP_LOG_FACTOR: usize = 16;
/// A node does not respond while it installs a snapshot, and counts as catching up for this many election timeouts.
const INSTALL_TIMEOUTS: u32 = 150;

/// When recent revisions were reached.
#[derive(Default)]
pub(crate) struct Ages(VecDeque<(Mono, u64)>);

impl Ages {
    /// Notes the current `revision`. Returns one that has become old since the last call, or 0.
    pub(crate) fn old_revision(&mut self, now: Mono, revision: u64) -> u64 {
        self.0.push_back((now, revision));
        let old = self.0.partition_point(|(at, _)| now.since(*at) >= AGE_MAX);
        self.0.drain(..old).next_back().map_or(0, |(_, revision)| revision)
    }
}

impl Log {
    /// The commits that lead from the first of `revisions` to their end, if all are in memory and later than `erased`.
    pub(crate) fn commits(&self, revisions: Range<u64>, erased: u64) -> Option<Commits> {
        if revisions.start < erased {
            return None;
        }
        let state = self.state();
        let logged = state.contents.entries.iter().filter_map(Entry::batch);
        let batches =
            Vec::from_iter(logged.filter(|batch| revisions.contains(&batch.after)).cloned());
        if batches.first().map_or(revisions.end, |first| first.after) != revisions.start {
            return None;
        }

        let decode = |batch: Batch| match batch.decode() {
            Ok(plans) => plans.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(ReadError::Damaged(error.to_string()))],
        };
        Some(Box::new(batches.into_iter().flat_map(decode)))
    }

    /// The index of the last batch that begins before `revision`.
    fn index_before(&self, revision: u64) -> Option<u64> {
        let state = self.state();
        let batches = state
            .contents
            .entries
            .iter()
            .filter_map(|entry| Some((entry.batch()?.after, entry.id.index)));
        batches.take_while(|(after, _)| *after < revision).last().map(|(_, index)| index)
    }
}

/// Decides which applied entries stay in memory, and which a backup may get.
pub(crate) struct History {
    core: Arc<Core>,
    /// The revision after which the next backup at this node begins; the maximum if there was none.
    backed_up: AtomicU64,
    /// The commits up to this revision have data that was erased, so no backup gets them.
    erased: AtomicU64,
}

impl History {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core, backed_up: AtomicU64::new(u64::MAX), erased: AtomicU64::new(0) }
    }

    pub(crate) fn erase_up_to(&self, revision: u64) {
        self.erased.store(revision, Relaxed);
    }

    pub(crate) fn erased_revision(&self) -> u64 {
        self.erased.load(Relaxed)
    }

    pub(crate) fn keep_after(&self, revision: u64) {
        self.backed_up.store(revision, Relaxed);
    }

    /// Drops old entries from memory; returns `true` if there were none to drop. A node that needs them gets a
    /// snapshot.
    pub(crate) async fn purge(&self, old_revision: u64) -> bool {
        let log = &self.core.machine.log;
        let kept = self.core.options.log_bytes_kept;
        let unwanted = log.index_before(old_revision.min(self.backed_up.load(Relaxed)));
        let Some(mut last) = log.excess(kept).max(unwanted) else { return true };

        let slowest = self
            .core
            .responsive(&self.core.metrics(), INSTALL_TIMEOUTS)
            .into_iter()
            .map(|(_, matched)| matched.unwrap_or(0))
            .min();
        if let Some(slowest) = slowest.filter(|slowest| *slowest < last) {
            last = slowest.max(log.excess(kept * CATCH_UP_LOG_FACTOR).unwrap_or(0));
        }

        // openraft purges only what it knows to be in a snapshot. Both fail only when it has stopped.
        drop(self.core.raft.trigger().snapshot().await);
        drop(self.core.raft.trigger().purge_log(last).await);
        false
    }
}
