//! The engine's threads: the two workers that run the commit pipeline, and the checkpointer.
//!
//! ```text
//!            +-- worker -------- decide > write > publish ----------------+
//!   pipeline <---+                                                            +--> answers
//!            +-- worker ----------------- decide > write > publish -------+
//! ```
//!
//! A worker takes all waiting commits and runs them through all three stages as one batch; the other worker begins the
//! next batch as soon as there is work. If commits arrive one at a time, the caller runs its own commit inline, without
//! waking a thread. The tests run the same stages step by step ([`Driver`]), without any thread.
//!
//! [`Driver`]: crate::Driver

use crate::{
    EngineStats,
    batch::{Batch, CommitterInput, Flush, IdleTask, Queued},
    checkpointer::Checkpointer,
    committer::Committer,
    log,
    pipeline::{Next, Pipeline, Refused, Stages, WorkerTask},
    planted::{self, Bug},
    publisher::Publisher,
    shared::Shared,
    store,
};
use outrigger_kernel::{World, disk::Disk};
use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

pub(crate) struct Engine {
    pub(crate) pipeline: Arc<Pipeline>,
    pub(crate) shared: Arc<Shared>,
    pub(crate) checkpointer: Checkpointer,
    pub(crate) world: Arc<dyn World>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) location: PathBuf,
    pub(crate) history: Arc<log::History>,
    pub(crate) log_counters: Arc<log::Counters>,
    pub(crate) index_bytes_written: Arc<AtomicU64>,
}

impl Engine {
    /// Starts the threads that serve until the engine is closed.
    pub(crate) fn start(self: &Arc<Self>) -> io::Result<()> {
        type Work = fn(&Engine);
        let threads: [(&str, Work); 3] = [
            ("committer", Self::serve),
            ("committer", Self::serve),
            ("checkpointer", |engine| engine.checkpointer.run()),
        ];
        for (name, work) in threads {
            let engine = self.clone();
            // Threads, not tasks: they mostly wait for the disk.
            let started = thread::Builder::new().name(name.to_owned()).spawn(move || {
                let _guard = StopGuard(&engine);
                work(&engine);
            });
            if let Err(error) = started {
                self.end();
                return Err(error);
            }
        }
        self.pipeline.allow_inline();
        Ok(())
    }

    /// A worker's loop; runs until the engine is closed.
    fn serve(&self) {
        let mut input = CommitterInput::default();
        loop {
            let mut batch = Batch::default();
            let committer = match self.pipeline.begin(&mut batch.load, &mut input) {
                WorkerTask::Work(committer) => committer,
                WorkerTask::Relieve => {
                    self.world.relieve();
                    continue;
                }
                WorkerTask::Close(stages) => return self.shut(stages),
                WorkerTask::Over => return,
            };
            if self.run_batch(committer, batch, &mut input).is_none() {
                return;
            }
        }
    }

    /// Runs a batch through all stages. `None` if another worker has panicked.
    fn run_batch(
        &self,
        mut committer: Box<Committer>,
        mut batch: Batch,
        input: &mut CommitterInput,
    ) -> Option<()> {
        committer.begin(&mut batch, input);
        let mut writer = loop {
            match self.pipeline.next(&mut batch.load, input) {
                Next::More => committer.take(&mut batch, input),
                Next::Write(writer) => break writer,
                Next::Over => return None,
            }
        };
        committer.finish(&mut batch);
        self.pipeline.return_committer(committer);
        writer.write(&mut batch);

        let publisher = self.pipeline.exchange(writer, batch.results.len())?;
        self.publish(&publisher, batch);
        self.pipeline.return_publisher(publisher);
        Some(())
    }

    /// Runs the last stage of a written batch, and passes on what the batch leaves for the checkpointer and the queues.
    pub(crate) fn publish(&self, publisher: &Publisher, mut batch: Batch) {
        if batch.failed.is_none() || planted::is(Bug::ShowWhatFailed) {
            publisher.make_visible(&mut batch);
            self.checkpointer.take_work(&mut batch);
        }
        if batch.failed.is_some() {
            self.pipeline.release();
        }
        publisher.send_results(&mut batch);

        self.pipeline.return_capacity(batch.capacity);
        if let Some(step) = batch.step {
            self.pipeline.notify_stepped(step);
        }
        self.shared.frames.put_back(batch.frame);
    }

    /// Queues a commit whose capacity is reserved, or runs it at once if it is alone.
    pub(crate) fn submit(&self, bytes: usize, queued: Queued) -> Result<(), Refused> {
        if outrigger_kernel::is_multiplexed() {
            return self.pipeline.push(bytes, queued);
        }
        // Under load a commit takes the pipeline's lock once, and prepares no batch of its own.
        let Some(alone) = self.pipeline.push_unless_alone(bytes, queued)? else { return Ok(()) };
        self.commit_inline(bytes, alone).or_else(|queued| self.pipeline.push(bytes, queued))
    }

    /// Runs a commit on the caller's thread if the pipeline is idle; otherwise returns it. This blocks the caller for
    /// as long as the disk takes, but only one caller at a time.
    fn commit_inline(&self, bytes: usize, queued: Queued) -> Result<(), Queued> {
        let mut batch = Batch::default();
        let mut input = CommitterInput::default();
        let committer = self.pipeline.begin_inline(bytes, queued, &mut batch.load, &mut input)?;
        let _guard = StopGuard(self);
        // If a worker has panicked, the commit gets no result, like all others.
        let _result: Option<()> = self.run_batch(committer, batch, &mut input);
        Ok(())
    }

    /// Writes the layers in memory into the index and closes the store.
    pub(crate) fn shut(&self, mut stages: Stages) {
        // First write the sealed layer, then seal and write the active layer.
        self.checkpointer.finish();
        self.run_empty_batch(&mut stages, Some(IdleTask::Seal));
        self.checkpointer.finish();
        self.run_empty_batch(&mut stages, None);

        let Stages { committer, writer, publisher } = stages;
        drop(committer);
        if self.shared.failure.happened() {
            drop(writer);
        } else {
            writer.close();
        }
        self.end();

        // This releases the folder's lock, unless readers still hold views.
        drop(publisher);
        self.pipeline.notify_closed();
    }

    /// Runs a batch without commits through all stages.
    fn run_empty_batch(&self, stages: &mut Stages, idle_task: Option<IdleTask>) {
        // Flush time steps too: readers may have seen them.
        let mut batch = Batch { flush: Flush::Yes, ..Batch::default() };
        let new_index = self.pipeline.take_new_index();
        let mut input = CommitterInput { new_index, idle_task, ..CommitterInput::default() };
        stages.committer.begin(&mut batch, &mut input);
        stages.committer.finish(&mut batch);
        stages.writer.write(&mut batch);
        self.publish(&stages.publisher, batch);
    }

    /// Stops serving commits and releases the store, except for the views that readers hold.
    fn end(&self) {
        self.pipeline.end();
        self.checkpointer.end();
        self.shared.view.send_replace(None);
    }

    pub(crate) fn stats(&self) -> EngineStats {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        EngineStats {
            log_bytes_written: load(&self.log_counters.bytes_written),
            log_bytes_prepared: load(&self.log_counters.bytes_prepared),
            index_bytes_written: load(&self.index_bytes_written),
            log_bytes: store::bytes(&*self.disk, |name| name.starts_with("log-")),
            index_bytes: store::bytes(&*self.disk, |name| !name.starts_with("log-")),
            queued_bytes: self.pipeline.bytes() as u64,
            ..self.shared.statistics.stats(self.world.mono())
        }
    }
}

/// Fails the engine when one of its threads panics, so that no caller waits for a result forever.
struct StopGuard<'a>(&'a Engine);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.shared.failure.note("a thread of the engine ended by a panic".to_owned());
            self.0.pipeline.release();
            self.0.pipeline.end();
            self.0.pipeline.notify_closed();
        }
    }
}
