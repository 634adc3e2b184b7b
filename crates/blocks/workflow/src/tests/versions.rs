//! Two versions of an app, each with a runtime of its own.

use super::{Setup, end, fake_worker, start};
use crate::{WORKER_CONCURRENCY, Work, Workflows, events::failure, names::EngineName};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus, workflow_action::WorkflowActionType as Action,
};

/// What the old version does not know.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Lacks {
    Version,
    Workflow,
    Activity,
}

/// A process with a worker of the old version. It knows no activity, and fails those that it is given.
fn old(setup: &Setup, lacks: Lacks) -> Workflows {
    let process = setup.without_worker(i64::MAX);
    let workflows = process.clone();
    let mut items = process.connect(&[], WORKER_CONCURRENCY);
    let unknown = |name| Some(failure("NotRegistered", format!("there is no {name}")));
    let working = async move {
        while let Some(item) = items.next().await {
            match item.work.unwrap() {
                Work::Turn(request) => {
                    let mut response =
                        fake_worker::turn(&mut Default::default(), request, item.completion_token);
                    let refusal = match lacks {
                        Lacks::Version => {
                            Some(Action::WorkflowVersionNotAvailable(Default::default()))
                        }
                        Lacks::Workflow => {
                            Some(Action::CompleteWorkflow(pb::CompleteWorkflowAction {
                                workflow_status: OrchestrationStatus::Failed.into(),
                                failure_details: unknown("sequence"),
                                ..Default::default()
                            }))
                        }
                        Lacks::Activity => None,
                    };

                    if refusal.is_some() {
                        let workflow_action_type = refusal;
                        response.actions =
                            vec![pb::WorkflowAction { workflow_action_type, ..Default::default() }];
                    }
                    workflows.turn_done(response)
                }
                Work::Activity(request) => workflows.activity_done(pb::ActivityResponse {
                    instance_id: request.workflow_instance.unwrap().instance_id,
                    task_id: request.task_id,
                    failure_details: unknown("add"),
                    completion_token: item.completion_token,
                    ..Default::default()
                }),
                Work::Ping(_) => true,
            };
        }
    };
    drop(setup.world.spawn("old worker", Box::pin(working)));
    process
}

const IDS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

async fn start_all(workflows: &Workflows) {
    for id in IDS {
        workflows.start(start(id, "sequence", "1")).await.unwrap();
    }
}

async fn statuses(workflows: &Workflows) -> Vec<OrchestrationStatus> {
    let all = workflows.list((crate::client::Order::Id, None), 10, None).await.unwrap().0;
    all.into_iter().map(|(_, instance)| instance.status()).collect()
}

#[tokio::test(start_paused = true)]
async fn work_goes_to_the_process_that_has_its_code_and_runs_once() {
    for lacks in [Lacks::Version, Lacks::Workflow, Lacks::Activity] {
        let setup = Setup::new();
        let processes = [old(&setup, lacks), old(&setup, lacks), setup.process(i64::MAX)];
        setup.add_worker(&setup.without_worker(i64::MAX));
        setup.pass(10).await;
        start_all(&processes[0]).await;
        setup.pass(3).await;
        assert_eq!(statuses(&processes[0]).await, [OrchestrationStatus::Completed; 8], "{lacks:?}");
        assert_eq!(*setup.log.runs.lock(), 3 * IDS.len(), "{lacks:?}");
        for id in IDS {
            let history = format!("{:?}", processes[0].history(id).await.unwrap());
            assert!(!history.contains("ExecutionStalled"), "{history}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_version_on_standby_runs_what_no_other_has_the_code_for() {
    for lacks in [Lacks::Version, Lacks::Workflow, Lacks::Activity] {
        let setup = Setup::new();
        let standby = tokio::sync::watch::Sender::new(true);
        let regular = old(&setup, lacks);
        let held_back = setup.without_worker(i64::MAX);
        setup.pass(1).await;
        held_back.hub().ownership.slots.follow_standby(standby.subscribe());
        setup.add_worker(&held_back);
        setup.pass(1).await;
        start_all(&regular).await;
        setup.pass(3).await;
        assert_eq!(statuses(&regular).await, [OrchestrationStatus::Completed; 8], "{lacks:?}");
        assert_eq!(regular.hub().ownership.members(&regular.hub().engine).await.unwrap().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn stalled_instances_go_on_when_another_process_gets_their_version() {
    let setup = Setup::new();
    let processes = [old(&setup, Lacks::Version), old(&setup, Lacks::Workflow)];
    setup.pass(10).await;
    start_all(&processes[0]).await;
    setup.pass(60).await;
    assert_eq!(statuses(&processes[0]).await, [OrchestrationStatus::Stalled; 8]);
    let new = setup.process(i64::MAX);
    for id in IDS {
        assert_eq!(end(&new, id).await.1.as_deref(), Some("4"));
    }
}

#[tokio::test(start_paused = true)]
async fn what_no_process_knows_fails_also_if_one_leaves_without_having_tried() {
    for lacks in [Lacks::Workflow, Lacks::Activity] {
        let setup = Setup::new();
        let processes = [old(&setup, lacks), old(&setup, lacks)];
        let leaving = setup.without_worker(i64::MAX);
        let silent = leaving.connect(&[], WORKER_CONCURRENCY);
        setup.pass(10).await;
        start_all(&processes[0]).await;
        drop(silent);
        setup.pass(40).await;
        for id in IDS {
            let found =
                crate::read::record(&processes[0].hub().space, &EngineName::from_text("shop"), id)
                    .await;
            let instance = found.unwrap().unwrap();
            assert_eq!((instance.offers.len(), instance.activities.len()), (0, 0), "{instance:?}");
            let has_failed = instance.status() == OrchestrationStatus::Failed;
            assert_eq!(has_failed, lacks == Lacks::Workflow);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_activity_of_another_app_goes_to_the_process_that_knows_it() {
    let setup = Setup::new();
    let _old = [Lacks::Activity; 2].map(|it| old(&setup, it));
    let caller = setup.app("blog");
    setup.scripted(&caller);
    setup.pass(10).await;
    caller.start(start("early", "order", "activity:shop:add")).await.unwrap();
    assert_eq!(end(&caller, "early").await.1.unwrap(), "NotRegistered");

    let ran = setup.scripted(&setup.app("shop"));
    setup.pass(10).await;
    for id in IDS {
        caller.start(start(id, "order", "activity:shop:add")).await.unwrap();
        assert_eq!(end(&caller, id).await.1.unwrap(), "add");
    }
    assert_eq!(ran.lock().len(), IDS.len());
}

#[tokio::test(start_paused = true)]
async fn work_that_has_begun_waits_while_its_code_is_unreachable() {
    for lacks in [Lacks::Workflow, Lacks::Activity] {
        let setup = Setup::new();
        let canary = setup.without_worker(i64::MAX);
        canary.start(start("a", "sequence", "1")).await.unwrap();
        let (items, result) = super::activities::first_activity(&canary, "a").await;
        drop(items);
        assert!(lacks == Lacks::Activity || canary.activity_done(result));
        let other = old(&setup, lacks);
        setup.pass(65).await;
        let stuck = other.stuck().await.unwrap().items;
        assert!(matches!(stuck[0].why, crate::client::Obstacle::Stalled(_)), "{stuck:?}");
        setup.add_worker(&canary);
        assert!(end(&other, "a").await.1.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn an_activity_of_another_app_that_has_begun_waits_while_its_code_is_unreachable() {
    let setup = Setup::new();
    let canary = setup.app("shop");
    let caller = setup.app("blog");
    setup.scripted(&caller);
    let mut items = canary.connect(&[], WORKER_CONCURRENCY);
    caller.start(start("a", "order", "activity:shop:add")).await.unwrap();
    assert!(matches!(items.next().await.unwrap().work, Some(Work::Activity(_))));
    drop(items);
    let _other = old(&setup, Lacks::Activity);
    setup.pass(65).await;
    setup.scripted(&canary);
    assert_eq!(end(&caller, "a").await.1.unwrap(), "add");
}
