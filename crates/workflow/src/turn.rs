//! Computes the result of a turn: from an instance, its new events and its worker's actions to what is to be committed.
//!
//! Pure: the same inputs always give the same result.

use crate::{
    namespace,
    tables::{Caller, Instance, Message, PURGE_TIMER, PendingTimer, START_TIMER, ended_early},
    time::{due, timestamp},
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, StalledReason, TaskFailureDetails, TaskRouter,
    history_event::EventType, workflow_action::WorkflowActionType,
};
use outrigger_work::planted::Bug;
use prost::Message as _;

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
        let (fire_at, timer_id) = (Some(timestamp(self.due_us)), self.number.cast_signed());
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
                remove(&mut self.activities, done.task_scheduled_id)
            }
            Some(EventType::TaskFailed(failed)) => {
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
    response: pb::WorkflowResponse,
) -> Turn {
    let version = response.version.unwrap_or_default();
    record.code_version = version.name.or(record.code_version.take());
    if version.patches.len() > record.patches.len() {
        record.patches = version.patches;
    }
    record.custom_status = response.custom_status.or(record.custom_status.take());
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
        events.extend(start.iter().cloned().chain([event]));
        let mut turn = Turn::begin(context, record, events);
        turn.complete(context, UNNUMBERED, OrchestrationStatus::Terminated, output, None);
        return turn;
    }
    // The history may have events that a worker has put aside during the suspension.
    record.needs_turn = !record.is_suspended && !Bug::ForgetTurnAfterResume.is_planted();
    events.push(event);
    Turn::without_worker(context, record, events)
}

/// Marks the instance as stalled: no connected worker can continue it. Its new events are left for a worker that can.
pub(crate) fn stall(
    context: &TurnContext<'_>,
    mut record: Instance,
    reason: StalledReason,
    why: String,
) -> Turn {
    (record.is_stalled, record.stall_reason) = (true, why.clone());
    let stalled = pb::ExecutionStalledEvent { reason: reason.into(), description: Some(why) };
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
        let (patches, name) = (self.patches.clone(), self.code_version.clone());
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

    fn apply(&mut self, context: &TurnContext<'_>, action: pb::WorkflowAction) {
        let pb::WorkflowAction { id, router, workflow_action_type: Some(action_type) } = action
        else {
            return;
        };
        let other_app = router.and_then(|router| namespace::target(context.app, &router).ok()?);
        let app = other_app.clone().unwrap_or_else(|| context.app.to_owned());
        let router = TaskRouter {
            source_app_id: context.app.to_owned(),
            target_app_id: other_app.clone(),
            target_app_namespace: None,
        };
        let mut record = |event_type| {
            let mut recorded = event(id, context.now_us, event_type);
            recorded.router = Some(router.clone());
            self.events.push(recorded.clone());
            recorded
        };
        match action_type {
            WorkflowActionType::ScheduleTask(task) => {
                let scheduled = record(scheduled(&self.record, id, task));
                self.record.activities.push(id);
                let request = other_app.map(|to| remote(context, self, to, &scheduled));
                self.outgoing.extend(request);
            }
            WorkflowActionType::CreateTimer(timer) => {
                let due_us = due(timer.fire_at.as_ref());
                record(created(timer));
                let pending =
                    due_us.map(|due_us| PendingTimer { number: id.cast_unsigned(), due_us });
                self.record.timers.extend(pending);
                self.timers.extend(pending);
            }
            WorkflowActionType::CreateChildWorkflow(child) => {
                self.start_child(context, app, id, router, child);
            }
            WorkflowActionType::CreateDetachedWorkflow(new) => {
                let instance_id = new.instance_id.clone();
                record(EventType::DetachedWorkflowInstanceCreated(
                    pb::DetachedWorkflowInstanceCreatedEvent { instance_id },
                ));
                self.outgoing.push(detached(context, &self.record, app, new));
            }
            WorkflowActionType::SendEvent(sent) => self.send_event(context, app, id, router, sent),
            WorkflowActionType::TerminateWorkflow(end) => {
                let pb::TerminateWorkflowAction { instance_id, reason, recurse } = end;
                let terminated = pb::ExecutionTerminatedEvent { input: reason, recurse };
                let terminated =
                    unnumbered_event(context.now_us, EventType::ExecutionTerminated(terminated));
                self.send(app, instance_id, terminated, "");
            }
            WorkflowActionType::CompleteWorkflow(done)
                if done.workflow_status() == OrchestrationStatus::ContinuedAsNew =>
            {
                self.continue_as_new(context, done);
            }
            WorkflowActionType::CompleteWorkflow(done) => {
                let status = done.workflow_status();
                self.complete(context, id, status, done.result, done.failure_details);
            }
            // Such a response stalls the instance, and is not applied.
            WorkflowActionType::WorkflowVersionNotAvailable(_) => {}
        }
    }

    fn send_event(
        &mut self,
        context: &TurnContext<'_>,
        app: String,
        id: i32,
        router: TaskRouter,
        sent: pb::SendEventAction,
    ) {
        let pb::SendEventAction { instance, name, data: input } = sent;
        let instance_id = instance.unwrap_or_default().instance_id;
        let raised = pb::EventRaisedEvent { name: name.clone(), input: input.clone() };
        let sent = pb::EventSentEvent { instance_id: instance_id.clone(), name, input };
        let sent = event(id, context.now_us, EventType::EventSent(sent));
        self.events.push(HistoryEvent { router: Some(router), ..sent });
        self.send(
            app,
            instance_id,
            unnumbered_event(context.now_us, EventType::EventRaised(raised)),
            "",
        );
    }

    fn send(&mut self, app: String, instance: String, event: HistoryEvent, run: &str) {
        self.outgoing.push(Outgoing { app, instance, message: Message::new(&event, run) });
    }

    /// Starts a child workflow.
    pub(crate) fn start_child(
        &mut self,
        context: &TurnContext<'_>,
        app: String,
        id: i32,
        router: TaskRouter,
        child: pb::CreateChildWorkflowAction,
    ) {
        let scope = child.history_propagation_scope;
        let instance = match child.instance_id {
            given if given.is_empty() => format!("{}:{id:04x}", context.instance),
            given => given,
        };
        let parent = pb::ParentInstanceInfo {
            task_scheduled_id: id,
            name: Some(self.record.name.clone()),
            version: None,
            workflow_instance: Some(pb::WorkflowInstance {
                instance_id: context.instance.to_owned(),
                execution_id: Some(self.record.run.clone()),
            }),
            app_id: Some(context.app.to_owned()),
            app_namespace: None,
        };
        let start_event = pb::ExecutionStartedEvent {
            name: child.name.clone(),
            version: child.version.clone(),
            input: child.input.clone(),
            parent_instance: Some(parent),
            parent_trace_context: self
                .record
                .trace
                .as_ref()
                .map(|trace| child_span(context, trace)),
            ..start_event(context, &instance)
        };
        let created = pb::ChildWorkflowInstanceCreatedEvent {
            instance_id: instance.clone(),
            name: child.name,
            version: child.version,
            input: child.input,
            parent_trace_context: self.record.trace.clone(),
            rerun_parent_instance_info: None,
            history_propagation_scope: scope,
            retry_parent_instance_info: child.retry_parent_instance_info,
        };
        let created = EventType::ChildWorkflowInstanceCreated(created);
        let created = event(id, context.now_us, created);
        self.events.push(HistoryEvent { router: Some(router.clone()), ..created });
        self.record.children.push(id);
        self.record.has_children = true;
        let ancestry = propagated_history(
            context.app,
            context.instance,
            &self.record,
            scope,
            context.past,
            &self.events,
        );
        let start_event =
            unnumbered_event(context.now_us, EventType::ExecutionStarted(start_event));
        let start_event = HistoryEvent { router: Some(router), ..start_event };
        let message = Message {
            event: start_event.encode_to_vec().into(),
            ancestry: ancestry.map(|history| history.encode_to_vec().into()).unwrap_or_default(),
            ..Message::default()
        };
        self.outgoing.push(Outgoing { app, instance, message });
    }

    /// Continues the workflow as a new run with an empty history.
    fn continue_as_new(&mut self, context: &TurnContext<'_>, done: pb::CompleteWorkflowAction) {
        if self.record.has_ended() || !self.next_run.is_empty() {
            return;
        }
        let record = &mut self.record;
        let start_event = pb::ExecutionStartedEvent {
            name: record.name.clone(),
            version: done.new_version.or_else(|| Some(record.version.clone())),
            input: done.result,
            parent_instance: record.parent.clone(),
            parent_trace_context: record.trace.clone(),
            tags: record.tags.clone(),
            ..start_event(context, context.instance)
        };
        // The next run is given this one as an ancestor, in the place of the one before, so that the size has a bound.
        let scope = record.ancestry.as_mut().map(|ancestry| {
            ancestry
                .chunks
                .pop_if(|it| it.app_id == context.app && it.instance_id == context.instance);
            ancestry.scope
        });
        record.ancestry = propagated_history(
            context.app,
            context.instance,
            record,
            scope,
            context.past,
            &self.events,
        );
        record.run = run_of(&start_event);
        record.is_new = true;
        record.activities.clear();
        record.children.clear();
        record.patches.clear();
        record.code_version = None;
        self.cleared.append(&mut record.timers);
        self.timers.clear();
        let router = from_app(context.app);
        let start_event =
            unnumbered_event(context.now_us, EventType::ExecutionStarted(start_event));
        self.next_run = vec![HistoryEvent { router, ..start_event }];
        self.next_run.extend(done.carryover_events);
    }

    /// Ends the instance and notifies its parent. Only the first completion counts.
    fn complete(
        &mut self,
        context: &TurnContext<'_>,
        id: i32,
        status: OrchestrationStatus,
        output: Option<String>,
        failure: Option<TaskFailureDetails>,
    ) {
        if self.record.has_ended() || !self.next_run.is_empty() {
            return;
        }
        let completed = pb::ExecutionCompletedEvent {
            workflow_status: status.into(),
            result: output.clone(),
            failure_details: failure.clone(),
        };
        let completed = event(id, context.now_us, EventType::ExecutionCompleted(completed));
        self.events.push(HistoryEvent { router: from_app(context.app), ..completed });
        if let Some(parent) = self.record.parent.clone() {
            let id = parent.task_scheduled_id;
            let event_type = if status == OrchestrationStatus::Completed {
                EventType::ChildWorkflowInstanceCompleted(pb::ChildWorkflowInstanceCompletedEvent {
                    task_scheduled_id: id,
                    result: output.clone(),
                })
            } else {
                let early = ended_early(id, context.instance);
                let failure_details = failure.clone().or(early.failure_details);
                EventType::ChildWorkflowInstanceFailed(pb::ChildWorkflowInstanceFailedEvent {
                    task_scheduled_id: id,
                    failure_details,
                })
            };
            let waiting = parent.workflow_instance.unwrap_or_default();
            let app = parent.app_id.unwrap_or_else(|| context.app.to_owned());
            let run = waiting.execution_id.unwrap_or_default();
            let router = from_app(context.app)
                .map(|it| TaskRouter { target_app_id: Some(app.clone()), ..it });
            let ended = HistoryEvent { router, ..unnumbered_event(context.now_us, event_type) };
            self.send(app, waiting.instance_id, ended, &run);
        }
        let record = &mut self.record;
        record.set_state(status);
        record.ended_us = context.now_us;
        record.output = output;
        record.failure = failure;
        // Activities that no worker has yet end with their instance.
        if !Bug::StartActivitiesAfterEnd.is_planted() {
            record.activities.clear();
        }
        self.cleared.append(&mut record.timers);
        self.timers.clear();
    }
}

/// The trace context of a new child span of `trace`.
pub(crate) fn child_span(context: &TurnContext<'_>, trace: &pb::TraceContext) -> pb::TraceContext {
    let mut parts: Vec<&str> = trace.trace_parent.split('-').collect();
    let id = (context.new_id)().replace('-', "");
    let [_, _, span, _] = parts[..] else { return trace.clone() };
    let (span_id, trace_state) = (span.to_owned(), trace.trace_state.clone());
    parts[2] = &id[..16];
    pb::TraceContext { trace_parent: parts.join("-"), span_id, trace_state }
}

/// A start event with a new run id.
pub(crate) fn start_event(context: &TurnContext<'_>, instance: &str) -> pb::ExecutionStartedEvent {
    pb::ExecutionStartedEvent {
        workflow_instance: Some(pb::WorkflowInstance {
            instance_id: instance.to_owned(),
            execution_id: Some((context.new_id)()),
        }),
        ..pb::ExecutionStartedEvent::default()
    }
}

/// The run id in a start event.
pub(crate) fn run_of(start_event: &pb::ExecutionStartedEvent) -> String {
    let instance = start_event.workflow_instance.as_ref();
    instance.and_then(|instance| instance.execution_id.clone()).unwrap_or_default()
}

fn scheduled(record: &Instance, id: i32, task: pb::ScheduleTaskAction) -> EventType {
    let task_execution_id = match task.task_execution_id {
        // Deterministic, so that it is the same when the turn is repeated.
        given if given.is_empty() => format!("{}-{id}", record.run),
        given => given,
    };
    EventType::TaskScheduled(pb::TaskScheduledEvent {
        name: task.name,
        version: task.version,
        input: task.input,
        parent_trace_context: record.trace.clone(),
        task_execution_id,
        rerun_parent_instance_info: None,
        history_propagation_scope: task.history_propagation_scope,
    })
}

/// The message that asks another app to run an activity.
pub(crate) fn remote(
    context: &TurnContext<'_>,
    Turn { record, events, .. }: &Turn,
    app: String,
    scheduled: &HistoryEvent,
) -> Outgoing {
    let scope = match &scheduled.event_type {
        Some(EventType::TaskScheduled(task)) => task.history_propagation_scope,
        _ => None,
    };
    let history =
        propagated_history(context.app, context.instance, record, scope, context.past, events);
    let ancestry = history.map(|history| history.encode_to_vec().into()).unwrap_or_default();
    let caller = Caller {
        app: context.app.to_owned(),
        instance: context.instance.to_owned(),
        run: record.run.clone(),
    };
    let instance = caller.request_id(scheduled.event_id);
    let event = scheduled.encode_to_vec().into();
    let message = Message { event, ancestry, requested_by: Some(caller), ..Message::default() };
    Outgoing { app, instance, message }
}

fn detached(
    context: &TurnContext<'_>,
    record: &Instance,
    app: String,
    new: pb::CreateDetachedWorkflowAction,
) -> Outgoing {
    let parent_trace = new.parent_trace_context.as_ref().or(record.trace.as_ref());
    let mut start_event = pb::ExecutionStartedEvent {
        name: new.name,
        version: new.version,
        input: new.input,
        scheduled_start_timestamp: new.scheduled_start_timestamp,
        parent_trace_context: parent_trace.map(|trace| child_span(context, trace)),
        tags: new.tags,
        ..start_event(context, &new.instance_id)
    };
    if let (Some(given), Some(instance)) =
        (new.execution_id.filter(|id| !id.is_empty()), &mut start_event.workflow_instance)
    {
        instance.execution_id = Some(given);
    }
    let event = unnumbered_event(context.now_us, EventType::ExecutionStarted(start_event))
        .encode_to_vec()
        .into();
    let message = Message { event, ..Message::default() };
    Outgoing { app, instance: new.instance_id, message }
}

fn created(timer: pb::CreateTimerAction) -> EventType {
    use pb::{create_timer_action::Origin as Asked, timer_created_event::Origin as Kept};
    let origin = timer.origin.map(|origin| match origin {
        Asked::CreateTimer(origin) => Kept::CreateTimer(origin),
        Asked::ExternalEvent(origin) => Kept::ExternalEvent(origin),
        Asked::ActivityRetry(origin) => Kept::ActivityRetry(origin),
        Asked::ChildWorkflowRetry(origin) => Kept::ChildWorkflowRetry(origin),
    });
    EventType::TimerCreated(pb::TimerCreatedEvent {
        fire_at: timer.fire_at,
        name: timer.name,
        rerun_parent_instance_info: None,
        origin,
    })
}

/// The history to propagate to an activity or child workflow, if `scope` requests any.
pub(crate) fn propagated_history(
    app: &str,
    instance: &str,
    record: &Instance,
    scope: Option<i32>,
    past: &[Bytes],
    events: &[HistoryEvent],
) -> Option<pb::PropagatedHistory> {
    use pb::HistoryPropagationScope as Scope;
    let scope = Scope::try_from(scope?).ok().filter(|scope| *scope != Scope::None)?;
    let mut chunks = match (scope, &record.ancestry) {
        (Scope::Lineage, Some(ancestry)) => ancestry.chunks.clone(),
        _ => Vec::new(),
    };
    let new = events.iter().map(|event| Bytes::from(event.encode_to_vec()));
    chunks.push(pb::PropagatedHistoryChunk {
        raw_events: past.iter().cloned().chain(new).collect(),
        app_id: app.to_owned(),
        instance_id: instance.to_owned(),
        workflow_name: record.name.clone(),
    });
    Some(pb::PropagatedHistory { scope: scope.into(), chunks })
}
