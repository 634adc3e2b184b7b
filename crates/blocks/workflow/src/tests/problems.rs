//! The problems, the gauge and the backlog that the store shows.

use super::{Setup, end, scripted::decoded, start};
use crate::{
    Work, Workflows,
    api::problems::{backlog, gauges, hanging_turns, problems},
    names::EngineName,
};
use futures_util::StreamExt;
use outrigger_kernel::{StorageName, World};
use outrigger_proto::workflows::{
    self as pb, create_timer_action::Origin, history_event::EventType,
    workflow_action::WorkflowActionType as Action,
};
use outrigger_server::problems::{Apps, Severity};
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

#[tokio::test(start_paused = true)]
async fn another_app_sees_a_missing_worker_and_an_activity_that_hangs() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let other = Workflows::new(workflows.hub().space.clone(), &StorageName::from_text("other"));
    let running = ["shop".to_owned()].into();
    let found = async || problems(&other, &Apps::default(), &running).await.unwrap();
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let schedule = async {
        let task = pb::ScheduleTaskAction { name: "add".to_owned(), ..Default::default() };
        let workflow_action_type = Some(Action::ScheduleTask(task));
        workflows.turn_done(pb::WorkflowResponse {
            instance_id: "a".to_owned(),
            actions: vec![pb::WorkflowAction { workflow_action_type, ..Default::default() }],
            completion_token: items.next().await.unwrap().completion_token,
            ..Default::default()
        })
    };
    tokio::join!(workflows.start(start("a", "sequence", "1")), schedule).0.unwrap();

    let _activity = items.next().await.unwrap();
    setup.pass(100).await;
    assert_eq!(
        (found().await, backlog(&other, &EngineName::from_text("shop")).await),
        (Vec::new(), Ok(1))
    );
    assert_eq!(
        gauges(&other, &Apps::default(), [].into()).await.unwrap()[0].value.to_string(),
        "1"
    );

    setup.pass(300).await;
    let hangs = found().await.remove(0);
    assert_eq!(hangs.what, "the workflow a (sequence) has an activity, add, that does not end");
    assert_eq!(hangs.next, "outrigger workflow history a -a shop");

    workflows.suspend("a", None).await.unwrap();
    setup.pass(1).await;
    assert_eq!(backlog(&other, &EngineName::from_text("shop")).await, Ok(1));
    workflows.resume("a", None).await.unwrap();

    drop(items);
    setup.pass(100).await;
    let stuck = found().await.remove(0);
    assert_eq!((&*stuck.kind, stuck.severity), ("workflow-stuck", Severity::Error));
    workflows.suspend("a", None).await.unwrap();
    setup.pass(1).await;
    assert_eq!(
        (found().await, backlog(&other, &EngineName::from_text("shop")).await),
        (Vec::new(), Ok(0))
    );

    workflows.resume("a", None).await.unwrap();
    setup.add_worker(&workflows);
    end(&workflows, "a").await;
    workflows.start(start("b", "event", "1")).await.unwrap();
    setup.pass(100).await;
    assert_eq!(
        (found().await, backlog(&other, &EngineName::from_text("shop")).await),
        (Vec::new(), Ok(0))
    );
}

#[tokio::test(start_paused = true)]
async fn a_request_to_another_app_is_a_problem_only_while_its_workflow_waits() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    let pay = setup.app("pay");
    setup.scripted(&shop);

    let running = ["shop", "pay"].map(str::to_owned).into();
    let after = async |seconds| {
        setup.pass(seconds).await;
        let found = problems(&shop, &Apps::default(), &running).await.unwrap();
        found.into_iter().map(|one| format!("{}: {}", one.app, one.what)).collect::<Vec<_>>()
    };
    shop.start(start("a", "order", "activity:pay:charge")).await.unwrap();
    assert_eq!(after(10).await, ["pay: the workflow a of shop is stuck"]);
    assert_eq!(
        [
            backlog(&shop, &EngineName::from_text("shop")).await,
            backlog(&shop, &EngineName::from_text("pay")).await
        ],
        [Ok(0), Ok(1)]
    );
    shop.terminate("a", None, true).await.unwrap();
    assert_eq!(after(1).await, [""; 0]);

    shop.start(start("b", "order", "activity:pay:charge")).await.unwrap();
    let mut items = pay.connect(&[], crate::WORKER_CONCURRENCY);
    let _activity = items.next().await.unwrap();
    assert_eq!(after(290).await, [""; 0]);
    assert_eq!(
        after(20).await,
        ["pay: the workflow b of shop has an activity, charge, that does not end"]
    );
}

#[tokio::test(start_paused = true)]
async fn a_scheduled_start_without_a_worker_is_a_problem_from_its_time() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut later = start("a", "sequence", "1");
    later.at = Some(crate::time::timestamp(workflows.hub().now_us() + 100_000_000));
    workflows.start(later).await.unwrap();
    for (seconds, kinds) in [(90, ""), (20, "workflow-stuck")] {
        setup.pass(seconds).await;
        let found = problems(&workflows, &Apps::default(), &[].into()).await.unwrap();
        assert_eq!(found.into_iter().map(|one| one.kind).collect::<String>(), kinds);
    }
}

#[tokio::test(start_paused = true)]
async fn code_that_does_not_end_its_turn_is_a_problem() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let (started, _turn) = tokio::join!(workflows.start(start("a", "sequence", "1")), items.next());
    started.unwrap();
    setup.pass(280).await;
    assert_eq!(hanging_turns(&workflows), []);
    setup.pass(30).await;
    assert_eq!(hanging_turns(&workflows)[0].next, "outrigger workflow history a -a shop");
    workflows.terminate("a", None, true).await.unwrap();
    setup.pass(1).await;
    assert_eq!(hanging_turns(&workflows), []);
}

const BRANCHES: i32 = 12;

/// The actions of a fan-out with retries for one new event. The steps of a branch have the ids `branch`, `branch + BRANCHES` and so on.
/// Each branch has its own pause, so each failure has its own turn.
fn fan_out(event: pb::HistoryEvent) -> Vec<(i32, Action)> {
    let pay = |id: i32| {
        let input = Some((id % BRANCHES).to_string());
        (
            id,
            Action::ScheduleTask(pb::ScheduleTaskAction {
                name: "pay".to_owned(),
                input,
                ..Default::default()
            }),
        )
    };
    match event.event_type.unwrap() {
        EventType::ExecutionStarted(_) => (0..BRANCHES).map(pay).collect(),
        EventType::TimerFired(timer) => vec![pay(timer.timer_id + BRANCHES)],
        EventType::TaskFailed(failed) => {
            let id = failed.task_scheduled_id + BRANCHES;
            let mut fire_at = event.timestamp.unwrap();
            fire_at.seconds += 20 + i64::from(id % BRANCHES);
            let origin = Some(Origin::ActivityRetry(Default::default()));
            vec![(
                id,
                Action::CreateTimer(pb::CreateTimerAction {
                    fire_at: Some(fire_at),
                    origin,
                    ..Default::default()
                }),
            )]
        }
        _ => Vec::new(),
    }
}

/// An app whose workflow answers each new event by `script`, and whose activities fail while `fails` is set.
fn with_failures(
    setup: &Setup,
    script: fn(pb::HistoryEvent) -> Vec<(i32, Action)>,
    fails: Arc<AtomicBool>,
) -> Workflows {
    let workflows = setup.without_worker(i64::MAX);
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let worker = workflows.clone();
    let working = async move {
        while let Some(item) = items.next().await {
            let completion_token = item.completion_token;
            match item.work {
                Some(Work::Turn(turn)) => {
                    let action = |(id, action)| pb::WorkflowAction {
                        id,
                        router: None,
                        workflow_action_type: Some(action),
                    };
                    let actions =
                        decoded(turn.new_events).into_iter().flat_map(script).map(action).collect();
                    let instance_id = turn.instance_id;
                    worker.turn_done(pb::WorkflowResponse {
                        instance_id,
                        actions,
                        completion_token,
                        ..Default::default()
                    })
                }
                Some(Work::Activity(request)) => worker.activity_done(pb::ActivityResponse {
                    instance_id: "a".to_owned(),
                    task_id: request.task_id,
                    result: None,
                    failure_details: fails.load(Relaxed).then(pb::TaskFailureDetails::default),
                    completion_token,
                }),
                _ => true,
            };
        }
    };
    drop(setup.world.spawn("worker", Box::pin(working)));
    workflows
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_fails_in_each_run_is_a_problem_until_it_succeeds() {
    let monitor = |event: pb::HistoryEvent| match event.event_type.unwrap() {
        EventType::ExecutionStarted(_) => {
            let task = pb::ScheduleTaskAction { name: "sync".to_owned(), ..Default::default() };
            vec![(0, Action::ScheduleTask(task))]
        }
        EventType::TaskFailed(_) | EventType::TaskCompleted(_) => {
            let mut fire_at = event.timestamp;
            fire_at.as_mut().unwrap().seconds += 10;
            vec![(1, Action::CreateTimer(pb::CreateTimerAction { fire_at, ..Default::default() }))]
        }
        EventType::TimerFired(_) => {
            let workflow_status = pb::OrchestrationStatus::ContinuedAsNew.into();
            let again = pb::CompleteWorkflowAction { workflow_status, ..Default::default() };
            vec![(2, Action::CompleteWorkflow(again))]
        }
        _ => Vec::new(),
    };

    let setup = Setup::new();
    let fails = Arc::new(AtomicBool::new(true));
    let workflows = with_failures(&setup, monitor, Arc::clone(&fails));
    let after = async |seconds| {
        setup.pass(seconds).await;
        let found = problems(&workflows, &Apps::default(), &["shop".to_owned()].into()).await;
        found.unwrap().into_iter().map(|one| one.what).collect::<Vec<_>>()
    };
    workflows.start(start("a", "monitor", "1")).await.unwrap();
    assert_eq!(after(15).await, [""; 0]);

    let listed = "the workflow a (monitor) has an activity, sync, that has failed 4 times in a row";
    assert_eq!(after(30).await, [listed]);
    fails.store(false, Relaxed);
    for _ in 0..2 {
        assert_eq!(after(10).await, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_fan_out_whose_branches_all_fail_stays_a_problem() {
    let setup = Setup::new();
    let workflows = with_failures(&setup, fan_out, Arc::new(AtomicBool::new(true)));
    workflows.start(start("a", "fan-out", "1")).await.unwrap();
    setup.pass(70).await;
    for _ in 0..10 {
        setup.pass(3).await;
        let found =
            problems(&workflows, &Apps::default(), &["shop".to_owned()].into()).await.unwrap();
        assert_eq!(found.iter().map(|one| &*one.kind).collect::<Vec<_>>(), ["activity-failing"]);
    }
}
