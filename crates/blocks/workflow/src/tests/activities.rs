//! Activities over time: under limits, and when workers come and go.

use super::{Setup, end, start};
use crate::{
    Awaited, Limit, Limits, WORKER_CONCURRENCY, Work, WorkStream, Workflows, client::PurgeMode,
};
use futures_util::{FutureExt, StreamExt};
use outrigger_kernel::World;
use outrigger_proto::workflows::{self as pb, history_event::EventType};
use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

fn runs(setup: &Setup) -> usize {
    *setup.log.runs.lock()
}

async fn awaited(workflows: &Workflows, id: &str) -> Vec<Awaited> {
    workflows.waits(id).await.unwrap().into_iter().map(|wait| wait.what).collect()
}

/// Connects a worker that runs turns, and returns it with the first activity that it is given.
pub(super) async fn first_activity(
    workflows: &Workflows,
    id: &str,
) -> (WorkStream, pb::ActivityResponse) {
    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    let response = next_activity(workflows, &mut items, id).await;
    (items, response)
}

/// Runs turns until an activity arrives. Returns a response to it that has no token.
async fn next_activity(
    workflows: &Workflows,
    items: &mut WorkStream,
    id: &str,
) -> pb::ActivityResponse {
    loop {
        let item = items.next().await.unwrap();
        match item.work.unwrap() {
            Work::Turn(request) => {
                let mut known = Default::default();
                workflows.turn_done(super::fake_worker::turn(&mut known, request, String::new()));
            }
            Work::Activity(request) => {
                let instance_id = id.to_owned();
                let task_id = request.task_id;
                return pb::ActivityResponse {
                    instance_id,
                    task_id,
                    result: request.input,
                    ..Default::default()
                };
            }
            Work::Ping(_) => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn queued_activities_are_shown_and_end_with_their_instance() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    let activities = Limit { per_process: Some(1), ..Limit::default() };
    workflows.set_limits(Limits { activities, ..Limits::default() });
    setup.log.duration_ms.store(5_000, Ordering::SeqCst);
    workflows.start(start("a", "parallel", "1")).await.unwrap();
    setup.pass(2).await;

    let add = |is_running| Awaited::Activity {
        name: "add".to_owned(),
        app: None,
        attempt: 1,
        is_running,
    };
    assert_eq!(awaited(&workflows, "a").await, [add(true), add(false), add(false)]);
    assert_eq!(workflows.purge("a", PurgeMode { recurse: true, force: true }).await, Ok(1));
    setup.pass(20).await;
    assert_eq!(runs(&setup), 1);
}

#[tokio::test(start_paused = true)]
async fn an_instance_tells_what_it_waits_for() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    for name in ["timer", "event", "parent"] {
        workflows.start(start(name, name, "1")).await.unwrap();
    }
    assert_eq!(awaited(&workflows, "timer").await, [Awaited::Turn]);

    setup.add_worker(&workflows);
    setup.pass(2).await;
    let timer = workflows.waits("timer").await.unwrap().remove(0);
    assert_eq!(timer.what, Awaited::Timer(timer.since_us + 5_000_000));
    assert_eq!(awaited(&workflows, "event").await, [Awaited::Event { name: None, until_us: None }]);
    workflows.suspend("parent", None).await.unwrap();
    let child = Awaited::Child { name: "deaf".to_owned(), id: "parent:0000".to_owned(), app: None };
    assert_eq!(awaited(&workflows, "parent").await, [Awaited::Resume, child]);
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_hangs_fails_at_its_time_limit() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let activity_timeouts = BTreeMap::from([("add".to_owned(), Duration::from_secs(30))]);
    workflows.set_limits(Limits { activity_timeouts, ..Limits::default() });
    workflows.start(start("a", "sequence", "1")).await.unwrap();
    let (mut items, late) = first_activity(&workflows, "a").await;
    setup.pass(29).await;
    assert!(items.next().now_or_never().is_none());

    setup.pass(2).await;
    let Some(Work::Turn(turn)) = items.next().now_or_never().flatten().unwrap().work else {
        panic!()
    };
    let failed = crate::events::decoded(&turn.new_events[1]).unwrap().event_type;
    let Some(EventType::TaskFailed(failed)) = failed else { panic!("{failed:?}") };
    assert_eq!(failed.failure_details.unwrap().error_type, "ActivityTimeout");
    assert!(!workflows.activity_done(late));
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_has_timed_out_keeps_its_place_until_its_worker_is_free() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let activity_timeouts = BTreeMap::from([("add".to_owned(), Duration::from_secs(30))]);
    let activities = Limit { per_process: Some(1), ..Limit::default() };
    workflows.set_limits(Limits { activity_timeouts, activities, ..Limits::default() });
    workflows.start(start("a", "parallel", "1")).await.unwrap();

    let (mut items, late) = first_activity(&workflows, "a").await;
    tokio::select! {
        () = setup.pass(100) => {}
        _ = next_activity(&workflows, &mut items, "a") => panic!("two run at once"),
    }
    assert_eq!(workflows.stuck().await.unwrap().items[0].why, crate::client::Obstacle::Blocked(1));
    workflows.activity_done(late);
    assert_eq!(next_activity(&workflows, &mut items, "a").await.task_id, 1);
}

/// Connects a worker that runs turns, and hangs in the only activity that it has room for.
fn connect_hanging(setup: &Setup, workflows: &Workflows) {
    let mut items = workflows.connect(&[], [128, 1]);
    let workflows = workflows.clone();
    let working = async move {
        loop {
            next_activity(&workflows, &mut items, "").await;
        }
    };
    drop(setup.world.spawn("hanging worker", Box::pin(working)));
}

async fn count_unfinished(workflows: &Workflows) -> usize {
    let all = workflows.list((crate::client::Order::Id, None), 1_000, None).await.unwrap().0;
    all.iter().filter(|(_, instance)| !instance.has_ended()).count()
}

#[tokio::test(start_paused = true)]
async fn activities_that_queue_at_a_full_process_run_once_at_an_idle_one() {
    let setup = Setup::new();
    let full = setup.without_worker(i64::MAX);
    connect_hanging(&setup, &full);
    let idle = setup.process(i64::MAX);
    setup.pass(10).await;

    // More instances than offer their activities at a time.
    for id in 0..700 {
        let name = if id % 2 == 0 { "sequence" } else { "parallel" };
        idle.start(start(&id.to_string(), name, "1")).await.unwrap();
    }
    setup.pass(10).await;
    assert_eq!(count_unfinished(&idle).await, 1);
    assert!((3 * 699..3 * 700).contains(&runs(&setup)), "{}", runs(&setup));
    assert_eq!(setup.log.applied.lock().len(), runs(&setup));
    assert!(full.hub().ownership.offered.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn activities_for_another_app_leave_a_full_process_too() {
    let setup = Setup::new();
    let [shop, full, idle] = ["shop", "pay", "pay"].map(|app| setup.app(app));
    connect_hanging(&setup, &full);
    drop(setup.scripted(&shop));
    let ran = setup.scripted(&idle);
    setup.pass(10).await;
    for id in 0..20 {
        shop.start(start(&id.to_string(), "order", "activity:pay:charge")).await.unwrap();
    }
    setup.pass(3).await;
    assert_eq!((count_unfinished(&shop).await, ran.lock().len()), (1, 19));
    assert!(full.hub().ownership.offered.lock().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_has_closed_its_stream_can_report_its_result_for_ten_minutes() {
    for (seconds, is_taken) in [(590, true), (610, false)] {
        let setup = Setup::new();
        let workflows = setup.without_worker(i64::MAX);
        workflows.start(start("a", "sequence", "1")).await.unwrap();
        let (items, result) = first_activity(&workflows, "a").await;
        drop(items);
        setup.pass(seconds).await;
        assert_eq!(workflows.activity_done(result), is_taken);
        setup.add_worker(&workflows);
        assert_eq!(end(&workflows, "a").await.1.unwrap(), if is_taken { "3" } else { "4" });
        assert_eq!(runs(&setup), 3 - usize::from(is_taken));
    }
}

#[tokio::test(start_paused = true)]
async fn an_app_that_stops_together_with_its_runtime_finishes_its_activity_while_others_go_on() {
    let setup = Setup::new();
    let stopping = setup.without_worker(i64::MAX);
    stopping.start(start("a", "sequence", "1")).await.unwrap();
    let (items, result) = first_activity(&stopping, "a").await;
    drop(items);

    let next = setup.process(i64::MAX);
    let meanwhile = async {
        for id in ["b", "c", "d", "e"] {
            next.start(start(id, "empty", "1")).await.unwrap();
            end(&next, id).await;
        }
        setup.pass(30).await;
        assert!(stopping.activity_done(result));
    };
    tokio::join!(stopping.drain(Duration::from_secs(60)), meanwhile);
    stopping.close().await;
    assert_eq!(end(&next, "a").await.1.as_deref(), Some("3"));
    assert_eq!(runs(&setup), 2);
}

#[tokio::test(start_paused = true)]
async fn a_result_without_a_token_is_not_taken_for_that_of_a_later_instance() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "sequence", "1")).await.unwrap();
    let (mut items, earlier) = first_activity(&workflows, "a").await;
    workflows.terminate("a", None, false).await.unwrap();
    let again = workflows.start(start("a", "sequence", "7"));
    let (started, later) = tokio::join!(again, next_activity(&workflows, &mut items, "a"));
    started.unwrap();
    assert!(workflows.activity_done(earlier) && workflows.activity_done(later));
    let second = next_activity(&workflows, &mut items, "a").await;
    assert_eq!((second.task_id, second.result.as_deref()), (1, Some("7")));
}

#[tokio::test(start_paused = true)]
async fn an_activity_goes_to_the_worker_that_knows_it() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "event", "1")).await.unwrap();
    workflows.raise("a", "go", Some("7".to_owned())).await.unwrap();
    let (mut items, response) = first_activity(&workflows, "a").await;
    setup.add_worker(&workflows);
    let unknown = crate::events::failure("TaskActivityNotRegistered", "no activity add".to_owned());
    workflows.activity_done(pb::ActivityResponse { failure_details: Some(unknown), ..response });
    tokio::select! {
        ended = end(&workflows, "a") => assert_eq!(ended.1.as_deref(), Some("8")),
        _ = next_activity(&workflows, &mut items, "a") => panic!("the same worker is asked again"),
    }
}

#[tokio::test(start_paused = true)]
async fn large_instances_are_in_flight_a_few_at_a_time_and_delay_no_small_one() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let input = "1".repeat(3 << 20);
    for number in 0..20 {
        workflows.start(start(&format!("large-{number}"), "empty", &input)).await.unwrap();
    }
    workflows.start(start("small", "empty", "1")).await.unwrap();

    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    setup.pass(3).await;
    let mut ids = Vec::new();
    while let Some(Work::Turn(turn)) = items.next().now_or_never().flatten().and_then(|it| it.work)
    {
        ids.push(turn.instance_id);
    }
    assert!(ids.len() == 11 && ids.contains(&"small".to_owned()), "{ids:?}");

    drop(items);
    setup.add_worker(&workflows);
    for number in 0..20 {
        assert_eq!(end(&workflows, &format!("large-{number}")).await.0, "Completed");
    }
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_keeps_crashing_its_worker_is_counted_and_listed_as_stuck() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "sequence", "1")).await.unwrap();
    for _ in 0..3 {
        drop(first_activity(&workflows, "a").await);
        setup.pass(2).await;
    }
    let _running = first_activity(&workflows, "a").await;
    let waits = awaited(&workflows, "a").await;
    assert!(matches!(waits[..], [Awaited::Activity { attempt: 4, .. }]), "{waits:?}");
    let stuck = workflows.stuck().await.unwrap().items;
    assert!(matches!(stuck[0].why, crate::client::Obstacle::Failing { times: 3, .. }), "{stuck:?}");
}

#[tokio::test(start_paused = true)]
async fn a_draining_worker_keeps_its_activity_while_it_is_connected_but_not_for_ever() {
    for closes_after in [20, 1_000] {
        let setup = Setup::new();
        let connection = std::sync::Arc::new(());
        let workflows = setup.without_worker(i64::MAX);
        workflows.start(start("a", "sequence", "1")).await.unwrap();
        let open = std::sync::Arc::downgrade(&connection);
        let mut items = workflows.connect_draining(&[], WORKER_CONCURRENCY, open);
        next_activity(&workflows, &mut items, "a").await;
        drop(items);
        setup.add_worker(&workflows);
        setup.pass(closes_after.min(29)).await;
        assert_eq!(runs(&setup), 0);

        let _open = (closes_after > 30).then_some(connection);
        setup.pass(2).await;
        assert_eq!(runs(&setup), 3);
    }
}

#[tokio::test(start_paused = true)]
async fn activities_keep_their_claims_and_permits_while_the_store_is_unreachable() {
    let setup = Setup::new();
    let processes = [(); 3].map(|()| setup.process(i64::MAX));
    let activities = Limit { global: Some(2), ..Limit::default() };
    let limits = Limits { activities, ..Limits::default() };
    processes.iter().for_each(|process| process.set_limits(limits.clone()));
    setup.log.duration_ms.store(60_000, Ordering::SeqCst);
    setup.pass(10).await;
    for id in ["a", "b", "c", "d", "e", "f"] {
        processes[0].start(start(id, "sequence", "1")).await.unwrap();
    }

    setup.pass(5).await;
    setup.is_unreachable.store(true, Ordering::SeqCst);
    setup.pass(15).await;
    setup.is_unreachable.store(false, Ordering::SeqCst);
    setup.pass(30).await;

    let mut running = 0;
    for id in ["a", "b", "c", "d", "e", "f"] {
        let waits = awaited(&processes[0], id).await;
        running += usize::from(matches!(waits[..], [Awaited::Activity { is_running: true, .. }]));
    }
    assert_eq!(running, 2);

    setup.log.duration_ms.store(0, Ordering::SeqCst);
    setup.pass(120).await;
    assert_eq!(runs(&setup), 18);
}

#[tokio::test(start_paused = true)]
async fn activities_that_nobody_waits_for_run_once_each() {
    for script in ["fire:shop", "fire:shop again:", "fire:pay", "fire:pay again:"] {
        let setup = Setup::new();
        let shop = setup.app("shop");
        let activities = Limit { per_process: Some(2), ..Limit::default() };
        shop.set_limits(Limits { activities, ..Limits::default() });
        let own = setup.scripted(&shop);
        shop.start(start("a", "order", script)).await.unwrap();
        assert_eq!(end(&shop, "a").await.0, "Completed");

        shop.purge("a", PurgeMode { recurse: true, force: false }).await.unwrap();
        let other = setup.scripted(&setup.app("pay"));
        setup.pass(60).await;
        let mut numbers = Vec::from_iter(
            [own, other].iter().flat_map(|ran| ran.lock().clone()).map(|it| it.task_id),
        );
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..30), "{script}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_keeps_crashing_its_worker_fails() {
    use futures_util::StreamExt;

    let setup = Setup::new();
    let [shop, pay] = ["shop", "pay"].map(|id| setup.app(id));
    setup.scripted(&shop);
    shop.start(start("a", "order", "activity:pay:charge")).await.unwrap();

    let mut crashes = 0;
    let crashing = async {
        while crashes <= 10 {
            pay.connect(&[], crate::WORKER_CONCURRENCY).next().await;
            crashes += 1;
        }
    };

    tokio::select! {
        biased;
        () = crashing => panic!("it is started without end"),
        (_, output) = end(&shop, "a") => assert_eq!(output.unwrap(), "WorkerLost"),
    }
    assert_eq!(crashes, 10);
}

#[tokio::test(start_paused = true)]
async fn an_activity_that_outlives_its_run_is_repeated_only_if_it_loses_its_worker() {
    use pb::workflow_action::WorkflowActionType as Action;

    for is_lost in [false, true] {
        let setup = Setup::new();
        let shop = setup.app("shop");
        let mut items = shop.connect(&[], WORKER_CONCURRENCY);
        let workflow_status = pb::OrchestrationStatus::Completed.into();
        let mail = Action::ScheduleTask(pb::ScheduleTaskAction {
            name: "mail".to_owned(),
            ..Default::default()
        });
        let complete = Action::CompleteWorkflow(pb::CompleteWorkflowAction {
            workflow_status,
            ..Default::default()
        });
        let mut actions = (0..).zip([mail.clone(), mail, complete]).map(|(id, action)| {
            pb::WorkflowAction { id, router: None, workflow_action_type: Some(action) }
        });
        let mut turn = |count| {
            shop.turn_done(pb::WorkflowResponse {
                instance_id: "a".to_owned(),
                actions: actions.by_ref().take(count).collect(),
                ..Default::default()
            })
        };

        let (started, _) =
            tokio::join!(shop.start(start("a", "order", "")), items.next().map(|_| turn(2)));
        started.unwrap();

        let first = next_activity(&shop, &mut items, "a").await;
        let second = next_activity(&shop, &mut items, "a").await;
        shop.activity_done(first);
        items.next().await;
        turn(1);
        assert_eq!(end(&shop, "a").await.0, "Completed");

        setup.pass(60).await;
        assert!(items.next().now_or_never().is_none());
        if !is_lost {
            shop.activity_done(second);
        }
        drop(items);
        let ran = setup.scripted(&shop);
        setup.pass(120).await;
        shop.close().await;
        let after_restart = setup.scripted(&setup.app("shop"));
        setup.pass(120).await;
        assert_eq!([ran, after_restart].map(|it| it.lock().len()), [usize::from(is_lost), 0]);
    }
}
