//! Retention: deleting messages that are no longer needed.

use super::{LONG, Recorder, Setup, numbers, options, subscribe};
use crate::{BrokerSettings, DeadLetterAction, Filter, Place, TAIL_GROUP, Verdict};
use outrigger_kernel::StorageName;
use std::{sync::Arc, time::Duration};
use tokio::sync::Semaphore;

#[tokio::test(start_paused = true)]
async fn messages_settled_by_every_group_are_deleted() {
    let setup = Setup::new();
    let broker = setup.broker();
    let permits = Arc::new(Semaphore::new(0));
    let inner = Arc::clone(&permits);
    let fast = Recorder::acks(&setup);
    let slow = Recorder::slow(&setup, move |_| {
        let permits = Arc::clone(&inner);
        async move {
            permits.acquire().await.unwrap().forget();
            Verdict::Ack
        }
    });

    let _fast = subscribe(&broker, options("t", "fast"), &fast).await;
    let mut asked = options("t", "slow");
    asked.delivery_timeout = Some(LONG * 10);

    let _slow = subscribe(&broker, asked, &slow).await;
    let texts = numbers(2_500);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;
    fast.count(2_500).await;
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!(setup.lag(&broker, "t", "fast").await, (0, 2_500), "the slow group needs it all");

    permits.add_permits(2_200);
    slow.count(2_201).await;
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!(setup.lag(&broker, "t", "slow").await, (300, 300));
    permits.add_permits(300);
    setup.pass(Duration::from_secs(10)).await;
    assert_eq!(setup.lag(&broker, "t", "slow").await, (0, 0));
    assert_eq!(stored(&setup).await, 0);

    // A new group starts with the stored messages, and its lag is exact.
    setup.publish(&broker, "t", &["new"]).await;
    let late = Recorder::acks(&setup);
    let late_handle = subscribe(&broker, options("t", "late"), &late).await;
    late.count(1).await;
    assert!(late_handle.stop(LONG).await.settled);
    assert_eq!(late.texts(), ["new"]);
    assert_eq!(setup.lag(&broker, "t", "late").await.0, 0);
}

/// How many message rows the engine holds.
async fn stored(setup: &Setup) -> usize {
    let keys = crate::tables::TopicKeys::new("b", "t");
    let snapshot = setup.space().snapshot(outrigger_keyspace::Level::Linearizable).await.unwrap();
    super::keys(&*snapshot, keys.all()).await.unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn a_failed_message_survives_the_deletion_of_its_log() {
    let setup = Setup::new();
    let broker = setup.broker();
    setup.publish(&broker, "t", &["bad", "good"]).await;

    let recorder = Recorder::new(&setup, |seen| {
        if seen.text == "bad" && seen.attempt < 3 {
            Verdict::retry("not yet")
        } else {
            Verdict::Ack
        }
    });
    let mut asked = options("t", "g");
    asked.retry.backoff =
        outrigger_resilience::Backoff::Constant { delay: Duration::from_secs(60) };

    let handle = subscribe(&broker, asked.clone(), &recorder).await;
    recorder.count(2).await;
    setup.pass(Duration::from_secs(30)).await;
    assert_eq!(stored(&setup).await, 0);
    assert_eq!(setup.lag(&broker, "t", "g").await, (1, 0));

    drop((handle, broker));
    let broker = setup.broker();
    let handle = subscribe(&broker, asked, &recorder).await;
    recorder.count(4).await;
    assert!(handle.stop(LONG).await.settled);
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));

    // Nothing is left of it in any table of the group.
    let group = crate::tables::GroupKeys::new("b", "t", "g");
    let snapshot = setup.space().snapshot(outrigger_keyspace::Level::Linearizable).await.unwrap();
    for prefix in [group.attempts, group.parked] {
        let range = outrigger_keyspace::KeyRange::prefix(prefix);
        assert!(super::keys(&*snapshot, range).await.unwrap().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn without_groups_messages_are_kept_for_the_retention_time() {
    let setup = Setup::new();
    let broker = setup.broker();
    let day = Duration::from_secs(24 * 60 * 60);
    setup.publish(&broker, "t", &["old"]).await;
    setup.pass(day * 4).await;
    setup.publish(&broker, "t", &["young"]).await;
    setup.pass(day * 2).await;
    assert_eq!(stored(&setup).await, 2);

    setup.pass(day * 2).await;
    assert_eq!(stored(&setup).await, 1);
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(1).await;
    assert_eq!(recorder.texts(), ["young"]);
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_group_keeps_nothing() {
    let setup = Setup::new();
    let broker = setup.broker();
    let recorder = Recorder::new(&setup, |_| Verdict::retry("never"));
    let handle = subscribe(&broker, options("t", "g"), &recorder).await;
    let other = Recorder::acks(&setup);
    let _other = subscribe(&broker, options("t", "other"), &other).await;
    setup.publish(&broker, "t", &["a"]).await;
    recorder.count(1).await;
    broker.forget("t", "g").await.unwrap();
    setup.publish(&broker, "t", &["b"]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(stored(&setup).await, 0);
    assert!(!recorder.texts().contains(&"c".to_owned()));

    let stats = broker.stats().await.unwrap();
    assert_eq!(stats[0].groups.len(), 1);
    assert!(!handle.stop(LONG).await.settled);

    // When it subscribes again, it is a new group.
    let again = Recorder::acks(&setup);
    let _again = subscribe(&broker, options("t", "g"), &again).await;
    setup.publish(&broker, "t", &["c"]).await;
    again.count(1).await;
    assert_eq!(again.attempts(), [("c".to_owned(), 1)]);
}

#[tokio::test(start_paused = true)]
async fn dead_letters_stay_until_they_are_discarded_or_their_own_retention_ends() {
    let setup = Setup::new();
    let broker = setup.broker();
    let day = Duration::from_secs(24 * 60 * 60);
    let dropping = Recorder::new(&setup, |_| Verdict::drop("no"));
    let mut asked = options("orders", "g");
    asked.dead_letter_topic = Some("t".to_owned());
    let _handle = subscribe(&broker, asked, &dropping).await;
    setup.publish(&broker, "orders", &["a", "b"]).await;
    broker.keep_dead_letters_for(&StorageName::from_text("billing"), "other", Some(day));
    setup.pass(day * 9).await;
    assert_eq!(stored(&setup).await, 2);

    let discard = DeadLetterAction::Discard;
    broker.settle_dead_letters("t", &Filter::default(), 1, &discard).await.unwrap();
    broker.keep_dead_letters_for(&StorageName::from_text("shop"), "g", Some(day * 11));
    setup.pass(day).await;
    assert_eq!(stored(&setup).await, 1);
    setup.pass(day * 2).await;
    assert_eq!(stored(&setup).await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_retention_of_dead_letters_covers_the_handlers_of_its_app() {
    let setup = Setup::new();
    let broker = setup.broker();
    let day = Duration::from_secs(24 * 60 * 60);
    let shop = StorageName::from_text("shop");
    let mut asked = options("orders", "mail");
    asked.app = shop.clone();
    asked.metadata.insert("consumerID".to_owned(), "mail".to_owned());
    asked.dead_letter_topic = Some("t".to_owned());
    let _handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    setup.publish(&broker, "orders", &["a"]).await;

    broker.keep_dead_letters_for(&StorageName::from_text("billing"), "billing", Some(day));
    setup.pass(day * 2).await;
    assert_eq!(stored(&setup).await, 1);

    broker.keep_dead_letters_for(&shop, "shop", Some(day));
    setup.pass(day).await;
    assert_eq!(stored(&setup).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_skipped_backlog_is_deleted_at_once() {
    let setup = Setup::new();
    let broker = setup.broker();
    subscribe(&broker, options("t", "gone"), &Recorder::acks(&setup)).await.stop(LONG).await;
    setup.publish(&broker, "t", &["a", "b"]).await;
    setup.pass(Duration::from_secs(60)).await;
    assert_eq!(stored(&setup).await, 2);
    broker.replay("t", "gone", &Place::End).await.unwrap();
    setup.pass(Duration::from_secs(5)).await;
    assert_eq!(stored(&setup).await, 0);
}

#[tokio::test(start_paused = true)]
async fn copies_of_dead_letters_stay_until_a_retention_is_set() {
    let setup = Setup::new();
    let settings =
        BrokerSettings { copies_of: Some("default".to_owned()), ..BrokerSettings::default() };
    let broker = crate::Broker::open(setup.space(), "b", settings);
    let day = Duration::from_secs(24 * 60 * 60);
    let mut asked = options("orders", "g");
    asked.dead_letter_topic = Some("t".to_owned());
    let _handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    setup.publish(&broker, "orders", &["a"]).await;
    setup.pass(day * 8).await;
    assert_eq!(stored(&setup).await, 1);

    broker.keep_dead_letters_for(&StorageName::from_text("shop"), "", Some(day));
    setup.pass(day).await;
    assert_eq!(stored(&setup).await, 0);
}

#[tokio::test(start_paused = true)]
async fn a_tail_does_not_change_how_long_events_and_dead_letters_stay() {
    let setup = Setup::new();
    let broker = setup.broker();
    let mut asked = options("orders", "g");
    asked.dead_letter_topic = Some("t".to_owned());
    let _handle = subscribe(&broker, asked, &Recorder::new(&setup, |_| Verdict::drop("no"))).await;
    setup.publish(&broker, "t", &["unread"]).await;
    setup.publish(&broker, "orders", &["dead"]).await;

    let tail = Recorder::acks(&setup);
    let _tail = subscribe(&broker, options("t", &format!("{TAIL_GROUP}1")), &tail).await;
    tail.count(2).await;
    let day = Duration::from_secs(24 * 60 * 60);
    setup.pass(day).await;
    assert_eq!(stored(&setup).await, 2);
    setup.pass(day * 7).await;
    assert_eq!(stored(&setup).await, 1);
}
