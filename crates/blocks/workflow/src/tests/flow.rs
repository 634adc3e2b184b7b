//! Limits, fairness and priorities by a key.

use super::{Setup, end, start};
use crate::{
    Instance, Limit, Limits, Rerun, Retry, Start, Until, Work, WorkflowBlock, Workflows,
    api::problems::{backlog, gauges, problems},
    client::PurgeMode,
    flow::tables::{GATES, PLACES, QUEUED},
    names::EngineName,
    read::record,
    restored::rule,
    tables::{Keys, MARKS, put, slot_of},
    timestamp,
};
use futures_util::{StreamExt, future::join_all};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::{Direction, KeyRange, Level};
use outrigger_resources::{Body, parse};
use outrigger_server::{
    problems::Apps,
    recovery::{Recovery, Ruling},
};
use std::{path::Path, sync::atomic::Ordering, time::Duration};

pub(super) const BY_TENANT: &str = "{key: '${input.tenant}', priority: '${input.rank}'}";
pub(super) const ONE_AT_A_TIME: &str =
    "{key: '${input.tenant}', priority: '${input.rank}', concurrency: 1}";

/// Gives each of these workflows a document with this `flow`.
pub(super) fn configure(workflows: &Workflows, flows: &[(&str, &str)]) {
    let options = flows.iter().map(|(name, flow)| {
        let text = format!(
            "apiVersion: outrigger.dev/v1\nkind: Workflow\nmetadata: {{name: {name}}}\nspec: {{flow: {flow}}}"
        );
        let (mut resources, issues) = parse(Path::new("flow.yaml"), text.as_bytes());
        assert_eq!(issues, []);
        let Body::Workflow(document) = resources.remove(0).body else { panic!("not a workflow") };
        ((*name).to_owned(), document.options())
    });
    workflows.set_options(options);
}

fn process(setup: &Setup, flows: &[(&str, &str)]) -> Workflows {
    let workflows = setup.without_worker(i64::MAX);
    configure(&workflows, flows);
    setup.add_worker(&workflows);
    workflows
}

/// A start whose tenant is the first letter of its id.
pub(super) fn of_tenant(id: &str, name: &str) -> Start {
    start(id, name, &format!(r#"{{"tenant": "{}"}}"#, &id[..1]))
}

/// Starts instances, one after the other, that wait for the event `go`.
async fn start_all(workflows: &Workflows, ids: &[&str]) {
    for id in ids {
        workflows.start(of_tenant(id, "event")).await.unwrap();
    }
}

async fn instance(workflows: &Workflows, id: &str) -> Instance {
    workflows.get(id, Until::Now, false).await.unwrap().unwrap().instance
}

/// Lets a second pass. Returns the instances that have begun and not ended.
async fn running(setup: &Setup, workflows: &Workflows) -> Vec<String> {
    setup.pass(1).await;
    let (all, _) = workflows.list((crate::client::Order::Id, None), 1_000, None).await.unwrap();
    let running = all.into_iter().filter(|(_, it)| it.started_us > 0 && !it.has_ended());
    running.map(|(id, _)| id).collect()
}

async fn finish(workflows: &Workflows, id: &str) {
    workflows.raise(id, "go", Some("1".to_owned())).await.unwrap();
}

async fn rows(workflows: &Workflows, range: KeyRange) -> usize {
    let snapshot = workflows.hub().space.snapshot(Level::Linearizable).await.unwrap();
    snapshot.scan(&range, 1_000, Direction::Forward).await.unwrap().entries.len()
}

async fn assert_no_rows(setup: &Setup, workflows: &Workflows) {
    setup.pass(1).await;
    for range in [QUEUED.range(&()), PLACES.range(&()), GATES.range(&())] {
        assert_eq!(rows(workflows, range).await, 0);
    }
}

/// Each queue as `KEY RUNNING WAITING CAUSE`.
async fn queues(workflows: &Workflows) -> Vec<String> {
    let found = workflows.queues(None, None, 100).await.unwrap().queues.into_iter();
    let line = |it: crate::api::queues::WorkflowQueue| {
        format!("{} {} {} {}", it.key, it.running, it.waiting, it.waits_for.unwrap_or_default())
    };
    found.map(line).collect()
}

#[tokio::test(start_paused = true)]
async fn a_key_is_a_queue_in_order_of_arrival_across_processes() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    let _second = process(&setup, &[("event", ONE_AT_A_TIME)]);
    setup.pass(10).await;
    start_all(&workflows, &["a9", "a8", "a7", "a6", "a5", "a4", "b1"]).await;
    assert_eq!(running(&setup, &workflows).await, ["a9", "b1"]);
    assert_eq!(queues(&workflows).await, ["a 1 5 concurrency", "b 1 0 "]);
    assert_eq!(rows(&workflows, MARKS.range(&())).await, 0, "a queued instance needs no owner");
    let mut waits = Vec::new();
    workflows.explain_queueing(&instance(&workflows, "a8").await, &mut waits).await.unwrap();
    assert_eq!((&*waits[0].kind, waits[0].id.as_deref()), ("concurrency", Some("a9")));

    // While they wait: one gets its event, one is suspended, one is terminated and one is purged.
    finish(&workflows, "a8").await;
    workflows.suspend("a7", None).await.unwrap();
    workflows.terminate("a6", None, true).await.unwrap();
    workflows.purge("a5", PurgeMode { recurse: true, force: true }).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, ["a9", "b1"]);
    finish(&workflows, "a9").await;
    assert_eq!(running(&setup, &workflows).await, ["a4", "b1"]);
    assert_eq!(end(&workflows, "a8").await.0, "Completed");

    // A reused id queues anew, behind the resumed instance. A higher priority passes both.
    start_all(&workflows, &["a9"]).await;
    workflows.resume("a7", None).await.unwrap();
    workflows.start(start("a0", "event", r#"{"tenant": "a", "rank": 3}"#)).await.unwrap();
    for (ending, next) in [("a4", "a0"), ("a0", "a7"), ("a7", "a9")] {
        workflows.terminate(ending, None, true).await.unwrap();
        assert_eq!(running(&setup, &workflows).await, [next, "b1"]);
    }
    finish(&workflows, "a9").await;
    finish(&workflows, "b1").await;
    assert_no_rows(&setup, &workflows).await;
}

#[tokio::test(start_paused = true)]
async fn inputs_without_a_key_share_one_and_long_keys_stay_apart() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    let long = |end| format!(r#"{{"tenant": "{}{end}"}}"#, "\u{20ac}".repeat(5_000));
    let inputs = ["{}".to_owned(), "no JSON".to_owned(), long(1), long(2), long(2)];
    for (id, input) in inputs.iter().enumerate() {
        workflows.start(start(&id.to_string(), "event", input)).await.unwrap();
    }
    assert_eq!(running(&setup, &workflows).await, ["0", "2", "3"]);
    assert!(queues(&workflows).await.iter().all(|line| line.len() < 300));
}

#[tokio::test(start_paused = true)]
async fn a_rate_holds_for_each_key_and_starts_an_app_without_workers() {
    let setup = Setup::new();
    let flow = "{key: '${input.tenant}', rate: {limit: 2, period: 1m}}";
    let workflows = process(&setup, &[("event", flow)]);
    start_all(&workflows, &["a1", "a2", "a3", "a4", "a5", "b1"]).await;
    setup.pass(55).await;
    assert_eq!(running(&setup, &workflows).await, ["a1", "a2", "b1"]);
    assert_eq!(queues(&workflows).await[0], "a 2 3 rate");

    setup.pass(5).await;
    assert_eq!(running(&setup, &workflows).await, ["a1", "a2", "a3", "a4", "b1"]);
    workflows.close().await;
    assert_eq!(backlog(&workflows, &EngineName::from_text("shop")).await, Ok(0));
    setup.pass(70).await;
    assert_ne!(backlog(&workflows, &EngineName::from_text("shop")).await, Ok(0));
    let found = problems(&workflows, &Apps::default(), &[].into()).await.unwrap();
    assert_eq!(found[0].kind, "workflow-queue-blocked");
    let next = process(&setup, &[("event", flow)]);
    assert_eq!(running(&setup, &next).await.len(), 6);
}

#[tokio::test(start_paused = true)]
async fn limits_can_be_added_changed_and_removed() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    configure(&workflows, &[("event", BY_TENANT)]);
    start_all(&workflows, &["a1", "a2", "a3", "a4", "a5"]).await;
    assert_eq!(queues(&workflows).await, ["a 0 5 turn"]);

    configure(&workflows, &[("event", ONE_AT_A_TIME)]);
    setup.add_worker(&workflows);
    assert_eq!(running(&setup, &workflows).await, ["a1"]);
    configure(&workflows, &[("event", "{key: '${input.tenant}', concurrency: 3}")]);
    assert_eq!(running(&setup, &workflows).await, ["a1", "a2", "a3"]);
    configure(&workflows, &[("event", ONE_AT_A_TIME)]);
    finish(&workflows, "a1").await;
    assert_eq!(running(&setup, &workflows).await, ["a2", "a3"]);

    // A process that has not loaded its documents yet does not take the limit for removed.
    workflows.close().await;
    let next = setup.process(i64::MAX);
    assert_eq!(running(&setup, &next).await, ["a2", "a3"]);
    configure(&next, &[]);
    assert_eq!(running(&setup, &next).await, ["a2", "a3", "a4", "a5"]);
}

#[tokio::test(start_paused = true)]
async fn scheduled_starts_and_reruns_queue_when_they_are_due() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    let at = Some(timestamp(workflows.hub().now_us() + 10_000_000));
    workflows.start(Start { at, ..of_tenant("a1", "event") }).await.unwrap();
    start_all(&workflows, &["a2"]).await;
    setup.pass(20).await;
    assert_eq!(running(&setup, &workflows).await, ["a2"]);
    finish(&workflows, "a2").await;
    assert_eq!(running(&setup, &workflows).await, ["a1"]);

    let copy = Rerun { of: "a2".to_owned(), id: "copy".to_owned(), ..Rerun::default() };
    workflows.rerun(copy).await.unwrap();
    setup.pass(20).await;
    assert_eq!(*setup.log.runs.lock(), 1);
    finish(&workflows, "a1").await;
    assert_eq!(end(&workflows, "copy").await.0, "Completed");
    assert_no_rows(&setup, &workflows).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_for_a_place_and_its_timeouts_wait_too() {
    let setup = Setup::new();
    let workflows = setup.app("shop");
    configure(&workflows, &[("order", "{concurrency: 1}")]);
    let code = std::sync::Arc::default();
    setup.repairable(&workflows, &code);
    workflows.start(start("failed", "order", "bad~60")).await.unwrap();
    workflows.start(start("next", "order", "#go")).await.unwrap();
    assert_eq!(end(&workflows, "failed").await.0, "Failed");

    code.fix();
    workflows.retry("failed", Retry::default()).await.unwrap();
    setup.pass(600).await;
    assert_eq!(code.names(), "bad");
    assert_eq!(queues(&workflows).await, [" 1 1 concurrency"]);
    finish(&workflows, "next").await;
    assert_eq!(end(&workflows, "failed").await.0, "Completed");
    assert_no_rows(&setup, &workflows).await;
}

#[tokio::test(start_paused = true)]
async fn a_retry_asks_another_app_only_once_it_has_a_place() {
    let setup = Setup::new();
    let workflows = setup.app("shop");
    configure(&workflows, &[("order", "{concurrency: 1}")]);
    let code = std::sync::Arc::default();
    setup.repairable(&workflows, &code);
    setup.repairable(&setup.app("pay"), &code);
    workflows.start(start("failed", "order", "pay/bad")).await.unwrap();
    workflows.start(start("next", "order", "#go")).await.unwrap();
    assert_eq!(end(&workflows, "failed").await.0, "Failed");

    code.fix();
    workflows.retry("failed", Retry::default()).await.unwrap();
    setup.pass(60).await;
    assert_eq!(code.names(), "bad");
    finish(&workflows, "next").await;
    assert_eq!(end(&workflows, "failed").await.0, "Completed");
    assert_eq!(code.names(), "bad bad");
}

#[tokio::test(start_paused = true)]
async fn a_place_lasts_through_new_runs_and_is_shared_with_descendants() {
    let setup = Setup::new();
    let workflows = setup.app("shop");
    configure(&workflows, &[("order", "{concurrency: 1}")]);
    setup.scripted(&workflows);
    workflows.start(start("loop", "order", "again:event")).await.unwrap();
    workflows
        .start(start("tree", "order", "child:shop:part:child:shop:order:timer"))
        .await
        .unwrap();
    assert_eq!(running(&setup, &workflows).await, ["loop"]);

    finish(&workflows, "loop").await;
    setup.pass(5).await;
    assert_eq!(instance(&workflows, "tree").await.output.as_deref(), Some("((fired))"));
    assert_no_rows(&setup, &workflows).await;
}

#[tokio::test(start_paused = true)]
async fn children_inherit_the_lane_and_have_their_own_limits() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("order", BY_TENANT), ("approval", "{concurrency: 1}")]);
    workflows.start(start("a", "order", r#"{"tenant": "a", "rank": 7}"#)).await.unwrap();
    setup.pass(1).await;
    workflows.start(of_tenant("b", "order")).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, ["a", "a:0000", "b"]);
    let lane = instance(&workflows, "a:0000").await.lane();
    assert_eq!((lane, lane.priority), (instance(&workflows, "a").await.lane(), 7));
    finish(&workflows, "a:0000").await;
    assert_eq!(running(&setup, &workflows).await, ["b", "b:0000"]);
}

#[tokio::test(start_paused = true)]
async fn starts_from_another_app_keep_their_order_while_the_app_is_down() {
    let setup = Setup::new();
    let first = process(&setup, &[("event", ONE_AT_A_TIME)]);
    setup.pass(5).await;
    first.close().await;
    let theirs = setup.app("web").for_app(Some("shop")).unwrap();
    for id in ["a3", "a2", "a1"] {
        start_all(&theirs, &[id]).await;
        setup.pass(1).await;
    }
    assert_eq!(queues(&theirs).await, ["a 0 3 turn"]);
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    assert_eq!(running(&setup, &workflows).await, ["a3"]);
}

#[tokio::test(start_paused = true)]
async fn a_restored_queue_keeps_its_order_whichever_is_resumed_first() {
    let setup = Setup::new();
    let before = process(&setup, &[("event", ONE_AT_A_TIME)]);
    start_all(&before, &["a1", "a2", "a3"]).await;
    setup.pass(1).await;
    before.close().await;
    WorkflowBlock.suspend(&before.hub().space).await.unwrap();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    rule(&workflows, "a3", Ruling::Resume).await.unwrap();
    rule(&workflows, "a1", Ruling::Complete).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, [""; 0]);
    rule(&workflows, "a2", Ruling::Resume).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, ["a2"]);
}

#[tokio::test(start_paused = true)]
async fn rows_that_an_old_runtime_has_left_are_removed() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    start_all(&workflows, &["a1", "a2", "a3"]).await;
    setup.pass(5).await;
    for id in ["a1", "a2"] {
        let stored = record(&workflows.hub().space, &EngineName::from_text("shop"), id)
            .await
            .unwrap()
            .unwrap();
        let ended = Instance { flow: None, ended_us: 1, ..stored };
        workflows
            .hub()
            .space
            .write(vec![put(Keys::from_text("shop", id).record, &ended)])
            .await
            .unwrap();
    }

    setup.pass(310).await;
    assert_eq!(running(&setup, &workflows).await, ["a3"]);
    assert_eq!(queues(&workflows).await, ["a 1 0 "]);
}

#[tokio::test(start_paused = true)]
async fn a_queue_that_stands_still_is_a_problem() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    start_all(&workflows, &["a1", "a2", "a3"]).await;
    let found = async || problems(&workflows, &Apps::default(), &[].into()).await.unwrap();
    setup.pass(600).await;
    assert_eq!(found().await, []);
    setup.pass(600).await;
    assert_eq!(found().await[0].next, "outrigger workflow show a1 -a shop");
    let queued = gauges(&workflows, &Apps::default(), [].into()).await.unwrap().pop().unwrap();
    assert_eq!(format!("{} {}", queued.labels.join(" "), queued.value), "shop event 2");
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_commit_neither_exceeds_the_limit_nor_leaks_a_place() {
    let flows = [("event", ONE_AT_A_TIME)];
    for commits in 1.. {
        let setup = Setup::new();
        let first = setup.without_worker(commits);
        configure(&first, &flows);
        setup.add_worker(&first);

        let client = setup.without_worker(i64::MAX);
        configure(&client, &flows);
        start_all(&client, &["a1", "a2", "a3"]).await;
        finish(&client, "a1").await;
        setup.pass(1).await;
        let has_survived = instance(&client, "a2").await.started_us > 0;
        let second = process(&setup, &flows);
        setup.pass(30).await;
        assert_eq!(running(&setup, &second).await, ["a2"], "after {commits} commits");

        finish(&second, "a2").await;
        finish(&second, "a3").await;
        setup.pass(30).await;
        assert_no_rows(&setup, &second).await;
        if has_survived {
            return;
        }
        assert!(commits < 200, "the first process never gets through");
    }
}

/// Queues 200 instances of `sequence` for the tenant `a`, at a worker that needs six seconds for them.
async fn flooded(setup: &Setup, flows: &[(&str, &str)]) -> Workflows {
    let workflows = process(setup, flows);
    let one = Limit { per_process: Some(1), ..Limit::default() };
    workflows.set_limits(Limits { turns: one.clone(), activities: one, ..Limits::default() });
    setup.log.duration_ms.store(10, Ordering::SeqCst);
    setup.pass(1).await;
    join_all((0..200).map(|n| workflows.start(of_tenant(&format!("a{n}"), "sequence")))).await;
    workflows
}

async fn ends_soon(setup: &Setup, workflows: &Workflows, start: Start) -> bool {
    let id = workflows.start(start).await.unwrap();
    let soon = Deadline::after(&*setup.world, Duration::from_millis(500));
    within(&*setup.world, soon, end(workflows, &id)).await.is_ok()
}

#[tokio::test(start_paused = true)]
async fn a_backlog_delays_neither_another_key_nor_a_higher_priority() {
    let setup = Setup::new();
    let workflows = flooded(&setup, &[("sequence", BY_TENANT), ("family", BY_TENANT)]).await;
    assert!(ends_soon(&setup, &workflows, of_tenant("b", "sequence")).await);
    assert!(ends_soon(&setup, &workflows, of_tenant("c", "family")).await);
    let urgent = start("urgent", "sequence", r#"{"tenant": "a", "rank": 1}"#);
    assert!(ends_soon(&setup, &workflows, urgent).await);
    assert!(!ends_soon(&setup, &workflows, of_tenant("a", "sequence")).await);
}

#[tokio::test(start_paused = true)]
async fn priorities_hold_between_workflows() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    configure(&workflows, &[("low", "{priority: -1}"), ("high", "{priority: 1}")]);
    let mut items = workflows.connect(&[], [1, 1]);
    setup.pass(1).await;
    for name in ["low", "plain", "high"] {
        for number in 0..3 {
            workflows.start(start(&format!("{name}{number}"), name, "1")).await.unwrap();
        }
    }

    let mut order = Vec::new();
    while order.len() < 9 {
        let item = items.next().await.unwrap();
        let Some(Work::Turn(turn)) = item.work else { continue };
        order.push(turn.instance_id.clone());
        setup.world.sleep(Duration::from_millis(1)).await;
        let known = &mut Default::default();
        workflows.turn_done(super::fake_worker::turn(known, turn, item.completion_token));
    }
    assert_eq!(order.join(" "), "low0 high0 high1 high2 plain0 plain1 plain2 low1 low2");
}

#[tokio::test(start_paused = true)]
async fn a_new_owner_wakes_the_keys_in_turn() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    configure(&workflows, &[("event", BY_TENANT)]);
    // All are in one slot, in which more than a page of marks is before that of `b`.
    let ids = (0..).map(|n| format!("a{n}")).filter(|id| slot_of(id) == slot_of("b"));
    for id in ids.take(1_100).chain(["b".to_owned()]) {
        workflows.start(of_tenant(&id, "event")).await.unwrap();
    }
    let items = workflows.connect(&[], [2_000, 1]);
    let first: Vec<_> = items.take(10).map(|item| item.work).collect().await;
    assert!(first.iter().any(|it| matches!(it, Some(Work::Turn(turn)) if turn.instance_id == "b")));
}

fn add_first_names(workflows: &Workflows, names: &[(&str, &str)]) {
    let owned = |(name, first): &(&str, &str)| ((*name).to_owned(), (*first).to_owned());
    workflows.add_first_names(names.iter().map(owned));
}

#[tokio::test(start_paused = true)]
async fn a_renamed_workflow_keeps_its_queues_and_places() {
    let setup = Setup::new();
    let workflows = process(&setup, &[("event", ONE_AT_A_TIME)]);
    add_first_names(&workflows, &[("event", "event")]);
    start_all(&workflows, &["a1", "a2"]).await;
    assert_eq!(running(&setup, &workflows).await, ["a1"]);

    // The first name takes a commit, so it is known later than the document.
    configure(&workflows, &[("approval", ONE_AT_A_TIME)]);
    assert_eq!(running(&setup, &workflows).await, ["a1"]);
    add_first_names(&workflows, &[("approval", "event")]);
    workflows.start(of_tenant("a3", "approval")).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, ["a1"]);
    assert_eq!(workflows.queues(Some("approval"), None, 10).await.unwrap().queues[0].waiting, 2);
    assert!(workflows.options_of("event").is_some());

    let under_new_name = of_tenant("a1", "approval");
    workflows.signal_with_start(under_new_name, "go", Some("1".to_owned())).await.unwrap();
    assert_eq!(running(&setup, &workflows).await, ["a2"]);
    finish(&workflows, "a2").await;
    setup.pass(1).await;
    assert!(!instance(&workflows, "a3").await.is_queued());
}

#[tokio::test(start_paused = true)]
async fn a_flow_that_is_added_after_a_failure_applies_to_retries_and_reruns() {
    let setup = Setup::new();
    let workflows = setup.app("shop");
    configure(&workflows, &[]);
    let code = std::sync::Arc::default();
    setup.repairable(&workflows, &code);
    workflows.start(start("failed", "order", "bad")).await.unwrap();
    assert_eq!(end(&workflows, "failed").await.0, "Failed");

    configure(&workflows, &[("order", "{concurrency: 1}")]);
    workflows.start(start("next", "order", "#go")).await.unwrap();
    setup.pass(1).await;
    code.fix();
    let copy = Rerun { of: "failed".to_owned(), id: "copy".to_owned(), ..Rerun::default() };
    workflows.rerun(copy).await.unwrap();
    workflows.retry("failed", Retry::default()).await.unwrap();
    setup.pass(10).await;
    assert_eq!(queues(&workflows).await, [" 1 2 concurrency"]);
    finish(&workflows, "next").await;
    assert_eq!(end(&workflows, "failed").await.0, "Completed");
    assert_eq!(end(&workflows, "copy").await.0, "Completed");
}

#[tokio::test(start_paused = true)]
async fn a_rate_holds_when_a_worker_that_has_hung_is_replaced() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    configure(&workflows, &[("event", "{rate: {limit: 2, period: 10s}}")]);
    let hanging = workflows.connect(&[], [1, 1]);
    start_all(&workflows, &["a1", "a2", "a3", "a4", "a5", "a6"]).await;
    setup.pass(25).await;
    setup.add_worker(&workflows);
    drop(hanging);
    setup.pass(5).await;
    assert_eq!(running(&setup, &workflows).await, ["a1", "a2"]);
    setup.pass(30).await;
    assert_eq!(running(&setup, &workflows).await.len(), 6);
}
