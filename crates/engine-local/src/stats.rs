//! The engine's statistics: its counters, and the [`EngineStats`] reported from them.

use crate::stack::Stack;
use outrigger_kernel::Mono;
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// An engine's statistics. Counters start when the engine is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EngineStats {
    /// Commits that changed something.
    pub commits: u64,
    /// Batches in which those commits were written.
    pub batches: u64,
    /// Flushes of the log that commits waited for; `commits` divided by this is the number of commits per flush.
    pub flushes: u64,
    /// Bytes written into the log.
    pub log_bytes_written: u64,
    /// Bytes written to preallocate segments of the log.
    pub log_bytes_prepared: u64,
    /// Bytes written into the index.
    pub index_bytes_written: u64,
    /// The size of the log on disk.
    pub log_bytes: u64,
    /// The size of the index on disk.
    pub index_bytes: u64,
    /// The approximate size of the active layer: recent changes in memory.
    pub layer_bytes: u64,
    /// The approximate size of the sealed layer, which is being written to the index.
    pub sealed_bytes: u64,
    /// Bytes of queued commits.
    pub queued_bytes: u64,
    /// The number of times a layer was written to the index.
    pub checkpoints: u64,
    /// The time since the last checkpoint, or since the engine was opened if there was none.
    pub checkpoint_age: Duration,
}

/// Counters behind [`EngineStats`].
#[derive(Debug, Default)]
pub(crate) struct EngineCounters {
    commits: AtomicU64,
    batches: AtomicU64,
    flushes: AtomicU64,
    layer_bytes: AtomicU64,
    sealed_bytes: AtomicU64,
    checkpoints: AtomicU64,
    checkpoint_at: AtomicU64,
}

impl EngineCounters {
    pub(crate) fn begun_at(now: Mono) -> Self {
        Self { checkpoint_at: AtomicU64::new(now.0), ..Self::default() }
    }

    pub(crate) fn note_batch(&self, commits: u64) {
        if commits > 0 {
            self.commits.fetch_add(commits, Relaxed);
            self.batches.fetch_add(1, Relaxed);
        }
    }

    pub(crate) fn note_flush(&self) {
        self.flushes.fetch_add(1, Relaxed);
    }

    pub(crate) fn note_memory(&self, stack: &Stack) {
        let sealed = stack.sealed.as_ref().map_or(0, |layer| layer.bytes());
        self.layer_bytes.store(stack.active.bytes() as u64, Relaxed);
        self.sealed_bytes.store(sealed as u64, Relaxed);
    }

    pub(crate) fn note_checkpoint(&self, now: Mono) {
        self.checkpoints.fetch_add(1, Relaxed);
        self.checkpoint_at.store(now.0, Relaxed);
    }

    pub(crate) fn flushes(&self) -> u64 {
        self.flushes.load(Relaxed)
    }

    /// The statistics that these counters provide; the caller adds those of the log, the index and the queues.
    pub(crate) fn stats(&self, now: Mono) -> EngineStats {
        EngineStats {
            commits: self.commits.load(Relaxed),
            batches: self.batches.load(Relaxed),
            flushes: self.flushes(),
            layer_bytes: self.layer_bytes.load(Relaxed),
            sealed_bytes: self.sealed_bytes.load(Relaxed),
            checkpoints: self.checkpoints.load(Relaxed),
            checkpoint_age: now.since(Mono(self.checkpoint_at.load(Relaxed))),
            ..EngineStats::default()
        }
    }
}
