//! The result of a durable function's turn, as the actions that the workers of the SDKs send.

use super::{
    messages::{
        CodeError, TurnCommand, TurnCommandKind, TurnEvent, TurnEventKind, TurnOutcome, TurnResult,
    },
    reserved::{CANCELLED, REJECTED, REPLY, Reply, Update, cancellation},
};
use crate::{
    events::{UNNUMBERED, unnumbered_event},
    record::Instance,
    time::{MICROS_PER_MILLI, NO_TIMEOUT_US, timestamp},
};
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus, create_timer_action::Origin, history_event::EventType,
    workflow_action::WorkflowActionType,
};

/// How much of the id of a run is part of the ids of its children.
const RUN_CHARACTERS: usize = 8;

impl TurnResult {
    /// The response with the same effect on the instance `id`, whose record is `record`. It leaves out [`TurnResult::withdrawn`].
    pub(crate) fn into_response(
        self,
        id: &str,
        record: &Instance,
        now_us: u64,
    ) -> pb::WorkflowResponse {
        let commands = self.commands.into_iter();
        let mut actions = Vec::from_iter(commands.map(|command| command.into_action(id, record)));

        let (status, result) = match self.outcome {
            TurnOutcome::Waiting => (None, None),
            TurnOutcome::Returned => (Some(OrchestrationStatus::Completed), self.value),
            TurnOutcome::Continued => (Some(OrchestrationStatus::ContinuedAsNew), self.value),
            TurnOutcome::Cancelled => {
                (Some(OrchestrationStatus::Terminated), Some(CANCELLED.to_owned()))
            }
            _ => (Some(OrchestrationStatus::Failed), None),
        };
        if let Some(status) = status {
            let carried = self.carried.into_iter().filter_map(TurnEvent::into_raised);
            let carried =
                carried.map(|raised| unnumbered_event(now_us, EventType::EventRaised(raised)));
            let has_failed = status == OrchestrationStatus::Failed;
            let ending = pb::CompleteWorkflowAction {
                workflow_status: status.into(),
                result,
                failure_details: has_failed.then(|| self.error.unwrap_or_default().into_failure()),
                carryover_events: carried.collect(),
                ..pb::CompleteWorkflowAction::default()
            };
            let workflow_action_type = Some(WorkflowActionType::CompleteWorkflow(ending));
            actions.push(pb::WorkflowAction { id: UNNUMBERED, router: None, workflow_action_type });
        }

        let mut version = None;
        if !self.patches.is_empty() {
            let patches = [record.patches.clone(), self.patches].concat();
            version = Some(pb::WorkflowVersion { patches, name: None });
        }
        pb::WorkflowResponse { actions, custom_status: self.status, version, ..Default::default() }
    }
}

impl TurnCommand {
    fn into_action(self, instance: &str, record: &Instance) -> pb::WorkflowAction {
        let Self { kind, number, name, input, id, app, at, error, any_input: _ } = self;
        let timer = |origin| {
            let due_us = at.map_or(u64::MAX, |ms| ms.saturating_mul(MICROS_PER_MILLI));
            let fire_at = Some(timestamp(due_us.min(NO_TIMEOUT_US)));
            let origin = Some(origin);
            WorkflowActionType::CreateTimer(pb::CreateTimerAction { fire_at, name: None, origin })
        };

        let action = match kind {
            TurnCommandKind::Step => WorkflowActionType::ScheduleTask(pb::ScheduleTaskAction {
                name,
                input,
                task_execution_id: id.unwrap_or_default(),
                ..pb::ScheduleTaskAction::default()
            }),
            TurnCommandKind::Child => {
                // The numbers begin again with each run, and a child may outlive its run.
                let generated = || format!("{instance}:{:.RUN_CHARACTERS$}:{number}", record.run);
                WorkflowActionType::CreateChildWorkflow(pb::CreateChildWorkflowAction {
                    instance_id: id.unwrap_or_else(generated),
                    name,
                    input,
                    ..pb::CreateChildWorkflowAction::default()
                })
            }
            TurnCommandKind::Sleep => timer(Origin::CreateTimer(pb::TimerOriginCreateTimer {})),
            TurnCommandKind::Wait => {
                timer(Origin::ExternalEvent(pb::TimerOriginExternalEvent { name }))
            }
            TurnCommandKind::Backoff => {
                let retry = pb::TimerOriginActivityRetry { task_execution_id: name };
                timer(Origin::ActivityRetry(retry))
            }
            TurnCommandKind::Send => {
                let instance_id = id.unwrap_or_default();
                let instance = Some(pb::WorkflowInstance { instance_id, execution_id: None });
                WorkflowActionType::SendEvent(pb::SendEventAction { instance, name, data: input })
            }
            TurnCommandKind::Reply => WorkflowActionType::SendEvent(pb::SendEventAction {
                instance: None,
                name: REPLY.to_owned(),
                data: Some(Reply { id: name, value: input, error }.json()),
            }),
        };
        let router =
            app.map(|app| pb::TaskRouter { target_app_id: Some(app), ..Default::default() });
        pb::WorkflowAction { id: number, router, workflow_action_type: Some(action) }
    }
}

impl TurnEvent {
    /// The event that has been raised for this one, if it came from outside.
    fn into_raised(self) -> Option<pb::EventRaisedEvent> {
        let Self { kind, name, id, value: input, .. } = self;
        match kind {
            TurnEventKind::Signal => Some(pb::EventRaisedEvent { name: name?, input }),
            TurnEventKind::Update => Some(Update { id: id?, name: name?, input }.event()),
            TurnEventKind::Cancel => Some(cancellation()),
            _ => None,
        }
    }
}

impl CodeError {
    pub(crate) fn into_failure(self) -> pb::TaskFailureDetails {
        pb::TaskFailureDetails {
            is_non_retriable: self.kind == REJECTED,
            error_type: self.kind,
            error_message: self.message,
            stack_trace: self.stack,
            inner_failure: None,
        }
    }
}
