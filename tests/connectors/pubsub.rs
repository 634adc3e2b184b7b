//! Conformance tests of brokers: the embedded one and each system. They write the table under "Publish and subscribe" in
//! `docs/reference/connectors.md`.

use crate::component::{component, due, world};
use anyhow::{Context, Result, ensure};
use futures_util::future::{BoxFuture, join_all};
use outrigger_events::{
    AnyBroker, Broker, BrokerSettings, Consumer, DeadLetterAction, Delivery, External, Filter,
    NewMessage, Once, SubscribeOptions, SubscriptionHandle, Verdict, dead_letter,
};
use outrigger_kernel::{Deadline, Wall, World, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_resilience::{Backoff, Retry};
use outrigger_tests::{
    servers::{Kafka, Nats, RabbitMq, Redis, kafka::Listener, redis::Sentinel},
    table::Table,
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// Longer than anything here takes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// One test case, with a topic of its own.
pub(crate) type Case = for<'a> fn(&'a Fixture) -> BoxFuture<'a, Result<()>>;

pub(crate) const CASES: &[(&str, Case)] = &[
    ("one event and many, in order", |fixture| Box::pin(in_order(fixture))),
    ("each group gets all events", |fixture| Box::pin(groups(fixture))),
    ("consumers of a group share them", |fixture| Box::pin(sharing(fixture))),
    ("retries, then a dead letter that says why", |fixture| Box::pin(dead_letters(fixture))),
    ("no more in flight than asked for", |fixture| Box::pin(in_flight(fixture))),
    ("expired events are left out", |fixture| Box::pin(expiry(fixture))),
    ("a subscription goes on where it stopped", |fixture| Box::pin(resuming(fixture))),
    ("delayed events", |fixture| Box::pin(delays(fixture))),
    ("deduplication by message id", |fixture| Box::pin(deduplication(fixture))),
    ("redrive, to the group that gave up", |fixture| Box::pin(redrive(fixture))),
];

#[tokio::test(flavor = "multi_thread")]
async fn conformance_table() {
    let embedded = Space::new(Memory::new(world()), world());
    let embedded = Broker::open(embedded, "broker", BrokerSettings::default());
    let nats = Nats::shared().unwrap();
    nats.make_stream("tried").unwrap();
    let valkey = Redis::valkey().unwrap();
    let systems = [
        ("embedded", embedded.into()),
        ("Redis", redis(Redis::shared().unwrap())),
        ("Valkey", redis(&valkey)),
        ("NATS JetStream", jetstream(nats)),
        ("Kafka", kafka().await),
        ("RabbitMQ", rabbitmq()),
    ];
    let mut table = Table::of("Publish and subscribe");
    for (system, broker) in &systems {
        let fixtures: Vec<Fixture> = (0..CASES.len())
            .map(|number| Fixture { broker: broker.clone(), topic: format!("tried.t{number}") })
            .collect();
        let outcomes =
            join_all(CASES.iter().zip(&fixtures).map(|((_, one), fixture)| one(fixture)));
        for ((what, _), outcome) in CASES.iter().zip(outcomes.await) {
            table.note(system, what, outcome);
        }
    }
    table.check();
}

/// With the topics of [`CASES`]. Kafka keeps order within a partition, and assigns whole partitions.
async fn kafka() -> AnyBroker {
    let server = Kafka::shared().unwrap();
    for (number, (what, _)) in CASES.iter().enumerate() {
        let partitions = if what.contains("share") || what.contains("in flight") { 4 } else { 1 };
        server.topic(&format!("tried.t{number}"), partitions).await.unwrap();
        server.topic(&format!("tried.t{number}.dead"), 1).await.unwrap();
    }
    let brokers = server.addresses(Listener::Open);
    open(
        "pubsub.kafka",
        &[
            ("brokers", &brokers),
            ("initialOffset", "oldest"),
            ("heartbeatInterval", "200ms"),
            crate::kafka::SLOW_BROKER,
        ],
    )
}

/// With the queues of [`CASES`]. RabbitMQ keeps no events for a group that comes later.
fn rabbitmq() -> AnyBroker {
    let server = RabbitMq::shared().unwrap();
    for number in 0..CASES.len() {
        let topic = format!("tried.t{number}");
        server.make_group(&topic, &format!("{topic}-g")).unwrap();
        server.make_group(&format!("{topic}.dead"), &format!("{topic}-letters")).unwrap();
    }
    open("pubsub.rabbitmq", &[("connectionString", &server.address())])
}

fn redis(server: &Redis) -> AnyBroker {
    open("pubsub.redis", &[("redisHost", &server.address())])
}

fn jetstream(server: &Nats) -> AnyBroker {
    open("pubsub.jetstream", &[("natsURL", &server.address())])
}

/// The broker that a component describes.
pub(crate) fn open(kind: &str, entries: &[(&str, &str)]) -> AnyBroker {
    let opened = component(kind, entries, |settings, means| {
        outrigger_connectors::pubsub::open(kind, settings, means)
    });
    let space = Space::new(Memory::new(world()), world());
    AnyBroker::External(
        External::new(opened.unwrap().unwrap(), world(), "").with_store(space, "tried"),
    )
}

/// A broker with a topic that nothing else uses.
pub(crate) struct Fixture {
    pub(crate) broker: AnyBroker,
    pub(crate) topic: String,
}

impl Fixture {
    async fn publish(&self, texts: impl IntoIterator<Item = String>) -> Result<()> {
        let messages = texts.into_iter().map(|text| message(&text)).collect();
        Ok(self.broker.publish(&self.topic, messages, Deadline::after(&*world(), TIMEOUT)).await?)
    }

    /// Two retries with short delays.
    fn options(&self, group: &str, max_in_flight: u32) -> SubscribeOptions {
        let backoff = Backoff::Constant { delay: Duration::from_millis(50) };
        let retry = Retry { backoff, max_retries: Some(2), ..Retry::default() };
        let options = SubscribeOptions::new(&self.topic, format!("{}-{group}", self.topic));
        SubscribeOptions { retry, max_in_flight, ..options }
    }

    async fn subscribe(
        &self,
        options: SubscribeOptions,
        recorder: &Arc<Recorder>,
    ) -> Result<SubscriptionHandle> {
        Ok(self.broker.subscribe(options, Arc::clone(recorder) as _).await?)
    }
}

pub(crate) fn message(text: &str) -> NewMessage {
    let metadata = BTreeMap::from([("colour".to_owned(), "green".to_owned())]);
    NewMessage { data: text.to_owned().into(), metadata, ..NewMessage::default() }
}

fn numbers(range: Range<usize>) -> Vec<String> {
    range.map(|number| number.to_string()).collect()
}

fn sorted(texts: impl IntoIterator<Item = String>) -> Vec<usize> {
    let mut numbers: Vec<usize> = texts.into_iter().map(|text| text.parse().unwrap()).collect();
    numbers.sort_unstable();
    numbers
}

type Handler = dyn Fn(&Delivery) -> Verdict + Send + Sync;

/// A consumer that records deliveries, sleeps, and returns a verdict.
pub(crate) struct Recorder {
    seen: watch::Sender<Vec<Delivery>>,
    takes: Duration,
    handler: Box<Handler>,
    /// Deliveries in flight, and their maximum.
    busy: (AtomicUsize, AtomicUsize),
    /// While set, no delivery ends.
    is_held: Arc<AtomicBool>,
}

impl Recorder {
    pub(crate) fn new(
        takes: u64,
        handler: impl Fn(&Delivery) -> Verdict + Send + Sync + 'static,
    ) -> Arc<Self> {
        Arc::new(Self {
            seen: watch::channel(Vec::new()).0,
            takes: Duration::from_millis(takes),
            handler: Box::new(handler),
            busy: (AtomicUsize::new(0), AtomicUsize::new(0)),
            is_held: Arc::default(),
        })
    }

    /// Acknowledges each event, but none while `is_held` is set.
    pub(crate) fn holding(takes: u64, is_held: &Arc<AtomicBool>) -> Arc<Self> {
        let recorder = Arc::into_inner(Self::acks(takes)).unwrap();
        Arc::new(Self { is_held: Arc::clone(is_held), ..recorder })
    }

    pub(crate) fn acks(takes: u64) -> Arc<Self> {
        Self::new(takes, |_| Verdict::Ack)
    }

    pub(crate) fn texts(&self) -> Vec<String> {
        self.seen.borrow().iter().map(text).collect()
    }

    /// Waits for `count` deliveries, and a moment longer for one too many.
    pub(crate) async fn received(&self, count: usize) -> Result<Vec<String>> {
        let mut seen = self.seen.subscribe();
        let deadline = Deadline::after(&*world(), TIMEOUT);
        drop(within(&*world(), deadline, seen.wait_for(|seen| seen.len() >= count)).await);
        world().sleep(Duration::from_millis(100)).await;
        let texts = self.texts();
        ensure!(texts.len() == count, "{} deliveries, not {count}: {texts:?}", texts.len());
        Ok(texts)
    }
}

fn text(delivery: &Delivery) -> String {
    String::from_utf8_lossy(&delivery.data).into_owned()
}

impl Consumer for Recorder {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let busy = self.busy.0.fetch_add(batch.len(), Ordering::Relaxed) + batch.len();
            self.busy.1.fetch_max(busy, Ordering::Relaxed);
            self.seen.send_modify(|seen| seen.extend(batch.iter().cloned()));
            if !self.takes.is_zero() {
                world().sleep(self.takes).await;
            }
            while self.is_held.load(Ordering::Relaxed) {
                world().sleep(Duration::from_millis(10)).await;
            }
            self.busy.0.fetch_sub(batch.len(), Ordering::Relaxed);
            batch.iter().map(|delivery| (self.handler)(delivery)).collect()
        })
    }
}

async fn in_order(fixture: &Fixture) -> Result<()> {
    fixture.publish(numbers(0..1)).await?;
    fixture.publish(numbers(1..60)).await?;
    let recorder = Recorder::acks(0);
    let handle = fixture.subscribe(fixture.options("g", 1), &recorder).await?;
    ensure!(recorder.received(60).await? == numbers(0..60), "{:?}", recorder.texts());
    let metadata = recorder.seen.borrow()[0].metadata.clone();
    ensure!(metadata.get("colour").is_some_and(|colour| colour == "green"), "{metadata:?}");
    ensure!(handle.stop(TIMEOUT).await.settled, "it did not stop in order");
    Ok(())
}

async fn groups(fixture: &Fixture) -> Result<()> {
    let one = Recorder::acks(0);
    let two = Recorder::acks(0);
    let _one = fixture.subscribe(fixture.options("one", 8), &one).await?;
    let _two = fixture.subscribe(fixture.options("two", 8), &two).await?;
    fixture.publish(numbers(0..40)).await?;
    one.received(40).await?;
    two.received(40).await?;
    Ok(())
}

async fn sharing(fixture: &Fixture) -> Result<()> {
    let all = Arc::new(Mutex::new(Vec::new()));
    let recorder = |name: usize| {
        let all = Arc::clone(&all);
        Recorder::new(5, move |delivery| {
            if text(delivery) != "probe" {
                all.lock().unwrap().push((name, text(delivery)));
            }
            Verdict::Ack
        })
    };
    let one = recorder(0);
    let two = recorder(1);
    let _one = fixture.subscribe(fixture.options("g", 4), &one).await?;
    let _two = fixture.subscribe(fixture.options("g", 4), &two).await?;
    // Kafka moves partitions to a new member some time after it has joined.
    until("both consumers", || async {
        fixture.publish(["probe".to_owned()]).await.is_ok()
            && !one.texts().is_empty()
            && !two.texts().is_empty()
    })
    .await?;
    for start in (0..200).step_by(20) {
        fixture.publish(numbers(start..start + 20)).await?;
    }
    let deadline = Deadline::after(&*world(), TIMEOUT);
    while all.lock().unwrap().len() < 200 && !deadline.expired(world().mono()) {
        world().sleep(Duration::from_millis(20)).await;
    }
    world().sleep(Duration::from_millis(100)).await;
    let all = all.lock().unwrap().clone();
    let first = all.iter().filter(|(name, _)| *name == 0).count();
    ensure!((20..=180).contains(&first), "one has {first} of {}", all.len());
    let all = sorted(all.into_iter().map(|(_, text)| text));
    ensure!(all == (0..200).collect::<Vec<_>>(), "{all:?}");
    Ok(())
}

async fn dead_letters(fixture: &Fixture) -> Result<()> {
    let recorder = Recorder::new(0, |delivery| match &*text(delivery) {
        "bad" => Verdict::retry("it is bad"),
        "once" if delivery.attempt == 1 => Verdict::retry("not yet"),
        _ => Verdict::Ack,
    });
    let dead = format!("{}.dead", fixture.topic);
    let options =
        SubscribeOptions { dead_letter_topic: Some(dead.clone()), ..fixture.options("g", 4) };
    let _handle = fixture.subscribe(options, &recorder).await?;
    fixture.publish(["bad", "once", "good"].map(str::to_owned)).await?;
    let texts = recorder.received(6).await?;
    ensure!(texts.iter().filter(|text| *text == "bad").count() == 3, "{texts:?}");
    let letters = Recorder::acks(0);
    let options = SubscribeOptions { topic: dead, ..fixture.options("letters", 4) };
    let _letters = fixture.subscribe(options, &letters).await?;
    ensure!(letters.received(1).await? == ["bad"], "another letter");
    let notes = letters.seen.borrow()[0].metadata.clone();
    let note = |name: &str| notes.get(name).map(String::as_str).unwrap_or_default();
    let values = [dead_letter::CAUSE, dead_letter::REASON, dead_letter::ATTEMPTS].map(note);
    ensure!(values == ["exhausted", "it is bad", "3"], "{notes:?}");
    Ok(())
}

async fn in_flight(fixture: &Fixture) -> Result<()> {
    let is_held = Arc::new(AtomicBool::new(true));
    let recorder = Recorder::holding(20, &is_held);
    let _handle = fixture.subscribe(fixture.options("g", 3), &recorder).await?;
    let most = || recorder.busy.1.load(Ordering::Relaxed);
    // How many of one round overlap depends on how they are spread over partitions.
    for round in 1..=20 {
        fixture.publish(numbers(0..30)).await?;
        // With a broker that publishes slowly, no deliveries would overlap otherwise.
        is_held.store(false, Ordering::Relaxed);
        recorder.received(30 * round).await?;
        if most() >= 3 {
            break;
        }
    }
    let most = most();
    ensure!(most == 3, "{most} at once");
    Ok(())
}

async fn expiry(fixture: &Fixture) -> Result<()> {
    let late = NewMessage { expires_at: Some(Wall(1)), ..message("late") };
    fixture.broker.publish(&fixture.topic, vec![late, message("good")], due()).await?;
    let recorder = Recorder::acks(0);
    let _handle = fixture.subscribe(fixture.options("g", 4), &recorder).await?;
    ensure!(recorder.received(1).await? == ["good"], "{:?}", recorder.texts());
    Ok(())
}

async fn resuming(fixture: &Fixture) -> Result<()> {
    fixture.publish(numbers(0..100)).await?;
    let mut all = Vec::new();
    for _ in 0..4 {
        let recorder = Recorder::acks(5);
        let handle = fixture.subscribe(fixture.options("g", 5), &recorder).await?;
        until("a delivery", || async { !recorder.texts().is_empty() || all.len() == 100 }).await?;
        let left = handle.stop(TIMEOUT).await;
        ensure!(left.settled && left.abandoned == 0, "{left:?}");
        all.extend(recorder.texts());
    }
    let recorder = Recorder::acks(0);
    let _handle = fixture.subscribe(fixture.options("g", 5), &recorder).await?;
    all.extend(recorder.received(100 - all.len()).await?);
    let all = sorted(all);
    ensure!(all == (0..100).collect::<Vec<_>>(), "{all:?}");
    Ok(())
}

async fn delays(fixture: &Fixture) -> Result<()> {
    let recorder = Recorder::acks(0);
    let _handle = fixture.subscribe(fixture.options("g", 1), &recorder).await?;
    let at = world().wall().plus(Duration::from_secs(1));
    let later = NewMessage { not_before: Some(at), ..message("later") };
    fixture.broker.publish(&fixture.topic, vec![later], due()).await?;
    recorder.received(1).await?;
    ensure!(world().wall() >= at, "it came early");
    Ok(())
}

async fn deduplication(fixture: &Fixture) -> Result<()> {
    for id in ["1", "1", "2"] {
        let once = Some(Once { id: id.to_owned(), within: TIMEOUT });
        fixture
            .broker
            .publish(&fixture.topic, vec![NewMessage { once, ..message(id) }], due())
            .await?;
    }
    let recorder = Recorder::acks(0);
    let _handle = fixture.subscribe(fixture.options("g", 1), &recorder).await?;
    ensure!(sorted(recorder.received(2).await?) == [1, 2], "{:?}", recorder.texts());
    Ok(())
}

async fn redrive(fixture: &Fixture) -> Result<()> {
    let failing = Recorder::new(0, |_| Verdict::drop("no"));
    let other = Recorder::acks(0);
    let dead = format!("{}.dead", fixture.topic);
    let options =
        SubscribeOptions { dead_letter_topic: Some(dead.clone()), ..fixture.options("g", 1) };
    let _failing = fixture.subscribe(options, &failing).await?;
    let _other = fixture.subscribe(fixture.options("other", 1), &other).await?;
    // With an id, for which JetStream would treat the redrive as a duplicate.
    fixture.publish([r#"{"id":"1"}"#.to_owned()]).await?;
    let again =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    for action in [again, DeadLetterAction::Discard] {
        let all = Filter::default();
        let deadline = Deadline::after(&*world(), TIMEOUT);
        while fixture.broker.settle_dead_letters(&dead, &all, 10, &action).await?.moved != 1 {
            ensure!(!deadline.expired(world().mono()), "timed out waiting for a dead letter");
            world().sleep(Duration::from_millis(10)).await;
        }
    }
    failing.received(2).await?;
    fixture.publish(["last".to_owned()]).await?;
    ensure!(other.received(2).await?[1] == "last", "{:?}", other.texts());
    Ok(())
}

async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) -> Result<()> {
    let deadline = Deadline::after(&*world(), TIMEOUT);
    while !holds().await {
        ensure!(!deadline.expired(world().mono()), "timed out waiting for {what}");
        world().sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Publishes while the server is killed and restarted. Every acknowledged message arrives.
async fn survives_a_kill(
    fixture: Fixture,
    kill: impl FnOnce(),
    start: impl FnOnce(),
) -> Result<()> {
    let recorder = Recorder::acks(0);
    let handle = fixture.subscribe(fixture.options("g", 8), &recorder).await?;
    let mut sure = Vec::new();
    let mut publish = async |range: Range<usize>, timeout: Duration| {
        for text in numbers(range) {
            let due = Deadline::after(&*world(), timeout);
            if fixture.broker.publish(&fixture.topic, vec![message(&text)], due).await.is_ok() {
                sure.push(text);
            }
        }
        sure.len()
    };
    ensure!(publish(0..100, TIMEOUT).await == 100, "publishing failed while the server was there");
    kill();
    let without = publish(100..110, Duration::from_millis(100)).await;
    ensure!(without == 100, "publishing succeeded without a server");
    start();
    let back = Deadline::after(&*world(), TIMEOUT);
    while publish(110..111, TIMEOUT).await == 100 {
        ensure!(!back.expired(world().mono()), "publishing fails after its return");
    }
    publish(111..200, TIMEOUT).await;
    let missing = || sure.iter().filter(|text| !recorder.texts().contains(text)).count();
    while missing() > 0 {
        let missing = missing();
        ensure!(!back.expired(world().mono()), "{missing} are missing");
        world().sleep(Duration::from_millis(10)).await;
    }
    ensure!(handle.stop(TIMEOUT).await.settled, "it did not stop in order");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_may_be_killed() {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let server = Mutex::new(Redis::start(&options).unwrap());
    let broker = redis(&server.lock().unwrap());
    let kill = || server.lock().unwrap().kill();
    let start = || server.lock().unwrap().restart().unwrap();
    let fixture = Fixture { broker, topic: "orders".to_owned() };
    survives_a_kill(fixture, kill, start).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_events_follow_a_failover() {
    let (mut primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    let entries = sentinel.entries();
    let entries = entries.each_ref().map(|(name, value)| (*name, &**value));
    let fixture = Fixture { broker: open("pubsub.redis", &entries), topic: "orders".to_owned() };
    let recorder = Recorder::acks(0);
    let _handle = fixture.subscribe(fixture.options("g", 8), &recorder).await.unwrap();
    fixture.publish(numbers(0..10)).await.unwrap();
    recorder.received(10).await.unwrap();
    primary.kill();
    replica.wait_for_promotion();
    let resuming = async {
        while fixture.publish(["after".to_owned()]).await.is_err() {
            world().sleep(Duration::from_millis(20)).await;
        }
        // The replica may lack recent acknowledgements, so earlier messages may be redelivered.
        let mut seen = recorder.seen.subscribe();
        seen.wait_for(|seen| seen.iter().any(|one| text(one) == "after")).await.unwrap();
    };
    within(&*world(), Deadline::after(&*world(), TIMEOUT), resuming).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn jetstream_may_be_killed() {
    let server = Mutex::new(Nats::start(&[]).unwrap());
    server.lock().unwrap().make_stream("shop").unwrap();
    let broker = jetstream(&server.lock().unwrap());
    let kill = || server.lock().unwrap().kill();
    let start = || server.lock().unwrap().restart().unwrap();
    let fixture = Fixture { broker, topic: "shop.orders".to_owned() };
    survives_a_kill(fixture, kill, start).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_stream_reports_the_missing_stream() {
    let broker = jetstream(Nats::shared().unwrap());
    let refused = broker.publish("nowhere", vec![message("x")], due()).await.unwrap_err();
    assert!(refused.to_string().contains("nats stream add"), "{refused}");
    let recorder = Recorder::acks(0);
    let refused = broker.subscribe(SubscribeOptions::new("nowhere", "g"), recorder).await;
    let refused = refused.err().context("subscribed").unwrap();
    assert!(refused.to_string().contains("nats stream add"), "{refused}");
}

#[tokio::test]
async fn the_smaller_of_two_named_limits_on_concurrency_applies() {
    let nats = Nats::shared().unwrap().address();
    let redis = Redis::shared().unwrap().address();
    let nats = ("pubsub.jetstream", ("natsURL", &*nats));
    let redis = ("pubsub.redis", ("redisHost", &*redis));
    for ((kind, address), concurrency, max_in_flight, expected) in [
        (nats, "single", Some(4), 1),
        (nats, "parallel", Some(4), 4),
        (nats, "", Some(4), 4),
        (nats, "", None, 1),
        (redis, "1", Some(4), 1),
        (redis, "8", Some(4), 4),
        (redis, "", Some(40), 40),
        (redis, "", None, 10),
    ] {
        let broker =
            component(kind, &[address, ("concurrency", concurrency)], |settings, means| {
                outrigger_connectors::pubsub::open(kind, settings, means).unwrap().unwrap()
            });
        assert_eq!(broker.in_flight(max_in_flight), Some(expected), "{kind} {concurrency}");
    }
}
