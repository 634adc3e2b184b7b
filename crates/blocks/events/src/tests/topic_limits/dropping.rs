//! Topics that drop their oldest messages.

use super::{SECOND, accepted, limit, limited, on_permit, problem_kinds, retrying, send};
use crate::{
    Broker, DeadLetterAction, Filter, NewMessage, Verdict,
    tests::{Recorder, Setup, message, numbers, options, subscribe},
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// How many messages `topic` stores, and how many it has dropped.
async fn counts(broker: &Broker, topic: &str) -> (u64, u64) {
    let stats = broker.topic_stats(topic).await.unwrap().unwrap();
    (stats.stored, stats.dropped)
}

#[tokio::test(start_paused = true)]
async fn a_running_consumer_skips_what_was_dropped_after_it_was_read() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=5, whenFull=dropOldest");
    let (recorder, permits) = on_permit(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    assert_eq!(accepted(&setup, &broker, 100).await, 100);
    setup.pass(SECOND).await;
    assert_eq!(counts(&broker, "t").await, (5, 95));
    assert_eq!(setup.lag(&broker, "t", "g").await, (5, 5));
    assert_eq!(problem_kinds(&setup).await, ["topic-drops"]);

    permits.add_permits(100);
    setup.pass(SECOND * 5).await;
    assert_eq!(recorder.texts(), ["0", "95", "96", "97", "98", "99"], "the first was in flight");
    assert_eq!(counts(&broker, "t").await.1, 94, "the first was not lost");
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
}

#[tokio::test(start_paused = true)]
async fn what_one_group_handles_late_still_counts_for_another() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=5, whenFull=dropOldest");
    let away = Recorder::acks(&setup);
    assert!(subscribe(&broker, options("t", "away"), &away).await.stop(SECOND).await.settled);
    let (recorder, permits) = on_permit(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    assert_eq!(accepted(&setup, &broker, 6).await, 6);
    setup.pass(SECOND).await;
    assert_eq!(counts(&broker, "t").await, (5, 2));

    permits.add_permits(6);
    setup.pass(SECOND).await;
    assert_eq!(recorder.texts(), numbers(6));
    assert_eq!(counts(&broker, "t").await, (5, 1));
}

#[tokio::test(start_paused = true)]
async fn a_group_that_was_away_has_an_exact_lag_afterwards() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxEvents=5, whenFull=dropOldest");
    let recorder = Recorder::acks(&setup);
    assert!(subscribe(&broker, options("t", "g"), &recorder).await.stop(SECOND).await.settled);
    // Its backlog keeps the log, so that the lag of the other is not just what is stored.
    assert!(subscribe(&broker, options("t", "away"), &recorder).await.stop(SECOND).await.settled);
    assert_eq!(accepted(&setup, &broker, 50).await, 50);
    setup.pass(SECOND).await;

    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(SECOND * 5).await;
    assert_eq!(recorder.texts(), numbers(50)[45..]);
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 5));
    assert_eq!(setup.lag(&broker, "t", "away").await, (5, 5));
    assert_eq!(counts(&broker, "t").await, (5, 90), "each group has missed 45");
}

#[tokio::test(start_paused = true)]
async fn failed_messages_are_dropped_too_and_their_key_keeps_its_order() {
    for key in ["", "k"] {
        let mut setup = Setup::new();
        // So that those behind the failing one are spilled.
        setup.settings.held_max = 2;
        let broker = limited(&setup, "t: maxEvents=10, whenFull=dropOldest");
        let is_fixed = Arc::new(AtomicBool::new(false));
        let inner = Arc::clone(&is_fixed);
        let recorder = Recorder::new(&setup, move |_| {
            if inner.load(Ordering::Relaxed) { Verdict::Ack } else { Verdict::retry("status 500") }
        });
        let _handle = subscribe(&broker, retrying(), &recorder).await;

        for text in numbers(40) {
            let keyed = NewMessage { key: key.to_owned(), ..message(&text) };
            broker.publish("t", vec![keyed], setup.soon()).await.unwrap();
            setup.pass(SECOND / 3).await;
        }
        is_fixed.store(true, Ordering::Relaxed);
        setup.pass(SECOND * 10).await;

        let mut acked = recorder.acked.lock().clone();
        if key.is_empty() {
            acked.sort();
        }
        assert_eq!(acked, numbers(40)[30..], "key {key:?}");
        assert_eq!(counts(&broker, "t").await, (0, 30), "key {key:?}");
        assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0), "key {key:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn old_and_heavy_messages_are_dropped() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxAge=1m, maxSize=10Ki, whenFull=dropOldest");
    for _ in 0..30 {
        send(&setup, &broker, &"x".repeat(1024)).await.unwrap();
    }
    setup.pass(SECOND * 30).await;
    assert_eq!(counts(&broker, "t").await, (9, 21));

    send(&setup, &broker, "young").await.unwrap();
    setup.pass(SECOND * 32).await;
    assert_eq!(counts(&broker, "t").await, (1, 30));
}

#[tokio::test(start_paused = true)]
async fn a_message_far_above_the_limit_gives_way_to_the_next() {
    let setup = Setup::new();
    let broker = limited(&setup, "t: maxSize=1Ki, whenFull=dropOldest");
    send(&setup, &broker, &"x".repeat(3 * 1024)).await.unwrap();
    setup.pass(SECOND).await;
    assert_eq!(counts(&broker, "t").await, (1, 0));

    send(&setup, &broker, "small").await.unwrap();
    setup.pass(SECOND).await;
    assert_eq!(counts(&broker, "t").await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn dead_letters_enter_a_full_topic_and_are_never_dropped() {
    let setup = Setup::new();
    let broker = limited(
        &setup,
        "dead: maxEvents=2, maxAge=1s, whenFull=dropOldest; t: maxAge=1m, whenFull=dropOldest",
    );
    let mut asked = options("t", "g");
    asked.dead_letter_topic = Some("dead".to_owned());
    let rejecting = Recorder::new(&setup, |_| Verdict::drop("no route"));
    let handle = subscribe(&broker, asked.clone(), &rejecting).await;
    assert_eq!(accepted(&setup, &broker, 10).await, 10);
    setup.pass(SECOND * 10).await;
    assert_eq!(counts(&broker, "dead").await, (10, 0));
    assert!(handle.stop(SECOND).await.settled);

    // Nor once they are redriven, although later messages of their topic are dropped.
    let redrive =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    broker.settle_dead_letters("dead", &Filter::default(), 100, &redrive).await.unwrap();
    send(&setup, &broker, "expires").await.unwrap();
    setup.pass(SECOND * 100).await;
    assert_eq!(counts(&broker, "t").await, (0, 1));

    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(SECOND * 5).await;
    let mut texts = recorder.texts();
    texts.sort();
    assert_eq!(texts, numbers(10));
}

#[tokio::test(start_paused = true)]
async fn a_start_drops_nothing_by_the_limits_of_the_last_run() {
    let setup = Setup::new();
    let before = limited(&setup, "t: maxAge=1m, whenFull=dropOldest");
    send(&setup, &before, "kept").await.unwrap();
    setup.pass(SECOND).await;
    drop(before);
    setup.pass(SECOND * 100).await;

    let broker = setup.broker();
    setup.pass(SECOND).await;
    limit(&broker, "shop", "t: maxAge=1h, whenFull=dropOldest");
    setup.pass(SECOND * 5).await;
    assert_eq!(counts(&broker, "t").await, (1, 0));
}
