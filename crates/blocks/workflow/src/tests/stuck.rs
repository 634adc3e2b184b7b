//! The diagnosis of stuck instances.

use super::{Setup, end, start};
use crate::{Obstacle, client::failing, findings::Findings};
use futures_util::StreamExt;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, history_event::EventType, timer_created_event::Origin,
    workflow_action::WorkflowActionType as Action,
};

#[tokio::test(start_paused = true)]
async fn an_unknown_version_and_a_missing_worker_are_diagnosed() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let refuse = async {
        let item = items.next().await.unwrap();
        let unknown = Action::WorkflowVersionNotAvailable(Default::default());
        let action =
            pb::WorkflowAction { workflow_action_type: Some(unknown), ..Default::default() };
        workflows.turn_done(pb::WorkflowResponse {
            instance_id: "a".to_owned(),
            actions: vec![action],
            version: Some(pb::WorkflowVersion { name: Some("v2".to_owned()), patches: Vec::new() }),
            completion_token: item.completion_token,
            ..Default::default()
        })
    };
    let (started, _) = tokio::join!(workflows.start(start("a", "empty", "1")), refuse);
    started.unwrap();

    let found =
        async || workflows.stuck().await.unwrap().items.pop().map(|stuck| (stuck.id, stuck.why));
    let stalled = Obstacle::Stalled("Version not available: v2".to_owned());
    assert_eq!(found().await, Some(("a".to_owned(), stalled)));
    drop(items);

    // Long enough for the process to leave the group.
    setup.pass(10).await;
    assert_eq!(found().await, Some(("a".to_owned(), Obstacle::NoWorker)));

    // The right worker connects while the instance is suspended.
    workflows.suspend("a", None).await.unwrap();
    setup.add_worker(&workflows);
    setup.pass(10).await;
    workflows.resume("a", None).await.unwrap();
    setup.pass(1).await;
    assert!(
        workflows
            .get("a", crate::client::Until::Now, false)
            .await
            .unwrap()
            .unwrap()
            .instance
            .has_ended()
    );
}

#[tokio::test(start_paused = true)]
async fn waiting_instances_are_not_stuck() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    for name in ["event", "timer", "empty"] {
        workflows.start(start(name, name, "1")).await.unwrap();
    }
    assert_eq!(workflows.stuck().await, Ok(Findings { items: Vec::new(), is_complete: true }));
}

/// A history of one activity: `|` starts a turn, `s` schedules the activity, `f` and `c` are its failure and result,
/// `p` is the delay before a retry, `t` another timer.
fn history(steps: &str) -> Vec<HistoryEvent> {
    let timer = |origin| pb::TimerCreatedEvent { origin: Some(origin), ..Default::default() };
    let details = pb::TaskFailureDetails { error_message: "no".to_owned(), ..Default::default() };
    let event = |step| match step {
        '|' => EventType::WorkflowStarted(Default::default()),
        's' => EventType::TaskScheduled(pb::TaskScheduledEvent {
            name: "pay".to_owned(),
            ..Default::default()
        }),
        'f' => EventType::TaskFailed(pb::TaskFailedEvent {
            failure_details: Some(details.clone()),
            ..Default::default()
        }),
        'c' => EventType::TaskCompleted(Default::default()),
        'p' => EventType::TimerCreated(timer(Origin::ActivityRetry(Default::default()))),
        _ => EventType::TimerCreated(timer(Origin::CreateTimer(Default::default()))),
    };
    let event_of = |step| HistoryEvent { event_type: Some(event(step)), ..Default::default() };
    steps.chars().map(event_of).collect()
}

#[tokio::test(start_paused = true)]
async fn a_turn_that_workers_cannot_receive_holds_back_its_instance_only() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let input = "1".repeat(5 << 20);

    // Like the Go client: it closes its stream and reconnects at once.
    let refuse = async {
        for refused in 0.. {
            let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
            tokio::select! {
                biased;
                _ = items.next() => {}
                () = setup.pass(20) => return (refused, items),
            }
        }
        unreachable!()
    };

    let (started, (refused, items)) =
        tokio::join!(workflows.start(start("a", "empty", &input)), refuse);
    started.unwrap();
    assert_eq!(refused, 2);

    let stuck = workflows.stuck().await.unwrap().items;
    assert!(
        matches!(&stuck[0].why, Obstacle::Stalled(why) if why.contains("maximum message size")),
        "{stuck:?}"
    );
    setup.pass(20).await;
    setup.add_worker(&workflows);
    drop(items);
    assert_eq!(end(&workflows, "a").await.0, "Completed");
}

#[test]
fn an_activity_counts_as_failing_while_it_is_retried() {
    let times = |steps| match failing(&history(steps)) {
        Some(Obstacle::Failing { times, activity, error }) => {
            assert_eq!((activity.as_str(), error.as_str()), ("pay", "no"));
            times
        }
        _ => 0,
    };
    assert_eq!(times("|s|fp|s|fp"), 2);
    assert_eq!(times("|s|fp|s|fp|s"), 2);
    assert_eq!(times("|s|ft|s|ft"), 2, "a loop of the workflow's own");
    // Not stuck: a single failure; success in the end; retries given up.
    assert_eq!(["|s|fp", "|s|fp|s|fp|s|c", "|s|fp|s|ft"].map(times), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn changed_code_stalls_an_instance_until_a_worker_with_the_right_code_connects() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let mut diverge = async || {
        let error_type = "NonDeterminismError".to_owned();
        let failed = Action::CompleteWorkflow(pb::CompleteWorkflowAction {
            workflow_status: pb::OrchestrationStatus::Failed.into(),
            failure_details: Some(pb::TaskFailureDetails { error_type, ..Default::default() }),
            ..Default::default()
        });
        let completion_token = items.next().await.unwrap().completion_token;
        workflows.turn_done(pb::WorkflowResponse {
            instance_id: "a".to_owned(),
            actions: vec![pb::WorkflowAction {
                workflow_action_type: Some(failed),
                ..Default::default()
            }],
            completion_token,
            ..Default::default()
        });
    };
    tokio::join!(workflows.start(start("a", "sequence", "1")), diverge()).0.unwrap();
    let stuck = workflows.stuck().await.unwrap().items;
    assert!(stuck[0].why.to_string().contains("restore the workflow's code"), "{stuck:?}");

    // A rolling update: the new worker connects before the old one disconnects.
    setup.add_worker(&workflows);
    diverge().await;
    setup.pass(1).await;
    assert_eq!(workflows.stuck().await.unwrap().items, []);
    // The old worker has been given the first activity.
    drop(items);
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("4"));
}

#[tokio::test(start_paused = true)]
async fn mismatched_and_stale_responses_are_ignored() {
    let setup = Setup::new();
    setup.without_worker(i64::MAX).start(start("a", "empty", "1")).await.unwrap();
    let before = setup.without_worker(i64::MAX);
    let stale =
        before.connect(&[], crate::WORKER_CONCURRENCY).next().await.unwrap().completion_token;
    before.close().await;

    let workflows = setup.without_worker(i64::MAX);
    let mut items = workflows.connect(&[], crate::WORKER_CONCURRENCY);
    let token = items.next().await.unwrap().completion_token;
    let response = |id: &str, token: &str| {
        let instance_id = id.to_owned();
        let completion_token = token.to_owned();
        workflows.turn_done(pb::WorkflowResponse {
            instance_id,
            completion_token,
            ..Default::default()
        })
    };
    assert!(!response("a", &stale) && !response("b", &token));

    let other_kind = pb::ActivityResponse { completion_token: token.clone(), ..Default::default() };
    assert!(!workflows.activity_done(other_kind));
    assert!(workflows.history("a").await.unwrap().is_empty());
    assert!(response("a", &token) && !response("a", &token));
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_waits_for_an_app_without_workers_names_it() {
    let setup = Setup::new();
    let shop = setup.app("shop");
    setup.scripted(&shop);
    for (id, script) in
        [("a", "activity:typo:add"), ("b", "child:typo:order:timer"), ("c", "event")]
    {
        shop.start(start(id, "order", script)).await.unwrap();
    }
    setup.pass(10).await;

    let stuck = shop.stuck().await.unwrap().items;
    let causes: Vec<_> = stuck.into_iter().map(|it| (it.id, it.why)).collect();
    assert_eq!(
        causes,
        ["a", "b"].map(|id| (id.to_owned(), Obstacle::NoWorkerOf("typo".to_owned())))
    );
}
