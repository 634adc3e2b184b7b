//! Redriving the dead letters of an external broker.

use super::{
    LONG, Log, Recorder, Setup, external, numbers, options, publish, subscribe, with_store,
};
use crate::{
    AnyBroker, DeadLetterAction, DeadLetterError, Filter, NewMessage, SubscribeOptions, Verdict,
    dead_letter, relay::REFUSED_TOPIC, tests::faulty_engine::FaultyEngine,
};
use outrigger_kernel::Deadline;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_dead_letter_is_redriven_only_by_its_namespace_and_for_a_group_that_is_served() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let runtime = |namespace, group| {
        let AnyBroker::External(plain) = external(&log) else { unreachable!() };
        AnyBroker::External(plain.with_group(group).with_store_in(
            setup.space(),
            namespace,
            "app/b",
        ))
    };

    let first = runtime(Some("prod"), "g");
    let asked =
        SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
    let handle = subscribe(&first, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    publish(&setup, &first, &numbers(1)).await;
    setup.pass(Duration::from_secs(3)).await;
    handle.stop(LONG).await;

    let redrive =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    let settle = async |broker: AnyBroker, action: &DeadLetterAction| {
        let done =
            broker.settle_dead_letters("dead", &Filter::default(), 10, action).await.unwrap();
        setup.pass(Duration::from_secs(10)).await;
        (done.moved, done.stayed, log.texts("t").len())
    };

    for namespace in [None, Some("staging")] {
        for action in [&redrive, &DeadLetterAction::Discard] {
            assert_eq!(settle(runtime(namespace, "g"), action).await, (0, 0, 1));
        }
    }
    assert_eq!(settle(runtime(Some("prod"), "renamed"), &redrive).await, (0, 1, 1));
    assert_eq!(settle(runtime(Some("prod"), "g"), &redrive).await, (1, 0, 2));
    let topics = log.topics.lock();
    assert!(topics["t"].log[1].metadata.keys().eq([dead_letter::REDRIVE_GROUP]));
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_of_a_compacted_topic_stays() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let AnyBroker::External(plain) = external(&log) else { unreachable!() };
    let broker = AnyBroker::External(plain.with_store_in(setup.space(), None, "app/b"));
    let asked = SubscribeOptions {
        dead_letter_topic: Some("dead".to_owned()),
        ..options("compacted", "g")
    };
    let _handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    let due = Deadline::after(&**setup.space().world(), LONG);
    broker.publish("compacted", vec![NewMessage::default()], due).await.unwrap();
    setup.pass(Duration::from_secs(3)).await;

    let all = Filter::default();
    let pause = Duration::ZERO;
    let redrive = DeadLetterAction::Redrive { delay: pause, pause, data: None };
    let refusal = broker.settle_dead_letters("dead", &all, 10, &redrive).await.unwrap_err();
    assert!(refusal.to_string().contains("only the last event"), "{refusal}");
    let listed = broker.dead_letter_store().unwrap().dead_letters("dead", &all, 10).await.unwrap();
    assert_eq!((listed.letters.len(), log.texts("compacted").len()), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_redrive_fills_a_bounded_topic_once_and_leaves_a_refused_letter_listed() {
    let setup = Setup::new();
    let log = Log::new(&setup, 0);
    let broker = with_store(&setup, &log);
    let dead_letter_topic = Some("dead".to_owned());
    let asked = SubscribeOptions { dead_letter_topic, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    for text in [vec!["x".repeat(200)], numbers(7)] {
        publish(&setup, &broker, &text).await;
        setup.pass(Duration::from_secs(3)).await;
    }
    handle.stop(LONG).await;

    (*log.room.lock(), *log.bytes_max.lock()) = (2, 100);
    let all = Filter::default();
    let zero = Duration::ZERO;
    let redrive = DeadLetterAction::Redrive { delay: zero, pause: zero, data: None };
    let refused = broker.settle_dead_letters("dead", &all, 10, &redrive).await;
    for _ in 0..5 {
        *log.room.lock() = 2;
        setup.pass(Duration::from_secs(5)).await;
    }

    let mut redriven = log.texts("t").split_off(8);
    redriven.sort();
    assert_eq!(redriven, numbers(7));
    let listed = broker.dead_letter_store().unwrap().dead_letters("dead", &all, 10).await.unwrap();
    let [letter] = &listed.letters[..] else { panic!("{listed:?}") };
    assert!(matches!(refused, Err(DeadLetterError::Refused(id, _)) if id == letter.id));
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_that_the_broker_never_takes_is_set_aside_and_frees_its_partition() {
    let setup = Setup::new();
    let log = Log::new(&setup, 1);
    let AnyBroker::External(plain) = external(&log) else { unreachable!() };
    let durable = FaultyEngine::over(&setup).space(&setup);
    let broker = AnyBroker::External(plain.with_store(durable, "app/b"));
    publish(&setup, &broker, &["too large".to_owned(), "next".to_owned()]).await;
    *log.bytes_max.lock() = 0;

    let recorder = Recorder::new(&setup, |seen| match seen.text == "next" {
        true => Verdict::Ack,
        false => Verdict::drop("unwanted"),
    });
    let asked =
        SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
    let _handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(Duration::from_secs(90)).await;
    assert_eq!(recorder.texts(), ["too large", "next"]);
    assert_eq!(log.settled("t"), 2);

    let all = Filter::default();
    let store = broker.dead_letter_store().unwrap();
    assert_eq!(store.dead_letters("dead", &all, 9).await.unwrap().letters.len(), 1);
    assert!(store.dead_letters(REFUSED_TOPIC, &all, 9).await.unwrap().letters.is_empty());
    *log.bytes_max.lock() = 1_000;
    setup.pass(Duration::from_secs(90)).await;
    assert!(log.texts("dead").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_that_has_waited_in_the_store_is_shortened_to_fit() {
    let setup = Setup::new();
    let log = Log::new(&setup, 1);
    let AnyBroker::External(plain) = external(&log) else { unreachable!() };
    let durable = FaultyEngine::over(&setup).space(&setup);
    let broker = AnyBroker::External(plain.with_store(durable, "app/b"));
    publish(&setup, &broker, &numbers(2)).await;
    *log.bytes_max.lock() = 30;
    *log.room.lock() = 0;

    let recorder = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
    let asked =
        SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") };
    let _handle = subscribe(&broker, asked, &recorder).await;
    setup.pass(Duration::from_secs(90)).await;
    assert_eq!(log.settled("t"), 2);

    *log.room.lock() = usize::MAX;
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!(log.texts("dead"), numbers(2));
    let topics = log.topics.lock();
    assert!(topics["dead"].log.iter().all(|one| one.metadata.keys().eq([dead_letter::CAUSE])));
}
