//! The committer, first stage of the commit pipeline: sequences commits into batches and holds the newest state.
//!
//! It is the first of a batch's three stages, and its only disk access is reading the index. Its state runs ahead of
//! the log: a decision may depend on a batch that is still being flushed, since no caller learns the result before that
//! batch is on disk, and if the earlier batch never reaches the disk, neither does the later batch.
//!
//! Time steps (removals of expired keys) are decisions too, but can be derived again after a crash. So they are visible
//! at once and wait in the frame for the next batch that is written anyway; their number and waiting time are limited.

use crate::{
    Options,
    batch::{
        Batch, CommitResult, CommitterInput, Flush, IdleTask, NewIndex, NextState, QueueCapacity,
        Queued, Sealed,
    },
    expiry_lookup::ExpiryLookup,
    headroom::Headroom,
    lanes::{Held, Lane},
    log::Frame,
    shared::Shared,
    stack::Stack,
};
use outrigger_kernel::{Mono, Wall, World};
use outrigger_keyspace::{
    CommitError, Committed, Durability, Transaction,
    sequencer::{DUE_KEYS_PER_STEP, Plan, Sequencer},
};
use std::{collections::VecDeque, sync::Arc, time::Duration};

/// The most time steps that may be visible before they are in the log.
const UNWRITTEN_STEPS_MAX: u64 = 1_024;
/// A layer counts as full when its log is this many times the layer's size limit.
const LOG_BYTES_PER_LAYER_BYTE: usize = 2;
/// A commit with so many changes is part of a *load*, such as a bulk publish or an import.
const LOAD_CHANGES_MIN: usize = 500;
/// A layer also counts as full when loads have written its size limit divided by this. A load fills the next layer while one is being written, so
/// it keeps two full layers in memory, where other commits keep little more than one.
const LOAD_DIVISOR: usize = 4;
/// Layers are smaller by this factor while the disk is nearly full.
const TIGHT_DISK_DIVISOR: usize = 4;
/// A layer that is not full after this long is sealed as that of an idle store. Deletes free space only once they are in
/// the index, and a store that gets heartbeats is never idle.
const LAYER_AGE_MAX: Duration = Duration::from_secs(30);

/// The log bytes of a plan beyond its transaction's size, including the frame header.
const PLAN_BYTES: usize = 128;
/// The minimum interval between the store's own attempts to free space on a full disk.
const FREE_SPACE_INTERVAL: Duration = Duration::from_secs(1);

/// The result of advancing time.
enum Advanced {
    /// Time has reached the target.
    Now,
    /// Not yet: many keys that expire at once take several batches.
    Behind,
    /// The log has no space for the removal of expired keys; holds the error message.
    LogFull(String),
}

pub(crate) struct Committer {
    sequencer: Sequencer,
    /// The newest state.
    stack: Stack,
    /// Counts the changes of the stack's layers: a reader's hint is valid for one generation only.
    generation: u64,
    /// Plans that are sequenced but not yet in the log.
    frame: Frame,
    unwritten_steps: u64,
    /// Bytes that went into the log since the active layer was begun.
    logged_bytes: usize,
    /// The bytes of the active layer that loads have written.
    load_bytes: usize,
    /// When the active layer got its first change.
    layer_begun: Mono,
    /// Commits that depend on expired keys; they are sequenced once time has caught up.
    pending: VecDeque<(usize, Queued)>,
    /// Whether time has not yet reached its target.
    is_behind: bool,
    expiry_lookup: ExpiryLookup,
    /// The generation and revision of the last state passed on for publishing.
    published: (u64, u64),
    headroom: Headroom,
    /// When the store last tried to free space; `lacks_room` says whether the layer must be sealed for that.
    made_room: Option<Mono>,
    lacks_room: bool,
    world: Arc<dyn World>,
    shared: Arc<Shared>,
    batch_bytes_max: usize,
    layer_bytes_max: usize,
    layer_bytes_bound: usize,
}

impl Committer {
    pub(crate) fn new(
        sequencer: Sequencer,
        stack: Stack,
        headroom: Headroom,
        world: Arc<dyn World>,
        shared: Arc<Shared>,
        options: &Options,
    ) -> Self {
        shared.time.set_horizon(sequencer.horizon());
        Self {
            published: (0, sequencer.revision()),
            sequencer,
            stack,
            generation: 0,
            frame: Frame::default(),
            unwritten_steps: 0,
            logged_bytes: 0,
            load_bytes: 0,
            layer_begun: world.mono(),
            pending: VecDeque::new(),
            is_behind: false,
            expiry_lookup: ExpiryLookup::default(),
            headroom,
            made_room: None,
            lacks_room: false,
            world,
            shared,
            batch_bytes_max: options.batch_bytes_max,
            layer_bytes_max: options.layer_bytes_max,
            layer_bytes_bound: options.layer_bytes_bound.max(options.layer_bytes_max),
        }
    }

    /// Which commits must wait because the active layer is full and the sealed layer is not in the index yet.
    pub(crate) fn held(&self) -> Held {
        let bytes = self.fullness();
        if self.stack.sealed.is_none() || self.shared.failure.happened() {
            Held::Nothing
        } else if bytes >= self.layer_bytes_bound {
            Held::All
        } else if self.is_full() {
            Held::Bulk
        } else {
            Held::Nothing
        }
    }

    /// Whether the active layer should be sealed.
    fn is_full(&self) -> bool {
        self.fullness().max(self.load_bytes * LOAD_DIVISOR) >= self.layer_bytes_max
    }

    /// The fill level of the active layer, in bytes. Repeated overwrites take little memory but a lot of log, all of
    /// which would have to be replayed after a crash.
    fn fullness(&self) -> usize {
        let bytes = self.stack.active.bytes().max(self.logged_bytes / LOG_BYTES_PER_LAYER_BYTE);
        // Writing whole layers into the index would use up the reserve that a full store needs to be drained.
        let is_tight = self.headroom.has_less_than(self.layer_bytes_max + self.layer_bytes_bound);
        if is_tight { bytes * TIGHT_DISK_DIVISOR } else { bytes }
    }

    /// Whether the last batch left work that needs a next batch.
    pub(crate) fn has_pending(&self) -> bool {
        // Removing expired keys also grows the layer.
        let must_continue = self.is_behind && self.held() != Held::All;
        !self.pending.is_empty() || must_continue || self.expiry_lookup.is_busy()
    }

    /// Begins a batch, after all that were begun before.
    pub(crate) fn begin(&mut self, batch: &mut Batch, input: &mut CommitterInput) {
        self.shared.time.begin();
        // Commits that an earlier batch has put off go before the new ones.
        if !self.pending.is_empty() {
            std::mem::swap(&mut self.pending, &mut input.commits);
            input.commits.extend(self.pending.drain(..));
        }
        self.take(batch, input);
    }

    /// Sequences all of `input` as part of `batch`.
    pub(crate) fn take(&mut self, batch: &mut Batch, input: &mut CommitterInput) {
        batch.step = input.step.take().or(batch.step);
        if let Some(new_index) = input.new_index.take() {
            self.take_index(batch, new_index);
        }
        if let Some(found) = input.found_expiries.take() {
            self.expiry_lookup.note(found);
        }

        self.expiry_lookup.take(&mut self.sequencer, &self.shared.time);
        match input.idle_task.take() {
            Some(IdleTask::Flush) => batch.writes_mark = true,
            Some(IdleTask::Seal) => {
                // Flush pending writes even if there is nothing to seal.
                batch.seals = true;
                batch.flush = Flush::Yes;
            }
            None => {}
        }

        let wall = self.shared.time.wall(&*self.world);
        let mono = self.world.mono();
        if self.stack.active.is_empty() {
            self.layer_begun = mono;
        }
        batch.seals |= mono.since(self.layer_begun) >= LAYER_AGE_MAX;

        let now = self.shared.time.decide(wall, |now| {
            let transactions = input.commits.iter().map(|(_, queued)| &queued.transaction);
            transactions
                .filter_map(|transaction| self.sequencer.valid_until(transaction, now))
                .min()
        });

        let now = now.max(wall);
        let reached = match self.shared.failure.reason() {
            Some(reason) => Err(CommitError::Unavailable(format!("{reason}; restart the process"))),
            None => self.advance(batch, now, mono),
        };
        self.is_behind = matches!(reached, Ok(Advanced::Behind));
        self.fold_empty_range();

        batch.results.reserve(input.commits.len());
        batch.plans.reserve(input.commits.len());
        let mut lacks_room = matches!(reached, Ok(Advanced::LogFull(_)));
        for (bytes, queued) in input.commits.drain(..) {
            // A commit must not see a key that a reader may have seen expired. Other commits need not wait for a mass
            // expiry.
            if self.is_behind && self.sequencer.depends_on_due_key(&queued.transaction, now) {
                self.pending.push_back((bytes, queued));
                continue;
            }

            let result = match &reached {
                Err(refusal) => Err(refusal.clone()),
                Ok(Advanced::LogFull(reason)) if self.needs_time(&queued.transaction, now) => {
                    Err(CommitError::Full(reason.clone()))
                }
                Ok(_) => self.decide(batch, bytes, queued.transaction, mono),
            };
            lacks_room |= matches!(result, Err(CommitError::Full(_)));
            batch.results.push((queued.result_sender, result));
            match Lane::of(bytes) {
                Lane::Small => batch.capacity.small += QueueCapacity::units(bytes),
                Lane::Bulk => batch.capacity.bulk += QueueCapacity::units(bytes),
            }
        }

        if lacks_room {
            self.make_room(mono);
        }
        if self.held() == Held::All {
            batch.load.close();
        }
    }

    /// Ends the batch: nothing more is sequenced into it.
    pub(crate) fn finish(&mut self, batch: &mut Batch) {
        // Seal only at the end, so that the layer ends where the batch ends in the log.
        let lacks_room = std::mem::take(&mut self.lacks_room);
        if batch.seals || lacks_room || self.is_full() {
            self.seal(batch);
        }

        if batch.flush != Flush::No || batch.has_changes() {
            batch.frame = std::mem::replace(&mut self.frame, self.shared.frames.take());
            self.headroom.promise(batch.frame.len());
            self.unwritten_steps = 0;
            // The frame of a batch that seals counts for the sealed layer, not for the new layer.
            if batch.sealed.is_none() {
                self.logged_bytes += batch.frame.len();
            }
        }

        let last = self.last();
        batch.last = last.revision;
        let published = (self.generation, last.revision);
        if self.published != published {
            self.published = published;
            let next_due = self.sequencer.next_due();
            let stack = self.stack.clone();
            let generation = self.generation;
            batch.next_state = Some(NextState { last, next_due, stack, generation });
        }

        batch.expiry_request =
            self.expiry_lookup.bound(&mut self.sequencer, &self.shared.time, &self.stack);
        self.shared.statistics.note_memory(&self.stack);
    }

    fn last(&self) -> Committed {
        Committed { revision: self.sequencer.revision(), time: self.sequencer.time() }
    }

    /// Advances time to `now`, removing expired keys.
    fn advance(
        &mut self,
        batch: &mut Batch,
        now: Wall,
        mono: Mono,
    ) -> Result<Advanced, CommitError> {
        loop {
            if let Some(bytes) = self.sequencer.step_bytes(now)
                && let Some(reason) =
                    self.headroom.check_log_space_for_step(self.frame.len() + bytes + PLAN_BYTES)
            {
                return Ok(Advanced::LogFull(reason));
            }
            let has_too_many_steps = self.unwritten_steps >= UNWRITTEN_STEPS_MAX;
            if has_too_many_steps || self.frame.len() >= self.batch_bytes_max {
                batch.flush = Flush::Yes;
                batch.load.close();
                return Ok(Advanced::Behind);
            }

            let step = self.sequencer.advance(now, mono, &self.stack);
            let step = step.map_err(|error| CommitError::Unavailable(error.to_string()))?;
            let Some(plan) = step else { return Ok(Advanced::Now) };
            self.unwritten_steps += 1;
            let is_full = plan.changes.len() >= DUE_KEYS_PER_STEP;
            self.record(batch, plan);
            if is_full {
                // Let other commits run; the next batch continues.
                batch.load.close();
                return Ok(Advanced::Behind);
            }
        }
    }

    /// Whether `transaction` must wait for time to reach `now`. Only duplicates, and deletes that read no expired key,
    /// need not: other writes would use the space that is needed to advance time.
    fn needs_time(&self, transaction: &Transaction, now: Wall) -> bool {
        let frees = transaction.frees_space();
        !self.is_duplicate(transaction)
            && (!frees || self.sequencer.depends_on_due_key(transaction, now))
    }

    /// Whether `transaction` is a duplicate of an accepted commit, and gets the original result.
    fn is_duplicate(&self, transaction: &Transaction) -> bool {
        transaction.id.is_some_and(|id| self.sequencer.answered(&id).is_some())
    }

    fn decide(
        &mut self,
        batch: &mut Batch,
        bytes: usize,
        transaction: Transaction,
        mono: Mono,
    ) -> CommitResult {
        if let Some(reason) = self.lacks_room(bytes, &transaction, mono) {
            return Err(CommitError::Full(reason));
        }

        let writes = !transaction.writes.is_empty();
        let wants_flush = writes && transaction.durability == Durability::Flush;
        let plan = self.sequencer.sequence(mono, transaction, &self.stack)?;
        let committed = plan.committed;
        let flush = match (wants_flush, plan.is_empty()) {
            (true, false) => Flush::Yes,
            // A duplicate: it is in the log already, but perhaps not flushed.
            (true, true) => Flush::Before,
            (false, _) => Flush::No,
        };
        batch.flush = batch.flush.max(flush);

        // An empty plan need not be logged, but its result still waits for the earlier plans that it depends on.
        if !plan.is_empty() {
            batch.commits += 1;
            self.record(batch, plan);
        }
        Ok(committed)
    }

    /// The reason why the disk is too full for `transaction`, if it is. Deletes may use the reserve, and duplicates
    /// always pass.
    fn lacks_room(
        &mut self,
        bytes: usize,
        transaction: &Transaction,
        mono: Mono,
    ) -> Option<String> {
        if transaction.writes.is_empty() || self.is_duplicate(transaction) {
            return None;
        }

        let frees = transaction.frees_space();
        let refusal = if frees {
            None
        } else {
            self.headroom.check_free_space(bytes, transaction.makes_room, mono)
        };
        refusal.or_else(|| {
            let total = self.frame.len() + bytes + PLAN_BYTES;
            self.headroom.check_log_space(total, frees || transaction.makes_room)
        })
    }

    fn record(&mut self, batch: &mut Batch, plan: Plan) {
        self.frame.push(&plan);
        let bytes_before = self.stack.active.bytes();
        self.stack.active.apply(&plan);
        if plan.changes.len() >= LOAD_CHANGES_MIN {
            self.load_bytes += self.stack.active.bytes() - bytes_before;
        }
        batch.plans.push(plan);
    }

    /// Frees space on a full disk: releases the retained log, and seals the active layer so that its log can be
    /// released too. Rejected clients keep retrying, so there would never be an idle moment for this.
    fn make_room(&mut self, mono: Mono) {
        if self.made_room.is_none_or(|made| mono.since(made) >= FREE_SPACE_INTERVAL) {
            self.made_room = Some(mono);
            self.lacks_room = true;
            self.headroom.release_history();
        }
    }

    /// Seals the active layer and starts an empty layer, unless the previous sealed layer is not in the index yet.
    fn seal(&mut self, batch: &mut Batch) {
        if self.stack.sealed.is_some()
            || self.stack.active.is_empty()
            || self.shared.failure.happened()
        {
            return;
        }

        let layer = std::mem::take(&mut self.stack.active);
        self.stack.sealed = Some(layer.clone());
        self.generation += 1;
        self.logged_bytes = 0;
        self.load_bytes = 0;
        let ids = self.sequencer.ids().collect();
        batch.sealed = Some(Sealed { layer, committed: self.last(), ids });
        // The log that the index will claim to cover must contain the whole layer and be on disk.
        batch.flush = Flush::Yes;
    }

    /// Switches reads to a newer index, and retires the sealed layer if the index contains it.
    fn take_index(&mut self, batch: &mut Batch, new_index: NewIndex) {
        self.stack.index = new_index.index;
        if new_index.holds_sealed {
            batch.retired = self.stack.sealed.take();
        }
        self.generation += 1;
    }

    /// Applies a reader's hint: merges the tombstones of a range without live keys into one extent.
    fn fold_empty_range(&mut self) {
        if let Some(empty_range) = self.shared.hints.take(self.generation) {
            self.stack.active.fold(&empty_range.0);
        }
    }
}
