//! Delayed messages: their order by key, and how they reach an external broker that is slow or fails.

use super::{LONG, Recorder, Setup, message, numbers, options, subscribe};
use crate::{
    AnyBroker, DelayedEvents, External, ExternalBroker, NewMessage, PublishError, Reader, Relay,
    SubscribeError,
    later::BATCH,
    relay::Gate,
    tables::{Blob, LATER, Later},
};
use outrigger_kernel::{BoxFuture, Deadline, StorageName, Wall, World};
use outrigger_keyspace::{Level, Record, Stamp, Write};
use outrigger_sim::SimWorld;
use outrigger_work::planted::{Bug, PLANTED};
use parking_lot::Mutex;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

const SECOND: Duration = Duration::from_secs(1);

/// A broker that takes messages at once and answers after `latency`. It never answers for the topic `hangs`.
pub(super) struct Remote {
    world: Arc<SimWorld>,
    latency: Duration,
    /// It is unavailable for a topic of this name, and refuses a message with this text.
    pub(super) failing: Mutex<&'static str>,
    got: Mutex<Vec<Vec<String>>>,
}

impl Remote {
    pub(super) fn new(setup: &Setup, latency: Duration) -> Arc<Self> {
        let world = Arc::clone(&setup.world);
        let failing = Mutex::new("nothing");
        Arc::new(Self { world, latency, failing, got: Mutex::default() })
    }

    /// The broker in one more process.
    pub(super) fn open(self: &Arc<Self>, setup: &Setup) -> External {
        self.open_behind(setup, Gate::open())
    }

    pub(super) fn open_behind(self: &Arc<Self>, setup: &Setup, gate: Gate) -> External {
        External::new(Arc::clone(self) as _, Arc::clone(&self.world) as _, "")
            .with_gate(gate)
            .with_store(setup.space(), "app/b")
    }

    pub(super) fn texts(&self) -> Vec<String> {
        self.got.lock().concat()
    }
}

impl ExternalBroker for Remote {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        _: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let text = |one: &NewMessage| String::from_utf8(one.data.to_vec()).unwrap();
            let texts: Vec<_> = messages.iter().map(text).collect();
            let failing = *self.failing.lock();
            if topic == "hangs" {
                std::future::pending::<()>().await;
            } else if topic == failing {
                return Err(PublishError::Unavailable("it is down".to_owned()));
            } else if texts.iter().any(|text| text == failing) {
                return Err(PublishError::External("it is refused".to_owned()));
            }

            self.got.lock().push(texts);
            self.world.sleep(self.latency).await;
            Ok(())
        })
    }

    fn read<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async { Err(SubscribeError::Closed) })
    }
}

fn keyed(key: &str, text: &str, not_before: Option<Wall>) -> NewMessage {
    NewMessage { key: key.to_owned(), not_before, ..message(text) }
}

async fn publish(setup: &Setup, broker: &External, topic: &str, messages: Vec<NewMessage>) {
    AnyBroker::External(broker.clone()).publish(topic, messages, setup.soon()).await.unwrap();
}

/// Whether more than a batch of delayed messages, and those published at their time, arrive in publish order.
async fn keeps_order(way: &str, has_own_time: bool) -> bool {
    let setup = Setup::new();
    let broker = setup.broker();
    let remote = Remote::new(&setup, Duration::from_millis(5));
    let recorder = Recorder::acks(&setup);
    let external = remote.open(&setup);
    let _subscription = subscribe(&broker, options("t", "g"), &recorder).await;
    let to = AnyBroker::External(external.clone());
    let outbox = crate::Broker::open(setup.space(), "outbox", setup.settings.clone());
    let relay = Relay::start(outbox, ("app", "t"), to).unwrap();
    let send = async |texts: &[String], due| {
        let messages = texts.iter().map(|text| keyed("k", text, due)).collect();
        match way {
            "embedded" => drop(broker.publish("t", messages, setup.soon()).await.unwrap()),
            "external" => publish(&setup, &external, "t", messages).await,
            "outbox" => drop(setup.space().write(broker.plan("t", messages).await.unwrap()).await),
            _ => drop(setup.space().write(relay.plan(messages).await.unwrap()).await),
        }
    };

    let texts = numbers(BATCH.rows + 13);
    let due = setup.world.wall().plus(SECOND);
    let (waiting, late) = texts.split_at(BATCH.rows + 10);
    send(waiting, Some(due)).await;
    setup.pass(SECOND).await;
    for text in late.chunks(1) {
        send(text, has_own_time.then_some(due)).await;
    }
    setup.pass(60 * SECOND).await;

    let got = [recorder.texts(), remote.texts()].concat();
    assert_eq!(got.len(), texts.len());
    got == texts
}

#[tokio::test(start_paused = true)]
async fn a_message_does_not_overtake_those_of_its_key_that_are_due() {
    for bug in [None, Some(Bug::OvertakeDelayed)] {
        PLANTED.set(bug);
        for way in ["embedded", "outbox", "external", "relay"] {
            for has_own_time in [true, false] {
                let is_kept = keeps_order(way, has_own_time).await;
                assert_eq!(is_kept, bug.is_none(), "{way}, with its own time: {has_own_time}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_failing_topic_delays_no_other_and_keeps_its_order() {
    let setup = Setup::new();
    let remote = Remote::new(&setup, Duration::ZERO);
    *remote.failing.lock() = "down";
    let broker = remote.open(&setup);
    let start = setup.world.wall();
    let after = |seconds| Some(start.plus(seconds * SECOND));
    publish(&setup, &broker, "hangs", vec![keyed("k", "never", after(1))]).await;
    let waiting = vec![keyed("k", "0", after(1)), keyed("k", "1", after(20))];
    publish(&setup, &broker, "down", waiting).await;
    publish(&setup, &broker, "up", vec![keyed("k", "other", after(2))]).await;
    setup.pass(2 * SECOND + SECOND / 10).await;
    assert_eq!(remote.texts(), ["other"]);

    setup.pass(40 * SECOND).await;
    publish(&setup, &broker, "down", vec![keyed("k", "2", after(20))]).await;
    *remote.failing.lock() = "nothing";
    setup.pass(4 * SECOND).await;
    assert_eq!(remote.texts(), ["other", "0", "1", "2"]);
}

#[tokio::test(start_paused = true)]
async fn a_process_that_cannot_publish_to_a_topic_gives_way() {
    for cut_off in 0..2 {
        let setup = Setup::new();
        let remotes = [(); 2].map(|()| Remote::new(&setup, Duration::ZERO));
        *remotes[cut_off].failing.lock() = "t";
        let brokers = [remotes[0].open(&setup), remotes[1].open(&setup)];
        let due = Some(setup.world.wall().plus(SECOND));
        publish(&setup, &brokers[0], "t", vec![keyed("k", "0", due), keyed("k", "1", due)]).await;

        // Meanwhile it succeeds with another topic.
        for _ in 0..10 {
            let due = Some(setup.world.wall().plus(SECOND));
            publish(&setup, &brokers[0], "other", vec![keyed("", "other", due)]).await;
            setup.pass(SECOND).await;
        }
        let texts = remotes[1 - cut_off].texts();
        assert_eq!(texts.iter().filter(|text| *text != "other").collect::<Vec<_>>(), ["0", "1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_message_delays_only_its_key() {
    let setup = Setup::new();
    let remote = Remote::new(&setup, Duration::ZERO);
    *remote.failing.lock() = "bad";
    let broker = remote.open(&setup);
    let due = Some(setup.world.wall().plus(SECOND));
    let all = [("k", "bad"), ("k", "behind"), ("", "bad"), ("", "a"), ("j", "b"), ("l", "c")];
    publish(&setup, &broker, "t", all.map(|(key, text)| keyed(key, text, due)).to_vec()).await;
    setup.pass(15 * SECOND).await;
    let mut passed = remote.texts();
    passed.sort();
    assert_eq!(passed, ["a", "b", "c"]);

    *remote.failing.lock() = "nothing";
    setup.pass(4 * SECOND).await;
    assert_eq!(remote.texts().len(), all.len());
}

#[tokio::test(start_paused = true)]
async fn a_slow_broker_gets_each_message_once_while_processes_come_and_go() {
    for seed in 0..5 {
        let setup = Setup::seeded(seed);
        let remote = Remote::new(&setup, 15 * SECOND);
        let mut broker = remote.open(&setup);
        let texts = numbers(6);
        for text in &texts {
            let due = Some(setup.world.wall().plus(SECOND));
            publish(&setup, &broker, "t", vec![keyed("k", text, due)]).await;
            setup.pass(2 * SECOND).await;
            let next = remote.open(&setup);
            setup.pass(u32::try_from(setup.world.random() % 20).unwrap() * SECOND).await;
            std::mem::replace(&mut broker, next).close().await;
        }
        setup.pass(120 * SECOND).await;
        assert_eq!(remote.texts(), texts, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn batches_are_bounded_by_bytes_and_waiting_costs_no_commit() {
    let setup = Setup::new();
    let remote = Remote::new(&setup, SECOND);
    let broker = remote.open(&setup);
    let start = setup.world.wall();
    let large = keyed("", &"x".repeat(BATCH.bytes / 2), Some(start.plus(SECOND)));
    publish(&setup, &broker, "t", vec![large; 8]).await;
    publish(&setup, &broker, "t", vec![keyed("", "last", Some(start.plus(LONG)))]).await;
    setup.pass(120 * SECOND).await;
    assert_eq!(remote.texts().len(), 8);
    assert!(remote.got.lock().iter().all(|batch| batch.len() <= 2));

    let revision = async || setup.space().snapshot(Level::Linearizable).await.unwrap().revision();
    let before = revision().await;
    setup.pass(LONG / 2).await;
    assert_eq!(revision().await, before);
    setup.pass(LONG / 2).await;
    assert_eq!(remote.texts().len(), 9);
}

#[tokio::test(start_paused = true)]
async fn a_namespace_publishes_its_own_messages_and_those_stored_without_one() {
    let setup = Setup::new();
    let open = |namespace| {
        let remote = Remote::new(&setup, Duration::ZERO);
        let broker = External::new(Arc::clone(&remote) as _, Arc::clone(&setup.world) as _, "");
        (broker.with_store_in(setup.space(), namespace, "app/b"), remote)
    };
    let default = open(None);
    let prod = open(Some("prod"));
    let staging = open(Some("staging"));
    let due = setup.world.wall().plus(5 * SECOND);
    for (broker, text) in [(&default.0, "default"), (&prod.0, "prod"), (&staging.0, "staging")] {
        publish(&setup, broker, "t", vec![keyed("", text, Some(due))]).await;
    }

    default.0.close().await;
    setup.pass(30 * SECOND).await;
    assert_eq!(staging.1.texts(), ["staging"]);
    staging.0.close().await;

    let stored = crate::tables::Message { data: "unscoped".into(), ..Default::default() };
    let later = Later { is_scoped: false, ..Later::new("t", stored.encode_record()) };
    let key = LATER.key(&("app/b".to_owned(), due.plus(40 * SECOND).0, Stamp::default()));
    let put = Write::Put { key, value: later.encode_record(), expires_at: None };
    setup.space().write(vec![put]).await.unwrap();
    setup.pass(14 * SECOND).await;
    assert_eq!(prod.1.texts(), ["prod"]);
    setup.pass(6 * SECOND).await;
    let default = open(None);
    setup.pass(30 * SECOND).await;
    assert_eq!(prod.1.texts(), ["prod", "unscoped"]);
    assert_eq!(default.1.texts(), ["default"]);
}

#[tokio::test(start_paused = true)]
async fn a_repair_of_the_clock_moves_delays_and_keeps_dates() {
    let setup = Setup::new();
    let remote = Remote::new(&setup, Duration::ZERO);
    let broker = remote.open(&setup);
    let due = Some(setup.world.wall().plus(100 * SECOND));
    let mut dated = keyed("", "date", due);
    dated.metadata.insert("date".to_owned(), String::new());
    publish(&setup, &broker, "t", vec![keyed("", "delay", due), dated]).await;
    setup.pass(50 * SECOND).await;
    crate::later::repair_times(&setup.space(), Wall(0), |it| it.contains_key("date"))
        .await
        .unwrap();
    setup.pass(60 * SECOND).await;
    assert_eq!(remote.texts(), ["date"]);
    setup.pass(60 * SECOND).await;
    assert_eq!(remote.texts(), ["date", "delay"]);
}

#[tokio::test(start_paused = true)]
async fn an_event_is_adopted_by_its_publisher_and_without_one_by_its_source() {
    let setup = Setup::new();
    let due = setup.world.wall().plus(LONG);
    let other_apps = BTreeSet::from(["cars".to_owned()]);
    let none = DelayedEvents::default();
    let own = DelayedEvents { own: Some("t".to_owned()), ..none.clone() };
    let stranded = DelayedEvents { unadoptable: Some(("t".to_owned(), due)), ..none.clone() };
    let of_another =
        DelayedEvents { other_publishers: [StorageName::from_text("shop")].into(), ..none.clone() };
    for (publisher, source, blob, expected) in [
        ("eu/shop", "cars", None, &own),
        ("shop", "shop", None, &of_another),
        ("eu/shop", "shop", Some(Blob::default()), &stranded),
        // As 0.2 and 0.3 stored them.
        ("", "shop", None, &own),
        ("", "cars", None, &none),
        ("", "checkout", None, &stranded),
    ] {
        let data = format!(r#"{{"specversion":"1.0","id":"1","type":"t","source":"{source}"}}"#);
        let message = crate::tables::Message { data: data.into(), blob, ..Default::default() };
        let later =
            Later { publisher: publisher.to_owned(), ..Later::new("t", message.encode_record()) };
        let key = LATER.key(&("old".to_owned(), due.0, Stamp::default()));
        let put = Write::Put { key, value: later.encode_record(), expires_at: None };
        setup.space().write(vec![put]).await.unwrap();
        let snapshot = setup.space().snapshot(Level::Linearizable).await.unwrap();
        let app = StorageName::new("eu", "shop");
        let found = DelayedEvents::find(&*snapshot, "old", &app, &other_apps).await;
        assert_eq!(found.as_ref(), Ok(expected), "{publisher} {source}");
    }
}
