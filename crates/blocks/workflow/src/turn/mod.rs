//! Computes the result of a turn: from an instance, its new events and its worker's actions to what is to be committed.
//!
//! Pure: the same inputs always give the same result.

mod actions;
mod retries;

pub(crate) use actions::{child_span, propagated_history, remote, run_of};

use crate::{
    namespace,
    offers::TURN,
    restored,
    tables::{Instance, Message, PURGE_TIMER, PendingTimer, START_TIMER},
    time::timestamp,
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, TaskFailureDetails, TaskRouter,
    history_event::EventType,
};
use outrigger_work::planted::Bug;

/// The event number of events that no action created.
const UNNUMBERED: i32 = -1;

/// The instance and the time of a turn.
pub(crate) struct TurnContext<'a> {
    pub(crate) app: &'a str,
    pub(crate) instance: &'a str,
    pub(crate) now_us: u64,
    /// Generates a unique id.
    pub(crate) new_id: &'a (dyn Fn() -> String + Sync),
    /// The history before the turn.
    pub(crate) past: &'a [Bytes],
}

/// A message to an instance.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outgoing {
    pub(crate) app: String,
    pub(crate) instance: String,
    pub(crate) message: Message,
}

/// The result of a turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Turn {
    /// The instance's record after the turn.
    pub(crate) record: Instance,
    /// The events to append to the history.
    pub(crate) events: Vec<HistoryEvent>,
    pub(crate) outgoing: Vec<Outgoing>,
    /// The timers that the turn has set.
    pub(crate) timers: Vec<PendingTimer>,
    /// The timers to delete.
    pub(crate) cleared: Vec<PendingTimer>,
    /// For continue-as-new: the start event of the next run, followed by the events that are carried over.
    pub(crate) next_run: Vec<HistoryEvent>,
    /// If the run has ended by itself with activities that have no result: its record just before.
    pub(crate) unawaited: Option<Box<Instance>>,
}

/// A history event with this number and time.
pub(crate) fn event(number: i32, now_us: u64, event_type: EventType) -> HistoryEvent {
    let timestamp = Some(timestamp(now_us));
    HistoryEvent { event_id: number, timestamp, event_type: Some(event_type), router: None }
}

/// A history event without a number.
pub(crate) fn unnumbered_event(now_us: u64, event_type: EventType) -> HistoryEvent {
    event(UNNUMBERED, now_us, event_type)
}

/// The router of an event that comes from `app` and stays there.
pub(crate) fn from_app(app: &str) -> Option<TaskRouter> {
    Some(TaskRouter { source_app_id: app.to_owned(), ..TaskRouter::default() })
}

impl PendingTimer {
    /// Whether this is a timer of the workflow's code that is due at `now_us`.
    pub(crate) fn fires_by(&self, now_us: u64) -> bool {
        self.due_us <= now_us && self.number < PURGE_TIMER
    }

    /// The event that reports that this timer has fired.
    pub(crate) fn fired(&self, now_us: u64) -> HistoryEvent {
        let fire_at = Some(timestamp(self.due_us));
        let timer_id = self.number.cast_signed();
        unnumbered_event(now_us, EventType::TimerFired(pb::TimerFiredEvent { fire_at, timer_id }))
    }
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

impl Instance {
    /// Removes and returns the workflow's due timers, in due order.
    pub(crate) fn fire(&mut self, now_us: u64) -> Vec<PendingTimer> {
        let mut due: Vec<_> = self.timers.extract_if(.., |timer| timer.fires_by(now_us)).collect();
        due.sort_by_key(|timer| (timer.due_us, timer.number));
        due
    }

    /// Applies an event to the record. Returns `false` if the event is stale or redundant.
    pub(crate) fn apply_event(&mut self, event: &HistoryEvent) -> bool {
        let remove = |from: &mut Vec<i32>, id: i32| {
            let found = from.iter().position(|known| *known == id);
            found.map(|at| from.swap_remove(at)).is_some()
        };
        match &event.event_type {
            None => false,
            Some(EventType::TaskCompleted(done)) => {
                remove(&mut self.remote_activities, done.task_scheduled_id);
                remove(&mut self.activities, done.task_scheduled_id)
            }
            Some(EventType::TaskFailed(failed)) => {
                remove(&mut self.remote_activities, failed.task_scheduled_id);
                remove(&mut self.activities, failed.task_scheduled_id)
            }
            Some(EventType::ChildWorkflowInstanceCompleted(done)) => {
                remove(&mut self.children, done.task_scheduled_id)
            }
            Some(EventType::ChildWorkflowInstanceFailed(failed)) => {
                remove(&mut self.children, failed.task_scheduled_id)
            }
            Some(EventType::TimerFired(fired)) => {
                let number = fired.timer_id.cast_unsigned();
                let found = self.timers.iter().position(|timer| timer.number == number);
                found.map(|at| self.timers.swap_remove(at)).is_some()
            }
            Some(EventType::ExecutionSuspended(_)) => {
                !std::mem::replace(&mut self.is_suspended, true)
            }
            Some(EventType::ExecutionResumed(_)) => std::mem::take(&mut self.is_suspended),
            Some(_) => true,
        }
    }
}

/// Computes the result of a turn from its new `events`, of which the first is the turn's start event, and the worker's
/// `response`.
pub(crate) fn conclude(
    context: &TurnContext<'_>,
    mut record: Instance,
    events: Vec<HistoryEvent>,
    mut response: pb::WorkflowResponse,
) -> Turn {
    let version = response.version.unwrap_or_default();
    record.code_version = version.name.or(record.code_version.take());
    if version.patches.len() > record.patches.len() {
        record.patches = version.patches;
    }
    record.custom_status = response.custom_status.or(record.custom_status.take());
    record.replace_input(context.past, &events, &mut response.actions);
    record.link_retries(context.past, &events, &response.actions);
    let mut turn = Turn::begin(context, record, events);
    let mut routers = response.actions.iter().filter_map(|action| action.router.as_ref());
    if let Some(error) = routers.find_map(|router| namespace::target(context.app, router).err()) {
        turn.fail(context, "NamespaceNotReachable", error.to_string());
        return turn;
    }
    response.actions.into_iter().for_each(|action| turn.apply(context, action));
    turn
}

/// Computes the result of a termination, suspension or resumption, which needs no worker. `start` is the beginning of a
/// run that has had no turn.
pub(crate) fn control(
    context: &TurnContext<'_>,
    mut record: Instance,
    start: &[HistoryEvent],
    event: HistoryEvent,
) -> Turn {
    let mut events = vec![turn_started(context.now_us)];
    if let Some(EventType::ExecutionTerminated(terminated)) = &event.event_type {
        let output = terminated.input.clone();
        let completes = record.is_stopped() && output.as_deref() == Some(restored::COMPLETED);
        let status = if completes {
            OrchestrationStatus::Completed
        } else {
            OrchestrationStatus::Terminated
        };
        // A parent's code would not expect that text as a result.
        let output = if completes { None } else { output };
        events.extend(start.iter().cloned().chain([event]));
        let mut turn = Turn::begin(context, record, events);
        turn.complete(context, UNNUMBERED, status, output, None);
        return turn;
    }
    // The history may have events that a worker has put aside during the suspension.
    record.needs_turn = !record.is_suspended && !Bug::ForgetTurnAfterResume.is_planted();
    // A worker that can run it may have connected during the suspension.
    record.is_stalled &= record.is_suspended;
    record.withdraw(TURN);
    events.extend(record.take_suspension(context.now_us));
    events.push(event);
    Turn::without_worker(context, record, events).restart_clock(context.now_us)
}

/// Marks the instance as stalled: no connected worker can continue it. Its new events are left for a worker that can.
pub(crate) fn stall(
    context: &TurnContext<'_>,
    mut record: Instance,
    stalled: pb::ExecutionStalledEvent,
) -> Turn {
    (record.is_stalled, record.stall_reason) = (true, stalled.description().to_owned());
    record.failure = crate::repair::pause::error_in(&record.stall_reason);
    if record.failure.is_some() && record.halted_us().is_none() {
        record.repair.get_or_insert_default().paused_us = context.now_us;
    }
    let stalled = unnumbered_event(context.now_us, EventType::ExecutionStalled(stalled));
    Turn::without_worker(context, record, vec![stalled])
}

/// The event with which a turn begins.
pub(crate) fn turn_started(now_us: u64) -> HistoryEvent {
    unnumbered_event(now_us, EventType::WorkflowStarted(pb::WorkflowStartedEvent { version: None }))
}

/// The event number of the activity whose end `event` reports.
pub(crate) fn activity_of(event: &HistoryEvent) -> Option<i32> {
    match &event.event_type {
        Some(EventType::TaskCompleted(done)) => Some(done.task_scheduled_id),
        Some(EventType::TaskFailed(failed)) => Some(failed.task_scheduled_id),
        _ => None,
    }
}

/// The details of a failure that the runtime reports.
pub(crate) fn failure(error_type: &str, error_message: String) -> TaskFailureDetails {
    let error_type = error_type.to_owned();
    TaskFailureDetails { error_type, error_message, ..TaskFailureDetails::default() }
}

impl Instance {
    fn version_in_force(&self) -> Option<pb::WorkflowVersion> {
        let patches = self.patches.clone();
        let name = self.code_version.clone();
        (name.is_some() || !patches.is_empty()).then_some(pb::WorkflowVersion { patches, name })
    }
}

impl Turn {
    /// A turn that appends `events` to the history, and with that begins the run if it is new.
    pub(crate) fn begin(
        context: &TurnContext<'_>,
        mut record: Instance,
        mut events: Vec<HistoryEvent>,
    ) -> Self {
        (record.is_stalled, record.needs_turn, record.updated_us) = (false, false, context.now_us);
        record.stall_reason.clear();
        record.failure = None;
        if let Some(repair) = &mut record.repair {
            repair.gaps.clear();
            repair.paused_us = 0;
        }
        record.withdraw(TURN);
        if std::mem::take(&mut record.is_new) {
            record.set_state(OrchestrationStatus::Running);
            if record.started_us == 0 {
                record.started_us = context.now_us;
            }
        }
        if let Some(EventType::WorkflowStarted(started)) =
            events.first_mut().and_then(|event| event.event_type.as_mut())
        {
            started.version = record.version_in_force();
        }
        let cleared = record.timers.extract_if(.., |timer| timer.number == START_TIMER).collect();
        Self { record, events, cleared, ..Self::default() }
    }

    /// A change that no worker has seen. A run has no history before its first turn, so only its record changes.
    fn without_worker(
        context: &TurnContext<'_>,
        mut record: Instance,
        events: Vec<HistoryEvent>,
    ) -> Self {
        record.updated_us = context.now_us;
        let events = if record.is_new { Vec::new() } else { events };
        Self { record, events, ..Self::default() }
    }

    /// Ends the instance with a failure that the runtime reports.
    pub(crate) fn fail(&mut self, context: &TurnContext<'_>, error_type: &str, why: String) {
        let failure = Some(failure(error_type, why));
        self.complete(context, UNNUMBERED, OrchestrationStatus::Failed, None, failure);
    }
}
