//! A history as the worker of a durable function gets it: turn by turn, and without the events that are not for its code.

use super::{
    messages::{CodeError, TurnCommand, TurnCommandKind, TurnEvent, TurnEventKind, WorkflowTurn},
    reserved::{CANCEL, REJECTED, Reply, Update},
};
use crate::{
    events::{begins_rerun, decoded, is_declined, time_of},
    time::{MICROS_PER_MILLI, due},
};
use bytes::Bytes;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, history_event::EventType, timer_created_event::Origin,
};

/// The types of the errors that another attempt would only repeat, perhaps with the effect of its step.
const PERMANENT: [&str; 4] =
    ["InvalidValue", "PayloadSizeExceeded", "WorkerLost", "WorkflowAccessPolicyDenied"];

/// The turns of a history, or of its end.
pub(crate) fn history_of(encoded: &[Bytes]) -> Result<Vec<WorkflowTurn>, StoreFault> {
    let mut turns: Vec<WorkflowTurn> = Vec::new();
    for event in encoded {
        let event = decoded(event)?;
        match &event.event_type {
            Some(EventType::WorkflowStarted(started)) => {
                let version = started.version.as_ref();
                turns.push(WorkflowTurn {
                    time: time_of(&event) / MICROS_PER_MILLI,
                    patches: version.map(|version| version.patches.clone()).unwrap_or_default(),
                    ..WorkflowTurn::default()
                });
            }
            // What follows is kept for a retry, and no code has seen it.
            Some(EventType::ExecutionCompleted(_)) => break,
            _ => {
                // The update has had no effect. Later code may have a handler for it, which must not get it in a replay.
                if let Some(reply) = Reply::of(&event).filter(Reply::is_unhandled) {
                    remove_update(&mut turns, &reply.id);
                    continue;
                }

                let is_rerun = begins_rerun(&event);
                if let Some(turn) = turns.last_mut() {
                    turn.add(event);
                }
                // A rerun has another id, and perhaps another input for this step. So the code may give other inputs up to here.
                if is_rerun {
                    let commands = turns.iter_mut().flat_map(|turn| &mut turn.commands);
                    commands.for_each(|command| command.any_input = true);
                }
            }
        }
    }
    turns.retain(|turn| !turn.events.is_empty() || !turn.commands.is_empty());
    Ok(turns)
}

/// Removes the last update with this id. It may have waited behind another since an earlier turn.
fn remove_update(turns: &mut [WorkflowTurn], id: &str) {
    let is_it =
        |event: &TurnEvent| event.kind == TurnEventKind::Update && event.id.as_deref() == Some(id);
    for turn in turns.iter_mut().rev() {
        if let Some(at) = turn.events.iter().rposition(is_it) {
            turn.events.remove(at);
            return;
        }
    }
}

/// The turn that has these new events.
pub(crate) fn turn_of(encoded: &[Bytes]) -> Result<WorkflowTurn, StoreFault> {
    let mut turn = WorkflowTurn::default();
    for event in encoded {
        let event = decoded(event)?;
        match event.event_type {
            Some(EventType::WorkflowStarted(_)) => turn.time = time_of(&event) / MICROS_PER_MILLI,
            _ => turn.add(event),
        }
    }
    Ok(turn)
}

impl WorkflowTurn {
    fn add(&mut self, event: HistoryEvent) {
        let number = event.event_id;
        let command = |kind, name| TurnCommand { kind, number, name, ..TurnCommand::default() };
        if let Some(reply) = Reply::of(&event) {
            self.commands.push(command(TurnCommandKind::Reply, reply.id));
            return;
        }

        let Some(event_type) = event.event_type else { return };
        match event_type {
            EventType::TaskScheduled(task) => self.commands.push(TurnCommand {
                input: task.input,
                id: Some(task.task_execution_id),
                ..command(TurnCommandKind::Step, task.name)
            }),
            EventType::ChildWorkflowInstanceCreated(child) => self.commands.push(TurnCommand {
                input: child.input,
                id: Some(child.instance_id),
                ..command(TurnCommandKind::Child, child.name)
            }),
            EventType::EventSent(sent) => self.commands.push(TurnCommand {
                input: sent.input,
                id: Some(sent.instance_id),
                ..command(TurnCommandKind::Send, sent.name)
            }),
            EventType::TimerCreated(timer) => {
                let (kind, name) = match timer.origin {
                    Some(Origin::ExternalEvent(signal)) => (TurnCommandKind::Wait, signal.name),
                    Some(Origin::ActivityRetry(retry)) => {
                        (TurnCommandKind::Backoff, retry.task_execution_id)
                    }
                    _ => (TurnCommandKind::Sleep, String::new()),
                };
                let at = due(timer.fire_at.as_ref()).map(|due_us| due_us / MICROS_PER_MILLI);
                self.commands.push(TurnCommand { at, ..command(kind, name) });
            }
            other => self.events.extend(TurnEvent::of(other)),
        }
    }
}

impl TurnEvent {
    fn of(event: EventType) -> Option<Self> {
        Some(match event {
            EventType::ExecutionStarted(started) => Self {
                kind: TurnEventKind::Start,
                name: Some(started.name),
                value: started.input,
                ..Self::default()
            },
            EventType::TaskCompleted(task) => Self::done(task.task_scheduled_id, task.result),
            EventType::ChildWorkflowInstanceCompleted(child) => {
                Self::done(child.task_scheduled_id, child.result)
            }
            EventType::TimerFired(timer) => Self::done(timer.timer_id, None),
            EventType::TaskFailed(task) => Self {
                id: Some(task.task_execution_id),
                ..Self::failed(task.task_scheduled_id, task.failure_details)
            },
            EventType::ChildWorkflowInstanceFailed(child) => {
                Self::failed(child.task_scheduled_id, child.failure_details)
            }
            EventType::EventRaised(raised) => Self::raised(raised),
            _ => return None,
        })
    }

    fn done(number: i32, value: Option<String>) -> Self {
        Self { kind: TurnEventKind::Done, number: Some(number), value, ..Self::default() }
    }

    fn failed(number: i32, failure: Option<pb::TaskFailureDetails>) -> Self {
        let failure = failure.unwrap_or_default();
        let is_permanent = PERMANENT.contains(&failure.error_type.as_str());
        // The SDKs have other names for a refusal.
        let is_refusal = is_declined(&failure) && !is_permanent;
        let error = CodeError {
            kind: if is_refusal { REJECTED.to_owned() } else { failure.error_type },
            message: failure.error_message,
            stack: None,
            permanent: is_permanent || is_refusal,
        };
        let kind = TurnEventKind::Failed;
        Self { kind, number: Some(number), error: Some(error), ..Self::default() }
    }

    fn raised(raised: pb::EventRaisedEvent) -> Self {
        if raised.name == CANCEL {
            return Self { kind: TurnEventKind::Cancel, ..Self::default() };
        }
        let (kind, id, name, value) = match Update::of(&raised) {
            Some(update) => (TurnEventKind::Update, Some(update.id), update.name, update.input),
            None => (TurnEventKind::Signal, None, raised.name, raised.input),
        };
        Self { kind, id, name: Some(name), value, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::history_of;
    use crate::{
        events::{event, turn_started},
        functions::{
            messages::CodeError,
            reserved::{REJECTED, REPLY, Reply, UNHANDLED, Update},
        },
    };
    use outrigger_proto::workflows::{self as pb, HistoryEvent, history_event::EventType};
    use prost::Message as _;
    use serde_json::{Value, json};

    fn turns(events: &[HistoryEvent]) -> Value {
        let encoded = Vec::from_iter(events.iter().map(|event| event.encode_to_vec().into()));
        serde_json::to_value(history_of(&encoded).unwrap()).unwrap()
    }

    fn refused_update(error_type: &str) -> [HistoryEvent; 3] {
        let update = Update { id: "u".to_owned(), name: "change".to_owned(), input: None };
        let error = CodeError { kind: error_type.to_owned(), ..CodeError::default() };
        let reply = Reply { id: "u".to_owned(), value: None, error: Some(error) };
        let input = Some(reply.json());
        let sent = pb::EventSentEvent { name: REPLY.to_owned(), input, ..Default::default() };
        [
            turn_started(2_000),
            event(-1, 0, EventType::EventRaised(update.event())),
            event(4, 0, EventType::EventSent(sent)),
        ]
    }

    #[test]
    fn an_update_is_replayed_only_if_a_handler_has_seen_it() {
        let handled = json!([{
            "time": 2,
            "events": [{"type": "update", "name": "change", "id": "u"}],
            "commands": [{"type": "reply", "number": 4, "name": "u"}],
        }]);
        assert_eq!(turns(&refused_update(REJECTED)), handled);
        assert_eq!(turns(&refused_update(UNHANDLED)), json!([]));

        let [turn, update, reply] = refused_update(UNHANDLED);
        assert_eq!(turns(&[turn.clone(), update, turn, reply]), json!([]));
    }

    #[test]
    fn a_rerun_accepts_any_input_for_the_steps_that_it_has_copied() {
        let step = |number, is_rerun: bool| {
            let rerun_parent_instance_info = is_rerun.then(Default::default);
            let task = pb::TaskScheduledEvent { rerun_parent_instance_info, ..Default::default() };
            [turn_started(0), event(number, 0, EventType::TaskScheduled(task))]
        };
        let turns = turns(&[step(1, false), step(2, true), step(3, false)].concat());
        let any_input = |at: usize| turns[at]["commands"][0]["anyInput"] == true;
        assert_eq!([any_input(0), any_input(1), any_input(2)], [true, true, false]);
    }
}
