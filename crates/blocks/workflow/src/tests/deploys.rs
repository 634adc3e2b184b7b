//! A deploy of code that does not get through the stored history, and its rollback.

use super::{Setup, end, fake_worker, start};
use crate::{Obstacle, Until, WORKER_CONCURRENCY, Work, Workflows, events::failure};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus as Status, workflow_action::WorkflowActionType as Action,
};
use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// What a version of the code does with every turn of the workflow `approval`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Code {
    Good,
    /// Good, but it takes a minute for each turn.
    Slow,
    /// It agrees with the history, and fails where the good code completes.
    Declines,
    Ends(Status),
    /// It returns at once, and the SDK drops the completion, as Python's does.
    Idles,
    /// It returns at once, and the SDK does not respond, as Java's does.
    IsSilent,
}

/// A worker, which stops when this is dropped.
struct Deployment {
    turns: Arc<AtomicUsize>,
    _stop: DropGuard,
}

fn ending(status: Status) -> pb::WorkflowAction {
    let has_failed = status == Status::Failed;
    let ending = pb::CompleteWorkflowAction {
        workflow_status: status.into(),
        failure_details: has_failed.then(|| failure("KeyError", "currency".to_owned())),
        ..Default::default()
    };
    let workflow_action_type = Some(Action::CompleteWorkflow(ending));
    pb::WorkflowAction { workflow_action_type, ..Default::default() }
}

fn deploy(setup: &Setup, process: &Workflows, code: Code) -> Deployment {
    let capabilities = [pb::WorkerCapability::StatefulHistory as i32];
    let mut items = process.connect(&capabilities, WORKER_CONCURRENCY);
    let workflows = process.clone();
    let world = Arc::clone(&setup.world);
    let log = Arc::clone(&setup.log);
    let turns = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&turns);
    let working = async move {
        let mut cache = HashMap::new();
        while let Some(item) = items.next().await {
            let completion_token = item.completion_token;
            match item.work.unwrap() {
                Work::Turn(request) => {
                    let is_parent = request.instance_id == PARENT;
                    let mut response = fake_worker::turn(&mut cache, request, completion_token);
                    counted.fetch_add(1, Ordering::SeqCst);

                    let completes = crate::turn::refusal::endings(&response).count() > 0;
                    match code {
                        _ if is_parent => {}
                        Code::Declines if completes => {
                            response.actions = vec![ending(Status::Failed)]
                        }
                        Code::Good | Code::Declines => {}
                        Code::Slow => world.sleep(Duration::from_secs(60)).await,
                        Code::Ends(status) => response.actions = vec![ending(status)],
                        Code::Idles => response.actions.clear(),
                        Code::IsSilent => continue,
                    }
                    workflows.turn_done(response);
                }
                Work::Activity(request) => {
                    *log.runs.lock() += 1;
                    workflows.activity_done(pb::ActivityResponse {
                        instance_id: request.workflow_instance.unwrap().instance_id,
                        task_id: request.task_id,
                        result: Some("charged".to_owned()),
                        failure_details: None,
                        completion_token,
                    });
                }
                Work::Ping(_) => {}
            }
        }
    };

    let stop = CancellationToken::new();
    let working = stop.clone().run_until_cancelled_owned(working);
    drop(setup.world.spawn("worker", Box::pin(async { working.await.unwrap_or(()) })));
    Deployment { turns, _stop: stop.drop_guard() }
}

const PARENT: &str = "parent";
const CHILD: &str = "parent:0000";

/// A process without a worker, whose instance [`CHILD`] has run its activity and waits for the event `go`.
async fn waiting(setup: &Setup) -> Workflows {
    let process = setup.without_worker(i64::MAX);
    let first = deploy(setup, &process, Code::Good);
    process.start(start(PARENT, "order", "1")).await.unwrap();
    setup.pass(10).await;
    drop(first);
    setup.pass(10).await;
    process
}

async fn status(process: &Workflows, id: &str) -> Status {
    process.get(id, Until::Now, false).await.unwrap().unwrap().instance.status()
}

async fn approve(setup: &Setup, process: &Workflows) {
    process.raise(CHILD, "go", Some("yes".to_owned())).await.unwrap();
    setup.pass(45).await;
}

#[tokio::test(start_paused = true)]
async fn a_child_stalls_with_its_event_and_its_parent_waits() {
    for (code, reason) in [
        (Code::Ends(Status::Failed), "fails with KeyError: currency"),
        (Code::Ends(Status::Completed), "returns"),
        (Code::Ends(Status::ContinuedAsNew), "continues as new"),
        (Code::Idles, "does not reach the activity add"),
        (Code::IsSilent, "No response"),
    ] {
        let setup = Setup::new();
        let process = waiting(&setup).await;
        let bad = deploy(&setup, &process, code);
        approve(&setup, &process).await;
        assert_eq!(status(&process, CHILD).await, Status::Stalled, "{code:?}");
        assert_eq!(status(&process, PARENT).await, Status::Running, "{code:?}");

        let stuck = process.stuck().await.unwrap().items;
        assert!(
            matches!(&stuck[0].why, Obstacle::Stalled(why) if why.contains(reason)),
            "{stuck:?}"
        );
        assert!(bad.turns.load(Ordering::SeqCst) <= 2, "{code:?}");
        drop(bad);
        let _rollback = deploy(&setup, &process, Code::Good);
        assert_eq!(end(&process, PARENT).await.1.as_deref(), Some("yes"), "{code:?}");
        assert_eq!(*setup.log.runs.lock(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn resuming_under_bad_code_destroys_nothing() {
    let setup = Setup::new();
    let process = waiting(&setup).await;
    let _bad = deploy(&setup, &process, Code::Ends(Status::Failed));
    process.suspend(CHILD, None).await.unwrap();
    process.resume(CHILD, None).await.unwrap();
    setup.pass(10).await;
    assert_eq!(status(&process, CHILD).await, Status::Stalled);
}

#[tokio::test(start_paused = true)]
async fn beside_bad_code_the_good_code_gets_the_turn() {
    let setup = Setup::new();
    let process = waiting(&setup).await;
    let _bad = deploy(&setup, &process, Code::Ends(Status::Failed));
    let _good = deploy(&setup, &setup.without_worker(i64::MAX), Code::Good);
    approve(&setup, &process).await;
    assert_eq!(end(&process, PARENT).await.1.as_deref(), Some("yes"));
}

#[tokio::test(start_paused = true)]
async fn a_loop_survives_a_deploy_between_two_of_its_runs() {
    let setup = Setup::new();
    let process = setup.without_worker(i64::MAX);
    let mut items = process.connect(&[], WORKER_CONCURRENCY);
    let continue_as_new = async {
        let mut action = ending(Status::ContinuedAsNew);
        if let Some(Action::CompleteWorkflow(ending)) = &mut action.workflow_action_type {
            ending.result = Some("1".to_owned());
        }
        process.turn_done(pb::WorkflowResponse {
            instance_id: "loop".to_owned(),
            actions: vec![action],
            completion_token: items.next().await.unwrap().completion_token,
            ..Default::default()
        })
    };
    tokio::join!(process.start(start("loop", "again", "0")), continue_as_new).0.unwrap();
    drop(items);

    let bad = deploy(&setup, &process, Code::Ends(Status::Failed));
    setup.pass(10).await;
    assert_eq!(status(&process, "loop").await, Status::Stalled);

    drop(bad);
    setup.add_worker(&process);
    assert_eq!(end(&process, "loop").await.1.as_deref(), Some("4"));
}

#[tokio::test(start_paused = true)]
async fn new_code_that_agrees_with_the_history_decides_the_end() {
    for (code, expected) in [(Code::Declines, "failed"), (Code::Good, "yes"), (Code::Slow, "yes")] {
        let setup = Setup::new();
        let process = waiting(&setup).await;
        let _new = deploy(&setup, &process, code);
        // Nothing waits for this event, so the turn has no action.
        process.raise(CHILD, "other", None).await.unwrap();
        setup.pass(200).await;
        assert_eq!(status(&process, CHILD).await, Status::Running, "{code:?}");
        approve(&setup, &process).await;
        assert_eq!(end(&process, PARENT).await.1.as_deref(), Some(expected));
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_deploy_no_turn_is_repeated() {
    let setup = Setup::new();
    let process = setup.without_worker(i64::MAX);
    let only = deploy(&setup, &process, Code::Good);
    process.start(start(PARENT, "order", "1")).await.unwrap();
    setup.pass(600).await;
    approve(&setup, &process).await;
    assert_eq!(status(&process, PARENT).await, Status::Completed);
    // The parent starts and ends. The child starts, gets its activity's result, and gets its event.
    assert_eq!(only.turns.load(Ordering::SeqCst), 2 + 3);
}
