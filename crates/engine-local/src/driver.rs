//! Runs an engine step by step without threads, so that a test or the single-threaded simulator controls the interleaving.
//!
//! It has no other use: such an engine responds only while it is driven.

use crate::{
    batch::{Batch, CommitterInput, IdleTask},
    engine::Engine,
};
use std::sync::Arc;

/// Runs an engine without threads. Dropping it without [`Driver::close`] is like `kill -9`.
pub struct Driver {
    engine: Arc<Engine>,
}

/// A batch in the pipeline. Batches must be written in their order, and published in their order.
pub struct InFlight {
    engine: Arc<Engine>,
    batch: Batch,
}

impl Driver {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        Self { engine }
    }

    /// One batch: decide, write, publish. `false` when there is nothing to do.
    pub fn turn(&mut self) -> bool {
        let Some(mut batch) = self.sequence() else { return false };
        batch.write();
        batch.publish();
        true
    }

    /// Sequences the queued commits into a batch; `None` when there are none.
    pub fn sequence(&mut self) -> Option<InFlight> {
        let mut batch = Batch::default();
        let mut input = CommitterInput::default();
        let mut committer = self.engine.pipeline.try_begin(&mut batch.load, &mut input)?;
        committer.begin(&mut batch, &mut input);
        committer.finish(&mut batch);
        self.engine.pipeline.return_committer(committer);
        Some(InFlight { engine: self.engine.clone(), batch })
    }

    /// Seals the active layer with the next batch, so that it can be flushed to the index.
    pub fn seal(&mut self) {
        self.engine.pipeline.request(IdleTask::Seal);
    }

    /// Makes the next batch do the work of a short idle time: flush the unflushed writes, and write a mark to the log.
    pub fn rest(&mut self) {
        self.engine.pipeline.request(IdleTask::Flush);
    }

    /// Writes a sealed layer into the index; `false` when there is none. The next batch switches to the new index.
    pub fn checkpoint(&mut self) -> bool {
        self.engine.checkpointer.write(&mut |_bytes| ())
    }

    /// Runs one step of compaction; `false` when there was nothing to do.
    pub fn tidy(&mut self) -> bool {
        self.engine.checkpointer.maintain_step(&mut |_bytes| ())
    }

    /// Finishes the queued commits, and closes the store.
    pub fn close(&mut self) {
        self.engine.pipeline.close();
        while self.turn() || self.checkpoint() {}
        if let Some(stages) = self.engine.pipeline.try_close() {
            self.engine.shut(stages);
        }
    }
}

impl InFlight {
    /// Writes and flushes the batch. All earlier batches must be written first.
    pub fn write(&mut self) {
        if let Some(mut writer) = self.engine.pipeline.try_writer() {
            writer.write(&mut self.batch);
            self.engine.pipeline.return_writer(writer);
        }
    }

    /// Makes the batch visible and sends its results. All earlier batches must be published first.
    pub fn publish(self) {
        if let Some(publisher) = self.engine.pipeline.try_publisher() {
            self.engine.publish(&publisher, self.batch);
            self.engine.pipeline.return_publisher(publisher);
        }
    }
}

impl std::fmt::Debug for Driver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Driver")
    }
}

impl std::fmt::Debug for InFlight {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("InFlight")
    }
}
