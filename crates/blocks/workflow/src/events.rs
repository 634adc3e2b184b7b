//! Builds the events of a history, and reads single ones. Pure.

use crate::{
    names::EngineName,
    time::{micros, timestamp},
};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, StoreFault};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, PropagatedHistory, TaskFailureDetails, TaskRouter,
    history_event::EventType,
};
use prost::Message as _;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The event number of events that no action created.
pub(crate) const UNNUMBERED: i32 = -1;

/// A history event with this number and time.
pub(crate) fn event(number: i32, now_us: u64, event_type: EventType) -> HistoryEvent {
    let timestamp = Some(timestamp(now_us));
    HistoryEvent { event_id: number, timestamp, event_type: Some(event_type), router: None }
}

/// A history event without a number.
pub(crate) fn unnumbered_event(now_us: u64, event_type: EventType) -> HistoryEvent {
    event(UNNUMBERED, now_us, event_type)
}

/// The event with which a turn begins.
pub(crate) fn turn_started(now_us: u64) -> HistoryEvent {
    unnumbered_event(now_us, EventType::WorkflowStarted(pb::WorkflowStartedEvent { version: None }))
}

/// The router of an event that comes from `engine` and stays there.
pub(crate) fn from_app(engine: &EngineName) -> Option<TaskRouter> {
    Some(TaskRouter { source_app_id: engine.to_text(), ..TaskRouter::default() })
}

/// The details of a failure that the runtime reports.
pub(crate) fn failure(error_type: &str, error_message: String) -> TaskFailureDetails {
    let error_type = error_type.to_owned();
    TaskFailureDetails { error_type, error_message, ..TaskFailureDetails::default() }
}

/// Whether the event is a termination, suspension or resumption, which needs no worker.
pub(crate) fn is_control(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type,
        Some(
            EventType::ExecutionTerminated(_)
                | EventType::ExecutionSuspended(_)
                | EventType::ExecutionResumed(_)
        )
    )
}

/// Whether `event` reports that an activity has succeeded.
pub(crate) fn is_result_of_step(event: &HistoryEvent) -> bool {
    matches!(event.event_type, Some(EventType::TaskCompleted(_)))
}

/// The event number of the activity whose end `event` reports.
pub(crate) fn activity_of(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::TaskCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::TaskFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}

pub(crate) fn decoded(event: &Bytes) -> Result<HistoryEvent, StoreFault> {
    let event = HistoryEvent::decode(event.clone());
    event.map_err(|_| Corrupt("an event of a workflow cannot be read").into())
}

/// The name and the input of the activity or child workflow that `event` starts.
pub(crate) fn step_of(event: &HistoryEvent) -> Option<(&str, Option<&str>)> {
    match event.event_type.as_ref()? {
        EventType::TaskScheduled(task) => Some((&task.name, task.input.as_deref())),
        EventType::ChildWorkflowInstanceCreated(child) => {
            Some((&child.name, child.input.as_deref()))
        }
        _ => None,
    }
}

/// What the attempts of one activity or child workflow have in common.
pub(crate) fn call_hash(name: &str, input: Option<&str>) -> u64 {
    xxh3_64_with_seed(input.unwrap_or_default().as_bytes(), xxh3_64(name.as_bytes()))
}

/// The run id in a start event.
pub(crate) fn run_of(start_event: &pb::ExecutionStartedEvent) -> String {
    let instance = start_event.workflow_instance.as_ref();
    instance.and_then(|instance| instance.execution_id.clone()).unwrap_or_default()
}

/// The number of the step that `event` ends, and its error if it has failed.
pub(crate) fn outcome_of(event: &HistoryEvent) -> Option<(i32, Option<&TaskFailureDetails>)> {
    Some(match event.event_type.as_ref()? {
        EventType::TaskCompleted(task) => (task.task_scheduled_id, None),
        EventType::TaskFailed(task) => (task.task_scheduled_id, task.failure_details.as_ref()),
        EventType::ChildWorkflowInstanceCompleted(child) => (child.task_scheduled_id, None),
        EventType::ChildWorkflowInstanceFailed(child) => {
            (child.task_scheduled_id, child.failure_details.as_ref())
        }
        EventType::TimerFired(timer) => (timer.timer_id, None),
        _ => return None,
    })
}

pub(crate) fn is_turn_start(event: &HistoryEvent) -> bool {
    matches!(event.event_type, Some(EventType::WorkflowStarted(_)))
}

/// The name of the engine that gets the request for an activity or a child workflow, unless the owner of the instance runs it.
pub(crate) fn target_of(event: &HistoryEvent) -> Option<&String> {
    event.router.as_ref()?.target_app_id.as_ref()
}

/// Whether the app has decided against the work, as for a declined card. That is no outage. The Python SDK says it by the error's type.
pub(crate) fn is_declined(failure: &TaskFailureDetails) -> bool {
    failure.is_non_retriable || failure.error_type == "NonRetryableError"
}

/// Whether the `error` of an instance passes on the error of a step. The SDKs link the two by nothing but the message.
pub(crate) fn quotes(error: &TaskFailureDetails, cause: &TaskFailureDetails) -> bool {
    // The error of a paused instance is shortened.
    const QUOTED_BYTES_MAX: usize = 200;
    let message = &cause.error_message;
    let start = &message[..message.floor_char_boundary(QUOTED_BYTES_MAX)];
    !start.is_empty() && error.error_message.contains(start)
}

/// An error in one line of limited length.
pub(crate) fn error_text(failure: &TaskFailureDetails) -> String {
    format!("{:.200}: {:.1000}", failure.error_type, failure.error_message)
}

/// When `event` has happened, in microseconds since 1970.
pub(crate) fn time_of(event: &HistoryEvent) -> u64 {
    event.timestamp.as_ref().map_or(0, micros)
}

/// The start of a run, if it is among `events`.
pub(crate) fn start_among(events: &[HistoryEvent]) -> Option<&pb::ExecutionStartedEvent> {
    events.iter().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionStarted(started)) => Some(started),
        _ => None,
    })
}

/// The action that asks for the child workflow again which `created` has recorded.
pub(crate) fn child_action(
    created: pb::ChildWorkflowInstanceCreatedEvent,
) -> pb::CreateChildWorkflowAction {
    pb::CreateChildWorkflowAction {
        instance_id: created.instance_id,
        name: created.name,
        version: created.version,
        input: created.input,
        history_propagation_scope: created.history_propagation_scope,
        retry_parent_instance_info: created.retry_parent_instance_info,
    }
}

/// The history in the `ancestry` of a message, if it has one.
pub(crate) fn propagated(ancestry: Bytes) -> Option<PropagatedHistory> {
    if ancestry.is_empty() { None } else { PropagatedHistory::decode(ancestry).ok() }
}

/// Whether `event` is the step from which a rerun has gone on.
pub(crate) fn begins_rerun(event: &HistoryEvent) -> bool {
    match &event.event_type {
        Some(EventType::TaskScheduled(task)) => task.rerun_parent_instance_info.is_some(),
        Some(EventType::TimerCreated(timer)) => timer.rerun_parent_instance_info.is_some(),
        Some(EventType::ChildWorkflowInstanceCreated(child)) => {
            child.rerun_parent_instance_info.is_some()
        }
        _ => false,
    }
}
