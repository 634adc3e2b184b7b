//! Rerun: copies a finished instance up to one of its history events and continues from there, without repeating earlier
//! steps.

use crate::{
    error::WorkflowError,
    events::{call_hash, child_action, step_of, target_of},
    history,
    hub::{Action, Signal},
    names::{EngineName, check_id},
    record::{Instance, PendingTimer, Replacement},
    tables::{Batch, INSTANCES, Keys, Timer, put},
    time::{due, timestamp},
    transaction::commit,
    turn::{Outgoing, Turn, TurnContext, child_span, remote},
    workflows::Workflows,
};
use outrigger_keyspace::{Corrupt, Level, StoreFault, TransactError, Tx};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
};
use prost::Message;
use std::collections::BTreeSet;

/// A request to rerun an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rerun {
    /// The id of the source instance.
    pub of: String,
    /// The event number of the activity, timer or child workflow at which the copy starts.
    pub event: u32,
    /// The id of the copy; if empty, one is generated.
    pub id: String,
    /// If set, replaces the input of that activity or child workflow.
    pub input: Option<Option<String>>,
    /// The new id of that child workflow; generated if not set.
    pub child: Option<String>,
}

impl Workflows {
    /// Starts a copy of an ended instance, which continues from one of its events. Returns the id of the copy.
    ///
    /// # Errors
    /// [`WorkflowError::NoEvent`] if no activity, timer or child workflow has that event number; see [`WorkflowError`].
    pub async fn rerun(&self, rerun: Rerun) -> Result<String, WorkflowError> {
        let hub = self.hub();
        if let Some(extension) = hub.extension() {
            return Err((extension.refusal)("rerun"));
        }

        let id = if rerun.id.is_empty() { hub.new_id() } else { rerun.id.clone() };
        check_id(&id)?;
        rerun.child.as_deref().filter(|child| !child.is_empty()).map_or(Ok(()), check_id)?;
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let source = snapshot.get(&Keys::new(&hub.engine, &rerun.of).record).await?;
        let source = source.map(|value| INSTANCES.decode(value.bytes)).transpose()?;
        hub.access.authorize_for(Action::Rerun, source.as_ref()).await?;
        let mut source = source.ok_or_else(|| WorkflowError::NotFound(rerun.of.clone()))?;
        if !source.has_ended() {
            return Err(WorkflowError::NotEnded(rerun.of));
        }

        let events = history::encoded(&*snapshot, &Keys::new(&hub.engine, &rerun.of)).await?;
        let events = events.into_iter().map(HistoryEvent::decode).collect::<Result<Vec<_>, _>>();
        let events = events.map_err(|_| StoreFault::from(Corrupt("not an event of a workflow")))?;
        hub.derive_key(&hub.engine, &mut source, &events).await?;

        let run = hub.new_id();
        let context = TurnContext {
            engine: &hub.engine,
            instance: &id,
            now_us: hub.now_us(),
            new_id: &|| hub.new_id(),
            past: &[],
        };
        let mut turn = copy(&context, &source, &events[..=rerun.position(&events)?], &rerun, &run);
        hub.documents.derive_tags(&mut turn.record, &turn.events);
        turn.record.summarize(&turn.events);

        let keys = Keys::new(&hub.engine, &id);
        let body = async |tx: Tx| {
            if tx.get_raw(&keys.record).await?.is_some() {
                return Err(TransactError::Refused(WorkflowError::Exists(id.clone())));
            }

            let events = turn.events.iter().map(|event| event.encode_to_vec().into()).collect();
            tx.write(put(keys.batch(0), &Batch { events }));
            tx.write(put(keys.record.clone(), &turn.record));
            let listed = keys.index_writes(None, Some(turn.record.indexed()));
            listed.into_iter().for_each(|write| tx.write(write));
            for Outgoing { engine, instance, message } in &turn.outgoing {
                let to = Keys::new(engine, instance);
                to.enqueue_writes(message).into_iter().for_each(|write| tx.write(write));
                tx.write(to.notice_write());
            }

            for timer in &turn.record.timers {
                tx.write(put(keys.timer(*timer), &Timer::default()));
            }
            tx.write(keys.mark_write());
            tx.write(keys.notice_write());
            Ok(())
        };
        commit(&hub.space, body).await?;
        hub.signal(&id, Signal::Wake);
        Ok(id)
    }
}

impl Rerun {
    /// The position of the event in the source's history, if it has all that this request replaces.
    fn position(&self, events: &[HistoryEvent]) -> Result<usize, WorkflowError> {
        let event = self.event;
        let numbered = events
            .iter()
            .enumerate()
            .filter(|(_, candidate)| u32::try_from(candidate.event_id) == Ok(event));
        for (at, found) in numbered {
            let what = match found.event_type {
                Some(EventType::TimerCreated(_)) if self.input.is_some() => "input",
                Some(EventType::TimerCreated(_) | EventType::TaskScheduled(_))
                    if self.child.is_some() =>
                {
                    "child workflow id"
                }
                Some(
                    EventType::TimerCreated(_)
                    | EventType::TaskScheduled(_)
                    | EventType::ChildWorkflowInstanceCreated(_),
                ) => return Ok(at),
                _ => continue,
            };
            return Err(WorkflowError::NotReplaceable { event, what });
        }
        Err(WorkflowError::NoEvent { instance: self.of.clone(), event })
    }
}

/// The instance's state and history after the events `kept`, of which the last is the one to rerun. The work that was
/// pending at that point is started again.
fn copy(
    context: &TurnContext<'_>,
    source: &Instance,
    kept: &[HistoryEvent],
    rerun: &Rerun,
    run: &str,
) -> Turn {
    let is_target = |event: &HistoryEvent| u32::try_from(event.event_id) == Ok(rerun.event);
    let ended: BTreeSet<i32> = kept.iter().filter_map(ended_child).collect();
    let mut turn = Turn { record: initial_record(context, source, run), ..Turn::default() };
    for event in kept {
        let input = if is_target(event) { rerun.input.clone() } else { None };
        match &event.event_type {
            Some(EventType::ChildWorkflowInstanceCreated(child))
                if !ended.contains(&event.event_id) =>
            {
                let id = if is_target(event) { rerun.child.clone() } else { None };
                restart_child(context, &mut turn, event, child, id, input);
            }
            _ => turn.copy_event(context, event.clone(), input, is_target(event)),
        }
    }
    turn.record.replacement = replacement(source, kept, &turn.events);

    let origin = Some(pb::RerunParentInstanceInfo { instance_id: rerun.of.clone() });
    match turn.events.last_mut().and_then(|event| event.event_type.as_mut()) {
        Some(EventType::TaskScheduled(task)) => task.rerun_parent_instance_info = origin,
        Some(EventType::TimerCreated(timer)) => timer.rerun_parent_instance_info = origin,
        Some(EventType::ChildWorkflowInstanceCreated(child)) => {
            child.rerun_parent_instance_info = origin
        }
        _ => {}
    }

    // The activities that run again begin now.
    for event in
        turn.events.iter_mut().filter(|event| turn.record.activities.contains(&event.event_id))
    {
        event.timestamp = Some(timestamp(context.now_us));
    }

    let waits = |event: &&HistoryEvent| turn.record.activities.contains(&event.event_id);
    for scheduled in turn.events.iter().filter(waits) {
        if let Some(EventType::TaskScheduled(_)) = scheduled.event_type
            && let Some(engine) = target_of(scheduled).map(EngineName::from_text)
        {
            let request = remote(context, &turn, engine, scheduled);
            turn.outgoing.push(request);
        }
    }
    turn.record.events = u32::try_from(turn.events.len()).unwrap_or(u32::MAX);
    turn
}

/// How the last of the `copied` events differs from what the SDK asks for, if it does. The source may be a copy itself.
fn replacement(
    source: &Instance,
    kept: &[HistoryEvent],
    copied: &[HistoryEvent],
) -> Option<Replacement> {
    let hash = |event| step_of(event).map(|(name, input)| call_hash(name, input));
    let had = hash(kept.last()?)?;
    let given = hash(copied.last()?)?;
    let asked = source
        .replacement
        .filter(|replacement| replacement.given == had)
        .map_or(had, |replacement| replacement.asked);
    let position = u32::try_from(copied.len() - 1).ok()?;
    let attempt = Some(copied.last()?.event_id);
    (asked != given).then_some(Replacement { asked, given, position, attempt })
}

/// The initial record of the copy.
fn initial_record(context: &TurnContext<'_>, source: &Instance, run: &str) -> Instance {
    let mut record = Instance {
        name: source.name.clone(),
        version: source.version.clone(),
        created_us: context.now_us,
        updated_us: context.now_us,
        started_us: context.now_us,
        run: run.to_owned(),
        first_run: run.to_owned(),
        tags: source.tags.clone(),
        derived_tags: source.derived_tags.clone(),
        code_version: source.code_version.clone(),
        trace: source.trace.as_ref().map(|trace| child_span(context, trace)),
        ancestry: source.ancestry.clone(),
        flow: source.flow.clone(),
        is_function: source.is_function,
        ..Instance::default()
    };
    record.forget_backup();
    record.set_state(OrchestrationStatus::Running);
    record
}

/// The event number of the child workflow whose end `event` reports.
fn ended_child(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::ChildWorkflowInstanceCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::ChildWorkflowInstanceFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}

/// Starts a new child workflow for the copy, in place of one that the source had started.
fn restart_child(
    context: &TurnContext<'_>,
    turn: &mut Turn,
    event: &HistoryEvent,
    child: &pb::ChildWorkflowInstanceCreatedEvent,
    id: Option<String>,
    input: Option<Option<String>>,
) {
    let action = pb::CreateChildWorkflowAction {
        instance_id: id.unwrap_or_default(),

        input: input.unwrap_or_else(|| child.input.clone()),
        ..child_action(child.clone())
    };
    let engine = context.target_of(event);
    let router = event.router.clone().unwrap_or_default();
    turn.start_child(context, engine, event.event_id, router, action);
}

impl Turn {
    /// Copies an event from the history of the source.
    fn copy_event(
        &mut self,
        context: &TurnContext<'_>,
        mut event: HistoryEvent,
        input: Option<Option<String>>,
        is_target: bool,
    ) {
        let record = &mut self.record;
        let number = event.event_id;
        match &mut event.event_type {
            Some(EventType::ExecutionStarted(started)) => {
                started.parent_instance = None;
                if let Some(instance) = &mut started.workflow_instance {
                    instance.instance_id = context.instance.to_owned();
                    instance.execution_id = Some(record.run.clone());
                }
            }
            Some(EventType::WorkflowStarted(began)) => {
                if let Some(version) = &began.version {
                    record.patches.clone_from(&version.patches);
                }
            }
            Some(EventType::TaskScheduled(task)) => {
                if let Some(input) = input {
                    task.input = input;
                }
                if is_target {
                    // A new execution id, so that the activity does not treat the run as a repetition.
                    task.task_execution_id = format!("{}-{number}", record.run);
                }
                task.parent_trace_context.clone_from(&record.trace);
                record.activities.push(number);
            }
            Some(EventType::TimerCreated(timer)) => {
                let due_us = due(timer.fire_at.as_ref());
                let pending = |due_us| PendingTimer { number: number.cast_unsigned(), due_us };
                record.timers.extend(due_us.map(pending));
            }
            _ => {
                record.apply_event(&event);
            }
        }
        self.events.push(event);
    }
}
