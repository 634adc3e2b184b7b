//! Deduplication and delayed messages.

use super::{
    LONG, Recorder, Setup,
    faulty_engine::{Fault, FaultyEngine},
    message, options, subscribe,
};
use crate::{Broker, NewMessage, Once};
use outrigger_kernel::{Wall, World};
use outrigger_keyspace::Stamp;
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(60 * 60);

fn once(id: &str, text: &str) -> NewMessage {
    let once = Some(Once { id: id.to_owned(), within: HOUR });
    NewMessage { once, ..message(text) }
}

#[tokio::test(start_paused = true)]
async fn a_duplicate_gets_the_stamp_of_the_original() {
    let setup = Setup::new();
    let broker = setup.broker();
    let all = vec![message("plain"), once("a", "a1"), once("b", "b1"), once("a", "a2")];
    let first = broker.publish("t", all, setup.soon()).await.unwrap();
    let at = |index| Stamp { revision: 1, index };
    assert_eq!(first, [at(0), at(1), at(2), at(1)]);
    // Another broker, as in another process.
    let other = setup.broker();
    let all = vec![once("b", "b2"), once("c", "c1"), once("a", "a3")];
    let second = other.publish("t", all, setup.soon()).await.unwrap();
    assert_eq!((second[0], second[2]), (at(2), at(1)));
    assert_eq!(other.publish("t", vec![once("a", "a4")], setup.soon()).await.unwrap(), [at(1)]);

    // The id of one topic is free in another.
    other.publish("u", vec![once("a", "a5")], setup.soon()).await.unwrap();
    setup.pass(HOUR).await;
    other.publish("t", vec![once("a", "late")], setup.soon()).await.unwrap();
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    recorder.count(5).await;
    assert_eq!(recorder.texts(), ["plain", "a1", "b1", "c1", "late"]);
    assert_eq!(setup.lag(&broker, "t", "g").await.0, 0);
}

#[tokio::test(start_paused = true)]
async fn concurrent_publishes_of_one_id_store_one_message() {
    let setup = Setup::new();
    let broker = setup.broker();
    let publishers = (0..20).map(|_| broker.publish("t", vec![once("a", "a")], setup.soon()));
    let places = futures_util::future::join_all(publishers).await;
    assert!(places.iter().all(|place| place == &places[0] && place.is_ok()), "{places:?}");
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(LONG).await;
    assert_eq!(recorder.texts(), ["a"]);
}

/// A publish with an unknown outcome can be repeated safely.
#[tokio::test(start_paused = true)]
async fn an_unanswered_publish_is_recognised() {
    let setup = Setup::new();
    let faulty = FaultyEngine::over(&setup);
    let broker = Broker::open(faulty.space(&setup), "b", setup.settings.clone());
    faulty.set(Fault::Unanswered);
    broker.publish("t", vec![once("a", "a")], setup.soon()).await.unwrap_err();
    faulty.set(Fault::None);
    broker.publish("t", vec![once("a", "a")], setup.soon()).await.unwrap();
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    setup.pass(LONG).await;
    assert_eq!(recorder.texts(), ["a"]);
}

fn later(text: &str, due: Wall) -> NewMessage {
    NewMessage { not_before: Some(due), ..message(text) }
}

#[tokio::test(start_paused = true)]
async fn delayed_messages_arrive_on_time_and_once() {
    let setup = Setup::new();
    // Three that share the store: each would move them.
    let brokers = [setup.broker(), setup.broker(), setup.broker()];
    let start = setup.world.wall();
    let due = |seconds| start.plus(Duration::from_secs(seconds));
    let all = vec![later("3", due(30)), later("1", due(10)), message("0"), later("2", due(10))];
    brokers[0].publish("t", all, setup.soon()).await.unwrap();
    brokers[1].publish("t", vec![later("past", Wall(5))], setup.soon()).await.unwrap();

    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&brokers[0], options("t", "g"), &recorder).await;
    let mono = setup.world.mono();
    let seen = recorder.count(5).await;
    let times: Vec<_> =
        seen.iter().map(|seen| (&*seen.text, seen.at.since(mono).as_secs())).collect();
    assert_eq!(times, [("0", 0), ("past", 0), ("1", 10), ("2", 10), ("3", 30)]);

    setup.pass(LONG).await;
    assert_eq!(recorder.texts().len(), 5);
    assert_eq!(setup.lag(&brokers[0], "t", "g").await.0, 0);
}

/// No task runs while it waits, and a topic without groups retains it as long as any other message.
#[tokio::test(start_paused = true)]
async fn a_delayed_message_survives_restarts_and_retention() {
    let setup = Setup::new();
    let retention = setup.settings.retention;
    let start = setup.world.wall();
    let broker = setup.broker();
    broker.publish("t", vec![later("x", start.plus(retention * 2))], setup.soon()).await.unwrap();
    drop(broker);
    setup.pass(retention * 2 + HOUR).await;
    let broker = setup.broker();
    setup.pass(retention - HOUR).await;
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    assert_eq!(recorder.count(1).await[0].text, "x");
}

/// After the clock is changed, a message that is due by the new time arrives within a minute, and never early.
#[tokio::test(start_paused = true)]
async fn the_wall_clock_decides() {
    let setup = Setup::new();
    let broker = setup.broker();
    let recorder = Recorder::acks(&setup);
    let _handle = subscribe(&broker, options("t", "g"), &recorder).await;
    let due = setup.world.wall().plus(HOUR);
    broker.publish("t", vec![later("x", due)], setup.soon()).await.unwrap();
    setup.world.jump_wall(-600_000);
    setup.pass(HOUR + Duration::from_secs(590)).await;
    assert!(recorder.texts().is_empty());
    setup.world.jump_wall(600_000);
    setup.pass(Duration::from_secs(61)).await;
    assert_eq!(recorder.texts(), ["x"]);
}
