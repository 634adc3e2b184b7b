//! [`Local`], the engine's public handle: opens a folder, passes commits to the pipeline, and reads the published view.

use crate::{
    Backup, BackupError, BackupUpdate, Driver, EngineStats, OpenError, Options, backup,
    batch::{IdleTask, NextState, Queued},
    checkpointer::Checkpointer,
    committer::Committer,
    engine::Engine,
    error::from_io,
    folder::{self, Lock},
    headroom::Headroom,
    hints::Hints,
    log::Preparation,
    pipeline::{Pipeline, Refused, Stages},
    publisher::Publisher,
    shared::{Failure, FramePool, Shared},
    stats::EngineCounters,
    store::{self, Location, Store},
    time::Time,
    view::View,
    writer::Writer,
};
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, disk::Disk, within};
use outrigger_keyspace::{
    CommitError, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status, Transaction,
    Watch, replica::Erasure, sequencer, watch::Registry,
};
use std::{fmt, path::Path, sync::Arc, thread, time::Duration};
use tokio::sync::{oneshot, watch};

/// A durable key space in a folder. See the crate documentation.
///
/// Polling a commit may block the thread for as long as the disk takes: when commits arrive one at a time, the caller
/// writes and flushes its own commit. Only one caller at a time is blocked, so a runtime needs a second thread to
/// continue meanwhile.
pub struct Local {
    engine: Arc<Engine>,
}

/// How long a reader waits for the committer to remove expired keys: longer than a flush usually takes, and much
/// shorter than a disk can stall.
const STEP_TIMEOUT: Duration = Duration::from_millis(100);
/// A stored time this far ahead of the clock is worth a warning.
const CLOCK_BEHIND_TOLERATED: Duration = Duration::from_secs(60);

impl Local {
    /// Opens the store in `dir`, creating the folder and the store if necessary. Commits are stamped with `world`'s
    /// time.
    ///
    /// # Errors
    /// An [`OpenError`] with the reason and a remedy.
    pub fn open(
        dir: &Path,
        world: Arc<dyn World>,
        options: Options,
    ) -> Result<Arc<Self>, OpenError> {
        let (disk, lock) = folder::open(dir)?;
        let engine = Self::engine(
            dir,
            Arc::new(disk),
            Some(Arc::new(lock)),
            world,
            &options,
            Preparation::Thread,
        )?;
        engine.start().map_err(|error| from_io(dir, error))?;
        Ok(Arc::new(Self { engine }))
    }

    /// Opens the store on `disk` without starting a thread: the driver runs all of the engine's work.
    ///
    /// # Errors
    /// An [`OpenError`] with the reason and a remedy.
    #[doc(hidden)]
    pub fn open_with_driver(
        disk: Arc<dyn Disk>,
        world: Arc<dyn World>,
        options: Options,
    ) -> Result<(Arc<Self>, Driver), OpenError> {
        let location = Path::new("(by hand)");
        let engine = Self::engine(location, disk, None, world, &options, Preparation::Inline)?;
        let driver = Driver::new(engine.clone());
        Ok((Arc::new(Self { engine }), driver))
    }

    /// Opens the store on `disk` with all threads of an engine, for tests that own the disk.
    ///
    /// # Errors
    /// An [`OpenError`] with the reason and a remedy.
    #[doc(hidden)]
    pub fn open_on(
        disk: Arc<dyn Disk>,
        world: Arc<dyn World>,
        options: &Options,
    ) -> Result<Arc<Self>, OpenError> {
        let location = Path::new("(on a disk)");
        let engine = Self::engine(location, disk, None, world, options, Preparation::Thread)?;
        engine.start().map_err(|error| from_io(location, error))?;
        Ok(Arc::new(Self { engine }))
    }

    /// Verifies every byte of the store on `disk`, which must not be open; returns its newest revision.
    ///
    /// # Errors
    /// The first damage found, or the reason why the store cannot be read.
    #[doc(hidden)]
    pub fn verify_on(disk: Arc<dyn Disk>) -> Result<u64, OpenError> {
        let location = Location { disk: &disk, path: Path::new("(by hand)") };
        store::verify(&location).map(|checked| checked.revision)
    }

    fn engine(
        path: &Path,
        disk: Arc<dyn Disk>,
        lock: Option<Arc<Lock>>,
        world: Arc<dyn World>,
        options: &Options,
        preparation: Preparation,
    ) -> Result<Arc<Engine>, OpenError> {
        let location = Location { disk: &disk, path };
        let Store { log, index, stack, sequencer } =
            store::open(&location, store::FORMAT, &*world, options, preparation)?;
        warn_of_clock(path, sequencer.time(), world.wall());

        let last = Committed { revision: sequencer.revision(), time: sequencer.time() };
        let next_due = sequencer.next_due();
        let hints = Arc::new(Hints::default());
        let next_state = NextState { last, next_due, stack: stack.clone(), generation: 0 };
        let view = View::new(next_state, log.end(), hints.clone(), lock.clone());
        let shared = Arc::new(Shared {
            view: watch::channel(Some(Arc::new(view))).0,
            failure: Failure::none(),
            registry: Registry::default(),
            time: Time::new(last.time),
            hints,
            frames: FramePool::default(),
            statistics: EngineCounters::begun_at(world.mono()),
        });

        let history = log.history();
        let log_counters = log.counters();
        let index_bytes_written = index.bytes_written.clone();
        let location = path.to_owned();
        let space_budget = log.space_budget();
        let headroom = Headroom::new(disk.clone(), location, options.reserve_bytes, space_budget);
        let committer =
            Committer::new(sequencer, stack, headroom, world.clone(), shared.clone(), options);
        let stages = Stages {
            committer: Box::new(committer),
            writer: Box::new(Writer::new(log, world.clone(), shared.clone(), last.revision)),
            publisher: Publisher::new(shared.clone(), lock),
        };
        let pipeline = Arc::new(Pipeline::new(stages, options));
        let checkpointer = Checkpointer::new(
            pipeline.clone(),
            shared.clone(),
            world.clone(),
            disk.clone(),
            index,
            history.clone(),
            options.log_bytes_kept,
        );

        Ok(Arc::new(Engine {
            pipeline,
            checkpointer,
            shared,
            world,
            disk,
            location: path.to_owned(),
            history,
            log_counters,
            index_bytes_written,
        }))
    }

    /// Finishes the queued commits, closes the store and unlocks the folder. Snapshots that are still held keep the
    /// folder locked until they are dropped. Closing twice is harmless.
    pub async fn close(&self) {
        self.engine.pipeline.close();
        let mut closed = self.engine.pipeline.closed();
        // An error would mean that no thread is left that could close the store.
        let _closed: Result<_, _> = closed.wait_for(|closed| *closed).await.map(drop);
    }

    /// How many times the log was flushed for commits since the engine was opened; commits divided by this is how many
    /// share a flush.
    #[must_use]
    pub fn syncs(&self) -> u64 {
        self.engine.shared.statistics.flushes()
    }

    /// The id of the store. A restored store has a new one.
    #[must_use]
    pub fn id(&self) -> u64 {
        u128::from_be_bytes(self.engine.history.store_id()) as u64
    }

    /// Begins to remove from the files what was deleted or overwritten up to `revision`.
    pub fn begin_erasure(&self, revision: u64) {
        self.engine.checkpointer.eraser.begin(revision, &self.engine.history);
    }

    /// Requests the next step of that erasure, and returns how far it is.
    #[must_use]
    pub fn continue_erasure(&self) -> Erasure {
        let progress = self.engine.checkpointer.eraser.progress(&self.engine.history);
        match progress {
            Erasure::InLog => self.engine.pipeline.request(IdleTask::Seal),
            Erasure::InIndex => self.engine.checkpointer.request_compaction(),
            Erasure::Done => {}
        }
        progress
    }

    /// The engine's statistics. Reads the sizes of its files.
    #[must_use]
    pub fn stats(&self) -> EngineStats {
        self.engine.stats()
    }

    /// Why the engine has stopped for good, if it has. Costs nothing, unlike [`KeySpace::status`], which looks at files.
    #[must_use]
    pub fn failed(&self) -> Option<String> {
        self.engine.shared.failure.reason()
    }

    /// Waits until the engine has failed, and returns the reason. Never returns for an engine that was closed normally.
    pub async fn failure(&self) -> String {
        let mut failure = self.engine.shared.failure.subscribe();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn current(&self) -> Result<Arc<View>, ReadError> {
        self.engine.shared.view.borrow().clone().ok_or_else(closed)
    }

    /// The published view at the latest time that a reader has seen: a reader that saw a key expired never sees it
    /// again.
    fn shown(&self) -> Result<Arc<View>, ReadError> {
        let time = self.engine.shared.time.shown();
        Ok(self.current()?.without_due(time))
    }

    async fn linearizable(&self) -> Result<Arc<View>, ReadError> {
        let time = &self.engine.shared.time;
        let wall = time.wall(&*self.engine.world);
        if let Some(now) = time.unless_held(wall) {
            let view = self.current()?;
            if !view.is_due(now) {
                return Ok(view);
            }
        }
        // Boxed: few reads wait, and the futures of the others should be small.
        Box::pin(self.after_expiries(wall)).await
    }

    /// The view once the keys that are due at `wall` are gone.
    async fn after_expiries(&self, wall: Wall) -> Result<Arc<View>, ReadError> {
        let time = &self.engine.shared.time;
        self.until_known(wall).await?;

        let now = time.reachable(wall);
        let view = self.current()?;
        if !view.is_due(now) {
            return Ok(view);
        }
        drop(view);
        if !time.is_stalled() && self.step_with_timeout().await {
            let view = self.current()?;
            if !view.is_due(now) {
                return Ok(view);
            }
        }

        // The committer is stalled or has failed: advance time without it, unless that contradicts a batch in progress.
        while !time.pass(now) && !self.engine.shared.failure.happened() {
            self.until_known(now).await?;
            self.step().await;
        }
        Ok(self.current()?.without_due(now))
    }

    /// Waits until all expiries up to `time` are known. They may be being looked up; a reader waits rather than see an
    /// expired key.
    async fn until_known(&self, time: Wall) -> Result<(), ReadError> {
        let shared = &self.engine.shared;
        if !shared.time.is_held(time) {
            return Ok(());
        }

        let mut raised = shared.time.raised();
        let mut views = shared.view.subscribe();
        let mut failed = shared.failure.subscribe();
        while shared.time.is_held(time) && !shared.failure.happened() {
            self.current()?;
            // A time step makes the committer request the lookup, unless it has already.
            self.step().await;
            tokio::select! {
                _ = raised.changed() => {}
                _ = views.wait_for(Option::is_none) => {}
                _ = failed.wait_for(Option::is_some) => {}
                // The step may have failed: the disk may be full, or the clock has gone back.
                () = self.engine.world.sleep(STEP_TIMEOUT) => {}
            }
        }
        Ok(())
    }

    /// Asks the committer to advance time, and waits at most `STEP_TIMEOUT`. Returns whether it did.
    async fn step_with_timeout(&self) -> bool {
        if self.engine.shared.failure.happened() {
            return false;
        }
        let Ok(request) = self.engine.pipeline.request_step() else { return false };
        let mut stepped = self.engine.pipeline.stepped();
        let deadline = Deadline::after(&*self.engine.world, STEP_TIMEOUT);
        let reached = stepped.wait_for(|stepped| *stepped >= request);
        if let Ok(reached) = within(&*self.engine.world, deadline, reached).await {
            return reached.is_ok();
        }

        let time = &self.engine.shared.time;
        time.note_stall();
        // The committer may have finished its batch just before the stall was recorded.
        let stepped = *stepped.borrow() >= request;
        if stepped {
            time.forget_stall();
        }
        stepped
    }

    async fn step(&self) {
        if let Ok(request) = self.engine.pipeline.request_step() {
            let mut stepped = self.engine.pipeline.stepped();
            let _stepped: Result<_, _> =
                stepped.wait_for(|stepped| *stepped >= request).await.map(drop);
        }
    }

    async fn at_least(&self, revision: u64) -> Result<Arc<View>, ReadError> {
        let mut views = self.engine.shared.view.subscribe();
        let reached = |view: &Option<Arc<View>>| {
            view.as_ref().is_none_or(|view| view.last.revision >= revision)
        };
        views.wait_for(reached).await.map_err(|_| closed()).map(drop)?;
        self.shown()
    }

    async fn queue(&self, transaction: Transaction) -> Result<Committed, CommitError> {
        // Check the limits here rather than in the committer, for which all other commits wait.
        let bytes = sequencer::size(&transaction)?;
        self.engine.pipeline.reserve_capacity(bytes).await.map_err(refused)?;
        let (result_sender, result_receiver) = oneshot::channel();
        self.engine.submit(bytes, Queued { transaction, result_sender }).map_err(refused)?;
        match result_receiver.await {
            Ok(result) => result,
            Err(_) => Err(CommitError::Unknown("the engine stopped meanwhile".to_owned())),
        }
    }

    fn backup_source(&self) -> Result<backup::Source, ReadError> {
        Ok(backup::Source { view: self.current()?, history: self.engine.history.clone() })
    }
}

impl Backup {
    /// Writes what it lacks of `local`.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn update_from_local(&self, local: &Local) -> Result<BackupUpdate, BackupError> {
        self.update_from_source(&local.backup_source()?)
    }
}

/// Warns if the clock is behind the store. The store's time never goes back: it runs on, more slowly, until the clock
/// catches up.
fn warn_of_clock(dir: &Path, stored: Wall, clock: Wall) {
    if clock.plus(CLOCK_BEHIND_TOLERATED) < stored {
        tracing::warn!(
            folder = %dir.display(),
            behind_ms = stored.0 - clock.0,
            "the clock is behind the last commit in the data folder; the store's time is ahead until it has caught up"
        );
    }
}

fn closed() -> ReadError {
    ReadError::Unavailable("the engine is closed".to_owned())
}

fn refused(_: Refused) -> CommitError {
    CommitError::Unavailable("the engine is closed or has failed".to_owned())
}

impl KeySpace for Local {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            let view = match level {
                Level::Linearizable => self.linearizable().await?,
                Level::AtLeast(revision) => Box::pin(self.at_least(revision)).await?,
                Level::Local => self.shown()?,
            };
            Ok(view as Arc<dyn Snapshot>)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(self.queue(transaction))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.engine.shared.registry.watch(range)
    }

    fn now(&self) -> Wall {
        let time = &self.engine.shared.time;
        time.now(time.wall(&*self.engine.world))
    }

    fn status(&self) -> Status {
        let view = self.engine.shared.view.borrow();
        let revision = view.as_ref().map_or(0, |view| view.last.revision);
        drop(view);
        let disk_bytes = store::bytes(&*self.engine.disk, |_| true);
        Status { engine: "local", revision, durable: true, disk_bytes, failed: self.failed() }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async move {
            let source = self.backup_source()?;
            let target = target.to_owned();
            let (done, taken) = oneshot::channel();
            let take = move || {
                let _ignored: Result<(), _> = done.send(backup::take(&source, &target));
            };

            // A separate thread: a backup may take as long as reading everything.
            let started = thread::Builder::new().name("backup".to_owned()).spawn(take);
            started.map_err(|error| ReadError::Unavailable(error.to_string()))?;
            match taken.await {
                Ok(Ok(last)) => Ok(last.revision),
                Ok(Err(BackupError::Read(error))) => Err(error),
                Ok(Err(error)) => Err(ReadError::Unavailable(error.to_string())),
                Err(_) => {
                    let reason = "the thread that takes the backup has ended";
                    Err(ReadError::Unavailable(reason.to_owned()))
                }
            }
        })
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.engine.pipeline.close();
    }
}

impl fmt::Debug for Local {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Local({})", self.engine.location.display())
    }
}

#[cfg(test)]
mod tests;
