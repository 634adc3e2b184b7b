//! Applies the actions of a worker's response: the events that they record, and the messages and timers that they cause.

use super::{
    failing_runs,
    result::{Outgoing, Turn, TurnContext},
};
use crate::{
    events::{UNNUMBERED, event, failure, from_app, run_of, unnumbered_event},
    functions::reserved::REPLY,
    names::{self, EngineName},
    record::{Instance, PendingTimer},
    tables::{Caller, Message},
    time::due,
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, TaskFailureDetails, TaskRouter,
    history_event::EventType, workflow_action::WorkflowActionType,
};
use outrigger_work::planted::Bug;
use prost::Message as _;

/// In place of the id of a run: the message is for whichever run its instance has.
const ANY_RUN: &str = "";

impl Turn {
    pub(super) fn apply(&mut self, context: &TurnContext<'_>, action: pb::WorkflowAction) {
        let pb::WorkflowAction { id, router, workflow_action_type: Some(action_type) } = action
        else {
            return;
        };

        // A router that leads nowhere has failed the instance before any action is applied.
        let other_engine = match router {
            Some(router) => names::target(context.engine, &router).unwrap_or(None),
            None => None,
        };
        let engine = other_engine.clone().unwrap_or_else(|| context.engine.clone());
        let router = TaskRouter {
            source_app_id: context.engine.to_text(),
            target_app_id: other_engine.as_ref().map(EngineName::to_text),
            target_app_namespace: None,
        };
        let recorded = |event_type, router| HistoryEvent {
            router: Some(router),
            ..event(id, context.now_us, event_type)
        };

        match action_type {
            WorkflowActionType::ScheduleTask(task) => {
                let scheduled = recorded(task_scheduled(&self.record, id, task), router);
                self.record.activities.push(id);
                if let Some(engine) = other_engine {
                    self.record.remote_activities.push(id);
                    self.events.push(scheduled.clone());
                    let request = remote(context, self, engine, &scheduled);
                    self.outgoing.push(request);
                } else {
                    self.events.push(scheduled);
                }
            }
            WorkflowActionType::CreateTimer(timer) => {
                let due_us = due(timer.fire_at.as_ref());
                self.events.push(recorded(timer_created(&self.record, timer), router));

                // A timer that is never due is only in the history.
                let pending =
                    due_us.map(|due_us| PendingTimer { number: id.cast_unsigned(), due_us });
                self.record.timers.extend(pending);
                self.timers.extend(pending);
            }
            WorkflowActionType::CreateChildWorkflow(child) => {
                self.start_child(context, engine, id, router, child);
            }
            WorkflowActionType::CreateDetachedWorkflow(new) => {
                let instance_id = new.instance_id.clone();
                let created = pb::DetachedWorkflowInstanceCreatedEvent { instance_id };
                self.events
                    .push(recorded(EventType::DetachedWorkflowInstanceCreated(created), router));
                self.outgoing.push(detached_start(context, &self.record, engine, new));
            }
            WorkflowActionType::SendEvent(sent) => {
                self.send_event(context, engine, id, router, sent)
            }
            WorkflowActionType::TerminateWorkflow(end) => {
                let pb::TerminateWorkflowAction { instance_id, reason, recurse } = end;
                let terminated = pb::ExecutionTerminatedEvent { input: reason, recurse };
                let terminated =
                    unnumbered_event(context.now_us, EventType::ExecutionTerminated(terminated));
                self.send(engine, instance_id, terminated, ANY_RUN);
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
        engine: EngineName,
        id: i32,
        router: TaskRouter,
        sent: pb::SendEventAction,
    ) {
        let pb::SendEventAction { instance, name, data: input } = sent;
        let is_reply = instance.is_none() && name == REPLY;
        let instance_id = instance.unwrap_or_default().instance_id;

        let raised = pb::EventRaisedEvent { name: name.clone(), input: input.clone() };
        let sent = pb::EventSentEvent { instance_id: instance_id.clone(), name, input };
        let sent = event(id, context.now_us, EventType::EventSent(sent));
        self.events.push(HistoryEvent { router: Some(router), ..sent });

        // A reply is only recorded: no instance waits for it.
        if is_reply {
            return;
        }
        let raised = unnumbered_event(context.now_us, EventType::EventRaised(raised));
        self.send(engine, instance_id, raised, ANY_RUN);
    }

    fn send(&mut self, engine: EngineName, instance: String, event: HistoryEvent, run: &str) {
        self.outgoing.push(Outgoing { engine, instance, message: Message::new(&event, run) });
    }

    /// Starts a child workflow.
    pub(crate) fn start_child(
        &mut self,
        context: &TurnContext<'_>,
        engine: EngineName,
        id: i32,
        router: TaskRouter,
        child: pb::CreateChildWorkflowAction,
    ) {
        let scope = child.history_propagation_scope;
        let instance = match child.instance_id {
            // Deterministic, so that a repeated turn names the same child.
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
            app_id: Some(context.engine.to_text()),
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
            context.engine,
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
            heritage: self.record.heritage(context.engine),
            ..Message::default()
        };
        self.outgoing.push(Outgoing { engine, instance, message });
    }

    /// Whether the instance has ended, or an earlier action of this turn has continued it as a new run.
    fn has_run_ended(&self) -> bool {
        self.record.has_ended() || !self.next_run.is_empty()
    }

    /// Continues the workflow as a new run with an empty history.
    fn continue_as_new(&mut self, context: &TurnContext<'_>, done: pb::CompleteWorkflowAction) {
        if self.has_run_ended() {
            return;
        }
        self.leave_activities();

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
            ancestry.chunks.pop_if(|chunk| {
                chunk.app_id == context.engine.as_str() && chunk.instance_id == context.instance
            });
            ancestry.scope
        });

        record.ancestry = propagated_history(
            context.engine,
            context.instance,
            record,
            scope,
            context.past,
            &self.events,
        );
        record.failing = failing_runs::after_run(record.failing.take(), context.past, &self.events);

        // The new run numbers its steps from the start, so those of the old one must not stay in the record.
        record.run = run_of(&start_event);
        record.is_new = true;
        record.activities.clear();
        record.remote_activities.clear();
        record.withdrawn.clear();
        record.children.clear();
        record.patches.clear();
        record.code_version = None;
        record.replacement = None;
        self.clear_timers();

        let router = from_app(context.engine);
        let start_event =
            unnumbered_event(context.now_us, EventType::ExecutionStarted(start_event));
        self.next_run = vec![HistoryEvent { router, ..start_event }];
        self.next_run.extend(done.carryover_events);
    }

    /// Deletes the timers of a run that ends, and stores none that this turn has set.
    fn clear_timers(&mut self) {
        self.cleared.append(&mut self.record.timers);
        self.timers.clear();
    }

    /// Lets the activities that the run has not waited for outlive it, unless it has withdrawn them.
    fn leave_activities(&mut self) {
        let Instance { activities, withdrawn, .. } = &mut self.record;
        activities.retain(|number| !withdrawn.contains(number));
        if !self.record.activities.is_empty() {
            self.unawaited = Some(Box::new(self.record.clone()));
        }
    }

    /// Ends the instance and notifies its parent. Only the first completion counts.
    pub(super) fn complete(
        &mut self,
        context: &TurnContext<'_>,
        id: i32,
        status: OrchestrationStatus,
        output: Option<String>,
        failure: Option<TaskFailureDetails>,
    ) {
        if self.has_run_ended() {
            return;
        }

        let completed = pb::ExecutionCompletedEvent {
            workflow_status: status.into(),
            result: output.clone(),
            failure_details: failure.clone(),
        };
        let completed = event(id, context.now_us, EventType::ExecutionCompleted(completed));
        self.events.push(HistoryEvent { router: from_app(context.engine), ..completed });
        if let Some(parent) = self.record.parent.clone() {
            self.notify_parent(context, parent, status, output.as_deref(), failure.as_ref());
        }

        // An operator who completes a restored instance has seen that its work is done.
        if status != OrchestrationStatus::Terminated && !self.record.is_stopped() {
            self.leave_activities();
        }

        let record = &mut self.record;
        record.set_state(status);
        record.ended_us = context.now_us;
        record.leave_flow();
        record.output = output;
        record.failure = failure;
        if !(status == OrchestrationStatus::Terminated && Bug::StartActivitiesAfterEnd.is_planted())
        {
            record.activities.clear();
            record.remote_activities.clear();
        }
        self.clear_timers();
    }

    /// Sends the outcome to the run of `parent` that has started this instance. Any end but completion is a failure there.
    fn notify_parent(
        &mut self,
        context: &TurnContext<'_>,
        parent: pb::ParentInstanceInfo,
        status: OrchestrationStatus,
        output: Option<&str>,
        details: Option<&TaskFailureDetails>,
    ) {
        let task_scheduled_id = parent.task_scheduled_id;
        let event_type = if status == OrchestrationStatus::Completed {
            EventType::ChildWorkflowInstanceCompleted(pb::ChildWorkflowInstanceCompletedEvent {
                task_scheduled_id,
                result: output.map(str::to_owned),
            })
        } else {
            let details = details.cloned().unwrap_or_else(|| {
                let why = format!("the workflow {:?} was terminated", context.instance);
                failure("WorkflowTerminated", why)
            });
            EventType::ChildWorkflowInstanceFailed(pb::ChildWorkflowInstanceFailedEvent {
                task_scheduled_id,
                failure_details: Some(details),
            })
        };

        let waiting = parent.workflow_instance.unwrap_or_default();
        let engine = parent.app_id.map_or_else(|| context.engine.clone(), EngineName::from_text);
        let run = waiting.execution_id.unwrap_or_default();
        let router = from_app(context.engine)
            .map(|router| TaskRouter { target_app_id: Some(engine.to_text()), ..router });
        let ended = HistoryEvent { router, ..unnumbered_event(context.now_us, event_type) };
        self.send(engine, waiting.instance_id, ended, &run);
    }

    /// Ends the instance with a failure that the runtime reports.
    pub(crate) fn fail(&mut self, context: &TurnContext<'_>, error_type: &str, why: String) {
        let failure = Some(failure(error_type, why));
        self.complete(context, UNNUMBERED, OrchestrationStatus::Failed, None, failure);
    }
}

/// The trace context of a new child span of `trace`.
pub(crate) fn child_span(context: &TurnContext<'_>, trace: &pb::TraceContext) -> pb::TraceContext {
    // A `traceparent` is `version-trace-span-flags`, and the id of a span has 16 digits.
    let mut parts: Vec<&str> = trace.trace_parent.split('-').collect();
    let id = (context.new_id)().replace('-', "");
    let [_, _, span, _] = parts[..] else { return trace.clone() };
    let span_id = span.to_owned();
    let trace_state = trace.trace_state.clone();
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

fn task_scheduled(record: &Instance, id: i32, task: pb::ScheduleTaskAction) -> EventType {
    let task_execution_id = match task.task_execution_id {
        // Deterministic, so that it is the same when the turn is repeated.
        given if given.is_empty() => match record.retries() {
            0 => format!("{}-{id}", record.run),
            // A step that a retry has discarded may have had this number.
            retries => format!("{}-{id}-{retries}", record.run),
        },
        given => record.execution_id(&given).to_owned(),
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
    engine: EngineName,
    scheduled: &HistoryEvent,
) -> Outgoing {
    let scope = match &scheduled.event_type {
        Some(EventType::TaskScheduled(task)) => task.history_propagation_scope,
        _ => None,
    };
    let history =
        propagated_history(context.engine, context.instance, record, scope, context.past, events);
    let ancestry = history.map(|history| history.encode_to_vec().into()).unwrap_or_default();

    let caller = Caller {
        engine: context.engine.to_text(),
        instance: context.instance.to_owned(),
        run: record.run.clone(),
    };
    let instance = caller.request_id(scheduled.event_id);

    let event = scheduled.encode_to_vec().into();
    let heritage = record.heritage(context.engine);
    let message =
        Message { event, ancestry, heritage, requested_by: Some(caller), ..Message::default() };
    Outgoing { engine, instance, message }
}

/// The message that starts a workflow which has no parent, and whose end nobody is told of.
fn detached_start(
    context: &TurnContext<'_>,
    record: &Instance,
    engine: EngineName,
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

    if let Some(given) = new.execution_id
        && !given.is_empty()
        && let Some(instance) = &mut start_event.workflow_instance
    {
        instance.execution_id = Some(given);
    }

    let event = unnumbered_event(context.now_us, EventType::ExecutionStarted(start_event))
        .encode_to_vec()
        .into();
    let message =
        Message { event, heritage: record.heritage(context.engine), ..Message::default() };
    Outgoing { engine, instance: new.instance_id, message }
}

fn timer_created(record: &Instance, timer: pb::CreateTimerAction) -> EventType {
    use pb::{create_timer_action::Origin as InAction, timer_created_event::Origin as InEvent};
    let origin = timer.origin.map(|origin| match origin {
        InAction::CreateTimer(origin) => InEvent::CreateTimer(origin),
        InAction::ExternalEvent(origin) => InEvent::ExternalEvent(origin),
        InAction::ActivityRetry(origin) => InEvent::ActivityRetry(pb::TimerOriginActivityRetry {
            task_execution_id: record.execution_id(&origin.task_execution_id).to_owned(),
        }),
        InAction::ChildWorkflowRetry(origin) => InEvent::ChildWorkflowRetry(origin),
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
    engine: &EngineName,
    instance: &str,
    record: &Instance,
    scope: Option<i32>,
    past: &[Bytes],
    events: &[HistoryEvent],
) -> Option<pb::PropagatedHistory> {
    use pb::HistoryPropagationScope as Scope;
    let scope = match Scope::try_from(scope?) {
        Ok(Scope::None) | Err(_) => return None,
        Ok(scope) => scope,
    };

    let mut chunks = match (scope, &record.ancestry) {
        (Scope::Lineage, Some(ancestry)) => ancestry.chunks.clone(),
        _ => Vec::new(),
    };
    let new = events.iter().map(|event| Bytes::from(event.encode_to_vec()));
    chunks.push(pb::PropagatedHistoryChunk {
        raw_events: past.iter().cloned().chain(new).collect(),
        app_id: engine.to_text(),
        instance_id: instance.to_owned(),
        workflow_name: record.name.clone(),
    });
    Some(pb::PropagatedHistory { scope: scope.into(), chunks })
}
