//! Searches, with a worker whose workflows follow the steps in their input.

mod backfill;
mod causes;
mod index;
mod queries;
pub(super) mod tags;

use super::{Setup, scripted::decoded, start};
use crate::{Filter, Order, Work, Workflows, tables::TERMS};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_keyspace::Level;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, create_timer_action::Origin,
    history_event::EventType, workflow_action::WorkflowActionType as Action,
};
use outrigger_work::Scan;
use serde_json::{Value, json};

/// A process whose index is complete.
async fn shop(setup: &Setup) -> Workflows {
    let workflows = setup.app("shop");
    connect(setup, &workflows, crate::WORKER_CONCURRENCY);
    setup.pass(1).await;
    workflows
}

/// The activity `fail` fails with a message that has the id of its instance, and those that begin with `hang` never end.
fn connect(setup: &Setup, workflows: &Workflows, concurrency: [usize; 2]) {
    let mut items = workflows.connect(&[], concurrency);
    let workflows = workflows.clone();
    let working = async move {
        while let Some(item) = items.next().await {
            let completion_token = item.completion_token;
            match item.work {
                Some(Work::Turn(turn)) => {
                    let response = respond(&decoded([turn.past_events, turn.new_events].concat()));
                    let instance_id = turn.instance_id;
                    workflows.turn_done(pb::WorkflowResponse {
                        instance_id,
                        completion_token,
                        ..response
                    });
                }
                Some(Work::Activity(request)) if !request.name.starts_with("hang") => {
                    let instance_id = request.workflow_instance.unwrap().instance_id;
                    let failure =
                        crate::events::failure("KeyError", format!("no price for {instance_id}"));
                    workflows.activity_done(pb::ActivityResponse {
                        instance_id,
                        task_id: request.task_id,
                        result: None,
                        failure_details: (request.name == "fail").then_some(failure),
                        completion_token,
                    });
                }
                _ => {}
            }
        }
    };
    drop(setup.world.spawn("worker", Box::pin(working)));
}

/// The input has `steps`: names of activities, `wait NAME`, `child`, `again`, `raise` and `stall`. Its `status` is the custom status.
/// A child, and the next run, get the input's `next`.
fn respond(events: &[HistoryEvent]) -> pb::WorkflowResponse {
    let mut input = Value::Null;
    let mut done = 0;
    let mut failed = None;
    for event in events {
        match event.event_type.as_ref().unwrap() {
            EventType::ExecutionStarted(it) => {
                input = serde_json::from_str(it.input.as_deref().unwrap_or_default())
                    .unwrap_or_default();
            }
            EventType::TaskCompleted(_)
            | EventType::EventRaised(_)
            | EventType::ChildWorkflowInstanceCompleted(_) => done += 1,
            EventType::TaskFailed(it) => failed = it.failure_details.clone(),
            _ => {}
        }
    }

    let end = |status: OrchestrationStatus, failure_details| {
        Action::CompleteWorkflow(pb::CompleteWorkflowAction {
            workflow_status: status.into(),
            result: Some(input["next"].to_string()),
            failure_details,
            ..Default::default()
        })
    };

    let fail = |error_type, message| {
        end(OrchestrationStatus::Failed, Some(crate::events::failure(error_type, message)))
    };
    let step = input["steps"][done].as_str().unwrap_or_default();
    let id = done as i32;
    let action = match (failed, step) {
        (Some(it), _) => {
            fail("TaskFailedError", format!("Activity task #{id} failed: {}", it.error_message))
        }
        _ if events.iter().any(|event| event.event_id == id) => {
            return pb::WorkflowResponse::default();
        }
        (_, "") => end(OrchestrationStatus::Completed, None),
        (_, "again") => end(OrchestrationStatus::ContinuedAsNew, None),
        (_, "raise") => fail("ValueError", "the order is empty".to_owned()),
        (_, "stall") => fail("NonDeterminismError", "step 1 has changed".to_owned()),
        (_, "child") => Action::CreateChildWorkflow(pb::CreateChildWorkflowAction {
            name: "order".to_owned(),
            input: Some(input["next"].to_string()),
            ..Default::default()
        }),
        _ => match step.strip_prefix("wait ") {
            Some(name) => Action::CreateTimer(pb::CreateTimerAction {
                fire_at: Some(crate::timestamp(u64::MAX / 100)),
                origin: Some(Origin::ExternalEvent(pb::TimerOriginExternalEvent {
                    name: name.to_owned(),
                })),
                name: None,
            }),
            None => Action::ScheduleTask(pb::ScheduleTaskAction {
                name: step.to_owned(),
                ..Default::default()
            }),
        },
    };

    pb::WorkflowResponse {
        actions: vec![pb::WorkflowAction { id, router: None, workflow_action_type: Some(action) }],
        custom_status: input["status"].as_str().map(|status| json!(status).to_string()),
        ..Default::default()
    }
}

/// Starts an instance of `order`, and lets it run. Its `tags` are given by the start.
async fn run(setup: &Setup, workflows: &Workflows, id: &str, input: Value) {
    let mut request = start(id, "order", &input.to_string());
    request.tags = serde_json::from_value(input["tags"].clone()).unwrap_or_default();
    workflows.start(request).await.unwrap();
    setup.pass(1).await;
}

fn filter(conditions: Value) -> Filter {
    serde_json::from_value(conditions).unwrap()
}

/// The ids of the matches, in pages of `limit`.
async fn paged(workflows: &Workflows, filter: &Filter, order: Order, limit: usize) -> Vec<String> {
    let mut ids = Vec::new();
    let mut after = None;
    loop {
        let page = workflows.search(filter, order, after.as_deref(), limit).await.unwrap();
        assert!(page.instances.len() <= limit);
        ids.extend(page.instances.into_iter().map(|(id, _)| id));
        after = page.next;
        if after.is_none() {
            return ids;
        }
    }
}

/// The ids of the matches, the oldest first. All orders and the count must agree.
async fn found(workflows: &Workflows, conditions: Value) -> String {
    let filter = filter(conditions);
    let oldest = paged(workflows, &filter, Order::Oldest, 2).await;
    let mut newest = paged(workflows, &filter, Order::Newest, 1).await;
    newest.reverse();
    assert_eq!(newest, oldest, "{filter:?}");

    newest.sort();
    assert_eq!(paged(workflows, &filter, Order::Id, 3).await, newest, "{filter:?}");
    assert_eq!(
        workflows.count(&filter).await.unwrap().instances,
        oldest.len() as u64,
        "{filter:?}"
    );
    oldest.join(" ")
}

/// The revisions of the rows that the search index has for the instance `id`.
async fn rows_of(workflows: &Workflows, id: &str) -> Vec<u64> {
    let snapshot = workflows.hub().space.snapshot(Level::Linearizable).await.unwrap();
    let rows = Scan::new(&*snapshot, &TERMS, TERMS.range(&())).rows().await.unwrap();
    rows.into_iter().filter(|row| row.key.3 == id).map(|row| row.revision).collect()
}
