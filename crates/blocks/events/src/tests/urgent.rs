//! Messages that overtake others.

use super::{LONG, Recorder, Setup, message, numbers, options, subscribe};
use crate::{NewMessage, SubscribeOptions, Verdict};
use outrigger_kernel::World;
use std::{sync::Arc, time::Duration};

fn urgent(text: &str) -> NewMessage {
    NewMessage { urgent: true, ..message(text) }
}

/// A consumer that takes one message in a second.
fn slow(setup: &Setup) -> Arc<Recorder> {
    let world = Arc::clone(&setup.world);
    Recorder::slow(setup, move |seen| {
        let world = Arc::clone(&world);
        let verdict = match &*seen.text {
            "again" if seen.attempt == 1 => Verdict::retry("not yet"),
            _ => Verdict::Ack,
        };
        async move {
            world.sleep(Duration::from_secs(1)).await;
            verdict
        }
    })
}

fn one_at_a_time() -> SubscribeOptions {
    SubscribeOptions { max_in_flight: 1, ..options("t", "g") }
}

#[tokio::test(start_paused = true)]
async fn an_urgent_message_overtakes_a_backlog() {
    let mut setup = Setup::new();
    setup.settings.window_messages = 100;
    let broker = setup.broker();
    let texts = numbers(1_000);
    setup.publish(&broker, "t", &texts.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let consumer = slow(&setup);
    let handle = subscribe(&broker, one_at_a_time(), &consumer).await;
    setup.pass(Duration::from_millis(2_500)).await;
    let keyed = NewMessage { key: "k".to_owned(), ..urgent("keyed") };
    let messages = vec![message("late"), urgent("x"), keyed, urgent("again"), urgent("y")];
    broker.publish("t", messages, setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(6)).await;
    assert_eq!(consumer.texts(), ["0", "1", "2", "x", "again", "y", "again", "3", "4"]);

    // It stays settled, and the other messages still arrive.
    assert!(handle.stop(LONG).await.settled);
    drop(broker);
    let broker = setup.broker();
    let rest = Recorder::acks(&setup);
    let handle = subscribe(&broker, one_at_a_time(), &rest).await;
    setup.pass(LONG).await;
    let texts = rest.texts();
    assert_eq!((texts.len(), &*texts[0]), (1_000 - 5 + 2, "5"));
    assert_eq!(texts[texts.len() - 2..], ["late", "keyed"]);
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));

    // No row of it is left.
    setup.publish(&broker, "t", &["last"]).await;
    setup.pass(LONG).await;
    assert!(handle.stop(LONG).await.settled);
    let keys = crate::tables::TopicKeys::new("b", "t");
    let snapshot = setup.space().snapshot(outrigger_keyspace::Level::Linearizable).await.unwrap();
    let left = super::keys(&*snapshot, keys.urgent_after(outrigger_keyspace::Stamp::default()));
    assert!(left.await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn any_number_of_messages_may_be_urgent() {
    let mut setup = Setup::new();
    setup.settings.window_messages = 100;
    let broker = setup.broker();
    let first = numbers(2_000);
    let then = numbers(3_000);
    setup.publish(&broker, "t", &first.iter().map(String::as_str).collect::<Vec<_>>()).await;

    let messages = then.iter().map(|text| urgent(&format!("u{text}"))).collect();
    broker.publish("t", messages, setup.soon()).await.unwrap();
    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    setup.pass(LONG).await;
    let mut texts = consumer.texts();
    assert_eq!(texts.len(), 5_000);

    let overtaken = texts.iter().take(1_500).filter(|text| text.starts_with('u')).count();
    assert!(overtaken >= 1_000, "{overtaken}");
    texts.sort();
    texts.dedup();
    assert_eq!(texts.len(), 5_000);
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
    handle.stop(LONG).await;
}
