//! Renders the history of a workflow instance as a readable timeline: what happened when, how long it took, and what
//! failed.

use super::messages::WorkflowEvent;
use crate::{
    events::{target_of, time_of},
    functions::reserved::{CANCEL, Reply, Update},
    history::Note,
    time::{NO_TIMEOUT_US, micros, shown_time},
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    HistoryEvent, TimerCreatedEvent, history_event::EventType, timer_created_event::Origin,
};
use prost::Message;
use std::collections::HashMap;

/// One entry for each event, in their order.
pub(super) fn timeline(events: &[Bytes]) -> Vec<WorkflowEvent> {
    let events = events.iter().filter_map(|event| HistoryEvent::decode(event.clone()).ok());
    let mut scheduled: HashMap<i32, (u64, String)> = HashMap::new();
    let mut out = Vec::new();
    for event in events {
        let at_us = time_of(&event);
        let Some((kind, number, name, data, error)) = summary(&event) else { continue };
        let begun = number.and_then(|number| scheduled.get(&number).cloned());
        let name =
            if name.is_empty() { begun.as_ref().map(|one| one.1.clone()) } else { Some(name) };
        let took_ms = begun.map(|(since, _)| at_us.saturating_sub(since) / 1_000);
        if let (Some(number), None) = (number, took_ms) {
            scheduled.insert(number, (at_us, name.clone().unwrap_or_default()));
        }

        let begins_step = number.is_some() && took_ms.is_none();
        let app_id = if begins_step { target_of(&event).cloned() } else { None };
        let at = shown_time(at_us);
        let event = kind.to_owned();
        out.push(WorkflowEvent { at, event, number, name, app_id, took_ms, data, error });
    }
    out
}

/// An event's kind, number, name, data and error.
type EventSummary = (&'static str, Option<i32>, String, Option<String>, Option<String>);

fn summary(event: &HistoryEvent) -> Option<EventSummary> {
    let none = String::new;
    let number = Some(event.event_id);
    let failed = |details: &Option<outrigger_proto::workflows::TaskFailureDetails>| {
        let details = details.as_ref()?;
        Some(format!("{}: {}", details.error_type, details.error_message))
    };
    Some(match event.event_type.as_ref()? {
        // These only mark the start or end of a turn.
        EventType::WorkflowStarted(_) | EventType::WorkflowCompleted(_) => return None,
        EventType::ExecutionStarted(started) => {
            ("started", None, started.name.clone(), started.input.clone(), None)
        }
        EventType::ExecutionCompleted(ended) => {
            let status = ended.workflow_status().as_str_name();
            let status = status.trim_start_matches("ORCHESTRATION_STATUS_").to_lowercase();
            ("ended", None, status, ended.result.clone(), failed(&ended.failure_details))
        }
        EventType::ExecutionTerminated(terminated) => {
            ("terminated", None, none(), terminated.input.clone(), None)
        }
        EventType::ExecutionSuspended(suspended) => {
            ("suspended", None, none(), suspended.input.clone(), None)
        }
        EventType::ExecutionResumed(resumed) => {
            ("resumed", None, none(), resumed.input.clone(), None)
        }
        EventType::ExecutionStalled(stalled) => match Note::of(event) {
            Some(note) => of_note(note)?,
            None => ("stalled", None, none(), None, stalled.description.clone()),
        },
        EventType::TaskScheduled(task) => {
            ("activity wanted", number, task.name.clone(), task.input.clone(), None)
        }
        EventType::TaskCompleted(completed) => (
            "activity done",
            Some(completed.task_scheduled_id),
            none(),
            completed.result.clone(),
            None,
        ),
        EventType::TaskFailed(failure) => {
            let error = failed(&failure.failure_details);
            ("activity failed", Some(failure.task_scheduled_id), none(), None, error)
        }
        EventType::TimerCreated(created) => timer(created, number),
        EventType::TimerFired(fired) => ("timer fired", Some(fired.timer_id), none(), None, None),
        EventType::ChildWorkflowInstanceCreated(child) => {
            ("workflow wanted", number, child.name.clone(), Some(child.instance_id.clone()), None)
        }
        EventType::ChildWorkflowInstanceCompleted(completed) => (
            "workflow done",
            Some(completed.task_scheduled_id),
            none(),
            completed.result.clone(),
            None,
        ),
        EventType::ChildWorkflowInstanceFailed(failure) => {
            let error = failed(&failure.failure_details);
            ("workflow failed", Some(failure.task_scheduled_id), none(), None, error)
        }
        EventType::DetachedWorkflowInstanceCreated(detached) => {
            ("workflow started", None, none(), Some(detached.instance_id.clone()), None)
        }
        EventType::EventSent(sent) => match Reply::of(event) {
            Some(Reply { error: Some(error), .. }) => {
                ("update refused", None, none(), None, Some(error.message))
            }
            Some(reply) => ("update done", None, none(), reply.value, None),
            None => ("event sent", None, sent.name.clone(), sent.input.clone(), None),
        },
        EventType::EventRaised(raised) => match Update::of(raised) {
            Some(update) => ("update", None, update.name, update.input, None),
            None if raised.name == CANCEL => ("cancel requested", None, none(), None, None),
            None => ("event", None, raised.name.clone(), raised.input.clone(), None),
        },
        EventType::ContinueAsNew(continued) => {
            ("began anew", None, none(), continued.input.clone(), None)
        }
    })
}

fn of_note(note: Note) -> Option<EventSummary> {
    Some(match note {
        Note::Outcome { number, is_child, error } => {
            let kind = match (is_child, error.is_some()) {
                (false, false) => "activity done",
                (false, true) => "activity failed",
                (true, false) => "workflow done",
                (true, true) => "workflow failed",
            };
            (kind, Some(number), String::new(), None, error)
        }
        Note::Discarded { step } => ("discarded", None, String::new(), Some(step), None),
        Note::Retried { by, what, error } => ("retried", None, by, Some(what), error),
        Note::Withdrawn { .. } => return None,
    })
}

/// A timer that the code set, or the timeout of its wait for an event.
fn timer(set: &TimerCreatedEvent, number: Option<i32>) -> EventSummary {
    let due_us = set.fire_at.as_ref().map(micros);

    match &set.origin {
        Some(Origin::ExternalEvent(awaited)) => {
            let until = due_us.filter(|due_us| *due_us < NO_TIMEOUT_US).map(shown_time);
            ("event awaited", number, awaited.name.clone(), until, None)
        }
        _ => (
            "timer set",
            number,
            set.name.clone().unwrap_or_default(),
            due_us.map(shown_time),
            None,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::timeline;
    use crate::time::{NO_TIMEOUT_US, timestamp};
    use outrigger_proto::workflows::{
        HistoryEvent, TaskRouter, TimerCreatedEvent, TimerOriginExternalEvent,
        history_event::EventType, timer_created_event::Origin,
    };
    use prost::Message;
    use serde_json::{Value, json};

    /// The timeline entry of a timer with this due time.
    fn summary(due_us: u64, origin: Option<Origin>) -> Value {
        let set =
            TimerCreatedEvent { fire_at: Some(timestamp(due_us)), origin, ..Default::default() };
        let event =
            HistoryEvent { event_type: Some(EventType::TimerCreated(set)), ..Default::default() };
        let summary = timeline(&[event.encode_to_vec().into()]).remove(0);
        json!([summary.event, summary.name, summary.data])
    }

    #[test]
    fn a_child_in_another_app_names_that_app() {
        let child = |app_id: Option<&str>| {
            let event = HistoryEvent {
                event_type: Some(EventType::ChildWorkflowInstanceCreated(Default::default())),
                router: Some(TaskRouter {
                    target_app_id: app_id.map(str::to_owned),
                    ..Default::default()
                }),
                ..Default::default()
            };
            timeline(&[event.encode_to_vec().into()]).remove(0).app_id
        };
        assert_eq!(child(Some("prod/pay")).as_deref(), Some("prod/pay"));
        assert_eq!(child(None), None);
    }

    #[test]
    fn a_wait_for_an_event_differs_from_a_timer() {
        let awaited =
            || Some(Origin::ExternalEvent(TimerOriginExternalEvent { name: "packed".to_owned() }));
        let soon = "1970-01-01T00:00:01Z";
        assert_eq!(summary(NO_TIMEOUT_US, awaited()), json!(["event awaited", "packed", null]));
        assert_eq!(summary(1_000_000, awaited()), json!(["event awaited", "packed", soon]));
        assert_eq!(summary(1_000_000, None), json!(["timer set", null, soon]));
    }
}
