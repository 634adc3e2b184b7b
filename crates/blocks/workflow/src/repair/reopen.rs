//! Carries out the [`Plan`] for one instance: computes its record, its history and its inbox after the retry.

use super::{
    plan::{Past, Plan},
    steps::{Kind, Step, is_action},
};
use crate::{
    events::{
        decoded, error_text, from_app, is_control, is_declined, is_turn_start, outcome_of,
        target_of, time_of, unnumbered_event,
    },
    family,
    history::{self, Note, history_writes},
    hub::Hub,
    partitions::Unchanged,
    record::{Instance, PURGE_TIMER, PendingTimer, Repair, TURN},
    retry::{Retry, RetryError},
    tables::{Batch, Caller, INBOX, INSTANCES, Keys, Message, put},
    time::{due, moved, timestamp},
    turn::{Turn, moved_by},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Level, Snapshot, Stamp, StoreFault, Write};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
};
use outrigger_work::Scan;
use prost::Message as _;
use std::{collections::BTreeMap, sync::Arc};

/// An instance as one snapshot has it.
pub(super) struct StoredInstance {
    pub(super) keys: Keys,
    pub(super) record: Instance,
    pub(super) past: Past,
    /// The keys and the messages of the events of `past` that are in the inbox.
    inbox: Vec<(Bytes, Message)>,
    condition: Condition,
    snapshot: Arc<dyn Snapshot>,
}

/// What shows that an instance is still as it was read.
#[derive(Clone, Copy)]
struct Condition {
    /// The revision of its record.
    revision: u64,
    /// The stamp of the last message in its inbox.
    seen: Stamp,
}

/// The retry of one instance, ready to be committed.
pub(super) struct Reopening {
    pub(super) keys: Keys,
    /// Its record before the retry.
    pub(super) before: Instance,
    pub(super) condition: Unchanged,
    pub(super) writes: Vec<Write>,
    /// The steps that run again, for messages.
    pub(super) steps: Vec<String>,
    /// Its failed children, which it waits for again.
    pub(super) children: Vec<Keys>,
    /// How many events for it were not kept.
    pub(super) dropped_events: u32,
}

impl StoredInstance {
    pub(super) async fn read(hub: &Hub, keys: Keys) -> Result<Option<Self>, StoreFault> {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let Some(value) = snapshot.get(&keys.record).await? else { return Ok(None) };
        let mut record = INSTANCES.decode(value.bytes)?;
        record.fetch_details(&*snapshot, &keys).await?;
        let history = history::encoded(&*snapshot, &keys).await?;
        let mut events = history.iter().map(decoded).collect::<Result<Vec<_>, _>>()?;
        if record.has_ended() {
            hub.derive_key(&keys.engine, &mut record, &events).await?;
        }

        let mut condition = Condition { revision: value.revision, seen: Stamp::default() };
        let mut inbox = Vec::new();
        for row in Scan::new(&*snapshot, &INBOX, keys.inbox()).rows().await? {
            condition.seen = row.key.2;
            let message = row.value;
            let event = decoded(&message.event)?;
            let is_own = (message.run.is_empty() || message.run == record.run)
                && (message.first_run.is_empty() || message.first_run == record.first_run);
            let is_start = matches!(event.event_type, Some(EventType::ExecutionStarted(_)));
            // The other messages are not for a turn of this run, and stay where they are.
            if is_own && !is_start && !is_control(&event) {
                events.push(event);
                inbox.push((row.stored_key, message));
            }
        }
        let past = Past::new(events, history.len());
        Ok(Some(Self { keys, record, past, inbox, condition, snapshot }))
    }

    /// The condition that it is still as it was read.
    pub(super) fn unchanged(&self) -> Unchanged {
        let unseen = INBOX.range_after(&self.keys.pair(), self.condition.seen);
        Unchanged::new(self.keys.record.clone(), self.condition.revision, unseen)
    }

    /// Carries out `plan`. With a `result`, one step gets that instead of running again.
    pub(super) async fn reopen(
        &self,
        hub: &Hub,
        plan: &Plan,
        retry: &Retry,
        result: Option<&String>,
    ) -> Result<Reopening, RetryError> {
        if self.record.has_failed_in_backup() && !retry.is_after_restore {
            return Err(RetryError::Restored);
        }

        let mut edit = Edit::new(self, plan, hub);
        let recipient = result.map(|_| self.past.recipient(plan)).transpose()?;
        for (&number, step) in &self.past.steps.by_number {
            let is_again = plan.again.contains(&number);
            let is_running = step.outcome.is_none() && self.is_running(number, step).await?;
            if is_running && (step.position >= plan.cut || is_again) {
                return Err(RetryError::StillRunning(self.past.describe(number)));
            }

            let is_refusal = self.past.error_of(step).is_some_and(is_declined);
            if is_again && is_refusal && retry.spares_refusals {
                return Err(RetryError::Declined(self.past.describe(number)));
            }

            if step.position >= plan.cut {
                edit.discard(step);
            } else if step.kind == Kind::Timer {
                edit.restore_timer(number, step);
            } else if is_again || step.outcome.is_none_or(|at| at >= plan.cut) {
                edit.expect(number, step);
                if recipient == Some(number) {
                    edit.give_result(number, step, result.cloned());
                } else if is_running {
                    edit.leave_running(number, step);
                } else if is_again || step.outcome.is_none() {
                    edit.run_again(number, step).await?;
                }
            }
        }

        // By choosing one of those steps, an operator accepts that all of them start anew.
        let is_accepted = plan.chosen.is_some_and(|chosen| {
            edit.unknown.contains(&chosen) || self.past.steps.by_number[&chosen].outcome.is_none()
        });
        if !edit.unknown.is_empty() && !is_accepted {
            let steps = edit.unknown.iter().map(|number| self.past.describe(*number));
            return Err(RetryError::OutcomeUnknown(format!(
                "{:.1000}",
                Vec::from_iter(steps).join(", ")
            )));
        }
        Ok(edit.finish(retry, recipient))
    }

    /// Whether `step`, which has no outcome, is still queued or in progress.
    async fn is_running(&self, number: i32, step: &Step) -> Result<bool, StoreFault> {
        match step.kind {
            Kind::Timer => Ok(false),
            _ if !self.record.has_ended() => Ok(true),
            Kind::Child => Ok(self.child(step).await?.is_some_and(|(_, child)| !child.has_ended())),
            // The end of the run has turned it into a request.
            Kind::Activity => {
                let caller = Caller::of(&self.keys, &self.record.run);
                let engine = target_of(&self.past.events[step.position]).unwrap_or(&caller.engine);
                let inbox = Keys::from_text(engine, &caller.request_id(number)).inbox();
                Ok(!self.snapshot.scan(&inbox, 1, Direction::Forward).await?.entries.is_empty())
            }
        }
    }

    /// The child workflow that `step` has started, if it still exists.
    async fn child(&self, step: &Step) -> Result<Option<(Keys, Instance)>, StoreFault> {
        let event = &self.past.events[step.position];
        let Some((origin, child)) = family::requested_by(&self.keys, &self.record.run, event)
        else {
            return Ok(None);
        };
        let record = family::find(&*self.snapshot, &origin, &child).await?;
        Ok(record.map(|record| (child.keys(), record)))
    }
}

/// The retry of one instance while it is worked out.
struct Edit<'a> {
    stored: &'a StoredInstance,
    plan: &'a Plan,
    hub: &'a Hub,
    now_us: u64,
    /// The new record and history.
    turn: Turn,
    /// Events that follow those which are delivered again.
    results: Vec<HistoryEvent>,
    /// The notes that end the new history.
    notes: Vec<HistoryEvent>,
    writes: Vec<Write>,
    children: Vec<Keys>,
    /// The steps that start anew because it is not known how far they had come.
    unknown: Vec<i32>,
    /// See [`Repair::unsent`].
    unsent: Vec<i32>,
    /// By position, how far the resumptions after a restore have moved the timers that were set before.
    moves: BTreeMap<usize, i64>,
}

impl<'a> Edit<'a> {
    fn new(stored: &'a StoredInstance, plan: &'a Plan, hub: &'a Hub) -> Self {
        let mut record = stored.record.clone();
        record.activities.clear();
        record.remote_activities.clear();
        record.children.clear();
        record.timers.clear();

        let events = stored.past.events[..plan.cut].to_vec();
        let moves = events.iter().enumerate().filter_map(|(at, event)| match &event.event_type {
            Some(EventType::ExecutionResumed(resumed)) => Some((at, moved_by(resumed)?)),
            _ => None,
        });
        Self {
            stored,
            plan,
            hub,
            now_us: hub.now_us(),
            moves: moves.collect(),
            turn: Turn { record, events, ..Turn::default() },
            results: Vec::new(),
            notes: Vec::new(),
            writes: Vec::new(),
            children: Vec::new(),
            unknown: Vec::new(),
            unsent: Vec::new(),
        }
    }

    /// Takes a step out of the history. A child that it has started remains a descendant.
    fn discard(&mut self, step: &Step) {
        let event = &self.stored.past.events[step.position];
        let child = family::requested_by(&self.stored.keys, &self.stored.record.run, event);
        self.writes.extend(child.map(|(origin, child)| put(origin.key(), &child)));
    }

    /// Has the record wait for the outcome of an activity or a child workflow.
    fn expect(&mut self, number: i32, step: &Step) {
        let record = &mut self.turn.record;
        if step.kind == Kind::Child {
            record.children.push(number);
            return;
        }
        record.activities.push(number);
        if target_of(&self.turn.events[step.position]).is_some() {
            record.remote_activities.push(number);
        }
    }

    fn give_result(&mut self, number: i32, step: &Step, result: Option<String>) {
        let event_type =
            match &self.turn.events[step.position].event_type {
                Some(EventType::TaskScheduled(task)) => {
                    EventType::TaskCompleted(pb::TaskCompletedEvent {
                        task_scheduled_id: number,
                        result,
                        task_execution_id: task.task_execution_id.clone(),
                    })
                }
                _ => EventType::ChildWorkflowInstanceCompleted(
                    pb::ChildWorkflowInstanceCompletedEvent { task_scheduled_id: number, result },
                ),
            };
        let router = from_app(&self.stored.keys.engine);
        self.results.push(HistoryEvent { router, ..unnumbered_event(self.now_us, event_type) });
    }

    /// An activity that has outlived the run goes on as a request to the instance's own app. The owner must not start it too.
    fn leave_running(&mut self, number: i32, step: &Step) {
        let event = &mut self.turn.events[step.position];
        if self.stored.record.has_ended()
            && step.kind == Kind::Activity
            && target_of(event).is_none()
        {
            let router = event.router.get_or_insert_default();
            router.target_app_id = Some(self.stored.keys.engine.to_text());
            self.turn.record.remote_activities.push(number);
        }
    }

    /// Has an activity or a child workflow produce its outcome again.
    async fn run_again(&mut self, number: i32, step: &Step) -> Result<(), RetryError> {
        let has_succeeded = step.outcome.is_some() && !step.has_failed;
        if step.kind == Kind::Activity {
            // A release before 0.5 has dropped the results that came after the failure.
            if step.outcome.is_none() {
                self.unknown.push(number);
            }
            self.restart_activity(number, step, has_succeeded);
            return Ok(());
        }

        // A child that was retried alone has reported its result. Its own record may be purged, or encrypted with another key.
        if step.has_failed
            && let Some(at) = step.later_outcome
            && let Some(EventType::ChildWorkflowInstanceCompleted(done)) =
                &self.stored.past.events[at].event_type
        {
            self.give_result(number, step, done.result.clone());
            return Ok(());
        }

        let child = self.stored.child(step).await?;
        // A child that has succeeded is wanted once more.
        let unfinished = if has_succeeded { None } else { child };
        match unfinished {
            // It has been retried alone.
            Some((_, child)) if !child.has_ended() => {}
            Some((keys, mut child)) if child.state() == OrchestrationStatus::Completed => {
                child.fetch_details(&*self.stored.snapshot, &keys).await?;
                self.give_result(number, step, child.whole_output()?.map(str::to_owned));
            }
            Some((keys, child)) if child.has_failed() => self.children.push(keys),
            // It starts from its beginning, under its old id.
            _ => {
                if !has_succeeded {
                    self.unknown.push(number);
                }
                self.unsent.push(number);
            }
        }
        Ok(())
    }

    fn restart_activity(&mut self, number: i32, step: &Step, has_succeeded: bool) {
        let Turn { record, events, .. } = &mut self.turn;
        let event = &mut events[step.position];
        if has_succeeded && let Some(EventType::TaskScheduled(task)) = &mut event.event_type {
            // Its effect is wanted once more, so the activity must not take this or a further attempt for a repetition.
            let used = std::mem::replace(&mut task.task_execution_id, self.hub.new_id());
            record.replace_execution_id(used, &task.task_execution_id);
        }

        if target_of(event).is_some() {
            self.unsent.push(number);
        }
        record.withdraw(number);
        record.interruptions.remove(&number);
        record
            .claims
            .iter_mut()
            .for_each(|claim| claim.activities.retain(|activity| *activity != number));
    }

    /// Sets a timer again that had not fired at the cut. It gets the time that it had left there, since otherwise the timeout of a
    /// step would pass as soon as the step is retried. A chosen timer starts over.
    fn restore_timer(&mut self, number: i32, step: &Step) {
        let is_chosen = self.plan.chosen == Some(number);
        if step.outcome.is_some_and(|at| at < self.plan.cut) && !is_chosen {
            return;
        }

        let past = &self.stored.past;
        let record = &self.stored.record;
        let stopped_us = match past.events[..past.stored].get(self.plan.cut) {
            Some(turn) if is_turn_start(turn) => time_of(turn),
            _ => record.halted_us().unwrap_or(self.now_us),
        };
        let event = &mut self.turn.events[step.position];
        let set_us = time_of(event);
        let Some(EventType::TimerCreated(timer)) = &mut event.event_type else { return };
        let Some(asked_us) = due(timer.fire_at.as_ref()) else { return };
        let moves = self.moves.range(step.position..);
        let shown_us = moves.fold(asked_us, |due_us, (_, by_us)| moved(due_us, *by_us));

        // A wait in the queue of a flow moves a timer only in the record.
        let pending = record.timers.iter().find(|timer| timer.number == number.cast_unsigned());
        let due_us = pending.map_or(shown_us, |timer| timer.due_us);
        let new_us = if is_chosen {
            self.now_us.saturating_add(asked_us.saturating_sub(set_us))
        } else if due_us <= stopped_us {
            due_us
        } else {
            due_us.saturating_add(self.now_us.saturating_sub(stopped_us))
        };

        // What an instance waits for is read from its history.
        timer.fire_at = Some(timestamp(asked_us.saturating_add(new_us).saturating_sub(shown_us)));
        self.turn
            .record
            .timers
            .push(PendingTimer { number: number.cast_unsigned(), due_us: new_us });
    }

    /// The note that replaces the event at `position`, if that is the outcome of a retried step.
    fn note_for(&self, position: usize) -> Option<HistoryEvent> {
        let past = &self.stored.past;
        let event = &past.events[position];
        let (number, failure) =
            outcome_of(event).filter(|(number, _)| self.plan.again.contains(number))?;
        let step =
            past.steps.by_number.get(&number).filter(|step| step.outcome == Some(position))?;
        let is_child = step.kind == Kind::Child;
        Some(Note::Outcome { number, is_child, error: failure.map(error_text) }.at(time_of(event)))
    }

    /// Takes the outcomes of retried steps and the instance's end out of the history. Returns the gaps that this leaves.
    fn edit_history(&mut self) -> Vec<i32> {
        let last_action = self.turn.events.iter().rposition(is_action).unwrap_or(0);
        let mut gaps = Vec::new();
        let mut history = Vec::new();
        for (position, event) in std::mem::take(&mut self.turn.events).into_iter().enumerate() {
            match (self.note_for(position), outcome_of(&event), &event.event_type) {
                (_, _, Some(EventType::ExecutionCompleted(_))) => {}
                (Some(_), _, Some(EventType::TimerFired(_))) => {}
                (Some(note), Some((number, _)), _) => {
                    // Code that awaits one step after the other reaches the later attempts of other steps only past this outcome.
                    if position < last_action {
                        gaps.push(number);
                    }
                    history.push(note);
                }
                _ => history.push(event),
            }
        }
        self.turn.events = history;
        gaps
    }

    /// Sorts the events after the cut. Returns the messages that deliver some of them again, in their order.
    fn sort_rest(&mut self) -> Vec<Message> {
        let StoredInstance { past, record, inbox, keys, .. } = self.stored;
        let mut messages = Vec::new();
        for (position, event) in past.events.iter().enumerate().skip(self.plan.cut) {
            let step = outcome_of(event).and_then(|(number, _)| past.steps.by_number.get(&number));
            let is_awaited = step.is_some_and(|step| {
                step.position < self.plan.cut && step.outcome == Some(position)
            });
            let is_delivered = match (self.note_for(position), &event.event_type) {
                // Its timer has been set again.
                (_, Some(EventType::TimerFired(_))) => false,
                (Some(note), _) => {
                    self.notes.push(note);
                    false
                }
                (_, Some(EventType::ExecutionStalled(_))) => {
                    self.notes.push(event.clone());
                    false
                }
                (_, Some(EventType::ExecutionStarted(_))) => {
                    let events = vec![event.encode_to_vec().into()];
                    self.writes.push(put(keys.start(), &Batch { events }));
                    self.turn.record.is_new = true;
                    false
                }
                (_, Some(EventType::EventRaised(_))) => true,
                _ => is_awaited,
            };

            if is_action(event) {
                self.notes.push(
                    Note::Discarded { step: past.describe_with_outcome(event) }.at(time_of(event)),
                );
            }

            if is_delivered {
                let waiting = position.checked_sub(past.stored).map(|at| inbox[at].1.clone());
                messages.push(waiting.unwrap_or_else(|| message_for(record, event)));
            }
        }
        messages
    }

    /// Turns the record into that of an instance that goes on.
    fn revive(&mut self, retry: &Retry, mut gaps: Vec<i32>) {
        let before = &self.stored.record;
        let Turn { record, events, .. } = &mut self.turn;
        let is_waiting =
            |number: &&i32| record.activities.contains(number) || record.children.contains(number);
        gaps.extend(before.gaps().iter().filter(is_waiting));
        let mut unsent = std::mem::take(&mut self.unsent);
        unsent.extend(before.unsent().iter().filter(is_waiting));

        // Later than the time in the request, so that a repetition is known for one even if the clock has stood still.
        let retried_us = self.now_us.max(retry.if_failed_by_us.unwrap_or(0).saturating_add(1));
        let retries = before.retries().saturating_add(1);
        let repair = Repair { retries, retried_us, gaps, unsent, ..Repair::default() };
        record.repair = Some(Box::new(repair));
        record.forget_backup();
        record.set_state(if record.is_new {
            OrchestrationStatus::Pending
        } else {
            OrchestrationStatus::Running
        });
        if record.is_new && record.run == record.first_run {
            record.started_us = 0;
        }

        record.updated_us = self.now_us;
        record.ended_us = 0;
        record.output = None;
        record.failure = None;
        record.is_stalled = false;
        record.stall_reason.clear();
        record.withdraw(TURN);
        record.needs_turn = true;
        record.replacement.take_if(|step| step.position as usize >= self.plan.cut);

        // The turns that are taken back may have applied patches.
        let version = events.iter().rev().find_map(|event| match &event.event_type {
            Some(EventType::WorkflowStarted(started)) => started.version.clone(),
            _ => None,
        });
        if self.plan.cut < self.stored.past.stored {
            let version = version.unwrap_or_default();
            record.patches = version.patches;
            record.code_version = version.name;
        }
    }

    fn finish(mut self, retry: &Retry, recipient: Option<i32>) -> Reopening {
        let StoredInstance { keys, record: before, past, inbox, .. } = self.stored;
        let gaps = self.edit_history();
        let mut messages = self.sort_rest();
        self.revive(retry, gaps);

        let again = self
            .plan
            .again
            .iter()
            .chain(self.unknown.iter().filter(|number| !self.plan.again.contains(number)));
        let steps: Vec<String> = again.map(|number| past.describe(*number)).collect();
        let what = match (recipient, &steps[..]) {
            (Some(number), _) => format!("{} gets its result by hand", past.describe(number)),
            (None, []) => "its code runs again".to_owned(),
            (None, _) => format!("{:.1000}", steps.join(", ")),
        };
        let dropped_events = before.repair.as_ref().map_or(0, |repair| repair.dropped_events);
        let what = match dropped_events {
            0 => what,
            count => format!("{what}; {count} events were not kept"),
        };
        let by = format!("{:.200}", retry.by);
        let error = before.failure.as_ref().map(error_text);
        self.notes.push(Note::Retried { by, what, error }.at(self.now_us));

        let Turn { mut record, mut events, .. } = self.turn;
        if record.is_new {
            // A run has no history before its first turn.
            self.results.append(&mut self.notes);
        }
        events.append(&mut self.notes);
        messages.extend(self.results.iter().map(|event| message_for(before, event)));

        let mut writes = self.writes;
        writes.extend(history_writes(keys, &mut record, &events));
        writes.extend(inbox.iter().map(|(key, _)| Write::Delete { key: key.clone() }));
        writes.extend(messages.iter().flat_map(|message| keys.enqueue_writes(message)));
        writes.extend(record_writes(keys, before, record));
        Reopening {
            keys: keys.clone(),
            before: before.clone(),
            condition: self.stored.unchanged(),
            writes,
            steps,
            children: self.children,
            dropped_events,
        }
    }
}

/// The writes that replace the record `before`, with its timers and its rows in the indexes, and that wake the instance.
fn record_writes(keys: &Keys, before: &Instance, mut record: Instance) -> Vec<Write> {
    // The timer of its retention is over, and that of a scheduled start is not set by its history.
    record.timers.extend(before.timers.iter().filter(|timer| timer.number > PURGE_TIMER));
    let mut writes = Vec::new();
    writes.extend(before.timers.iter().map(|timer| Write::Delete { key: keys.timer(*timer) }));
    writes.extend(record.timers.iter().map(|timer| keys.timer_write(*timer)));
    writes.extend(keys.index_writes(Some(before.indexed()), Some(record.indexed())));
    if !before.offers.is_empty() {
        writes.push(keys.offers_write(&record));
    }
    writes.push(put(keys.record.clone(), &record));
    writes.extend([keys.mark_write_in(record.lane()), keys.notice_write()]);
    writes
}

/// A message that no later instance with the id of `record` gets. A raised event outlasts a continue-as-new.
fn message_for(record: &Instance, event: &HistoryEvent) -> Message {
    let run = if outcome_of(event).is_some() { &*record.run } else { "" };
    Message { first_run: record.first_run.clone(), ..Message::new(event, run) }
}
