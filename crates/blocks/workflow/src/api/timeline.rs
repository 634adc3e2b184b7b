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
    HistoryEvent, TaskFailureDetails, TimerCreatedEvent, history_event::EventType,
    timer_created_event::Origin,
};
use prost::Message;
use std::collections::HashMap;

/// The first event of an activity, a timer or a child workflow.
struct StepStart {
    at_us: u64,
    name: String,
}

/// One entry for each event, in their order.
pub(super) fn timeline(events: &[Bytes]) -> Vec<WorkflowEvent> {
    let events = events.iter().filter_map(|event| HistoryEvent::decode(event.clone()).ok());
    let mut starts: HashMap<i32, StepStart> = HashMap::new();
    let mut entries = Vec::new();
    for event in events {
        let at_us = time_of(&event);
        let Some(Summary { kind, number, name, data, error }) = summary(&event) else { continue };

        // The outcome of a step has only its number. Its name and its duration come from its start.
        let start = number.and_then(|number| starts.get(&number));
        let name = if name.is_empty() { start.map(|start| start.name.clone()) } else { Some(name) };
        let took_ms = start.map(|start| at_us.saturating_sub(start.at_us) / 1_000);

        let mut app_id = None;
        if let Some(number) = number
            && start.is_none()
        {
            starts.insert(number, StepStart { at_us, name: name.clone().unwrap_or_default() });
            app_id = target_of(&event).cloned();
        }

        let at = shown_time(at_us);
        let event = kind.to_owned();
        entries.push(WorkflowEvent { at, event, number, name, app_id, took_ms, data, error });
    }
    entries
}

/// The parts of a [`WorkflowEvent`] that an event has by itself.
struct Summary {
    kind: &'static str,
    number: Option<i32>,
    /// Empty if the event has none.
    name: String,
    data: Option<String>,
    error: Option<String>,
}

impl Summary {
    fn new(kind: &'static str) -> Self {
        Self { kind, number: None, name: String::new(), data: None, error: None }
    }

    fn of_step(kind: &'static str, number: i32) -> Self {
        Self { number: Some(number), ..Self::new(kind) }
    }

    fn name(self, name: String) -> Self {
        Self { name, ..self }
    }

    fn data(self, data: Option<String>) -> Self {
        Self { data, ..self }
    }

    fn error(self, error: Option<String>) -> Self {
        Self { error, ..self }
    }

    fn failure(self, details: Option<&TaskFailureDetails>) -> Self {
        self.error(details.map(|why| format!("{}: {}", why.error_type, why.error_message)))
    }
}

fn summary(event: &HistoryEvent) -> Option<Summary> {
    let number = event.event_id;
    Some(match event.event_type.as_ref()? {
        // These only mark the start or end of a turn.
        EventType::WorkflowStarted(_) | EventType::WorkflowCompleted(_) => return None,
        EventType::ExecutionStarted(started) => {
            Summary::new("started").name(started.name.clone()).data(started.input.clone())
        }
        EventType::ExecutionCompleted(ended) => {
            let status = ended.workflow_status().as_str_name();
            let status = status.trim_start_matches("ORCHESTRATION_STATUS_").to_lowercase();
            let failure = ended.failure_details.as_ref();
            Summary::new("ended").name(status).data(ended.result.clone()).failure(failure)
        }
        EventType::ExecutionTerminated(terminated) => {
            Summary::new("terminated").data(terminated.input.clone())
        }
        EventType::ExecutionSuspended(suspended) => {
            Summary::new("suspended").data(suspended.input.clone())
        }
        EventType::ExecutionResumed(resumed) => Summary::new("resumed").data(resumed.input.clone()),
        EventType::ExecutionStalled(stalled) => match Note::of(event) {
            Some(note) => of_note(note)?,
            None => Summary::new("stalled").error(stalled.description.clone()),
        },
        EventType::TaskScheduled(task) => Summary::of_step("activity wanted", number)
            .name(task.name.clone())
            .data(task.input.clone()),
        EventType::TaskCompleted(done) => {
            Summary::of_step("activity done", done.task_scheduled_id).data(done.result.clone())
        }
        EventType::TaskFailed(failed) => {
            Summary::of_step("activity failed", failed.task_scheduled_id)
                .failure(failed.failure_details.as_ref())
        }
        EventType::TimerCreated(created) => of_timer(created, number),
        EventType::TimerFired(fired) => Summary::of_step("timer fired", fired.timer_id),
        EventType::ChildWorkflowInstanceCreated(child) => {
            Summary::of_step("workflow wanted", number)
                .name(child.name.clone())
                .data(Some(child.instance_id.clone()))
        }
        EventType::ChildWorkflowInstanceCompleted(done) => {
            Summary::of_step("workflow done", done.task_scheduled_id).data(done.result.clone())
        }
        EventType::ChildWorkflowInstanceFailed(failed) => {
            Summary::of_step("workflow failed", failed.task_scheduled_id)
                .failure(failed.failure_details.as_ref())
        }
        EventType::DetachedWorkflowInstanceCreated(detached) => {
            Summary::new("workflow started").data(Some(detached.instance_id.clone()))
        }
        EventType::EventSent(sent) => match Reply::of(event) {
            Some(Reply { error: Some(error), .. }) => {
                Summary::new("update refused").error(Some(error.message))
            }
            Some(reply) => Summary::new("update done").data(reply.value),
            None => Summary::new("event sent").name(sent.name.clone()).data(sent.input.clone()),
        },
        EventType::EventRaised(raised) => match Update::of(raised) {
            Some(update) => Summary::new("update").name(update.name).data(update.input),
            None if raised.name == CANCEL => Summary::new("cancel requested"),
            None => Summary::new("event").name(raised.name.clone()).data(raised.input.clone()),
        },
        EventType::ContinueAsNew(continued) => {
            Summary::new("began anew").data(continued.input.clone())
        }
    })
}

fn of_note(note: Note) -> Option<Summary> {
    Some(match note {
        Note::Outcome { number, is_child, error } => {
            let kind = match &error {
                None if is_child => "workflow done",
                None => "activity done",
                Some(_) if is_child => "workflow failed",
                Some(_) => "activity failed",
            };
            Summary::of_step(kind, number).error(error)
        }
        Note::Discarded { step } => Summary::new("discarded").data(Some(step)),
        Note::Retried { by, what, error } => {
            Summary::new("retried").name(by).data(Some(what)).error(error)
        }
        Note::Withdrawn { .. } => return None,
    })
}

/// A timer that the code set, or the timeout of its wait for an event.
fn of_timer(set: &TimerCreatedEvent, number: i32) -> Summary {
    let due_us = set.fire_at.as_ref().map(micros);

    match &set.origin {
        Some(Origin::ExternalEvent(awaited)) => {
            let until = due_us.filter(|due_us| *due_us < NO_TIMEOUT_US).map(shown_time);
            Summary::of_step("event awaited", number).name(awaited.name.clone()).data(until)
        }
        _ => Summary::of_step("timer set", number)
            .name(set.name.clone().unwrap_or_default())
            .data(due_us.map(shown_time)),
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
