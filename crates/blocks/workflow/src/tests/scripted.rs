//! A worker whose workflows are scripts in their input, for calls between apps.
//!
//! A script is a list of steps, each waited for: `activity:APP:NAME`, `child:APP:NAME:SCRIPT` (with `+` between its
//! steps), `timer`, `event`, `send:APP:ID` and `again:SCRIPT`. A first step `fire:APP` starts 30 activities and waits for none.
//! The output has each step's result or error type.

use super::Setup;
use crate::{Work, Workflows};
use futures_util::StreamExt;
use outrigger_kernel::{StorageName, World};
use outrigger_keyspace::Space;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
    workflow_action::WorkflowActionType as Action,
};
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;

/// The activities that a worker has run.
pub(super) type Ran = Arc<Mutex<Vec<pb::ActivityRequest>>>;

impl Setup {
    /// A process of `app` without a worker.
    pub(super) fn app(&self, app: &str) -> Workflows {
        Workflows::new(
            Space::new(Arc::clone(&self.engine) as _, Arc::clone(&self.world) as _),
            &StorageName::from_text(app),
        )
    }

    pub(super) fn scripted(&self, workflows: &Workflows) -> Ran {
        let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
        let ran = Ran::default();
        let workflows = workflows.clone();
        let log = Arc::clone(&ran);
        let working = async move {
            while let Some(item) = items.next().await {
                let completion_token = item.completion_token;
                match item.work {
                    Some(Work::Turn(turn)) => workflows.turn_done(pb::WorkflowResponse {
                        instance_id: turn.instance_id,
                        actions: actions(&decoded([turn.past_events, turn.new_events].concat())),
                        completion_token,
                        ..Default::default()
                    }),
                    Some(Work::Activity(request)) => {
                        log.lock().push(request.clone());
                        workflows.activity_done(pb::ActivityResponse {
                            instance_id: request.workflow_instance.unwrap().instance_id,
                            task_id: request.task_id,
                            result: Some(request.name),
                            failure_details: None,
                            completion_token,
                        })
                    }
                    _ => true,
                };
            }
        };
        drop(self.world.spawn("worker", Box::pin(working)));
        ran
    }
}

pub(super) fn decoded(events: Vec<bytes::Bytes>) -> Vec<HistoryEvent> {
    events.into_iter().map(|event| HistoryEvent::decode(event).unwrap()).collect()
}

/// The script of a history, and the results of its steps so far.
fn replay(events: &[HistoryEvent]) -> (&str, Vec<String>) {
    let mut script = "";
    let mut results = Vec::new();
    let error = |details: &Option<pb::TaskFailureDetails>| details.clone().unwrap().error_type;
    for event in events {
        match event.event_type.as_ref().unwrap() {
            EventType::ExecutionStarted(it) => script = it.input.as_deref().unwrap_or_default(),
            EventType::TaskCompleted(it) => results.push(it.result.clone().unwrap()),
            EventType::TaskFailed(it) => results.push(error(&it.failure_details)),
            EventType::ChildWorkflowInstanceCompleted(it) => {
                results.push(format!("({})", it.result.as_ref().unwrap()))
            }
            EventType::ChildWorkflowInstanceFailed(it) => results.push(error(&it.failure_details)),
            EventType::TimerFired(_) => results.push("fired".to_owned()),
            EventType::EventRaised(it) => results.push(it.name.clone()),
            _ => {}
        }
    }
    (script, results)
}

fn actions(events: &[HistoryEvent]) -> Vec<pb::WorkflowAction> {
    let (script, results) = replay(events);
    if let Some(rest) = script.strip_prefix("fire:") {
        let (app, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        let fired =
            (0..30).flat_map(|id| next_action(events, &format!("activity:{app}:mail"), &[], id));
        return fired.chain(next_action(events, rest, &[], 30)).collect();
    }
    next_action(events, script, &results, results.len() as i32)
}

fn next_action(
    events: &[HistoryEvent],
    script: &str,
    results: &[String],
    id: i32,
) -> Vec<pb::WorkflowAction> {
    let end = |status: OrchestrationStatus, result| {
        let workflow_status = status.into();
        let result = Some(result);
        Action::CompleteWorkflow(pb::CompleteWorkflowAction {
            workflow_status,
            result,
            ..Default::default()
        })
    };

    let history_propagation_scope = Some(pb::HistoryPropagationScope::Lineage.into());
    let step = script.split_whitespace().nth(results.len()).unwrap_or_default();
    let (app, action) = match step.splitn(4, ':').collect::<Vec<_>>()[..] {
        _ if events.iter().any(|event| event.event_id == id) => return Vec::new(),
        [""] => ("", end(OrchestrationStatus::Completed, results.join(" "))),
        ["again", ..] => {
            ("", end(OrchestrationStatus::ContinuedAsNew, step["again:".len()..].to_owned()))
        }
        ["timer"] => (
            "",
            Action::CreateTimer(pb::CreateTimerAction {
                fire_at: events[0].timestamp,
                ..Default::default()
            }),
        ),
        ["activity", app, name] => {
            let name = name.to_owned();
            (
                app,
                Action::ScheduleTask(pb::ScheduleTaskAction {
                    name,
                    history_propagation_scope,
                    ..Default::default()
                }),
            )
        }
        ["child", app, name, script] => {
            let name = name.to_owned();
            let input = Some(script.replace('+', " "));
            let child = pb::CreateChildWorkflowAction {
                name,
                input,
                history_propagation_scope,
                ..Default::default()
            };
            (app, Action::CreateChildWorkflow(child))
        }
        ["send", app, to] => {
            let instance =
                Some(pb::WorkflowInstance { instance_id: to.to_owned(), execution_id: None });
            (
                app,
                Action::SendEvent(pb::SendEventAction {
                    instance,
                    name: "sent".to_owned(),
                    data: None,
                }),
            )
        }
        _ => return Vec::new(),
    };

    // A colon separates the parts of a step, so a script names an extension as `pay~sagas`.
    let target_app_id = Some(app.replace('~', ":"));
    let router = Some(pb::TaskRouter { target_app_id, ..Default::default() });
    vec![pb::WorkflowAction { id, router, workflow_action_type: Some(action) }]
}
