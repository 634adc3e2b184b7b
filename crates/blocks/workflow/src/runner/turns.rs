//! Runs a turn: collects its events, sends it to the workers until one can run it, and commits the result.

use super::{
    commit::Commit,
    dispatch::{Outcome, ask_each, stalled},
    loaded::NewEvent,
    state::{Next, Runner},
};
use crate::{
    error::WorkflowError,
    events::{activity_of, decoded, is_result_of_step, time_of, turn_started},
    record::{Instance, PendingTimer, START_TIMER, TURN},
    turn::{Turn, conclude},
    workers::{
        CachedTurn, Class, Kind, REFUSALS_MAX, SMALL_BYTES, Task, Ticket, TurnRequest, too_large,
    },
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    HistoryEvent, StalledReason, TaskRouter, history_event::EventType,
};
use outrigger_work::planted::Bug;
use prost::Message;
use std::{future::pending, mem::take, pin::pin, sync::Arc, time::Duration};

/// How long the creation of an instance is delayed, so that it can share a commit with the first turn.
const CREATE_DELAY: Duration = Duration::from_millis(30);
/// How long a start request waits for the instance's first turn.
const FIRST_TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long tickets for activities wait for a turn to end, before they are left to other instances.
const TICKET_TIMEOUT: Duration = Duration::from_millis(100);
/// How long code that may have changed can leave a turn unanswered, before the instance is shown as stalled.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// With more running children than this, an instance pauses between its turns.
const MANY_CHILDREN: usize = 1_000;
/// The longest such pause.
const PAUSE_MAX: Duration = Duration::from_millis(250);

/// In a test runtime, each turn of a durable function replays its history up to this many events. So a test finds code that is not deterministic.
const REPLAYED_IN_TESTS_MAX: usize = 400;

/// The input of a turn.
struct Input {
    /// The record after the events were applied to it.
    record: Instance,
    events: Vec<HistoryEvent>,
    fired: Vec<PendingTimer>,
    /// How many of the events in the runner's inbox the turn consumes.
    consumed_events: usize,
    /// How many of the runner's results it consumes.
    consumed_results: usize,
}

fn is_failure_of_step(event: &HistoryEvent) -> bool {
    matches!(event.event_type, Some(EventType::TaskFailed(_)))
}

async fn elapsed(timer: &mut Option<BoxFuture<'static, ()>>) {
    match timer {
        Some(timer) => timer.await,
        None => pending().await,
    }
}

impl Runner {
    /// Runs the next turn; `None` if none is due, or the instance has been queued for it.
    pub(super) async fn turn(&mut self) -> Result<Option<Next>, StoreFault> {
        let name = match self.record() {
            Some(record) if self.has_turn(record) => record.name.clone(),
            _ => return Ok(None),
        };

        // A first ticket before the history is read, so that a queued instance reads none.
        let sent = self.tickets.iter().position(|ticket| ticket.class.kind == Kind::Turn);
        let sent = sent.map(|at| self.tickets.swap_remove(at));
        let is_served = sent.is_some();
        let loaded_bytes = self.bytes();
        let class = |bytes| Class::new(Kind::Turn, &name, bytes);
        let ticket = sent.filter(|ticket| ticket.class.name == name);
        let Some(mut ticket) =
            ticket.or_else(|| self.ticket(class(loaded_bytes), loaded_bytes, false))
        else {
            return Ok(None);
        };
        if !self.load_events().await? {
            self.tickets.push(ticket);
            return Ok(Some(Next::Again));
        }

        let bytes = self.bytes();
        if bytes > SMALL_BYTES && ticket.memory.is_none() {
            drop(ticket);
            let Some(large) = self.ticket(class(bytes), bytes, is_served) else { return Ok(None) };
            ticket = large;
        }

        self.reading = None;
        self.pace = None;
        self.retries = false;
        if let Some(mut input) = self.input() {
            let begun = self.hub.world().mono();
            self.run_turn(ticket, &mut input).await?;
            self.pause_after_turn(self.hub.world().mono().since(begun)).await;
        }
        Ok(Some(Next::Again))
    }

    /// Lets the results of many children gather. Each turn replays the whole history, and would otherwise take a worker
    /// away from them for a few results at a time.
    async fn pause_after_turn(&self, took: Duration) {
        let is_waiting = |record: &Instance| {
            record.children.len() > MANY_CHILDREN && record.activities.is_empty()
        };
        if self.record().is_some_and(is_waiting) && !self.inbox.has_backlog {
            self.hub.world().sleep((4 * took).min(PAUSE_MAX)).await;
        }
    }

    /// Whether this process has a turn to run for the instance. Events wait while it is suspended or stalled.
    fn has_turn(&self, record: &Instance) -> bool {
        // Only timers are compared with the time, and most instances have none.
        let now_us = if record.timers.is_empty() { 0 } else { self.hub.now_us() };
        let is_early = |timer: &PendingTimer| timer.number == START_TIMER && timer.due_us > now_us;
        let is_declined = record
            .offer(TURN)
            .map_or(record.is_stalled, |offer| self.hub.ownership.has_declined(offer));
        let is_held = record.is_suspended && !Bug::ForgetTurnAfterResume.is_planted()
            || is_declined && !self.retries
            // Behind a backlog, the outcomes for the gaps would never be read.
            || !record.gaps().is_empty() && !self.inbox.has_backlog
            || record.is_new && record.timers.iter().any(is_early);
        let has_events = !self.inbox.events.is_empty() || !self.results.is_empty();
        let is_due = record.is_new
            || record.needs_turn
            || record.is_stalled
            || has_events
            || record.timers.iter().any(|timer| timer.fires_by(now_us));
        is_due && !is_held && self.may_run(record, TURN)
    }

    /// Collects the new events in the order in which they happened, so that an event that came after its timeout is late
    /// even if there was no worker.
    fn input(&self) -> Option<Box<Input>> {
        let loaded = self.loaded.as_ref()?;
        let mut record = loaded.record.clone();
        let now_us = self.hub.now_us();
        let time = |event: &HistoryEvent| time_of(event).min(now_us);
        let start = &loaded.events.as_ref()?.start;
        // With room for the start of the turn, and for the event of one action.
        let mut events =
            Vec::with_capacity(start.len() + self.inbox.events.len() + self.results.len() + 2);
        events.push(turn_started(now_us));
        events.extend(start.iter().cloned());

        let results = if self.inbox.has_backlog { &[][..] } else { &self.results };
        // A function gets the results of its steps before all else. They may have committed state, so nothing must win a race against them.
        let is_function = record.is_function;
        let is_result = |event: &HistoryEvent| is_function && is_result_of_step(event);
        let arrived = self.inbox.events.iter().chain(results);
        let first = arrived.clone().filter(|new| is_result(&new.event));
        let mut new = Vec::new();
        for event in first.chain(arrived.filter(|new| !is_result(&new.event))) {
            if event.is_for(&self.keys.engine, &record) && record.apply_event(&event.event) {
                new.push(&event.event);
            }
        }
        let last = if self.inbox.has_backlog { self.inbox.events.last() } else { None };

        // An instance that takes signals gets them before its timers: code that ends at a timeout would not look at them afterwards.
        let takes_signals = record.takes_signals;
        let is_signal = |event: &HistoryEvent| {
            takes_signals && matches!(event.event_type, Some(EventType::EventRaised(_)))
        };
        let time = |event: &HistoryEvent| {
            if is_signal(event) || is_result(event) { 0 } else { time(event) }
        };
        let fired = record.fire(last.map_or(now_us, |last| time(&last.event)));
        let mut timers = fired.iter().peekable();
        for event in new {
            while let Some(timer) = timers.next_if(|timer| timer.due_us < time(event)) {
                events.push(timer.fired(now_us));
            }
            events.push(event.clone());
        }

        events.extend(timers.map(|timer| timer.fired(now_us)));
        Some(Box::new(Input {
            record,
            events,
            fired,
            consumed_events: self.inbox.events.len(),
            consumed_results: results.len(),
        }))
    }

    async fn run_turn(&mut self, mut ticket: Ticket, input: &mut Input) -> Result<(), StoreFault> {
        let Input { ref mut record, ref mut events, ref fired, consumed_events, consumed_results } =
            *input;
        let is_empty = events.len() == 1 && !record.needs_turn && !record.is_stalled;
        if is_empty {
            let commit = self.consume(consumed_events);
            self.results.drain(..consumed_results);
            return self.commit(commit).await.map(drop);
        }
        let encoded: Vec<Bytes> = events.iter().map(|event| event.encode_to_vec().into()).collect();
        let outcome = self.ask_workers(&mut ticket, record, &encoded).await?;

        // The worker and the limits are free for others during the commit; the memory is not.
        let _memory = ticket.memory.take();
        drop(ticket);

        let mut token = None;
        let mut withdrawn = Vec::new();
        let response = match outcome {
            Outcome::Response(responder, response) => {
                self.refusals = 0;
                record.worker = responder.worker;
                record.is_function = responder.token.is_some();
                record.takes_signals |= record.is_function;
                token = responder.token;
                withdrawn = responder.withdrawn;
                response
            }
            Outcome::Unknown(_) if Box::pin(self.decline_turn(None)).await? => return Ok(()),
            Outcome::Unknown(response) => response,
            Outcome::Stalled(stall) => {
                return Box::pin(self.decline_turn(Some(stall))).await.map(drop);
            }
            Outcome::TooLarge(bytes) => {
                self.refusals += 1;
                self.refused_at = self.hub.world().mono();
                if self.refusals >= REFUSALS_MAX || record.is_stalled {
                    return Box::pin(self.stall_oversized(bytes)).await;
                }
                return Ok(());
            }
            Outcome::Abandoned => {
                self.retries = true;
                return Ok(());
            }
        };

        // In a block, so that the future needs no room for the turn and its commit.
        let (rows, saving) = {
            let mut commit = self.consume(consumed_events);
            if record.is_function {
                let failed =
                    events.iter().filter(|event| is_failure_of_step(event)).filter_map(activity_of);
                let abandoned =
                    withdrawn.iter().copied().filter(|number| record.activities.contains(number));
                commit.given_up = failed.chain(abandoned).collect();
            }
            let mut turn = self.with_context(|context| {
                conclude(context, record.clone(), take(events), response, &withdrawn)
            });
            turn.cleared.extend(fired);
            if self.overlooks_events(&turn, &mut commit) {
                return Ok(());
            }
            (commit.rows.clone(), self.save(turn, &encoded, commit))
        };

        let mut saved = saving.await;
        if let Err(StoreFault::Refused(error)) = saved {
            // The store would refuse every retry, so the workflow fails.
            let events = encoded.iter().map(decoded).collect::<Result<_, _>>()?;
            let why = format!("the result of the workflow turn cannot be saved: {error}");
            let turn = self.with_context(|context| {
                let mut turn = Turn::begin(context, take(record), events);
                turn.fail(context, "OutriggerRefused", why);
                turn.cleared.extend(fired);
                turn
            });
            saved = self.save(turn, &encoded, Commit { rows, ..Commit::default() }).await;
        }

        if saved? {
            self.results.drain(..consumed_results);
            if let Some(token) = token {
                self.confirm_turn(token);
            }
        } else {
            self.retries = true;
        }
        Ok(())
    }

    /// Lets the worker of a durable function go on from the turn with this token, which has just been stored.
    fn confirm_turn(&self, token: u64) {
        let (Some(record), Some(events)) = (self.record(), self.events()) else { return };
        let is_tested = self.hub.world().sandbox().is_some();
        if record.has_ended() || is_tested && events.past.len() < REPLAYED_IN_TESTS_MAX {
            return;
        }
        if let Some(turn) = CachedTurn::new(token, &events.past, record.retries()) {
            self.hub.workers.confirm(record.worker, &self.keys.instance, turn);
        }
    }

    /// Stalls the instance, whose turn has more `bytes` than the workers accept.
    async fn stall_oversized(&mut self, bytes: usize) -> Result<(), StoreFault> {
        let Some(mut stored) = self.record().cloned() else { return Ok(()) };
        self.retries = false;
        // It is not offered, since it would end the streams of all workers.
        stored.withdraw(TURN);
        let stall = stalled(StalledReason::PayloadSizeExceeded, too_large(bytes));
        self.hold(stored, Some(stall)).await
    }

    /// Keeps an instance that takes signals from ending with events in its inbox, and a function from giving up a step that has a result
    /// there. Returns whether such events have been read during `turn`, which is then run again. `commit` fails on any others.
    fn overlooks_events(&mut self, turn: &Turn, commit: &mut Commit) -> bool {
        commit.has_read_inbox |= turn.record.takes_signals && turn.record.has_ended();
        let run = self.record().map_or("", |record| &record.run);
        let is_overlooked =
            |new: &NewEvent| commit.has_read_inbox || new.run == run && commit.gives_up(&new.event);
        let has_events = self.inbox.events.iter().any(is_overlooked);
        if has_events {
            self.invalidate();
            self.retries = true;
        }
        has_events
    }

    /// The commit that deletes the first `count` events of the inbox.
    fn consume(&mut self, count: usize) -> Commit {
        let rows = self.inbox.events.drain(..count).filter_map(|new| new.row).collect();
        Commit { rows, is_fenced: !self.is_turn_offered(), ..Commit::default() }
    }

    /// Has the workers run the turn. Meanwhile answers clients, and stores a new instance if its first turn is slow.
    async fn ask_workers(
        &mut self,
        ticket: &mut Ticket,
        record: &Instance,
        new_events: &[Bytes],
    ) -> Result<Outcome, StoreFault> {
        let hub = Arc::clone(&self.hub);
        let request = TurnRequest {
            instance_id: self.keys.instance.clone(),
            execution_id: Some(record.run.clone()),
            new_events: new_events.to_vec(),
            router: Some(TaskRouter {
                source_app_id: hub.engine.to_text(),
                ..TaskRouter::default()
            }),
            propagated_history: record.ancestry.clone(),
            ..TurnRequest::default()
        };

        let past = self.events().map(|events| Arc::clone(&events.past)).unwrap_or_default();
        let task = Task { request, past, retries: record.retries(), ..Task::default() };
        let mut outcome = pin!(ask_each(&hub, ticket, &task, record));
        let world = hub.world();
        let _listed = hub.turns.add((self.keys.instance.clone(), world.wall()));
        let mut creation = self.creating.is_some().then(|| world.sleep(CREATE_DELAY));
        let may_have_changed = !record.is_new && !hub.workers.is_connected(record.worker);
        let mut silence = may_have_changed.then(|| world.sleep(SILENCE_MAX));
        let mut is_held = true;
        let mut tickets = None;
        loop {
            if tickets.is_none() && !self.tickets.is_empty() {
                tickets = Some(world.sleep(TICKET_TIMEOUT));
            }

            tokio::select! {
                biased;
                outcome = &mut outcome => return outcome,
                () = elapsed(&mut creation) => {
                    if !Box::pin(self.create()).await? {
                        return Ok(Outcome::Abandoned);
                    }
                    if !take(&mut is_held) {
                        self.created(Ok(()));
                    }
                    creation = self.creating.is_some().then(|| world.sleep(FIRST_TURN_TIMEOUT));
                }
                () = elapsed(&mut silence) => {
                    silence = None;
                    if !Box::pin(self.stall_until_response()).await? {
                        return Ok(Outcome::Abandoned);
                    }
                }
                () = elapsed(&mut tickets) => {
                    self.tickets.clear();
                    tickets = None;
                }
                Some(signal) = self.signals.recv() => self.handle(*signal),
            }
            if !Box::pin(self.attend_during_turn()).await? {
                return Ok(Outcome::Abandoned);
            }
        }
    }

    /// Marks the instance as stalled while its turn goes on. Returns `false` if it has changed meanwhile.
    ///
    /// Java's SDK never responds if the code completes before its stored steps. But the worker may only be slow, so the
    /// history stays as it is, and a response is still accepted.
    async fn stall_until_response(&mut self) -> Result<bool, StoreFault> {
        let Some(mut record) = self.record().cloned() else { return Ok(false) };
        record.is_stalled = true;
        record.stall_reason = format!(
            "No response for {} seconds: the workflow's code blocks, or it completes before it has replayed the stored history",
            SILENCE_MAX.as_secs()
        );
        let is_fenced = !self.is_turn_offered();
        self.commit(Commit { record: Some(record), is_fenced, ..Commit::default() }).await
    }

    /// Does what cannot wait for a turn to end. Returns whether the turn is still wanted.
    async fn attend_during_turn(&mut self) -> Result<bool, StoreFault> {
        while let Ok(signal) = self.signals.try_recv() {
            self.handle(*signal);
        }

        let has_changed = self.is_stale && self.refresh().await?;
        self.reading = None;
        self.pace = None;

        let may_run = self.record().is_some_and(|record| self.may_run(record, TURN));
        if has_changed || !may_run || !self.inbox.controls.is_empty() {
            return Ok(false);
        }
        if !self.start_requests.is_empty() {
            // The id is taken only once the instance is stored.
            if !self.create().await? {
                return Ok(false);
            }
            self.refuse_starts(&WorkflowError::Exists(self.keys.instance.clone()));
        }
        Ok(true)
    }
}
