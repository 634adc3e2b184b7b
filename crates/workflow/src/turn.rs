//! Computes the result of a turn: from an instance, its new events and its worker's actions to what is to be committed.
//!
//! Pure: the same inputs always give the same result.

use crate::{
    tables::{Caller, Instance, Message, PURGE_TIMER, Pending, ended_early},
    time::{due, timestamp},
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, StalledReason, TaskFailureDetails, TaskRouter,
    history_event::EventType, workflow_action::WorkflowActionType,
};
use prost::Message as _;

/// The number of events that no action asked for.
const UNNUMBERED: i32 = -1;

/// Whose turn it is, and when.
pub(crate) struct Scene<'a> {
    pub(crate) app: &'a str,
    pub(crate) instance: &'a str,
    pub(crate) now_us: u64,
    /// An id that nothing else has.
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

/// What a turn comes to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Turn {
    /// The instance afterwards.
    pub(crate) record: Instance,
    /// What its history gets.
    pub(crate) events: Vec<HistoryEvent>,
    /// Activities of this app that are to be run: the events that ask for them.
    pub(crate) activities: Vec<HistoryEvent>,
    pub(crate) outgoing: Vec<Outgoing>,
    /// Timers that it set.
    pub(crate) timers: Vec<Pending>,
    /// Timers that nothing waits for any more.
    pub(crate) cleared: Vec<Pending>,
    /// It begins anew with the first of these events, and has the others still before it.
    pub(crate) again: Vec<HistoryEvent>,
    /// It was terminated, and so are those that it started.
    pub(crate) ends_children: Option<pb::ExecutionTerminatedEvent>,
}

/// An event of this moment.
pub(crate) fn event(number: i32, now_us: u64, what: EventType) -> HistoryEvent {
    let timestamp = Some(timestamp(now_us));
    HistoryEvent { event_id: number, timestamp, event_type: Some(what), router: None }
}

/// The same without a number.
pub(crate) fn news(now_us: u64, what: EventType) -> HistoryEvent {
    event(UNNUMBERED, now_us, what)
}

impl Pending {
    /// What the instance is told when it is due.
    pub(crate) fn fired(&self, now_us: u64) -> HistoryEvent {
        let (fire_at, timer_id) = (Some(timestamp(self.due_us)), self.number.cast_signed());
        news(now_us, EventType::TimerFired(pb::TimerFiredEvent { fire_at, timer_id }))
    }
}

/// Whether no worker is needed to take note of it.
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

/// How the instance is told to end, if it is.
pub(crate) fn termination(events: &[HistoryEvent]) -> Option<&pb::ExecutionTerminatedEvent> {
    events.iter().find_map(|event| match &event.event_type {
        Some(EventType::ExecutionTerminated(told)) => Some(told),
        _ => None,
    })
}

impl Instance {
    /// Takes the timers of its code that are due, in their order.
    pub(crate) fn fire(&mut self, now_us: u64) -> Vec<Pending> {
        let is_due = |timer: &mut Pending| timer.due_us <= now_us && timer.number < PURGE_TIMER;
        let mut due: Vec<Pending> = self.timers.extract_if(.., is_due).collect();
        due.sort_by_key(|timer| (timer.due_us, timer.number));
        due
    }

    /// Takes note of what happened; `false` if that is of no use (any more).
    pub(crate) fn take(&mut self, event: &HistoryEvent) -> bool {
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

/// What a turn comes to in which `events` happened to the instance (the first of them says that the turn began), and to which
/// a worker gave `answer`; without one, what needs no worker.
pub(crate) fn conclude(
    scene: &Scene<'_>,
    record: Instance,
    mut events: Vec<HistoryEvent>,
    answer: Option<pb::WorkflowResponse>,
) -> Turn {
    let divergence = answer.as_ref().and_then(divergence);
    let answer = answer.filter(|_| divergence.is_none());
    let is_answered = answer.is_some();
    let answer = answer.unwrap_or_default();
    let mut turn = Turn { record, ..Turn::default() };
    let told_to_end = termination(&events).cloned();
    let fails = answer.actions.iter().any(|action| {
        matches!(&action.workflow_action_type, Some(WorkflowActionType::CompleteWorkflow(done))
            if done.workflow_status() == OrchestrationStatus::Failed)
    });
    let version = answer.version.unwrap_or_default();
    let lacks = |patch: &&String| !version.patches.contains(patch);
    let missing = turn.record.patches.iter().find(lacks).cloned();
    turn.record.is_stalled = false;
    turn.record.updated_us = scene.now_us;
    if turn.record.is_new {
        turn.record.is_new = false;
        turn.record.set_state(OrchestrationStatus::Running);
        if turn.record.started_us == 0 {
            turn.record.started_us = scene.now_us;
        }
    }
    let mismatch = missing.filter(|_| is_answered && !fails && told_to_end.is_none());
    if mismatch.is_none() && is_answered {
        turn.record.code_version = version.name.or(turn.record.code_version.take());
        if version.patches.len() > turn.record.patches.len() {
            turn.record.patches = version.patches;
        }
    }
    turn.record.custom_status = answer.custom_status.or(turn.record.custom_status.take());
    if let Some(EventType::WorkflowStarted(started)) =
        events.first_mut().and_then(|event| event.event_type.as_mut())
    {
        started.version = turn.record.version_in_force();
    }
    turn.events = events;
    if let Some(told) = told_to_end {
        turn.complete(scene, UNNUMBERED, OrchestrationStatus::Terminated, told.input.clone(), None);
        turn.ends_children = Some(told).filter(|told| told.recurse && turn.record.has_children);
    } else if let Some(why) = divergence {
        turn.stall(scene, StalledReason::PatchMismatch, why);
    } else if let Some(patch) = mismatch {
        let why = format!("Patch not known to the worker: {patch}");
        turn.stall(scene, StalledReason::PatchMismatch, why);
    } else {
        for action in answer.actions {
            turn.apply(scene, action);
        }
    }
    turn
}

/// What the worker reports if its code does not match the history. SDKs report it as a failure of the workflow, but the instance
/// can go on once the code is restored.
fn divergence(answer: &pb::WorkflowResponse) -> Option<String> {
    let failure = answer.actions.iter().find_map(|action| match &action.workflow_action_type {
        Some(WorkflowActionType::CompleteWorkflow(done)) => done.failure_details.as_ref(),
        _ => None,
    })?;
    let TaskFailureDetails { error_type, error_message, .. } = failure;
    // The SDK for Go has no type for it.
    let diverges = error_type.contains("NonDeterminis")
        || error_message.starts_with("a previous execution called ");
    diverges.then(|| format!("NonDeterminismError: restore the workflow's code, or terminate the instance: {error_message:.1000}"))
}

impl Instance {
    fn version_in_force(&self) -> Option<pb::WorkflowVersion> {
        let (patches, name) = (self.patches.clone(), self.code_version.clone());
        (name.is_some() || !patches.is_empty()).then_some(pb::WorkflowVersion { patches, name })
    }
}

impl Turn {
    fn apply(&mut self, scene: &Scene<'_>, action: pb::WorkflowAction) {
        let pb::WorkflowAction { id, router, workflow_action_type: Some(wanted) } = action else {
            return;
        };
        let target = router.and_then(|router| router.target_app_id).filter(|app| !app.is_empty());
        let elsewhere = target.filter(|app| app != scene.app);
        let app = elsewhere.clone().unwrap_or_else(|| scene.app.to_owned());
        let router = TaskRouter {
            source_app_id: scene.app.to_owned(),
            target_app_id: elsewhere.clone(),
            target_app_namespace: None,
        };
        let mut record = |what| {
            let recorded =
                HistoryEvent { router: Some(router.clone()), ..event(id, scene.now_us, what) };
            self.events.push(recorded.clone());
            recorded
        };
        match wanted {
            WorkflowActionType::ScheduleTask(task) => {
                let scheduled = record(scheduled(&self.record, id, task));
                self.record.activities.push(id);
                match elsewhere {
                    None => self.activities.push(scheduled),
                    Some(app) => {
                        self.outgoing.push(remote(scene, &self.record, app, id, &scheduled))
                    }
                }
            }
            WorkflowActionType::CreateTimer(timer) => {
                let due_us = due(timer.fire_at.as_ref());
                record(created(timer));
                let pending = due_us.map(|due_us| Pending { number: id.cast_unsigned(), due_us });
                self.record.timers.extend(pending);
                self.timers.extend(pending);
            }
            WorkflowActionType::CreateChildWorkflow(child) => {
                self.start_child(scene, app, id, router, child);
            }
            WorkflowActionType::CreateDetachedWorkflow(new) => {
                let instance_id = new.instance_id.clone();
                record(EventType::DetachedWorkflowInstanceCreated(
                    pb::DetachedWorkflowInstanceCreatedEvent { instance_id },
                ));
                self.outgoing.push(detached(scene, &self.record, app, new));
            }
            WorkflowActionType::SendEvent(sent) => self.send_event(scene, app, id, router, sent),
            WorkflowActionType::TerminateWorkflow(end) => {
                let pb::TerminateWorkflowAction { instance_id, reason, recurse } = end;
                let told = pb::ExecutionTerminatedEvent { input: reason, recurse };
                let told = news(scene.now_us, EventType::ExecutionTerminated(told));
                self.send(app, instance_id, told, "");
            }
            WorkflowActionType::CompleteWorkflow(done)
                if done.workflow_status() == OrchestrationStatus::ContinuedAsNew =>
            {
                self.begin_again(scene, done);
            }
            WorkflowActionType::CompleteWorkflow(done) => {
                let status = done.workflow_status();
                self.complete(scene, id, status, done.result, done.failure_details);
            }
            WorkflowActionType::WorkflowVersionNotAvailable(_) => {
                let name = self.record.code_version.as_deref().unwrap_or_default();
                let why = format!("Version not available: {name}");
                self.stall(scene, StalledReason::VersionNotAvailable, why);
            }
        }
    }

    fn send_event(
        &mut self,
        scene: &Scene<'_>,
        app: String,
        id: i32,
        router: TaskRouter,
        sent: pb::SendEventAction,
    ) {
        let pb::SendEventAction { instance, name, data: input } = sent;
        let instance_id = instance.unwrap_or_default().instance_id;
        let raised = pb::EventRaisedEvent { name: name.clone(), input: input.clone() };
        let sent = pb::EventSentEvent { instance_id: instance_id.clone(), name, input };
        let sent = event(id, scene.now_us, EventType::EventSent(sent));
        self.events.push(HistoryEvent { router: Some(router), ..sent });
        self.send(app, instance_id, news(scene.now_us, EventType::EventRaised(raised)), "");
    }

    fn send(&mut self, app: String, instance: String, event: HistoryEvent, run: &str) {
        let event = event.encode_to_vec().into();
        let message = Message { event, run: run.to_owned(), ..Message::default() };
        self.outgoing.push(Outgoing { app, instance, message });
    }

    /// Has another workflow started that this one waits for.
    pub(crate) fn start_child(
        &mut self,
        scene: &Scene<'_>,
        app: String,
        id: i32,
        router: TaskRouter,
        child: pb::CreateChildWorkflowAction,
    ) {
        let scope = child.history_propagation_scope;
        let instance = match child.instance_id {
            given if given.is_empty() => format!("{}:{id:04x}", scene.instance),
            given => given,
        };
        let parent = pb::ParentInstanceInfo {
            task_scheduled_id: id,
            name: Some(self.record.name.clone()),
            version: None,
            workflow_instance: Some(pb::WorkflowInstance {
                instance_id: scene.instance.to_owned(),
                execution_id: Some(self.record.run.clone()),
            }),
            app_id: Some(scene.app.to_owned()),
            app_namespace: None,
        };
        let begins = pb::ExecutionStartedEvent {
            name: child.name.clone(),
            version: child.version.clone(),
            input: child.input.clone(),
            parent_instance: Some(parent),
            parent_trace_context: self.record.trace.as_ref().map(|trace| below(scene, trace)),
            ..begins(scene, &instance)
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
        let created = event(id, scene.now_us, created);
        self.events.push(HistoryEvent { router: Some(router.clone()), ..created });
        self.record.children.push(id);
        self.record.has_children = true;
        let shown = shown(scene.app, scene.instance, &self.record, scope, scene.past, &self.events);
        let begins = news(scene.now_us, EventType::ExecutionStarted(begins));
        let begins = HistoryEvent { router: Some(router), ..begins };
        let message = Message {
            event: begins.encode_to_vec().into(),
            ancestry: shown.map(|shown| shown.encode_to_vec().into()).unwrap_or_default(),
            ..Message::default()
        };
        self.outgoing.push(Outgoing { app, instance, message });
    }

    /// The workflow's code goes on with a new history.
    fn begin_again(&mut self, scene: &Scene<'_>, done: pb::CompleteWorkflowAction) {
        if self.record.has_ended() || !self.again.is_empty() {
            return;
        }
        let record = &mut self.record;
        let begins = pb::ExecutionStartedEvent {
            name: record.name.clone(),
            version: done.new_version.or_else(|| Some(record.version.clone())),
            input: done.result,
            parent_instance: record.parent.clone(),
            parent_trace_context: record.trace.clone(),
            tags: record.tags.clone(),
            ..begins(scene, scene.instance)
        };
        record.run = run_of(&begins);
        record.is_new = true;
        record.activities.clear();
        record.children.clear();
        record.patches.clear();
        record.code_version = None;
        self.cleared.append(&mut record.timers);
        self.timers.clear();
        self.activities.clear();
        let source_app_id = scene.app.to_owned();
        let router = Some(TaskRouter { source_app_id, ..TaskRouter::default() });
        let begins = news(scene.now_us, EventType::ExecutionStarted(begins));
        self.again = vec![HistoryEvent { router, ..begins }];
        self.again.extend(done.carryover_events);
    }

    /// The instance has ended. Only the first end counts.
    fn complete(
        &mut self,
        scene: &Scene<'_>,
        id: i32,
        status: OrchestrationStatus,
        output: Option<String>,
        failure: Option<TaskFailureDetails>,
    ) {
        if self.record.has_ended() || !self.again.is_empty() {
            return;
        }
        let completed = pb::ExecutionCompletedEvent {
            workflow_status: status.into(),
            result: output.clone(),
            failure_details: failure.clone(),
        };
        self.events.push(event(id, scene.now_us, EventType::ExecutionCompleted(completed)));
        if let Some(parent) = self.record.parent.clone() {
            let id = parent.task_scheduled_id;
            let told = if status == OrchestrationStatus::Completed {
                EventType::ChildWorkflowInstanceCompleted(pb::ChildWorkflowInstanceCompletedEvent {
                    task_scheduled_id: id,
                    result: output.clone(),
                })
            } else {
                let early = ended_early(id, scene.instance);
                let failure_details = failure.clone().or(early.failure_details);
                EventType::ChildWorkflowInstanceFailed(pb::ChildWorkflowInstanceFailedEvent {
                    task_scheduled_id: id,
                    failure_details,
                })
            };
            let waiting = parent.workflow_instance.unwrap_or_default();
            let app = parent.app_id.unwrap_or_else(|| scene.app.to_owned());
            let run = waiting.execution_id.unwrap_or_default();
            self.send(app, waiting.instance_id, news(scene.now_us, told), &run);
        }
        let record = &mut self.record;
        record.set_state(status);
        record.ended_us = scene.now_us;
        record.output = output;
        record.failure = failure;
        self.cleared.append(&mut record.timers);
        self.timers.clear();
    }

    /// No worker that is there can go on with it.
    pub(crate) fn stall(&mut self, scene: &Scene<'_>, reason: StalledReason, why: String) {
        self.record.is_stalled = true;
        let stalled = pb::ExecutionStalledEvent { reason: reason.into(), description: Some(why) };
        self.events.push(news(scene.now_us, EventType::ExecutionStalled(stalled)));
    }
}

/// The place in a trace of something that is started from the place `trace`.
fn below(scene: &Scene<'_>, trace: &pb::TraceContext) -> pb::TraceContext {
    let mut parts: Vec<&str> = trace.trace_parent.split('-').collect();
    let id = (scene.new_id)().replace('-', "");
    let [_, _, span, _] = parts[..] else { return trace.clone() };
    let (span_id, trace_state) = (span.to_owned(), trace.trace_state.clone());
    parts[2] = &id[..16];
    pb::TraceContext { trace_parent: parts.join("-"), span_id, trace_state }
}

/// The beginning of a run, with an id of its own.
pub(crate) fn begins(scene: &Scene<'_>, instance: &str) -> pb::ExecutionStartedEvent {
    pb::ExecutionStartedEvent {
        workflow_instance: Some(pb::WorkflowInstance {
            instance_id: instance.to_owned(),
            execution_id: Some((scene.new_id)()),
        }),
        ..pb::ExecutionStartedEvent::default()
    }
}

/// The id of the run that begins with this.
pub(crate) fn run_of(begins: &pb::ExecutionStartedEvent) -> String {
    let instance = begins.workflow_instance.as_ref();
    instance.and_then(|instance| instance.execution_id.clone()).unwrap_or_default()
}

fn scheduled(record: &Instance, id: i32, task: pb::ScheduleTaskAction) -> EventType {
    let task_execution_id = match task.task_execution_id {
        // The same each time the turn is run again.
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

/// An activity that another app is to run.
pub(crate) fn remote(
    scene: &Scene<'_>,
    record: &Instance,
    app: String,
    id: i32,
    scheduled: &HistoryEvent,
) -> Outgoing {
    let caller = Caller {
        app: scene.app.to_owned(),
        instance: scene.instance.to_owned(),
        run: record.run.clone(),
    };
    let instance = format!("{}/{}/{}/{id}", caller.app, caller.instance, caller.run);
    let event = scheduled.encode_to_vec().into();
    let message = Message { event, wanted_by: Some(caller), ..Message::default() };
    Outgoing { app, instance, message }
}

fn detached(
    scene: &Scene<'_>,
    record: &Instance,
    app: String,
    new: pb::CreateDetachedWorkflowAction,
) -> Outgoing {
    let mut begins = pb::ExecutionStartedEvent {
        name: new.name,
        version: new.version,
        input: new.input,
        scheduled_start_timestamp: new.scheduled_start_timestamp,
        parent_trace_context: new.parent_trace_context.or_else(|| record.trace.clone()),
        tags: new.tags,
        ..begins(scene, &new.instance_id)
    };
    if let (Some(given), Some(instance)) =
        (new.execution_id.filter(|id| !id.is_empty()), &mut begins.workflow_instance)
    {
        instance.execution_id = Some(given);
    }
    let event = news(scene.now_us, EventType::ExecutionStarted(begins)).encode_to_vec().into();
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

/// What an activity or another workflow is shown of the history, if the one who starts it wants that.
pub(crate) fn shown(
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
