//! The events that a turn is given: their order, and that none is taken by a worker that cannot run it.

use super::{Setup, end, fake_worker, start};
use crate::{TurnRequest, Until, WORKER_CONCURRENCY, Work, WorkStream, Workflows, events::decoded};
use futures_util::StreamExt;
use outrigger_proto::workflows::{self as pb, OrchestrationStatus, history_event::EventType};

async fn next_turn(items: &mut WorkStream) -> TurnRequest {
    let Some(Work::Turn(request)) = items.next().await.unwrap().work else { panic!("not a turn") };
    request
}

/// The new events of a turn: `t` for a timer, and the name of an external event.
fn news(request: &TurnRequest) -> String {
    let name = |event| match decoded(event).unwrap().event_type? {
        EventType::TimerFired(_) => Some("t".to_owned()),
        EventType::EventRaised(raised) => Some(raised.name),
        _ => None,
    };
    request.new_events.iter().filter_map(name).collect()
}

fn respond(workflows: &Workflows, request: TurnRequest, patches: &[&str]) {
    let mut response = fake_worker::turn(&mut Default::default(), request, String::new());
    let patches = patches.iter().map(|patch| (*patch).to_owned()).collect();
    response.version = Some(pb::WorkflowVersion { patches, name: None });
    assert!(workflows.turn_done(response));
}

#[tokio::test(start_paused = true)]
async fn events_and_timers_of_a_pause_arrive_in_their_order_with_the_next_worker() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "timer", "1")).await.unwrap();

    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    respond(&workflows, next_turn(&mut items).await, &[]);
    setup.pass(1).await;
    workflows.suspend("a", None).await.unwrap();
    workflows.raise("a", "early ", None).await.unwrap();
    setup.pass(10).await;
    workflows.raise("a", " late", None).await.unwrap();
    drop(items);
    setup.pass(10).await;
    workflows.resume("a", None).await.unwrap();
    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    assert_eq!(news(&next_turn(&mut items).await), "early t late");
}

#[tokio::test(start_paused = true)]
async fn reordered_patches_stall_an_instance_and_leave_its_events_to_mended_code() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "deaf", "1")).await.unwrap();
    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    respond(&workflows, next_turn(&mut items).await, &["one", "two"]);
    workflows.raise("a", "go", None).await.unwrap();
    respond(&workflows, next_turn(&mut items).await, &["two", "one"]);
    setup.pass(5).await;
    let status =
        async || workflows.get("a", Until::Now, false).await.unwrap().unwrap().instance.status();
    assert_eq!(status().await, OrchestrationStatus::Stalled);

    drop(items);
    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    let again = next_turn(&mut items).await;
    assert_eq!(news(&again), "go");
    respond(&workflows, again, &["one", "two", "three"]);
    setup.pass(1).await;
    assert_eq!(status().await, OrchestrationStatus::Running);
}

#[tokio::test(start_paused = true)]
async fn a_resumption_passes_more_events_than_one_turn_takes() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    workflows.start(start("a", "event", "1")).await.unwrap();
    workflows.suspend("a", None).await.unwrap();
    for _ in 0..5 {
        workflows.raise("a", "other", Some("1".repeat(600_000))).await.unwrap();
    }
    workflows.raise("a", "go", Some("7".to_owned())).await.unwrap();
    workflows.resume("a", None).await.unwrap();
    assert_eq!(end(&workflows, "a").await.1.as_deref(), Some("8"));
}

#[tokio::test(start_paused = true)]
async fn requests_are_answered_while_a_worker_hangs_in_a_turn() {
    let setup = Setup::new();
    let workflows = setup.without_worker(i64::MAX);
    workflows.start(start("a", "deaf", "1")).await.unwrap();
    let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
    next_turn(&mut items).await;
    assert!(workflows.start(start("a", "deaf", "1")).await.is_err());
    workflows.suspend("a", None).await.unwrap();
    workflows.terminate("a", None, true).await.unwrap();
    assert_eq!(end(&workflows, "a").await.0, "Terminated");
}
