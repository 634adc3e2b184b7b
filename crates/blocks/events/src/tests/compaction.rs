//! Topics that keep the newest message of each key.

use super::{LONG, Recorder, Setup, message, options, subscribe};
use crate::{Broker, KeepHandled, NewMessage, Place, Replayed};
use std::{sync::Arc, time::Duration};

/// Publishes messages such as `a1`, whose key is `a`; `a-` removes the key, and `-1` has none.
async fn publish(setup: &Setup, broker: &Broker, texts: &str) {
    let keyed = |text: &str| {
        let (key, number) = text.split_at(1);
        let key = if key == "-" { "" } else { key }.to_owned();
        let removes = number == "-";
        NewMessage { key, removes, ..message(text) }
    };
    let messages = texts.split(' ').map(keyed).collect();
    broker.publish("t", messages, setup.soon()).await.unwrap();
    setup.pass(Duration::from_secs(60)).await;
}

/// The messages that a new group gets, sorted. The group is deleted afterwards.
async fn from_the_start(setup: &Setup, broker: &Broker) -> String {
    let stored = broker.stats().await.unwrap()[0].stored;
    let consumer = Recorder::acks(setup);
    let handle = subscribe(broker, options("t", "new"), &consumer).await;
    setup.pass(LONG).await;
    assert_eq!(setup.lag(broker, "t", "new").await.0, 0);
    handle.stop(LONG).await;
    broker.forget("t", "new").await.unwrap();
    let mut texts = consumer.texts();
    assert_eq!(texts.len() as u64, stored);
    texts.sort();
    texts.join(" ")
}

fn keep(broker: &Broker, topics: &[&str]) {
    let newest_of = topics.iter().map(|&topic| topic.to_owned()).collect();
    broker.keep_handled(KeepHandled { newest_of, ..KeepHandled::default() });
}

#[tokio::test(start_paused = true)]
async fn the_newest_message_of_each_key_stays() {
    let setup = Setup::new();
    let broker = setup.broker();
    keep(&broker, &["t"]);
    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    publish(&setup, &broker, "a1 b1 -1 a2 c1 b2 -2 a3").await;
    assert_eq!(consumer.texts().len(), 8, "a group that is there sees all of them");
    assert_eq!(from_the_start(&setup, &broker).await, "a3 b2 c1");
    publish(&setup, &broker, "b3").await;
    publish(&setup, &broker, "c- d1 d-").await;
    assert_eq!(from_the_start(&setup, &broker).await, "a3 b3");

    // Messages that the group has not handled are kept.
    handle.stop(LONG).await;
    publish(&setup, &broker, "a4 a5 e1 e-").await;
    assert_eq!(from_the_start(&setup, &broker).await, "a3 a4 a5 b3 e- e1");
    assert_eq!(setup.lag(&broker, "t", "g").await, (4, 6));
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    setup.pass(LONG).await;
    assert_eq!(from_the_start(&setup, &broker).await, "a5 b3");

    // When compaction is turned off, the rest is deleted.
    keep(&broker, &[]);
    publish(&setup, &broker, "a6").await;
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 0));
    keep(&broker, &["t"]);
    publish(&setup, &broker, "b4 a7").await;
    assert_eq!(from_the_start(&setup, &broker).await, "a7 b4");
    handle.stop(LONG).await;
}

#[tokio::test(start_paused = true)]
async fn a_group_can_replay_compacted_messages() {
    let setup = Setup::new();
    let broker = setup.broker();
    keep(&broker, &["t"]);

    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    publish(&setup, &broker, "a1 b1 c1 a2").await;
    handle.stop(LONG).await;
    for (place, offset, texts) in [
        (Place::Start, 1, "b1 c1 a2"),
        (Place::Offset(2), 2, "c1 a2"),
        (Place::End, 4, ""),
        (Place::Start, 1, "b1 c1 a2"),
    ] {
        let replayed = broker.replay("t", "g", &place).await.unwrap();
        assert_eq!(replayed, Replayed { offset, messages: 4 - offset }, "{place:?}");
        let consumer = Recorder::acks(&setup);
        let handle = subscribe(&broker, options("t", "g"), &consumer).await;
        setup.pass(LONG).await;
        assert_eq!(consumer.texts().join(" "), texts, "{place:?}");
        assert_eq!(setup.lag(&broker, "t", "g").await, (0, 3), "{place:?}");
        handle.stop(LONG).await;
    }
}

#[tokio::test(start_paused = true)]
async fn compaction_keeps_many_keys_across_a_restart() {
    let setup = Setup::new();
    let broker = setup.broker();
    keep(&broker, &["t"]);

    let consumer = Recorder::acks(&setup);
    let handle = subscribe(&broker, options("t", "g"), &consumer).await;
    for round in 0..3 {
        let keyed =
            |n: usize| NewMessage { key: n.to_string(), ..message(&format!("{n}/{round}")) };
        let messages = (0..2_500).map(keyed).collect();
        broker.publish("t", messages, setup.soon()).await.unwrap();
        setup.pass(Duration::from_secs(60)).await;
    }
    assert_eq!(setup.lag(&broker, "t", "g").await, (0, 2_500));

    drop((handle, broker));
    let broker: Arc<Broker> = setup.broker();
    keep(&broker, &["t"]);
    let new = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "new"), &new).await;
    setup.pass(LONG).await;
    let texts = new.texts();
    assert_eq!(texts.len(), 2_500);
    assert!(texts.iter().all(|text| text.ends_with("/2")));
}
