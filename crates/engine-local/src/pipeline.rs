//! The commit pipeline: where commits wait, and which worker runs which stage.
//!
//! There are three stages, and a batch passes through them in this order:
//!
//! ```text
//!   Committer  decides and encodes      Writer  log, flush       Publisher  view, watches, answers
//! ```
//!
//! A worker that holds a stage does that part of the work, and takes the next stage before it returns the previous
//! stage. So batches cannot overtake each other, and with two workers one batch is sequenced while the previous batch
//! is flushed. A worker that has sequenced all commits and finds the writer busy keeps collecting: the slower the disk,
//! the larger the batch.
//!
//! One worker runs a single commit through all three stages. If commits have arrived one at a time for a while, the
//! caller's own thread does that ([`Pipeline::begin_inline`]), which saves two thread wake-ups.

use crate::{
    Options,
    batch::{CommitterInput, IdleTask, NewIndex, QueueCapacity, Queued},
    committer::Committer,
    expiry_lookup::FoundExpiries,
    lanes::{Bounds, Held, Lane, Lanes, Load},
    publisher::Publisher,
    writer::Writer,
};
use parking_lot::{Condvar, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The idle time after which unflushed writes are flushed. Half the delay that relaxed commits are promised, since the
/// oldest of them may have waited as long already.
const IDLE_FLUSH_AFTER: Duration = Duration::from_millis(50);

/// A worker that has a batch and waits for the writer is woken when this many commits are queued: waking it for each
/// commit costs more than sequencing the commit.
const WAKE_COMMITS_MIN: usize = 8;

/// When this many small commits wait while the disk is idle, a worker takes half of them and leaves the rest to the
/// other worker, which sequences them while the first flushes. With fewer, a second flush costs more than that saves.
const SPLIT_COMMITS_MIN: usize = 32;

/// After this many consecutive batches of one commit, the next single commit runs on its caller's thread. Concurrent
/// commits are better served by workers, which batch them.
const INLINE_STREAK_MIN: u8 = 4;

/// After this many, one commit goes to the workers again. Tasks that wait for the thread which a caller blocks cannot
/// submit their commits: without this, each of them would seem to be alone, and be synced by itself.
const INLINE_STREAK_MAX: u8 = 36;

pub(crate) struct Pipeline {
    state: Mutex<PipelineState>,
    /// Idle workers wait here.
    work: Condvar,
    /// A worker with a batch waits here for the next stage, or for more commits.
    stage: Condvar,
    capacity: [Semaphore; 2],
    capacity_units: [usize; 2],
    idle_after: Duration,
    /// The number of the last time step request that was served.
    stepped: watch::Sender<u64>,
    closed: watch::Sender<bool>,
}

struct PipelineState {
    lanes: Lanes<Queued>,
    /// The number of time steps that readers have requested.
    steps_requested: u64,
    /// How many of them were passed on to the committer.
    steps_passed_on: u64,
    new_index: Option<NewIndex>,
    found_expiries: Option<FoundExpiries>,
    idle_task: Option<IdleTask>,
    committer: Option<Box<Committer>>,
    writer: Option<Box<Writer>>,
    publisher: Option<Publisher>,
    /// Which commits are held back because too much is in memory.
    held: Held,
    is_backpressure_off: bool,
    phase: Phase,
    /// The number of batches begun.
    begun: u64,
    idle_stage: IdleStage,
    /// The number of idle workers; `is_notified` says whether one was woken and has not checked for work yet.
    idle: usize,
    is_notified: bool,
    /// The number of workers that wait for a stage.
    stage_waiters: usize,
    /// The number of commits in the batch that is being published.
    publishing_commits: usize,
    /// The number of consecutive batches with one commit, up to [`INLINE_STREAK_MAX`].
    single_commit_streak: u8,
    /// Whether callers may run their commits inline: not where a test is the only worker.
    allows_inline: bool,
    /// Whether the last batch runs on a caller's thread, and the caller's runtime was not yet told that it is blocked.
    blocks_caller: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// Queued commits are still served; new commits are rejected.
    Closing,
    Over,
}

/// Which idle work was done since the last commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdleStage {
    Nothing,
    Flushed,
    Sealed,
}

/// The next task of an idle worker.
pub(crate) enum WorkerTask {
    /// Build a batch from the waiting work.
    Work(Box<Committer>),
    /// A caller has been blocked by its inline commit for [`IDLE_FLUSH_AFTER`] or longer: have its runtime use other
    /// threads.
    Relieve,
    /// All commits are served: close the store.
    Close(Stages),
    /// Exit: another worker closes the store, or it is closed.
    Over,
}

/// The next task of a worker that has a batch.
pub(crate) enum Next {
    /// Sequence more commits.
    More,
    /// Write the batch.
    Write(Box<Writer>),
    /// Exit: another worker has panicked.
    Over,
}

pub(crate) struct Stages {
    pub(crate) committer: Box<Committer>,
    pub(crate) writer: Box<Writer>,
    pub(crate) publisher: Publisher,
}

/// The engine accepts no more commits.
#[derive(Debug)]
pub(crate) struct Refused;

impl Pipeline {
    pub(crate) fn new(stages: Stages, options: &Options) -> Self {
        let bounds = Bounds {
            batch_bytes_max: options.batch_bytes_max,
            bulk_bytes_beside_small: options.bulk_bytes_beside_small,
        };
        let Stages { committer, writer, publisher } = stages;
        let state = PipelineState {
            lanes: Lanes::new(bounds),
            steps_requested: 0,
            steps_passed_on: 0,
            new_index: None,
            found_expiries: None,
            idle_task: None,
            committer: Some(committer),
            writer: Some(writer),
            publisher: Some(publisher),
            held: Held::Nothing,
            is_backpressure_off: false,
            phase: Phase::Open,
            begun: 0,
            idle_stage: IdleStage::Nothing,
            idle: 0,
            is_notified: false,
            stage_waiters: 0,
            publishing_commits: 0,
            single_commit_streak: 0,
            allows_inline: false,
            blocks_caller: false,
        };

        let capacity_units = [options.small_queue_bytes_max, options.bulk_queue_bytes_max]
            .map(|bytes| QueueCapacity::units(bytes).min(Semaphore::MAX_PERMITS));
        Self {
            state: Mutex::new(state),
            work: Condvar::new(),
            stage: Condvar::new(),
            capacity: capacity_units.map(Semaphore::new),
            capacity_units,
            idle_after: options.idle_after,
            stepped: watch::channel(0).0,
            closed: watch::channel(false).0,
        }
    }

    // === for callers ===

    /// Waits until the queue has capacity for a commit of `bytes`, and reserves it.
    pub(crate) async fn reserve_capacity(&self, bytes: usize) -> Result<(), Refused> {
        let lane = Lane::of(bytes) as usize;
        let units = QueueCapacity::units(bytes).min(self.capacity_units[lane]);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let room = &self.capacity[lane];
        let permit = match room.try_acquire_many(units) {
            Ok(permit) => permit,
            // Boxed, so that the futures of commits that need not wait are small.
            Err(_) => Box::pin(room.acquire_many(units)).await.map_err(|_| Refused)?,
        };
        // The units come back with the batch, in `return_capacity`.
        permit.forget();
        Ok(())
    }

    /// Puts a commit into its lane; the capacity must have been reserved.
    pub(crate) fn push(&self, bytes: usize, queued: Queued) -> Result<(), Refused> {
        self.push_to(self.state.lock(), bytes, queued)
    }

    /// Like [`Pipeline::push`], but returns a commit that seems to be alone, for [`Pipeline::begin_inline`].
    pub(crate) fn push_unless_alone(
        &self,
        bytes: usize,
        queued: Queued,
    ) -> Result<Option<Queued>, Refused> {
        let state = self.state.lock();
        if state.is_alone(bytes) {
            return Ok(Some(queued));
        }
        self.push_to(state, bytes, queued).map(|()| None)
    }

    fn push_to(
        &self,
        mut state: MutexGuard<'_, PipelineState>,
        bytes: usize,
        queued: Queued,
    ) -> Result<(), Refused> {
        if state.phase != Phase::Open {
            return Err(Refused);
        }
        state.lanes.push(bytes, queued);
        self.wake_worker(state);
        Ok(())
    }

    /// Allows callers to run their own commits inline when commits arrive one at a time.
    pub(crate) fn allow_inline(&self) {
        self.state.lock().allows_inline = true;
    }

    /// Returns the committer to a caller whose small commit is alone: no other commit or busy worker, now or lately.
    /// The commit is put into `input`, which must be empty; otherwise it is returned as the error. All stages are free
    /// then, so the caller waits only for the disk, and at most one caller does at a time.
    pub(crate) fn begin_inline(
        &self,
        bytes: usize,
        queued: Queued,
        load: &mut Load,
        input: &mut CommitterInput,
    ) -> Result<Box<Committer>, Queued> {
        let mut state = self.state.lock();
        if !state.is_alone(bytes) {
            return Err(queued);
        }
        state.lanes.push(bytes, queued);

        // Wake a worker that sleeps with a long timeout, so that it switches to the short timeout.
        let wakes = state.idle_stage != IdleStage::Nothing && state.idle > 0;
        let begun = state.begin(load, input);
        state.blocks_caller = true;
        drop(state);
        if wakes {
            self.work.notify_one();
        }
        Ok(begun.expect("a pipeline with all its stages and a commit has work"))
    }

    /// Requests a time step. Returns the request's number, which [`Pipeline::stepped`] reaches once the step is done.
    pub(crate) fn request_step(&self) -> Result<u64, Refused> {
        let mut state = self.state.lock();
        if state.phase != Phase::Open {
            return Err(Refused);
        }
        state.steps_requested += 1;
        let request = state.steps_requested;
        self.wake_worker(state);
        Ok(request)
    }

    pub(crate) fn stepped(&self) -> watch::Receiver<u64> {
        self.stepped.subscribe()
    }

    /// Rejects new commits; the workers serve the queued commits and then close the store.
    pub(crate) fn close(&self) {
        let mut state = self.state.lock();
        if state.phase == Phase::Open {
            state.phase = Phase::Closing;
            self.wake_worker(state);
            // Outside the state's lock: a woken task may run at once and take the lock.
            self.capacity.iter().for_each(Semaphore::close);
        }
    }

    pub(crate) fn closed(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }

    /// The total size of the queued commits.
    pub(crate) fn bytes(&self) -> usize {
        self.state.lock().lanes.bytes()
    }

    // === for the workers ===

    /// Waits until there is something to do. Commits are put into `input`, which must be empty.
    pub(crate) fn begin(&self, load: &mut Load, input: &mut CommitterInput) -> WorkerTask {
        let mut state = self.state.lock();
        loop {
            if state.phase == Phase::Over {
                return WorkerTask::Over;
            }
            if let Some(committer) = state.begin(load, input) {
                return WorkerTask::Work(committer);
            }
            if let Some(stages) = state.begin_close() {
                return WorkerTask::Close(stages);
            }

            let timeout = match state.idle_stage {
                IdleStage::Nothing => Some(IDLE_FLUSH_AFTER),
                IdleStage::Flushed => Some(self.idle_after),
                IdleStage::Sealed => None,
            };
            let before = (state.begun, state.idle_stage);
            state.idle += 1;

            let elapsed = match timeout {
                Some(timeout) => self.work.wait_for(&mut state, timeout).timed_out(),
                None => {
                    self.work.wait(&mut state);
                    false
                }
            };
            state.idle -= 1;
            state.is_notified = false;

            // The engine is idle only if no batch began, and no other worker took this idle step, during the wait.
            if elapsed && before == (state.begun, state.idle_stage) {
                if std::mem::take(&mut state.blocks_caller) {
                    return WorkerTask::Relieve;
                }
                let idle_task;
                (idle_task, state.idle_stage) = match state.idle_stage {
                    IdleStage::Nothing => (IdleTask::Flush, IdleStage::Flushed),
                    _ => (IdleTask::Seal, IdleStage::Sealed),
                };
                state.idle_task = Some(idle_task);
            }
        }
    }

    /// Like `begin`, but without waiting, for an engine without threads.
    pub(crate) fn try_begin(
        &self,
        load: &mut Load,
        input: &mut CommitterInput,
    ) -> Option<Box<Committer>> {
        self.state.lock().begin(load, input)
    }

    /// Takes the stages, if all of them are free and the store is to be closed.
    pub(crate) fn try_close(&self) -> Option<Stages> {
        self.state.lock().begin_close()
    }

    /// Waits until there is more input for the batch, or the writer is free.
    pub(crate) fn next(&self, load: &mut Load, input: &mut CommitterInput) -> Next {
        let mut state = self.state.lock();
        loop {
            if state.phase == Phase::Over {
                return Next::Over;
            }

            // Callers that are receiving results will soon commit again; a batch that left before them would make them
            // wait for its flush.
            let is_early = load.commits() * 2 < state.publishing_commits;

            // Take the commits that arrived while this worker slept, and then write, so that the disk does not idle.
            let is_last_chance = state.writer.is_some() && !is_early && load.start_last_chance();
            if (state.writer.is_none() || is_early || is_last_chance)
                && state.take_input(load, input)
            {
                return Next::More;
            }
            if !is_early && let Some(writer) = state.writer.take() {
                return Next::Write(writer);
            }
            self.wait_for_stage(&mut state);
        }
    }

    pub(crate) fn return_committer(&self, committer: Box<Committer>) {
        let mut state = self.state.lock();
        state.held = if state.is_backpressure_off { Held::Nothing } else { committer.held() };
        state.committer = Some(committer);
        if state.has_work() {
            self.wake_worker(state);
        }
    }

    pub(crate) fn try_writer(&self) -> Option<Box<Writer>> {
        self.state.lock().writer.take()
    }

    pub(crate) fn return_writer(&self, writer: Box<Writer>) {
        self.state.lock().writer = Some(writer);
    }

    pub(crate) fn try_publisher(&self) -> Option<Publisher> {
        self.state.lock().publisher.take()
    }

    /// Waits for the publisher, and only then returns the writer: otherwise the next batch might be published before
    /// this batch. `commits` is the number of commits in the batch to be published.
    pub(crate) fn exchange(&self, writer: Box<Writer>, commits: usize) -> Option<Publisher> {
        let mut state = self.state.lock();
        loop {
            if state.phase == Phase::Over {
                return None;
            }

            if let Some(publisher) = state.publisher.take() {
                state.writer = Some(writer);
                state.publishing_commits = commits;
                state.single_commit_streak = match commits {
                    0 => state.single_commit_streak,
                    1 if state.single_commit_streak >= INLINE_STREAK_MAX => INLINE_STREAK_MIN - 1,
                    1 => state.single_commit_streak + 1,
                    _ => 0,
                };
                self.wake_stage_waiters(&state);
                return Some(publisher);
            }
            self.wait_for_stage(&mut state);
        }
    }

    pub(crate) fn return_publisher(&self, publisher: Publisher) {
        let mut state = self.state.lock();
        state.publisher = Some(publisher);
        state.publishing_commits = 0;
        // An inline caller had all the stages, so either it is returning this stage or there is no such caller.
        state.blocks_caller = false;
        self.wake_stage_waiters(&state);
        if state.phase == Phase::Closing {
            // The last stage that closing waits for.
            self.wake_worker(state);
        }
    }

    /// Returns reserved capacity to the queues.
    pub(crate) fn return_capacity(&self, room: QueueCapacity) {
        for (semaphore, units) in self.capacity.iter().zip([room.small, room.bulk]) {
            if units > 0 {
                semaphore.add_permits(units);
            }
        }
    }

    pub(crate) fn notify_stepped(&self, step: u64) {
        self.stepped.send_if_modified(|stepped| {
            let newer = *stepped < step;
            *stepped = step.max(*stepped);
            newer
        });
    }

    // === for the checkpointer, and for the end ===

    /// Hands a newer index to the committer.
    pub(crate) fn offer_index(&self, mut new_index: NewIndex) {
        let mut state = self.state.lock();
        // This replaces an offer that the committer has not taken yet. It must still learn that the sealed layer is written.
        new_index.holds_sealed |=
            state.new_index.as_ref().is_some_and(|before| before.holds_sealed);
        state.new_index = Some(new_index);
        self.wake_worker(state);
    }

    /// Hands over expiries that were looked up.
    pub(crate) fn offer_expiries(&self, found: FoundExpiries) {
        let mut state = self.state.lock();
        state.found_expiries = Some(found);
        self.wake_worker(state);
    }

    pub(crate) fn take_new_index(&self) -> Option<NewIndex> {
        self.state.lock().new_index.take()
    }

    /// Whether all commits wait for the index.
    pub(crate) fn is_held(&self) -> bool {
        self.state.lock().held == Held::All
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.state.lock().phase != Phase::Open
    }

    pub(crate) fn request(&self, idle_task: IdleTask) {
        let mut state = self.state.lock();
        state.idle_task = Some(idle_task);
        self.wake_worker(state);
    }

    /// Ends backpressure for good: a commit that waits for memory would wait forever.
    pub(crate) fn release(&self) {
        let mut state = self.state.lock();
        state.held = Held::Nothing;
        state.is_backpressure_off = true;
        self.wake_worker(state);
    }

    /// Shuts the pipeline down, because the store is closed or no worker is left. Queued commits get no result.
    pub(crate) fn end(&self) {
        let mut state = self.state.lock();
        state.phase = Phase::Over;
        state.lanes = Lanes::new(state.lanes.bounds());
        state.committer = None;
        state.writer = None;
        state.publisher = None;
        drop(state);
        self.capacity.iter().for_each(Semaphore::close);
        self.work.notify_all();
        self.stage.notify_all();
        // Readers that wait for a time step would wait forever.
        self.notify_stepped(u64::MAX);
    }

    pub(crate) fn notify_closed(&self) {
        self.closed.send_replace(true);
    }

    /// Wakes a worker for new work, if one is idle and not woken already.
    fn wake_worker(&self, mut state: MutexGuard<'_, PipelineState>) {
        if state.committer.is_some() {
            let should_wake = state.idle > 0 && !state.is_notified;
            state.is_notified |= should_wake;
            drop(state);
            if should_wake {
                self.work.notify_one();
            }
        } else if state.lanes.len() >= WAKE_COMMITS_MIN || !state.has_only_commits() {
            self.wake_stage_waiters(&state);
        }
    }

    fn wake_stage_waiters(&self, state: &PipelineState) {
        if state.stage_waiters > 0 {
            self.stage.notify_all();
        }
    }

    fn wait_for_stage(&self, state: &mut MutexGuard<'_, PipelineState>) {
        state.stage_waiters += 1;
        self.stage.wait(state);
        state.stage_waiters -= 1;
    }
}

impl PipelineState {
    fn begin(&mut self, load: &mut Load, input: &mut CommitterInput) -> Option<Box<Committer>> {
        let is_pending = self.committer.as_ref()?.has_pending();
        if self.writer.is_some() && self.lanes.small() >= SPLIT_COMMITS_MIN {
            load.bound(self.lanes.small() / 2);
        }
        if !self.take_input(load, input) && !is_pending {
            return None;
        }
        self.begun += 1;
        if !input.commits.is_empty() {
            self.idle_stage = IdleStage::Nothing;
        }
        self.committer.take()
    }

    /// Whether a commit that arrives now would be alone, as the previous commits were.
    fn is_idle(&self) -> bool {
        self.allows_inline
            && self.single_commit_streak >= INLINE_STREAK_MIN
            && self.held == Held::Nothing
            && self.lanes.is_empty()
            && self.writer.is_some()
            && self.publisher.is_some()
            && self.committer.as_ref().is_some_and(|committer| !committer.has_pending())
            && self.has_only_commits()
    }

    /// Whether a new commit of `bytes` may run on its caller's thread.
    fn is_alone(&self, bytes: usize) -> bool {
        self.is_idle() && Lane::of(bytes) == Lane::Small
    }

    /// Takes all stages for closing, once all commits are served and every stage is free.
    fn begin_close(&mut self) -> Option<Stages> {
        let complete =
            self.committer.is_some() && self.writer.is_some() && self.publisher.is_some();
        // Held-back commits are still served, after the checkpointer has freed memory.
        if self.phase != Phase::Closing || !complete || !self.lanes.is_empty() {
            return None;
        }
        let committer = self.committer.take()?;
        let writer = self.writer.take()?;
        Some(Stages { committer, writer, publisher: self.publisher.take()? })
    }

    fn has_work(&self) -> bool {
        let commits = self.lanes.has_free(self.held);
        let pending = self.committer.as_ref().is_some_and(|committer| committer.has_pending());
        commits || pending || !self.has_only_commits()
    }

    /// Whether nothing waits but commits.
    fn has_only_commits(&self) -> bool {
        self.steps_requested == self.steps_passed_on
            && self.new_index.is_none()
            && self.found_expiries.is_none()
            && self.idle_task.is_none()
            && self.phase == Phase::Open
    }

    /// Moves the waiting work into `input`; returns whether there is any.
    fn take_input(&mut self, load: &mut Load, input: &mut CommitterInput) -> bool {
        self.lanes.take(load, self.held, &mut input.commits);
        if self.steps_requested > self.steps_passed_on {
            self.steps_passed_on = self.steps_requested;
            input.step = Some(self.steps_passed_on);
        }
        input.new_index = self.new_index.take();
        input.found_expiries = self.found_expiries.take();
        input.idle_task = self.idle_task.take();
        !input.is_empty()
    }
}
