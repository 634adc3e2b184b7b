//! The commit pipeline: where commits wait, and which worker runs which stage.
//!
//! There are three stages, and a batch passes through them in this order:
//!
//! ```text
//!   Committer  decides and encodes      Writer  log, flush       Publisher  view, watches, answers
//! ```
//!
//! A worker that holds a stage does that part of the work, and takes the next stage before it gives back the last one. So batches
//! cannot overtake each other, and with two workers one batch is decided while the one before it is flushed. A worker that has
//! decided all there is and finds the writer away keeps gathering: the batch is as large as the disk is slow.
//!
//! A lone commit meets one worker, which carries it through all three. Where commits have been
//! alone for a while, the caller's own thread does that ([`Pipeline::begin_alone`]): it saves waking another thread and being woken
//! by it.

use crate::{
    Options,
    batch::{CommitterInput, IdleTask, NewIndex, Queued, Room},
    committer::Committer,
    expiry_lookup::FoundExpiries,
    lanes::{Bounds, Held, Lane, Lanes, Load},
    publisher::Publisher,
    writer::Writer,
};
use std::{
    sync::{Condvar, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::{Semaphore, watch};

/// After so long without work, what is written and not flushed is flushed. Half of what relaxed commits are promised,
/// since the oldest of them may have waited as long already.
const REST_AFTER: Duration = Duration::from_millis(50);

/// A worker that has a batch and waits for the writer is woken when so many commits have gathered: waking it for each costs more
/// than deciding on it.
const GATHERED: usize = 8;

/// When so many small commits wait while the disk idles, a worker takes half of them and leaves the rest to the other: that one
/// decides while this one flushes. With fewer, a second flush costs more than that saves.
const SHARED_MIN: usize = 32;

/// After so many batches in a row with one commit each, the next lone commit is carried by its caller. Where several come at
/// once, workers that gather them are better.
const ALONE_MIN: u8 = 4;

/// After so many, one commit goes to the workers again. Tasks that wait for the thread which a caller blocks cannot show that they
/// have commits too: without this, each of them would look alone, and be synced by itself.
const ALONE_MAX: u8 = 36;

pub(crate) struct Pipeline {
    state: Mutex<PipelineState>,
    /// Idle workers wait here.
    work: Condvar,
    /// A worker with a batch waits here for the next stage, or for more commits.
    stage: Condvar,
    rooms: [Semaphore; 2],
    room_units: [usize; 2],
    idle_after: Duration,
    /// Up to which request for a step time has moved.
    stepped: watch::Sender<u64>,
    closed: watch::Sender<bool>,
}

struct PipelineState {
    lanes: Lanes<Queued>,
    /// How many steps were asked for, and how many of them were passed on.
    steps: (u64, u64),
    new_index: Option<NewIndex>,
    found: Option<FoundExpiries>,
    idle_task: Option<IdleTask>,
    committer: Option<Box<Committer>>,
    writer: Option<Box<Writer>>,
    publisher: Option<Publisher>,
    /// What waits because there is too much in memory.
    held: Held,
    holds_nothing: bool,
    phase: Phase,
    /// Batches that were begun.
    begun: u64,
    quiet: IdleStage,
    /// Driver that wait for work, and whether one of them was called and has not looked yet.
    idle: usize,
    called: bool,
    /// Driver that wait for a stage.
    stuck: usize,
    /// How many commits the batch holds that is being answered.
    answering: usize,
    /// How many batches in a row had one commit, up to [`ALONE_MAX`].
    alone: u8,
    /// Whether callers may carry: not where a test is the only worker.
    lets_callers: bool,
    /// Whether a caller carries the batch that was begun last, and its runtime was not told yet that it takes long.
    keeps_caller: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// What waits is still served; nothing else is taken.
    Closing,
    Over,
}

/// Which idle work was done since the last commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum IdleStage {
    Nothing,
    Rested,
    Sealed,
}

/// What a worker is to do.
pub(crate) enum WorkerTask {
    /// Make a batch of what waits.
    Work(Box<Committer>),
    /// A caller has been carrying its commit for [`REST_AFTER`] or longer: see to what its thread should be doing.
    Relieve,
    /// Everything is served: put things away.
    Close(Stages),
    /// Another worker does that, or it is done.
    Over,
}

/// What a worker with a batch is to do.
pub(crate) enum Next {
    /// Decide on more commits.
    More,
    /// Write it.
    Write(Box<Writer>),
    /// Nothing: another worker has panicked.
    Over,
}

pub(crate) struct Stages {
    pub(crate) committer: Box<Committer>,
    pub(crate) writer: Box<Writer>,
    pub(crate) publisher: Publisher,
}

/// The engine takes no more commits.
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
            steps: (0, 0),
            new_index: None,
            found: None,
            idle_task: None,
            committer: Some(committer),
            writer: Some(writer),
            publisher: Some(publisher),
            held: Held::Nothing,
            holds_nothing: false,
            phase: Phase::Open,
            begun: 0,
            quiet: IdleStage::Nothing,
            idle: 0,
            called: false,
            stuck: 0,
            answering: 0,
            alone: 0,
            lets_callers: false,
            keeps_caller: false,
        };
        let room_units = [options.small_queue_bytes_max, options.bulk_queue_bytes_max]
            .map(|bytes| Room::units(bytes).min(Semaphore::MAX_PERMITS));
        Self {
            state: Mutex::new(state),
            work: Condvar::new(),
            stage: Condvar::new(),
            rooms: room_units.map(Semaphore::new),
            room_units,
            idle_after: options.idle_after,
            stepped: watch::channel(0).0,
            closed: watch::channel(false).0,
        }
    }

    fn state(&self) -> MutexGuard<'_, PipelineState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    // === for callers ===

    /// Waits until there is room for a commit of `bytes`, and takes it.
    pub(crate) async fn room(&self, bytes: usize) -> Result<(), Refused> {
        let lane = Lane::of(bytes) as usize;
        let units = Room::units(bytes).min(self.room_units[lane]);
        let units = u32::try_from(units).unwrap_or(u32::MAX);
        let room = &self.rooms[lane];
        let permit = match room.try_acquire_many(units) {
            Ok(permit) => permit,
            Err(_) => room.acquire_many(units).await.map_err(|_| Refused)?,
        };
        permit.forget();
        Ok(())
    }

    /// Puts a commit into its lane, for which there must be room.
    pub(crate) fn push(&self, bytes: usize, queued: Queued) -> Result<(), Refused> {
        let mut state = self.state();
        if state.phase != Phase::Open {
            return Err(Refused);
        }
        state.lanes.push(bytes, queued);
        self.call(state);
        Ok(())
    }

    /// Lets callers carry their own commits when these are alone.
    pub(crate) fn let_callers(&self) {
        self.state().lets_callers = true;
    }

    /// The committer, for a caller whose small commit is alone: no other commit, no worker busy, nor was there any lately.
    /// The commit is put into `input`, which must be empty; or given back. All stages are free then, so the caller waits
    /// for nothing but the disk, and at most one caller does at a time.
    pub(crate) fn begin_alone(
        &self,
        bytes: usize,
        queued: Queued,
        load: &mut Load,
        input: &mut CommitterInput,
    ) -> Result<Box<Committer>, Queued> {
        let mut state = self.state();
        if !state.is_idle() || Lane::of(bytes) == Lane::Bulk {
            return Err(queued);
        }
        state.lanes.push(bytes, queued);
        // Driver that sleep for long look again how long they may.
        let wakes = state.quiet != IdleStage::Nothing && state.idle > 0;
        let begun = state.begin(load, input);
        state.keeps_caller = true;
        drop(state);
        if wakes {
            self.work.notify_one();
        }
        Ok(begun.expect("a pipeline with all its stages and a commit has work"))
    }

    /// Asks for time to move. Answers whom to wait for: the number that [`Pipeline::stepped`] reaches.
    pub(crate) fn ask_step(&self) -> Result<u64, Refused> {
        let mut state = self.state();
        if state.phase != Phase::Open {
            return Err(Refused);
        }
        state.steps.0 += 1;
        let asked = state.steps.0;
        self.call(state);
        Ok(asked)
    }

    pub(crate) fn stepped(&self) -> watch::Receiver<u64> {
        self.stepped.subscribe()
    }

    /// Serves what waits and nothing else any more, then lets go of the store.
    pub(crate) fn close(&self) {
        let mut state = self.state();
        if state.phase == Phase::Open {
            state.phase = Phase::Closing;
            self.call(state);
            // Without the state: a woken task may run at once, and come here.
            self.rooms.iter().for_each(Semaphore::close);
        }
    }

    pub(crate) fn closed(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }

    /// The bytes of commits that wait.
    pub(crate) fn bytes(&self) -> usize {
        self.state().lanes.bytes()
    }

    // === for the workers ===

    /// Waits until there is something to do. Commits are put into `input`, which must be empty.
    pub(crate) fn begin(&self, load: &mut Load, input: &mut CommitterInput) -> WorkerTask {
        let mut state = self.state();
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
            let timeout = match state.quiet {
                IdleStage::Nothing => Some(REST_AFTER),
                IdleStage::Rested => Some(self.idle_after),
                IdleStage::Sealed => None,
            };
            let before = (state.begun, state.quiet);
            state.idle += 1;
            let elapsed;
            (state, elapsed) = wait(&self.work, state, timeout);
            state.idle -= 1;
            state.called = false;
            if elapsed && before == (state.begun, state.quiet) {
                if std::mem::take(&mut state.keeps_caller) {
                    return WorkerTask::Relieve;
                }
                let idle_task;
                (idle_task, state.quiet) = match state.quiet {
                    IdleStage::Nothing => (IdleTask::Flush, IdleStage::Rested),
                    _ => (IdleTask::Seal, IdleStage::Sealed),
                };
                state.idle_task = Some(idle_task);
            }
        }
    }

    /// What there is to do without waiting, for an engine without threads.
    pub(crate) fn try_begin(
        &self,
        load: &mut Load,
        input: &mut CommitterInput,
    ) -> Option<Box<Committer>> {
        self.state().begin(load, input)
    }

    /// The stages, if all of them lie on the pipeline and the store is to be closed.
    pub(crate) fn try_close(&self) -> Option<Stages> {
        self.state().begin_close()
    }

    /// Waits until there is more for the batch, or the writer for it.
    pub(crate) fn next(&self, load: &mut Load, input: &mut CommitterInput) -> Next {
        let mut state = self.state();
        loop {
            if state.phase == Phase::Over {
                return Next::Over;
            }
            // Callers that are being answered come again: a batch that went ahead of them all would keep them waiting for its flush.
            let is_early = load.commits() * 2 < state.answering;
            // What has come while this worker slept is taken along, and then the disk should not idle.
            let is_last_call = state.writer.is_some() && !is_early && load.call_last();
            if (state.writer.is_none() || is_early || is_last_call) && state.take_input(load, input)
            {
                return Next::More;
            }
            if !is_early && let Some(writer) = state.writer.take() {
                return Next::Write(writer);
            }
            state = self.wait_for_stage(state);
        }
    }

    pub(crate) fn return_committer(&self, committer: Box<Committer>) {
        let mut state = self.state();
        state.held = if state.holds_nothing { Held::Nothing } else { committer.held() };
        state.committer = Some(committer);
        if state.has_work() {
            self.call(state);
        }
    }

    pub(crate) fn try_writer(&self) -> Option<Box<Writer>> {
        self.state().writer.take()
    }

    pub(crate) fn return_writer(&self, writer: Box<Writer>) {
        self.state().writer = Some(writer);
    }

    pub(crate) fn try_publisher(&self) -> Option<Publisher> {
        self.state().publisher.take()
    }

    /// Waits for the publisher, and only then lets go of the writer: else the next batch might be published before this one.
    /// The batch that is to be published answers `commits`.
    pub(crate) fn exchange(&self, writer: Box<Writer>, commits: usize) -> Option<Publisher> {
        let mut state = self.state();
        loop {
            if state.phase == Phase::Over {
                return None;
            }
            if let Some(publisher) = state.publisher.take() {
                state.writer = Some(writer);
                state.answering = commits;
                state.alone = match commits {
                    0 => state.alone,
                    1 if state.alone >= ALONE_MAX => ALONE_MIN - 1,
                    1 => state.alone + 1,
                    _ => 0,
                };
                self.offer_stage(&state);
                return Some(publisher);
            }
            state = self.wait_for_stage(state);
        }
    }

    pub(crate) fn return_publisher(&self, publisher: Publisher) {
        let mut state = self.state();
        state.publisher = Some(publisher);
        state.answering = 0;
        // A caller had all the stages: it is the one that brings this one back, or there is none.
        state.keeps_caller = false;
        self.offer_stage(&state);
        if state.phase == Phase::Closing {
            // The last stage that closing waits for.
            self.call(state);
        }
    }

    /// Gives back places in the queues.
    pub(crate) fn return_room(&self, room: Room) {
        for (semaphore, units) in self.rooms.iter().zip([room.small, room.bulk]) {
            if units > 0 {
                semaphore.add_permits(units);
            }
        }
    }

    pub(crate) fn tell_stepped(&self, step: u64) {
        self.stepped.send_if_modified(|stepped| {
            let newer = *stepped < step;
            *stepped = step.max(*stepped);
            newer
        });
    }

    // === for the checkpointer, and for the end ===

    /// There is a newer index.
    pub(crate) fn offer_index(&self, mut new_index: NewIndex) {
        let mut state = self.state();
        new_index.holds_sealed |=
            state.new_index.as_ref().is_some_and(|before| before.holds_sealed);
        state.new_index = Some(new_index);
        self.call(state);
    }

    /// Hands over expiries that were looked up.
    pub(crate) fn offer_expiries(&self, found: FoundExpiries) {
        let mut state = self.state();
        state.found = Some(found);
        self.call(state);
    }

    pub(crate) fn take_new_index(&self) -> Option<NewIndex> {
        self.state().new_index.take()
    }

    /// Whether all commits wait for the index.
    pub(crate) fn is_held(&self) -> bool {
        self.state().held == Held::All
    }

    pub(crate) fn is_closing(&self) -> bool {
        self.state().phase != Phase::Open
    }

    pub(crate) fn request(&self, idle_task: IdleTask) {
        let mut state = self.state();
        state.idle_task = Some(idle_task);
        self.call(state);
    }

    /// Holds nothing back any more: a commit that waits for memory would wait in vain.
    pub(crate) fn release(&self) {
        let mut state = self.state();
        (state.held, state.holds_nothing) = (Held::Nothing, true);
        self.call(state);
    }

    /// The store is closed, or no worker is left. What still waits is not answered.
    pub(crate) fn end(&self) {
        let mut state = self.state();
        state.phase = Phase::Over;
        state.lanes = Lanes::new(state.lanes.bounds());
        (state.committer, state.writer, state.publisher) = (None, None, None);
        drop(state);
        self.rooms.iter().for_each(Semaphore::close);
        self.work.notify_all();
        self.stage.notify_all();
        self.tell_stepped(u64::MAX);
    }

    pub(crate) fn tell_closed(&self) {
        self.closed.send_replace(true);
    }

    /// Wakes a worker for what has come, if one is idle and not woken already.
    fn call(&self, mut state: MutexGuard<'_, PipelineState>) {
        if state.committer.is_some() {
            let call = state.idle > 0 && !state.called;
            state.called |= call;
            drop(state);
            if call {
                self.work.notify_one();
            }
        } else if state.lanes.len() >= GATHERED || !state.has_only_commits() {
            self.offer_stage(&state);
        }
    }

    fn offer_stage(&self, state: &PipelineState) {
        if state.stuck > 0 {
            self.stage.notify_all();
        }
    }

    fn wait_for_stage<'a>(
        &self,
        mut state: MutexGuard<'a, PipelineState>,
    ) -> MutexGuard<'a, PipelineState> {
        state.stuck += 1;
        let (mut state, _) = wait(&self.stage, state, None);
        state.stuck -= 1;
        state
    }
}

impl PipelineState {
    fn begin(&mut self, load: &mut Load, input: &mut CommitterInput) -> Option<Box<Committer>> {
        let is_pending = self.committer.as_ref()?.has_pending();
        if self.writer.is_some() && self.lanes.small() >= SHARED_MIN {
            load.bound(self.lanes.small() / 2);
        }
        if !self.take_input(load, input) && !is_pending {
            return None;
        }
        self.begun += 1;
        if !input.commits.is_empty() {
            self.quiet = IdleStage::Nothing;
        }
        self.committer.take()
    }

    /// Whether a commit that comes now would be alone, as those before it were.
    fn is_idle(&self) -> bool {
        self.lets_callers
            && self.alone >= ALONE_MIN
            && self.held == Held::Nothing
            && self.lanes.is_empty()
            && self.writer.is_some()
            && self.publisher.is_some()
            && self.committer.as_ref().is_some_and(|committer| !committer.has_pending())
            && self.has_only_commits()
    }

    /// Once everything is served and every stage is back.
    fn begin_close(&mut self) -> Option<Stages> {
        let complete =
            self.committer.is_some() && self.writer.is_some() && self.publisher.is_some();
        // Commits that are held wait for the checkpointer, not in vain.
        if self.phase != Phase::Closing || !complete || !self.lanes.is_empty() {
            return None;
        }
        let (committer, writer) = (self.committer.take()?, self.writer.take()?);
        Some(Stages { committer, writer, publisher: self.publisher.take()? })
    }

    fn has_work(&self) -> bool {
        let commits = self.lanes.has_free(self.held);
        let pending = self.committer.as_ref().is_some_and(|committer| committer.has_pending());
        commits || pending || !self.has_only_commits()
    }

    /// Whether nothing waits but commits.
    fn has_only_commits(&self) -> bool {
        self.steps.0 == self.steps.1
            && self.new_index.is_none()
            && self.found.is_none()
            && self.idle_task.is_none()
            && self.phase == Phase::Open
    }

    /// Puts what there is into `input`; whether there is any.
    fn take_input(&mut self, load: &mut Load, input: &mut CommitterInput) -> bool {
        self.lanes.take(load, self.held, &mut input.commits);
        if self.steps.0 > self.steps.1 {
            self.steps.1 = self.steps.0;
            input.step = Some(self.steps.1);
        }
        input.new_index = self.new_index.take();
        input.found = self.found.take();
        input.idle_task = self.idle_task.take();
        !input.is_empty()
    }
}

fn wait<'a>(
    condition: &Condvar,
    state: MutexGuard<'a, PipelineState>,
    timeout: Option<Duration>,
) -> (MutexGuard<'a, PipelineState>, bool) {
    match timeout {
        None => (condition.wait(state).unwrap_or_else(PoisonError::into_inner), false),
        Some(timeout) => {
            let (state, elapsed) =
                condition.wait_timeout(state, timeout).unwrap_or_else(PoisonError::into_inner);
            (state, elapsed.timed_out())
        }
    }
}
