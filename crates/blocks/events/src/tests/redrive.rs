//! Redriving and discarding dead letters.

use super::{
    LONG, Recorder, Setup,
    faulty_engine::{Fault, FaultyEngine},
    numbers, options, subscribe,
};
use crate::{Broker, DEAD_LETTERS_MAX, DeadLetterAction, Filter, Moved, SubscribeOptions, Verdict};
use outrigger_kernel::StorageName;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

const AT_ONCE: DeadLetterAction =
    DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };

fn with_dead_letters() -> SubscribeOptions {
    SubscribeOptions { dead_letter_topic: Some("dead".to_owned()), ..options("t", "g") }
}

#[tokio::test(start_paused = true)]
async fn a_dead_letter_goes_back_to_its_group_and_to_no_other() {
    let setup = Setup::new();
    let broker = setup.broker();
    let fixed = Arc::new(AtomicBool::new(false));
    let is_fixed = Arc::clone(&fixed);
    let failing = Recorder::new(&setup, move |seen| {
        if is_fixed.load(Ordering::Relaxed) {
            Verdict::Ack
        } else {
            Verdict::retry(format!("attempt {}", seen.attempt))
        }
    });

    let other = Recorder::acks(&setup);
    let _failing = subscribe(&broker, with_dead_letters(), &failing).await;
    let _other = subscribe(&broker, options("t", "other"), &other).await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    failing.count(8).await;
    setup.pass(LONG).await;

    let found = broker.dead_letters("dead", &Filter::default(), 10).await.unwrap();
    assert_eq!((found.letters.len(), &found.next), (2, &None));
    let first = &found.letters[0];
    let notes = &found.letters[0].notes;
    assert_eq!((&*notes.first_reason, &*notes.reason), ("attempt 1", "attempt 4"));
    assert_eq!((&*notes.cause, notes.attempts, &*notes.group), ("exhausted", 4, "g"));
    assert!(first.metadata.is_empty() && notes.first_at.unwrap() < notes.at);

    fixed.store(true, Ordering::Relaxed);
    let chosen = Filter { text: Some("b".to_owned()), ..Filter::default() };
    let moved = broker.settle_dead_letters("dead", &chosen, 10, &AT_ONCE).await.unwrap();
    assert_eq!(moved, Moved { moved: 1, ..Moved::default() });
    let seen = failing.count(9).await;
    assert_eq!((&*seen[8].text, seen[8].attempt, seen[8].metadata.len()), ("b", 1, 0));
    setup.pass(LONG).await;
    assert_eq!((failing.texts().len(), other.texts().len()), (9, 2));
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);

    // A moved dead letter is gone, also for consumers of the dead-letter topic.
    let again = broker.settle_dead_letters("dead", &chosen, 10, &AT_ONCE).await.unwrap();
    assert_eq!(again, Moved::default());
    let reader = Recorder::acks(&setup);
    let _reader = subscribe(&broker, options("dead", "r"), &reader).await;
    setup.pass(LONG).await;
    assert_eq!(reader.texts(), ["a"]);
    assert_eq!(setup.lag(&broker, "dead", "r").await.0, 0);
}

/// More are redriven while the dispatcher commits the notices of the first.
#[tokio::test(start_paused = true)]
async fn many_redriven_messages_each_arrive_once() {
    let setup = Setup::new();
    let faulty = FaultyEngine::over(&setup);
    let broker = Broker::open(faulty.space(&setup), "b", setup.settings.clone());
    let unwanted = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
    let handle = subscribe(&broker, with_dead_letters(), &unwanted).await;
    let texts = numbers(100);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;
    unwanted.count(100).await;
    assert!(handle.stop(LONG).await.settled);

    let fixed = Recorder::acks(&setup);
    let _handle = subscribe(&broker, with_dead_letters(), &fixed).await;
    faulty.set(Fault::Slow(Duration::from_millis(10)));
    let operator = setup.broker();
    for _ in 0..10 {
        let moved = operator.settle_dead_letters("dead", &Filter::default(), 10, &AT_ONCE).await;
        assert_eq!(moved.unwrap().moved, 10);
        setup.pass(Duration::from_millis(3)).await;
    }
    setup.pass(LONG).await;
    assert_eq!(fixed.texts().len(), 100);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn a_redrive_keeps_its_rate_across_a_restart() {
    let setup = Setup::new();
    let broker = setup.broker();
    let unwanted = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
    let handle = subscribe(&broker, with_dead_letters(), &unwanted).await;
    setup.publish(&broker, "t", &["a", "b", "c"]).await;
    unwanted.count(3).await;
    assert!(handle.stop(LONG).await.settled);

    let pause = Duration::from_secs(10);
    let slowly =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause, data: Some("new".into()) };
    let all = Filter::default();
    assert_eq!(broker.settle_dead_letters("dead", &all, 2, &slowly).await.unwrap().moved, 2);
    let gone =
        broker.settle_dead_letters("dead", &all, 9, &DeadLetterAction::Discard).await.unwrap();
    assert_eq!(gone.moved, 1);
    drop(broker);

    let broker = setup.broker();
    let consumer = Recorder::acks(&setup);
    let _handle = subscribe(&broker, with_dead_letters(), &consumer).await;
    let seen = consumer.count(2).await;
    assert_eq!((&*seen[0].text, &*seen[1].text), ("new", "new"));
    assert!(seen[1].at.since(seen[0].at) >= pause - Duration::from_millis(1));
    setup.pass(LONG).await;
    assert_eq!(consumer.texts().len(), 2);
    // The group is deleted, so its dead letter cannot be redriven.
    assert!(broker.dead_letters("dead", &all, 9).await.unwrap().letters.is_empty());
}

/// Crashes between any two steps of the simulation: a dead letter is in one place, never in two or none.
#[tokio::test(start_paused = true)]
async fn a_dead_letter_is_in_one_place() {
    for steps in 0..40 {
        let setup = Setup::new();
        let broker = setup.broker();
        let unwanted = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
        let handle = subscribe(&broker, with_dead_letters(), &unwanted).await;
        setup.publish(&broker, "t", &["a", "b", "c"]).await;
        unwanted.count(3).await;
        assert!(handle.stop(LONG).await.settled);

        {
            let all = Filter::default();
            let mut moving = std::pin::pin!(broker.settle_dead_letters("dead", &all, 9, &AT_ONCE));
            for _ in 0..steps {
                if futures_util::poll!(&mut moving).is_ready() {
                    break;
                }
                tokio::task::yield_now().await;
            }
        }
        drop(broker);

        let broker = setup.broker();
        let dead = broker.dead_letters("dead", &Filter::default(), 9).await.unwrap();
        let (lag, _) = setup.lag(&broker, "t", "g").await;
        assert_eq!(dead.letters.len() as u64 + lag, 3, "after {steps} steps");
    }
}

#[tokio::test(start_paused = true)]
async fn the_dead_letters_of_a_replaced_group_go_only_to_a_group_that_is_named() {
    let setup = Setup::new();
    let broker = setup.broker();
    broker.set_component_group(&StorageName::default(), "g");
    let old =
        subscribe(&broker, with_dead_letters(), &Recorder::new(&setup, |_| Verdict::drop("no")))
            .await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    setup.pass(LONG).await;
    old.stop(LONG).await;

    let all = Filter::default();
    let redrive = async |group| {
        broker
            .settle_dead_letters_to("dead", &all, 1, &AT_ONCE, group)
            .await
            .map(|it| (it.moved, it.stayed))
    };
    assert_eq!(redrive(None).await, Ok((1, 0)), "the app is only away");

    broker.set_component_group(&StorageName::default(), "new");
    let recorder = Recorder::acks(&setup);
    let _new = subscribe(&broker, options("t", "new"), &recorder).await;
    broker.replay("t", "g", &crate::Place::End).await.unwrap();
    assert_eq!(redrive(None).await, Ok((0, 1)));
    assert_eq!(redrive(Some("missing")).await, Ok((0, 1)));
    assert_eq!(redrive(Some("new")).await, Ok((1, 0)));
    setup.pass(LONG).await;
    assert_eq!(recorder.texts(), ["a", "b"]);
}

#[test]
fn an_empty_search_text_selects_everything() {
    for (given, is_all) in [("", true), ("422", false)] {
        let by_text = Filter { text: Some(given.to_owned()), ..Filter::default() };
        let by_reason = Filter { reason: Some(given.to_owned()), ..Filter::default() };
        assert_eq!([by_text.matches_all(), by_reason.matches_all()], [is_all; 2]);
    }
}

#[tokio::test(start_paused = true)]
async fn ids_beyond_a_page_are_on_the_next() {
    let setup = Setup::new();
    let broker = setup.broker();
    let unwanted = Recorder::new(&setup, |_| Verdict::drop("unwanted"));
    let _handle = subscribe(&broker, with_dead_letters(), &unwanted).await;
    setup.publish(&broker, "t", &["a"]).await;
    setup.pass(LONG).await;

    let all = broker.dead_letters("dead", &Filter::default(), 1).await.unwrap();
    let mut filter = Filter::default();
    filter.ids.extend((1..=DEAD_LETTERS_MAX).map(|earlier| format!("{earlier:020x}")));
    filter.ids.push(all.letters[0].id.clone());
    filter.after = broker.dead_letters("dead", &filter, 1).await.unwrap().next;
    let second = broker.dead_letters("dead", &filter, 1).await.unwrap();
    assert_eq!((second.letters.len(), second.next), (1, None));
}
