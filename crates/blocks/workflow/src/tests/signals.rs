//! Signal-with-start, and ids that are never reused.

use super::{Setup, end, fake_worker, start};
use crate::{
    Reuse, Start, TurnRequest, WORKER_CONCURRENCY, Work, WorkStream, WorkflowError, Workflows,
    events::decoded,
};
use bytes::Bytes;
use futures_util::{StreamExt, future::join_all};
use outrigger_kernel::StorageName;
use outrigger_proto::workflows::history_event::EventType;
use outrigger_resources::saga::Options;

async fn signal(workflows: &Workflows, start: Start, data: &str) -> Result<String, WorkflowError> {
    workflows.signal_with_start(start, "go", Some(data.to_owned())).await
}

/// The data of the external events, and `t` for each timer that has fired.
fn news(events: &[Bytes]) -> Vec<String> {
    let shown = |event| match decoded(event).unwrap().event_type? {
        EventType::TimerFired(_) => Some("t".to_owned()),
        EventType::EventRaised(raised) => raised.input,
        _ => None,
    };
    events.iter().filter_map(shown).collect()
}

async fn next_turn(items: &mut WorkStream) -> (TurnRequest, String) {
    let item = items.next().await.unwrap();
    let Some(Work::Turn(request)) = item.work else { panic!("not a turn") };
    (request, item.completion_token)
}

fn respond(workflows: &Workflows, (request, token): (TurnRequest, String)) {
    workflows.turn_done(fake_worker::turn(&mut Default::default(), request, token));
}

#[tokio::test(start_paused = true)]
async fn racing_requests_start_one_instance_that_gets_each_event_once() {
    let setup = Setup::new();
    let processes =
        [setup.process(i64::MAX), setup.process(i64::MAX), setup.without_worker(i64::MAX)];
    let mut sent: Vec<String> = (0..30).map(|number| number.to_string()).collect();
    let requests = sent.iter().zip(processes.iter().cycle());
    let requests = requests.map(|(data, process)| signal(process, start("a", "deaf", "0"), data));
    assert!(join_all(requests).await.iter().all(Result::is_ok));
    setup.pass(10).await;
    let mut delivered = news(&processes[0].history("a").await.unwrap());
    delivered.sort();
    sent.sort();
    assert_eq!(delivered, sent);
}

#[tokio::test(start_paused = true)]
async fn an_event_during_the_last_turn_reaches_the_code_before_its_timeout() {
    // The first instance learns only during that turn that it takes signals.
    for is_started_by_signal in [false, true] {
        let setup = Setup::new();
        let workflows = setup.without_worker(i64::MAX);
        let due = || start("a", "due", "0");
        if is_started_by_signal {
            signal(&workflows, due(), "first").await.unwrap();
        } else {
            workflows.start(due()).await.unwrap();
        }

        let mut items = workflows.connect(&[], WORKER_CONCURRENCY);
        respond(&workflows, next_turn(&mut items).await);
        let last = next_turn(&mut items).await;
        assert_eq!(news(&last.0.new_events), ["t"]);
        setup.pass(1).await;
        signal(&setup.without_worker(i64::MAX), due(), "late").await.unwrap();
        respond(&workflows, last);
        let again = next_turn(&mut items).await;
        assert_eq!(news(&again.0.new_events), ["late", "t"]);
        respond(&workflows, again);
        assert_eq!(end(&workflows, "a").await.0, "Completed");
    }
}

#[tokio::test(start_paused = true)]
async fn an_instance_that_has_ended_is_started_again_unless_that_is_refused() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    for (data, output) in [("1", "2"), ("5", "6")] {
        signal(&workflows, start("a", "event", "0"), data).await.unwrap();
        assert_eq!(end(&workflows, "a").await.1.as_deref(), Some(output));
    }
    let taken = Err(WorkflowError::Exists("a".to_owned()));
    let unique = Start { reuse: Reuse::No, ..start("a", "event", "0") };
    assert_eq!(signal(&workflows, unique, "7").await, taken);
    workflows.start(start("a", "deaf", "0")).await.unwrap();
    assert_eq!(signal(&workflows, start("a", "event", "0"), "7").await, taken);
}

#[tokio::test(start_paused = true)]
async fn a_document_keeps_the_ids_of_its_workflow_also_from_other_apps() {
    let setup = Setup::new();
    let workflows = setup.process(i64::MAX);
    let mut options = Options::default();
    options.refuses_reuse = true;
    workflows.set_options([("empty".to_owned(), options)]);
    let other = Workflows::new(workflows.hub().space.clone(), &StorageName::from_text("billing"))
        .for_app(Some("shop"))
        .unwrap();
    other.start(start("a", "empty", "1")).await.unwrap();
    end(&workflows, "a").await;

    let taken = Err(WorkflowError::Exists("a".to_owned()));
    for client in [&workflows, &other] {
        assert_eq!(client.start(start("a", "empty", "2")).await, taken);
        assert_eq!(signal(client, start("a", "empty", "2"), "3").await, taken);
    }
    workflows.set_options([]);
    workflows.start(start("a", "empty", "2")).await.unwrap();
}
