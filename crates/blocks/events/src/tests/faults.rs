//! A store that fails.

use super::{
    LONG, Recorder, Setup,
    faulty_engine::{Fault, FaultyEngine},
    message, numbers, options, subscribe,
};
use crate::{Broker, PublishError, SubscribeError, SubscribeOptions, Verdict};
use outrigger_keyspace::CommitError;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

fn under(setup: &Setup) -> (Arc<FaultyEngine>, Arc<Broker>) {
    let faulty = FaultyEngine::over(setup);
    let broker = Broker::open(faulty.space(setup), "b", setup.settings.clone());
    (faulty, broker)
}

fn refusing() -> Fault {
    Fault::Refusing(CommitError::Unavailable("faulty".to_owned()))
}

#[tokio::test(start_paused = true)]
async fn store_errors_reach_publishers() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let publish = async || broker.publish("t", vec![message("a")], setup.soon()).await;
    faulty.set(refusing());
    assert!(matches!(publish().await, Err(PublishError::Unavailable(_))));
    faulty.set(Fault::Refusing(CommitError::Full("disk".to_owned())));
    assert_eq!(publish().await, Err(PublishError::Full("disk".to_owned())));
    faulty.set(Fault::Unanswered);
    assert_eq!(publish().await, Err(PublishError::Unknown("lost".to_owned())));
    faulty.set(refusing());
    let refused = broker.subscribe(options("t", "g"), Recorder::acks(&setup)).await;
    assert!(matches!(refused, Err(SubscribeError::Store(_))), "{refused:?}");

    // The group that could not be opened can be opened later.
    faulty.set(Fault::None);
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(1).await;
    assert_eq!(recorder.texts(), ["a"], "the one of unknown outcome had happened");
}

#[tokio::test(start_paused = true)]
async fn deliveries_pause_while_verdicts_cannot_be_committed() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::new(&setup, |seen| match (&*seen.text, seen.attempt) {
        ("1", 1) => Verdict::retry("once more"),
        ("2", _) => Verdict::drop("unwanted"),
        _ => Verdict::Ack,
    });
    let mut asked = SubscribeOptions { max_in_flight: 4, ..options("t", "g") };
    asked.dead_letter_topic = Some("dead".to_owned());

    let handle = subscribe(&broker, asked, &recorder).await;
    let texts = numbers(500);
    let texts: Vec<&str> = texts.iter().map(String::as_str).collect();
    setup.publish(&broker, "t", &texts).await;
    faulty.set(refusing());
    setup.pass(Duration::from_secs(100)).await;
    let handed = recorder.texts().len();
    assert!(handed < 50, "{handed} deliveries whose verdicts cannot be kept");

    faulty.set(Fault::None);
    recorder.count(501).await;
    setup.pass(Duration::from_secs(10)).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(recorder.texts().len(), 501, "nothing twice: no verdict was lost");
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
    let dead = broker.stats().await.unwrap();
    assert_eq!(dead.iter().find(|topic| topic.topic == "dead").unwrap().published, 1);
}

#[tokio::test(start_paused = true)]
async fn a_commit_with_unknown_outcome_is_retried() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    faulty.set(Fault::Unanswered);
    recorder.count(1).await;
    setup.pass(Duration::from_secs(1)).await;
    faulty.set(Fault::None);
    recorder.count(2).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(recorder.texts(), ["a", "b"]);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_never_recovers_does_not_hold_up_a_stop() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.publish(&broker, "t", &["a"]).await;
    faulty.set(refusing());
    recorder.count(1).await;
    let left = handle.stop(Duration::from_secs(1)).await;
    assert!(!left.settled);

    drop(broker);
    faulty.set(Fault::None);
    let again = Recorder::acks(&setup);
    let broker = setup.broker();
    let _handle = subscribe(&broker, options("t", "g"), &again).await;
    again.count(1).await;
}

#[tokio::test(start_paused = true)]
async fn reading_resumes_after_read_errors() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::new(&setup, |seen| {
        if seen.text == "a" && seen.attempt == 1 { Verdict::retry("later") } else { Verdict::Ack }
    });
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.publish(&broker, "t", &["a"]).await;
    recorder.count(1).await;
    setup.pass(Duration::from_millis(10)).await;
    faulty.set(Fault::Unreadable);
    setup.publish(&broker, "t", &["b"]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(recorder.texts(), ["a"]);

    faulty.set(Fault::None);
    recorder.count(3).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

/// Fails the messages whose number divides by seven, and all while the app is down.
fn flaky(setup: &Setup, down: &Arc<AtomicBool>) -> Arc<Recorder> {
    let down = Arc::clone(down);
    Recorder::new(setup, move |seen| {
        let number: u32 = seen.text.parse().unwrap();
        let fails = down.load(Ordering::SeqCst) || (number.is_multiple_of(7) && seen.attempt < 3);
        if fails { Verdict::retry("not now") } else { Verdict::Ack }
    })
}

#[tokio::test(start_paused = true)]
async fn a_full_store_is_drained_even_past_failing_messages() {
    let mut setup = Setup::new();
    setup.settings.window_messages = 20;
    let (faulty, broker) = under(&setup);
    let down = Arc::new(AtomicBool::new(true));
    let recorder = flaky(&setup, &down);
    let mut asked = SubscribeOptions { max_in_flight: 8, ..options("t", "g") };
    asked.retry.max_retries = None;

    let handle = subscribe(&broker, asked.clone(), &recorder).await;
    let texts = numbers(500);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;
    faulty.set(Fault::NoRoom);
    assert!(matches!(
        broker.publish("t", vec![message("x")], setup.soon()).await,
        Err(PublishError::Full(_))
    ));

    // The app is down and the store is full: all messages read ahead fail repeatedly, and stay in memory.
    setup.pass(Duration::from_secs(600)).await;
    assert!(recorder.until(|seen| seen.iter().any(|seen| seen.attempt > 50)).await.len() < 20_000);
    let dispatch = broker.stats().await.unwrap()[0].groups[0].dispatch;
    assert!(dispatch.waiting + dispatch.parked <= 28, "{dispatch:?}");

    // Another consumer can join, too.
    let second = subscribe(&broker, asked.clone(), &flaky(&setup, &down)).await;
    drop(second);
    down.store(false, Ordering::SeqCst);
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0), "drained, and its room given back");
    assert!(handle.stop(LONG).await.settled);
    faulty.set(Fault::None);
    setup.publish(&broker, "t", &["1"]).await;
    let _handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_waits_for_room() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::new(&setup, |seen| match &*seen.text {
        "bad" => Verdict::retry("never"),
        _ => Verdict::Ack,
    });
    let mut asked = SubscribeOptions { max_in_flight: 4, ..options("t", "g") };
    asked.retry.max_retries = Some(1);
    asked.dead_letter_topic = Some("dead".to_owned());

    let handle = subscribe(&broker, asked, &recorder).await;
    setup.publish(&broker, "t", &["bad", "1", "2", "3"]).await;
    faulty.set(Fault::NoRoom);
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 1);
    assert!(broker.stats().await.unwrap().iter().all(|topic| topic.topic != "dead"));

    faulty.set(Fault::None);
    setup.pass(Duration::from_secs(60)).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
    let stats = broker.stats().await.unwrap();
    assert_eq!(stats.iter().find(|topic| topic.topic == "dead").unwrap().published, 1);
}

/// A parked message that fails or is given up while the store is full keeps its row and its attempt count.
#[tokio::test(start_paused = true)]
async fn a_parked_message_survives_a_full_store() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = Recorder::new(&setup, |_| Verdict::retry("never"));
    let mut asked = options("t", "g");
    asked.retry.max_retries = Some(10);
    asked.dead_letter_topic = Some("dead".to_owned());

    let handle = subscribe(&broker, asked.clone(), &recorder).await;
    setup.publish(&broker, "t", &["bad"]).await;
    recorder.count(2).await;
    setup.pass(Duration::from_millis(10)).await;
    faulty.set(Fault::NoRoom);
    setup.pass(Duration::from_secs(100)).await;
    let seen = recorder.count(12).await;
    let attempts: Vec<u32> = seen[..11].iter().map(|seen| seen.attempt).collect();
    assert_eq!(attempts, (1..=11).collect::<Vec<_>>());
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 1);

    drop((handle, broker));
    faulty.set(Fault::None);
    let broker = setup.broker();
    let again = Recorder::acks(&setup);
    let handle = subscribe(&broker, asked, &again).await;
    assert_eq!(again.count(1).await[0].attempt, 3, "what was committed before the store was full");
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn a_paused_group_can_be_moved_and_resumed_in_a_full_store() {
    let setup = Setup::new();
    let (faulty, broker) = under(&setup);
    let recorder = flaky(&setup, &Arc::new(AtomicBool::new(false)));
    subscribe(&broker, options("t", "g"), &recorder).await.stop(LONG).await;
    broker.set_paused("t", "g", true).await.unwrap();
    setup.pass(Duration::from_secs(5)).await;
    setup.publish(&broker, "t", &["1", "2", "3"]).await;
    faulty.set(Fault::NoRoom);
    broker.replay("t", "g", &crate::Place::Offset(1)).await.unwrap();

    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    broker.set_paused("t", "g", false).await.unwrap();
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(recorder.count(2).await.len(), 2);
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
}
