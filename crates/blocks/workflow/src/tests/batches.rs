//! Batches on the memory engine, with a simulated clock.

use super::{
    Setup,
    encryption::{SECRET, keys},
    end,
    repairable::Code,
    start,
};
use crate::{
    Until, Work, WorkflowBlock, WorkflowError, Workflows,
    batch::{BatchError, NewBatch, Plan, Progress, State, Verb},
    events::decoded,
};
use futures_util::StreamExt;
use outrigger_kernel::World;
use outrigger_keyspace::{Direction, KeyRange, Level};
use outrigger_proto::workflows::{
    self as pb,
    OrchestrationStatus::{self, Completed, Failed, Pending, Running, Suspended, Terminated},
    history_event::EventType,
    workflow_action::WorkflowActionType,
};
use outrigger_resources::{Head, WorkflowAccessPolicy, WorkflowAccessRule};
use outrigger_server::{quotes::ERASED, recovery::Recovery};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// More than one page.
const MANY: u64 = 130;

/// Starts the instances `NAME-0`, `NAME-1` and so on of the workflow `name`.
pub(super) async fn start_many(workflows: &Workflows, name: &str, count: u64) -> Vec<String> {
    let mut ids = Vec::new();
    for number in 0..count {
        ids.push(workflows.start(start(&format!("{name}-{number}"), name, "1")).await.unwrap());
    }
    ids
}

pub(super) fn named(workflows: &Workflows, verb: Verb, name: &str) -> Plan {
    Plan { filter: serde_json::json!({ "name": name }).to_string(), ..workflows.new_plan(verb) }
}

fn listed(workflows: &Workflows, verb: Verb, ids: &[&str]) -> Plan {
    Plan { ids: ids.iter().map(ToString::to_string).collect(), ..workflows.new_plan(verb) }
}

pub(super) fn raising(workflows: &Workflows, name: &str) -> Plan {
    Plan { event: "go".into(), data: Some("7".into()), ..named(workflows, Verb::Raise, name) }
}

pub(super) async fn begin(workflows: &Workflows, plan: Plan) -> Result<String, BatchError> {
    let id = workflows.new_batch_id();
    let new = NewBatch { id: id.clone(), plan, selection: "name=Lovelace".into() };
    workflows.start_batch(new, None).await.map(|()| id)
}

pub(super) async fn ended(workflows: &Workflows, id: &str) -> Progress {
    for _ in 0..6_000 {
        let progress = workflows.read_batch(id).await.unwrap();
        if progress.has_ended() {
            return progress;
        }
        workflows.hub().world().sleep(Duration::from_millis(100)).await;
    }
    panic!("{:?} never ends", workflows.read_batch(id).await);
}

/// Runs a batch to its end. Returns its numbers of done, skipped and failed instances.
pub(super) async fn run(workflows: &Workflows, plan: Plan) -> [u64; 3] {
    let progress = ended(workflows, &begin(workflows, plan).await.unwrap()).await;
    assert_eq!(progress.state(), State::Completed);
    [progress.done, progress.skipped, progress.failed]
}

async fn status(workflows: &Workflows, id: &str) -> Option<OrchestrationStatus> {
    workflows.get(id, Until::Now, false).await.unwrap().map(|found| found.instance.status())
}

/// Connects a worker whose code always raises.
fn add_broken_worker(setup: &Setup, workflows: &Workflows) {
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let workflows = workflows.clone();
    let working = async move {
        while let Some(item) = items.next().await {
            let Some(Work::Turn(turn)) = item.work else { continue };
            let end = WorkflowActionType::CompleteWorkflow(pb::CompleteWorkflowAction {
                workflow_status: Failed.into(),
                failure_details: Some(crate::events::failure("KeyError", "currency".to_owned())),
                ..Default::default()
            });
            workflows.turn_done(pb::WorkflowResponse {
                instance_id: turn.instance_id,
                actions: vec![pb::WorkflowAction {
                    id: 0,
                    router: None,
                    workflow_action_type: Some(end),
                }],
                completion_token: item.completion_token,
                ..Default::default()
            });
        }
    };
    drop(setup.world.spawn("worker", Box::pin(working)));
}

/// Has a process that crashes after this many commits run the batch, and then `shop`. Returns whether the first one has finished it.
async fn run_with_crash(setup: &Setup, shop: &Workflows, plan: Plan, commits: i64) -> bool {
    let id = begin(shop, plan).await.unwrap();
    setup.without_worker(commits).run_batches();
    setup.pass(60).await;
    let has_survived = shop.read_batch(&id).await.unwrap().has_ended();
    shop.run_batches();
    let progress = ended(shop, &id).await;
    assert_eq!([progress.done, progress.total], [MANY; 2], "after {commits} commits: {progress:?}");
    setup.pass(60).await;
    has_survived
}

#[tokio::test(start_paused = true)]
async fn an_event_is_delivered_once_whichever_commit_is_the_last_of_a_process() {
    for commits in 1.. {
        let setup = Setup::new();
        let shop = setup.process(i64::MAX);
        let ids = start_many(&shop, "deaf", MANY).await;
        let has_survived = run_with_crash(&setup, &shop, raising(&shop, "deaf"), commits).await;
        for id in &ids {
            let history = shop.history(id).await.unwrap();
            let events = history.iter().filter_map(|event| decoded(event).unwrap().event_type);
            let raised = events.filter(|event| matches!(event, EventType::EventRaised(_)));
            assert_eq!(raised.count(), 1, "{id} after {commits} commits");
        }

        if has_survived {
            return assert!(commits > 4, "the batch has two pages");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_fails_again_is_retried_once_also_after_a_crash() {
    // Each retry is a commit, so most of these crash in the middle of a page.
    for commits in [5, 40, 90, 120, i64::MAX] {
        let setup = Setup::new();
        let shop = setup.without_worker(i64::MAX);
        add_broken_worker(&setup, &shop);
        let ids = start_many(&shop, "order", MANY).await;
        setup.pass(1).await;
        let plan = named(&shop, Verb::Retry, "order");
        assert_eq!(run_with_crash(&setup, &shop, plan, commits).await, commits == i64::MAX);
        for id in &ids {
            let instance = shop.get(id, Until::Now, false).await.unwrap().unwrap().instance;
            assert_eq!((instance.status(), instance.retries()), (Failed, 1), "{id}, {commits}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn actions_need_no_worker_and_leave_other_and_newer_instances_alone() {
    let setup = Setup::new();
    let shop = setup.without_worker(i64::MAX);
    shop.run_batches();
    let ids = start_many(&shop, "order", MANY).await;
    start_many(&shop, "refund", 1).await;

    let verbs = [Verb::Suspend, Verb::Resume, Verb::Terminate, Verb::Purge];
    let plans = verbs.map(|verb| named(&shop, verb, "order"));
    setup.pass(1).await;
    shop.start(start("newer", "order", "1")).await.unwrap();
    for (plan, then) in
        plans.into_iter().zip([Some(Suspended), Some(Pending), Some(Terminated), None])
    {
        assert_eq!(run(&shop, plan.clone()).await, [MANY, 0, 0]);
        for id in &ids {
            assert_eq!(status(&shop, id).await, then, "{id}");
        }
        assert_eq!(status(&shop, "newer").await, Some(Pending));
        assert_eq!(status(&shop, "refund-0").await, Some(Pending));
        assert_eq!(begin(&shop, plan.clone()).await, Err(BatchError::NoMatch(plan.verb())));
    }
}

#[tokio::test(start_paused = true)]
async fn named_instances_are_counted_as_done_skipped_or_failed_and_children_follow() {
    let setup = Setup::new();
    let shop = setup.process(i64::MAX);
    shop.run_batches();
    for (id, name) in [("a", "parent"), ("b", "empty"), ("c", "parent")] {
        shop.start(start(id, name, "1")).await.unwrap();
    }
    setup.pass(1).await;

    let id = begin(&shop, listed(&shop, Verb::Terminate, &["a", "b", "typo"])).await.unwrap();
    let progress = ended(&shop, &id).await;
    assert_eq!([progress.done, progress.skipped, progress.failed], [1, 1, 1]);
    assert_eq!(progress.errors[0].id, "typo");
    assert_eq!(status(&shop, "a:0000").await, Some(Terminated));
    assert_eq!(status(&shop, "b").await, Some(Completed));

    run(&shop, Plan { is_recursive: true, ..listed(&shop, Verb::Suspend, &["c"]) }).await;
    assert_eq!(status(&shop, "c:0000").await, Some(Suspended));
    assert_eq!(run(&shop, listed(&shop, Verb::Purge, &["a", "c"])).await, [1, 1, 0]);
    assert_eq!(status(&shop, "a:0000").await, None);
    run(&shop, Plan { is_forced: true, ..listed(&shop, Verb::Purge, &["c"]) }).await;
    assert_eq!(status(&shop, "c:0000").await, None);
}

#[tokio::test(start_paused = true)]
async fn a_batch_keeps_its_rate_stops_when_cancelled_and_is_erased_and_deleted_later() {
    let setup = Setup::new();
    let shop = setup.process(i64::MAX);
    shop.run_batches();
    let ids = start_many(&shop, "event", MANY).await;
    let id = begin(&shop, Plan { rate: Some(5.0), ..raising(&shop, "event") }).await.unwrap();
    setup.pass(10).await;
    shop.cancel_batch(&id).await.unwrap();
    let progress = ended(&shop, &id).await;
    assert_eq!(progress.state(), State::Cancelled);
    assert!((45..=52).contains(&progress.done), "{progress:?}");

    setup.pass(60).await;
    let mut completed = 0;
    for id in &ids {
        let instance = shop.get(id, Until::Now, false).await.unwrap().unwrap().instance;
        // The workflow adds one to the data of the event.
        completed += u64::from(instance.output.as_deref() == Some("8"));
    }
    assert_eq!(completed, progress.done);

    let snapshot = shop.hub().space.snapshot(Level::Linearizable).await.unwrap();
    for plans_or_data in [0x0641_u16, 0x0642] {
        let table = KeyRange::prefix(plans_or_data.to_be_bytes().to_vec());
        assert!(snapshot.scan(&table, 1, Direction::Forward).await.unwrap().entries.is_empty());
    }
    crate::batch::erase_quotes(&shop.hub().space).await.unwrap();
    assert_eq!(shop.get_batch(&id).await.unwrap().selection, ERASED);
    shop.close().await;
    setup.pass(8 * 24 * 60 * 60).await;
    assert_eq!(shop.get_batch(&id).await, Err(BatchError::NotFound(id)));
}

#[tokio::test(start_paused = true)]
async fn a_batch_waits_for_the_workers_and_then_rests_twice_as_long() {
    let setup = Setup::new();
    let shop = setup.process(i64::MAX);
    shop.run_batches();
    start_many(&shop, "event", MANY).await;
    // The worker takes one activity at a time, so a page takes it two seconds, of which the batch waits for one.
    setup.log.duration_ms.store(20, Ordering::SeqCst);
    let id = begin(&shop, raising(&shop, "event")).await.unwrap();
    let progress = ended(&shop, &id).await;
    let took_ms = (progress.ended_us - progress.created_us) / 1_000;
    assert!((3_000..7_000).contains(&took_ms), "{took_ms} ms");

    // Without a worker, one page is queued.
    let blog = setup.app("blog");
    blog.run_batches();
    start_many(&blog, "event", MANY).await;
    let id = begin(&blog, raising(&blog, "event")).await.unwrap();
    setup.pass(20).await;
    assert_eq!(blog.get_batch(&id).await.unwrap().done, 100);
    setup.add_worker(&blog);
    assert_eq!(ended(&blog, &id).await.done, MANY);
}

#[tokio::test(start_paused = true)]
async fn a_restore_cancels_the_batches_of_the_backup() {
    let setup = Setup::new();
    let shop = setup.without_worker(i64::MAX);
    start_many(&shop, "order", 2).await;
    let id = begin(&shop, named(&shop, Verb::Terminate, "order")).await.unwrap();
    WorkflowBlock.suspend(&shop.hub().space).await.unwrap();
    shop.run_batches();
    setup.pass(60).await;
    let progress = shop.get_batch(&id).await.unwrap();
    assert_eq!(progress.state(), State::Cancelled);
    assert!(progress.reason.contains("restored"));
    assert_eq!(status(&shop, "order-0").await, Some(Suspended));
}

#[tokio::test(start_paused = true)]
async fn another_apps_batch_gets_only_what_the_policy_allows_when_it_runs() {
    let policy = |operations: &[&'static str]| {
        let workflows =
            vec![("*".to_owned(), vec!["get"]), ("deaf".to_owned(), operations.to_vec())];
        let rule =
            WorkflowAccessRule { callers: vec!["blog".into()], workflows, activities: Vec::new() };
        [WorkflowAccessPolicy { head: Head::default(), rules: vec![rule] }]
    };

    let is_denied = |error| matches!(error, BatchError::Workflow(WorkflowError::Denied(_)));
    let setup = Setup::new();
    let shop = setup.process(i64::MAX);
    let theirs = setup.app("blog").for_app(Some("shop")).unwrap();
    start_many(&shop, "deaf", 2).await;
    start_many(&shop, "event", 1).await;
    shop.set_access_policies(&policy(&["pause", "terminate"])).await;
    for plan in [
        named(&theirs, Verb::Suspend, "event"),
        named(&theirs, Verb::Purge, "deaf"),
        listed(&theirs, Verb::Suspend, &["deaf-0", "event-0"]),
    ] {
        assert!(begin(&theirs, plan).await.is_err_and(is_denied));
    }
    let own = begin(&shop, named(&shop, Verb::Suspend, "event")).await.unwrap();
    assert!(theirs.cancel_batch(&own).await.is_err_and(is_denied));

    let revoked = begin(&theirs, named(&theirs, Verb::Terminate, "deaf")).await.unwrap();
    shop.set_access_policies(&policy(&["pause"])).await;
    shop.run_batches();
    assert_eq!(ended(&theirs, &revoked).await.failed, 2);
    assert_eq!(status(&shop, "deaf-0").await, Some(Running));
    assert_eq!(run(&theirs, named(&theirs, Verb::Suspend, "deaf")).await, [2, 0, 0]);
}

#[tokio::test(start_paused = true)]
async fn running_batches_are_limited_and_listed_in_pages() {
    let setup = Setup::new();
    let shop = setup.without_worker(i64::MAX);
    let plan = || listed(&shop, Verb::Suspend, &["a"]);
    let mut ids = Vec::new();
    for _ in 0..16 {
        ids.insert(0, begin(&shop, plan()).await.unwrap());
        setup.pass(1).await;
    }
    assert_eq!(begin(&shop, plan()).await, Err(BatchError::TooMany));

    let (page, has_more) = shop.batches(Some(&ids[0]), 2).await.unwrap();
    assert_eq!(Vec::from_iter(page.into_iter().map(|(id, _)| id)), ids[1..3]);
    assert!(has_more);
    assert_eq!(shop.cancel_batch(&ids[0]).await.unwrap().state(), State::Cancelled);
    begin(&shop, plan()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_waiting_batch_is_encrypted_also_by_an_app_without_the_key() {
    let setup = Setup::new();
    let shop = setup.shop_with(keys(Some('a'), None)).await;
    let theirs = setup.app_with("blog", keys(None, None)).await.for_app(Some("shop")).unwrap();
    start_many(&shop, "event", 1).await;
    let plan = Plan { data: Some(SECRET.to_owned()), ..raising(&theirs, "event") };
    begin(&theirs, plan).await.unwrap();
    assert!(!setup.shows_secret().await);
    shop.run_batches();
    assert_eq!(end(&shop, "event-0").await.1.unwrap(), "424242424242001");
}

/// A process that runs batches, with an instance of `order` for each id and script. They have failed, and their code is fixed.
async fn with_failures(setup: &Setup, scripts: &[(&str, &str)]) -> (Workflows, Arc<Code>) {
    let shop = setup.app("shop");
    let code = Arc::<Code>::default();
    setup.repairable(&shop, &code);
    setup.repairable(&setup.app_with("pay", keys(Some('a'), None)).await, &code);
    shop.run_batches();
    for (id, script) in scripts {
        shop.start(start(id, "order", script)).await.unwrap();
        assert_eq!(end(&shop, id).await.0, "Failed");
    }
    code.fix();
    (shop, code)
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_cannot_be_read_or_has_lost_events_is_reported() {
    let setup = Setup::new();
    let (shop, _) = with_failures(&setup, &[("a", "pay/@bad"), ("b", "bad"), ("c", "bad")]).await;
    for _ in 0..5 {
        shop.raise("b", "large", Some("7".repeat(1_000_000))).await.unwrap();
    }
    setup.pass(1).await;
    let id = begin(&shop, named(&shop, Verb::Retry, "order")).await.unwrap();
    let progress = ended(&shop, &id).await;
    assert_eq!([progress.done, progress.failed], [1, 2]);
    assert!(progress.errors[0].message.contains("key-a"), "{progress:?}");
    assert!(progress.errors[1].message.contains("1 events"), "{progress:?}");
}

#[tokio::test(start_paused = true)]
async fn a_filter_repeats_a_refusal_only_if_it_names_the_error() {
    let setup = Setup::new();
    let scripts = [("a", "declined"), ("b", "@declined"), ("c", "bad")];
    let (shop, code) = with_failures(&setup, &scripts).await;
    assert_eq!(run(&shop, named(&shop, Verb::Retry, "order")).await, [1, 0, 1]);
    setup.pass(10).await;
    assert_eq!(code.names(), "bad bad declined declined");
    let filter = serde_json::json!({"name": "order", "error": "NonRetryableError"}).to_string();
    assert_eq!(run(&shop, Plan { filter, ..shop.new_plan(Verb::Retry) }).await, [1, 0, 0]);
}
