//! Bounds on memory and on commits.

use super::{LONG, Recorder, Setup, message, numbers, options, subscribe};
use crate::{Batch, Broker, NewMessage, SubscribeOptions, Verdict, limits};
use outrigger_resilience::Backoff;
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::Semaphore;

/// Thousands of simultaneous failures, with the longest possible names and reasons, are split over several commits.
#[tokio::test(start_paused = true)]
async fn verdicts_fit_the_bounds_of_a_commit() {
    for length in [20, limits::NAME_BYTES_MAX] {
        let setup = Setup::new();
        let name = "n".repeat(length);
        let broker = Broker::open(setup.space(), &name, setup.settings.clone());
        broker.publish(&name, vec![message("x"); 2_000], setup.soon()).await.unwrap();

        let permits = Arc::new(Semaphore::new(0));
        let inner = Arc::clone(&permits);
        let recorder = Recorder::slow(&setup, move |_| {
            let permits = Arc::clone(&inner);
            async move {
                permits.acquire().await.unwrap().forget();
                Verdict::retry("r".repeat(2 * limits::REASON_BYTES_MAX))
            }
        });

        let asked = SubscribeOptions { max_in_flight: 3_000, ..options(&name, &name) };
        let handle = subscribe(&broker, asked, &recorder).await;
        recorder.count(2_000).await;
        permits.add_permits(2_000);
        setup.pass(Duration::from_millis(100)).await;
        assert!(handle.stop(LONG).await.settled, "names of {length}");
        let stats = broker.stats().await.unwrap();
        assert_eq!(stats[0].groups[0].lag, 2_000);
    }
}

fn large(count: usize) -> Vec<NewMessage> {
    let text = "x".repeat(1024 * 1024);
    (0..count).map(|_| message(&text)).collect()
}

async fn publish_large(setup: &Setup, broker: &Broker, count: usize) {
    for _ in 0..count {
        broker.publish("t", large(1), setup.soon()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn messages_in_flight_are_limited_in_bytes() {
    let batch = Some(Batch { max_messages: 100, max_wait: Duration::ZERO });
    for batch in [None, batch] {
        let mut setup = Setup::new();
        setup.settings.in_flight_bytes = 4 * 1024 * 1024;
        let broker = setup.broker();
        publish_large(&setup, &broker, 20).await;

        let permits = Arc::new(Semaphore::new(0));
        let inner = Arc::clone(&permits);
        let recorder = Recorder::slow(&setup, move |_| {
            let permits = Arc::clone(&inner);
            async move {
                permits.acquire().await.unwrap().forget();
                Verdict::Ack
            }
        });

        let asked = SubscribeOptions { max_in_flight: 100, batch, ..options("t", "g") };
        let _handle = subscribe(&broker, asked, &recorder).await;
        recorder.count(4).await;
        setup.pass(Duration::from_secs(1)).await;
        assert_eq!(recorder.texts().len(), 4, "{batch:?}");
        permits.add_permits(20);
        recorder.count(20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_message_larger_than_the_bound_is_delivered_alone() {
    let mut setup = Setup::new();
    setup.settings.in_flight_bytes = 1;
    setup.settings.window_bytes = 1;
    let broker = setup.broker();
    publish_large(&setup, &broker, 3).await;

    let recorder = Recorder::new(&setup, |seen| {
        if seen.attempt == 1 { Verdict::retry("once more") } else { Verdict::Ack }
    });
    let asked = SubscribeOptions { max_in_flight: 10, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &recorder).await;
    recorder.count(6).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

/// A broker that keeps nothing for future groups stores messages and dead letters only for topics with a subscriber.
#[tokio::test(start_paused = true)]
async fn topics_without_a_subscription_are_not_kept_in_memory() {
    let mut setup = Setup::new();
    setup.settings.keeps_without_subscribers = false;
    let broker = setup.broker();
    assert_eq!(setup.publish(&broker, "t", &["early"]).await, []);
    assert_eq!(broker.stats().await.unwrap(), []);

    let recorder = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
    let mut asked = options("t", "g");
    asked.dead_letter_topic = Some("dead".to_owned());
    let handle = subscribe(&broker, asked, &recorder).await;
    setup.publish(&broker, "t", &["1"]).await;
    assert_eq!(recorder.count(1).await[0].text, "1");
    let dead = Recorder::acks(&setup);
    let _dead = subscribe(&broker, options("dead", "d"), &dead).await;
    setup.publish(&broker, "t", &["2"]).await;
    assert_eq!(dead.count(1).await[0].text, "2");
    handle.stop(LONG).await;
    assert_eq!(setup.publish(&broker, "t", &["late"]).await, []);
}

/// All parked messages become due at one instant; only some may be loaded at once.
#[tokio::test(start_paused = true)]
async fn reloading_is_limited_in_bytes() {
    let mut setup = Setup::new();
    setup.settings.window_bytes = 4 * 1024 * 1024;
    for restart in [false, true] {
        let broker = setup.broker();
        publish_large(&setup, &broker, 20).await;
        let failing = Recorder::new(&setup, |_| Verdict::retry("down"));
        let group = if restart { "second" } else { "first" };
        let mut asked = SubscribeOptions { max_in_flight: 100, ..options("t", group) };
        asked.retry.backoff = Backoff::Constant { delay: Duration::from_secs(10) };
        let handle = subscribe(&broker, asked.clone(), &failing).await;
        failing.count(20).await;
        setup.pass(Duration::from_secs(1)).await;

        let (handle, broker) = if restart {
            drop((handle, broker));
            let broker = setup.broker();
            (subscribe(&broker, asked.clone(), &failing).await, broker)
        } else {
            (handle, broker)
        };
        handle.pause();
        setup.pass(Duration::from_secs(20)).await;

        // Paused, nothing is loaded; with a consumer that takes one at a time, no more than the window holds.
        assert_eq!(
            broker.stats().await.unwrap()[0].groups[usize::from(restart)].dispatch.waiting,
            0
        );

        let stuck = Recorder::slow(&setup, |_| std::future::pending());
        let one = SubscribeOptions { max_in_flight: 1, ..asked.clone() };
        let second = subscribe(&broker, one, &stuck).await;
        stuck.count(1).await;
        setup.pass(Duration::from_secs(1)).await;
        let waiting =
            broker.stats().await.unwrap()[0].groups[usize::from(restart)].dispatch.waiting;
        assert!(waiting <= 5, "{waiting} messages of 1 MiB");
        assert_eq!(second.stop(Duration::ZERO).await.abandoned, 1);
        let willing = Recorder::acks(&setup);
        let _third = subscribe(&broker, asked, &willing).await;
        willing.count(20).await;
    }
}

/// Attempt records without their messages, as an interrupted deletion of a group leaves them; the cleanup takes several
/// commits.
#[tokio::test(start_paused = true)]
async fn rows_without_messages_are_cleaned_up() {
    let setup = Setup::new();
    let broker = setup.broker();
    let texts = numbers(5_000);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let count = Arc::new(AtomicUsize::new(0));
    let inner = Arc::clone(&count);
    let failing = Recorder::new(&setup, move |_| {
        inner.fetch_add(1, Ordering::SeqCst);
        Verdict::retry("down")
    });
    let mut asked = SubscribeOptions { max_in_flight: 5_000, ..options("t", "g") };
    asked.retry.max_retries = None;
    let handle = subscribe(&broker, asked.clone(), &failing).await;
    failing.count(5_000).await;

    // A failure in the grace period would not count.
    setup.pass(Duration::from_millis(100)).await;
    assert!(handle.stop(LONG).await.settled);

    drop(broker);
    let keys = crate::tables::GroupKeys::new("b", "t", "g");
    let range = outrigger_keyspace::KeyRange::prefix(keys.parked);
    setup.space().write(vec![outrigger_keyspace::Write::DeleteRange { range }]).await.unwrap();
    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    let handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(Duration::from_secs(60)).await;
    assert!(handle.stop(LONG).await.settled);
    assert!(recorder.texts().is_empty());
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}
