//! Groups: fan-out, competition, pausing and leaving.

use super::{LONG, Recorder, Setup, numbers, options, subscribe};
use crate::{Left, SubscribeError, SubscribeOptions, Verdict};
use outrigger_kernel::StorageName;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::Semaphore;

#[tokio::test(start_paused = true)]
async fn every_group_gets_every_message() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a"]).await;
    let one = Recorder::acks(&setup);
    let two = Recorder::acks(&setup);
    let _one = subscribe(&broker, options("t", "g1"), &one).await;
    setup.publish(&broker, "t", &["b"]).await;

    // A group that registers later still gets the stored messages.
    let _two = subscribe(&broker, options("t", "g2"), &two).await;
    setup.publish(&broker, "t", &["c"]).await;
    one.count(3).await;
    two.count(3).await;
    assert_eq!(one.texts(), ["a", "b", "c"]);
    assert_eq!(two.texts(), ["a", "b", "c"]);
}

#[tokio::test(start_paused = true)]
async fn consumers_of_a_group_share_its_messages_fairly() {
    let setup = Setup::new();
    let broker = setup.broker();
    let pace = |ms: u64| {
        let world = Arc::clone(&setup.world);
        Recorder::slow(&setup, move |_| {
            let sleep = outrigger_kernel::World::sleep(&*world, Duration::from_millis(ms));
            async move {
                sleep.await;
                Verdict::Ack
            }
        })
    };

    let one = pace(10);
    let two = pace(10);
    let slow = pace(100);
    let mut handles = Vec::new();
    for recorder in [&one, &two, &slow] {
        handles.push(subscribe(&broker, options("t", "g"), recorder).await);
    }

    let texts = numbers(210);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;
    setup.pass(Duration::from_secs(10)).await;
    let counts = [&one, &two, &slow].map(|recorder| recorder.texts().len());
    assert_eq!(counts.iter().sum::<usize>(), 210);
    assert!(counts[0].abs_diff(counts[1]) <= 2, "{counts:?}");
    assert!(counts[2] >= 9 && counts[2] <= 12, "the slow one took what it could: {counts:?}");
    let all: BTreeSet<String> = [one, two, slow].iter().flat_map(|r| r.texts()).collect();
    assert_eq!(all, texts.into_iter().collect());
}

#[tokio::test(start_paused = true)]
async fn other_consumers_get_the_messages_of_a_paused_one() {
    let setup = Setup::new();
    let broker = setup.broker();
    let one = Recorder::acks(&setup);
    let two = Recorder::acks(&setup);
    let first = subscribe(&broker, options("t", "g"), &one).await;
    first.pause();
    setup.publish(&broker, "t", &["a"]).await;
    setup.pass(LONG).await;
    assert!(one.texts().is_empty());

    let second = subscribe(&broker, options("t", "g"), &two).await;
    two.count(1).await;
    second.pause();
    setup.publish(&broker, "t", &["b"]).await;
    setup.pass(LONG).await;
    first.resume();
    one.count(1).await;
    assert_eq!((one.texts(), two.texts()), (vec!["b".to_owned()], vec!["a".to_owned()]));
}

#[tokio::test(start_paused = true)]
async fn leaving_finishes_deliveries_in_flight_and_starts_no_new_ones() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a", "b", "c"]).await;

    let permits = Arc::new(Semaphore::new(0));
    let inner = Arc::clone(&permits);
    let slow = Recorder::slow(&setup, move |_| {
        let permits = Arc::clone(&inner);
        async move {
            permits.acquire().await.unwrap().forget();
            Verdict::Ack
        }
    });
    let asked = SubscribeOptions { max_in_flight: 2, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &slow).await;
    slow.count(2).await;

    let leaving = tokio::join!(handle.stop(LONG), async {
        setup.pass(Duration::from_secs(5)).await;
        permits.add_permits(9);
    });
    assert_eq!(leaving.0, Left { abandoned: 0, settled: true });
    assert_eq!(slow.texts(), ["a", "b"]);

    let next = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &next).await;
    next.count(1).await;
    setup.pass(LONG).await;
    assert_eq!(next.texts(), ["c"]);
}

#[tokio::test(start_paused = true)]
async fn messages_unfinished_after_the_grace_period_are_redelivered_uncounted() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a", "b", "c"]).await;
    let stuck = Recorder::slow(&setup, |seen| {
        let is_a = seen.text == "a";
        async move { if is_a { std::future::pending().await } else { Verdict::Ack } }
    });
    let asked = SubscribeOptions { max_in_flight: 2, ..options("t", "g") };
    let handle = subscribe(&broker, asked, &stuck).await;
    stuck.count(3).await;
    let left = handle.stop(Duration::from_secs(5)).await;
    assert_eq!(left, Left { abandoned: 1, settled: true });

    let next = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &next).await;
    next.count(1).await;
    setup.pass(LONG).await;
    assert_eq!(next.attempts(), [("a".to_owned(), 1)]);
}

#[tokio::test(start_paused = true)]
async fn failures_of_an_app_that_is_going_down_do_not_count() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["a", "b"]).await;

    let permits = Arc::new(Semaphore::new(0));
    let inner = Arc::clone(&permits);
    let failing = Recorder::slow(&setup, move |seen| {
        let permits = Arc::clone(&inner);
        let drop = seen.text == "b";
        async move {
            permits.acquire().await.unwrap().forget();
            if drop { Verdict::drop("unwanted") } else { Verdict::retry("going down") }
        }
    });

    let mut asked = SubscribeOptions { max_in_flight: 2, ..options("t", "g") };
    asked.retry.max_retries = Some(0);
    asked.dead_letter_topic = Some("dead".to_owned());

    let handle = subscribe(&broker, asked, &failing).await;
    failing.count(2).await;
    let (left, ()) = tokio::join!(handle.stop(LONG), async { permits.add_permits(2) });
    assert_eq!(left, Left { abandoned: 1, settled: true });

    let next = Recorder::acks(&setup);
    let dead = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &next).await;
    let _dead = subscribe(&broker, options("dead", "g"), &dead).await;
    setup.pass(LONG).await;
    assert_eq!(next.attempts(), [("a".to_owned(), 1)]);
    assert_eq!(dead.texts(), ["b"], "an explicit drop is honoured");
}

#[tokio::test(start_paused = true)]
async fn a_dropped_handle_leaves_by_itself() {
    let setup = Setup::new();
    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    drop(subscribe(&broker, options("t", "g"), &recorder).await);
    setup.publish(&broker, "t", &["a"]).await;
    setup.pass(LONG).await;
    assert!(recorder.texts().is_empty());
    assert_eq!(setup.lag(&broker, "t", "g").await, (1, 1));
}

#[tokio::test(start_paused = true)]
async fn closing_ends_all_subscriptions_and_takes_no_new_ones() {
    let setup = Setup::new();
    let broker = setup.broker();
    let good = Recorder::acks(&setup);
    let stuck = Recorder::slow(&setup, |_| std::future::pending());
    let first = subscribe(&broker, options("t", "g"), &good).await;
    let _second = subscribe(&broker, options("t", "h"), &stuck).await;
    setup.publish(&broker, "t", &["a"]).await;
    good.count(1).await;
    stuck.count(1).await;
    broker.close(Duration::from_secs(3)).await;
    setup.publish(&broker, "t", &["b"]).await;

    let refused = broker.subscribe(options("t", "g"), Arc::clone(&good) as _).await;
    assert_eq!(refused.err(), Some(SubscribeError::Closed));
    assert_eq!(first.stop(LONG).await, Left { abandoned: 0, settled: false }, "it had left before");

    setup.pass(LONG).await;
    assert_eq!((good.texts().len(), stuck.texts().len()), (1, 1));
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 1);
    assert_eq!(setup.lag(&broker, "t", "h").await.0, 2);
}

#[tokio::test(start_paused = true)]
async fn a_second_broker_of_the_name_takes_over() {
    let setup = Setup::new();
    let one = setup.broker();
    let two = setup.broker();
    let first = Recorder::acks(&setup);
    let second = Recorder::acks(&setup);
    let old = subscribe(&one, options("t", "g"), &first).await;
    setup.publish(&one, "t", &["a"]).await;
    first.count(1).await;
    setup.pass(Duration::from_secs(1)).await;

    let _new = subscribe(&two, options("t", "g"), &second).await;
    setup.publish(&one, "t", &["b"]).await;
    second.count(1).await;
    setup.pass(LONG).await;

    // Both may have delivered it, but only the verdict of the claim's holder counts, and the other broker has noticed.
    assert_eq!(second.texts(), ["b"]);
    setup.publish(&one, "t", &["c"]).await;
    setup.pass(LONG).await;
    assert_eq!(second.texts(), ["b", "c"]);
    assert!(!first.texts().contains(&"c".to_owned()));
    assert!(!old.stop(LONG).await.settled);
    assert_eq!(setup.lag(&two, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn names_are_checked() {
    let setup = Setup::new();
    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    let mut own = options("t", "g");
    own.dead_letter_topic = Some("t".to_owned());
    for (options, message) in [
        (options("", "g"), "the name of a topic is empty"),
        (options("t", ""), "the name of a group is empty"),
        (own, "the dead-letter topic \"t\" is the topic itself"),
    ] {
        let refused = broker.subscribe(options, Arc::clone(&recorder) as _).await;
        assert_eq!(refused.unwrap_err().to_string(), message);
    }
}

#[tokio::test(start_paused = true)]
async fn a_temporary_group_ends_with_its_process() {
    let setup = Setup::new();
    let machine = super::machine::Machine::over(
        setup.world.clone(),
        setup.engine.clone(),
        setup.settings.clone(),
    );
    let recorder = Recorder::acks(&setup);
    let mut brokers = Vec::new();
    for name in ["lives", "stops", "dies"] {
        let broker = machine.start(name);
        broker.set_temporary_group(&StorageName::from_text("app"), Some(name));
        drop(subscribe(&broker, options("t", name), &recorder).await);
        brokers.push(broker);
    }

    let observer = machine.start("observer");
    let groups_after = async |seconds| {
        setup.pass(Duration::from_secs(seconds)).await;
        Vec::from_iter(
            observer.stats().await.unwrap().remove(0).groups.into_iter().map(|it| it.group),
        )
    };
    assert_eq!(groups_after(600).await, ["dies", "lives", "stops"]);

    brokers[1].close(Duration::ZERO).await;
    machine.kill("dies");
    brokers.pop();
    assert_eq!(groups_after(0).await, ["dies", "lives"]);
    assert_eq!(groups_after(90).await, ["lives"]);
}

#[tokio::test(start_paused = true)]
async fn a_group_at_the_end_skips_only_a_history_that_had_a_reader() {
    let setup = Setup::new();
    let broker = setup.broker();
    broker.keep_handled(crate::KeepHandled { time: Duration::MAX, ..Default::default() });
    setup.publish(&broker, "t", &["old"]).await;
    for (group, expected) in [("first", &["old", "first"][..]), ("second", &["second"])] {
        let recorder = Recorder::acks(&setup);
        broker.register_at_end("t", group, broker.space().world().wall()).await.unwrap();
        setup.publish(&broker, "t", &[group]).await;
        let _handle = subscribe(&broker, options("t", group), &recorder).await;
        setup.pass(Duration::from_secs(5)).await;
        assert_eq!(recorder.texts(), expected);
        assert_eq!(setup.lag(&broker, "t", group).await.0, 0);
    }
}
