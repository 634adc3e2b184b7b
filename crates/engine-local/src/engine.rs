//! The engine's threads: the two workers that run the commit pipeline, and the checkpointer.
//!
//! ```text
//!            +-- worker -------- decide > write > publish ----------------+
//!   pipeline <---+                                                            +--> answers
//!            +-- worker ----------------- decide > write > publish -------+
//! ```
//!
//! A worker takes all commits that wait and carries them through all three stages as one batch; the other one begins the next batch
//! as soon as there is something for it. A commit that comes alone, as those before it did, is carried by its caller,
//! without any thread being woken. The tests run the same stages step by step ([`Driver`]), without any thread.
//!
//! [`Driver`]: crate::Driver

use crate::{
    Figures,
    batch::{Batch, CommitterInput, Flush, IdleTask, Queued},
    checkpointer::Checkpointer,
    committer::Committer,
    log,
    pipeline::{Next, Pipeline, Stages, WorkerTask},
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
    pub(crate) pipeline: Pipeline,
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
        let works: [(&str, Work); 3] = [
            ("committer", Self::serve),
            ("committer", Self::serve),
            ("checkpointer", |engine| engine.checkpointer.run(engine)),
        ];
        for (name, work) in works {
            let engine = self.clone();
            // Threads of their own, not tasks: they spend their lives waiting for the disk.
            let started = thread::Builder::new().name(name.to_owned()).spawn(move || {
                let _guard = StopGuard(&engine);
                work(&engine);
            });
            if let Err(error) = started {
                self.end();
                return Err(error);
            }
        }
        self.pipeline.let_callers();
        Ok(())
    }

    /// What a worker does until the engine is closed.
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
            if self.carry(committer, batch, &mut input).is_none() {
                return;
            }
        }
    }

    /// Carries a batch through all stages. `None` when another worker has panicked.
    fn carry(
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
        let mut publisher = self.pipeline.exchange(writer, batch.answers.len())?;
        publisher.publish(batch, self);
        self.pipeline.return_publisher(publisher);
        Some(())
    }

    /// Carries a commit on the caller's thread, if it is alone; else gives it back. The caller is kept for as long as the disk
    /// takes, but never two of them.
    pub(crate) fn carry_alone(&self, bytes: usize, queued: Queued) -> Result<(), Queued> {
        if outrigger_kernel::is_multiplexed() {
            return Err(queued);
        }
        let (mut batch, mut input) = (Batch::default(), CommitterInput::default());
        let committer = self.pipeline.begin_alone(bytes, queued, &mut batch.load, &mut input)?;
        let _guard = StopGuard(self);
        // Without an answer if a worker has panicked, as for all others.
        let _carried: Option<()> = self.carry(committer, batch, &mut input);
        Ok(())
    }

    /// Writes what is in memory into the index and closes the store.
    pub(crate) fn shut(&self, mut stages: Stages) {
        // What is under way, and then what is left.
        self.checkpointer.finish(self);
        self.last_batch(&mut stages, Some(IdleTask::Seal));
        self.checkpointer.finish(self);
        self.last_batch(&mut stages, None);
        let Stages { committer, writer, publisher } = stages;
        drop(committer);
        if self.shared.failure.happened() {
            drop(writer);
        } else {
            writer.close();
        }
        self.end();
        // With it goes the lock, unless there are readers left.
        drop(publisher);
        self.pipeline.tell_closed();
    }

    /// A batch without commits, through all stages.
    fn last_batch(&self, stages: &mut Stages, idle_task: Option<IdleTask>) {
        // Steps of time included: readers may have seen them.
        let mut batch = Batch { flush: Flush::Yes, ..Batch::default() };
        let new_index = self.pipeline.take_new_index();
        let mut input = CommitterInput { new_index, idle_task, ..CommitterInput::default() };
        stages.committer.begin(&mut batch, &mut input);
        stages.committer.finish(&mut batch);
        stages.writer.write(&mut batch);
        stages.publisher.publish(batch, self);
    }

    /// Stops the engine for good: commits are refused from now on.
    pub(crate) fn fail(&self, reason: String) {
        self.shared.failure.note(reason);
        self.pipeline.release();
    }

    /// No commit is served any more, and nothing is held of the store but what readers hold.
    fn end(&self) {
        self.pipeline.end();
        self.checkpointer.end();
        self.shared.view.send_replace(None);
    }

    pub(crate) fn figures(&self) -> Figures {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Figures {
            log_bytes_written: load(&self.log_counters.bytes_written),
            log_bytes_prepared: load(&self.log_counters.bytes_prepared),
            index_bytes_written: load(&self.index_bytes_written),
            log_bytes: store::bytes(&*self.disk, |name| name.starts_with("log-")),
            index_bytes: store::bytes(&*self.disk, |name| !name.starts_with("log-")),
            queued_bytes: self.pipeline.bytes() as u64,
            ..self.shared.tally.figures(self.world.mono())
        }
    }
}

/// Refuses all commits when a thread of the engine ends by a panic: no caller must wait for answers that never come.
struct StopGuard<'a>(&'a Engine);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        if thread::panicking() {
            self.0.fail("a thread of the engine ended by a panic".to_owned());
            self.0.pipeline.end();
            self.0.pipeline.tell_closed();
        }
    }
}
