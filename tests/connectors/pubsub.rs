//! What every broker can do: the same things tried on the embedded one and on each system. The table under "Publish and
//! subscribe" in `docs/reference/connectors.md` says what came of it.

use crate::component::{component, due, world};
use anyhow::{Context, Result, ensure};
use futures_util::future::{BoxFuture, join_all};
use outrigger_events::{
    AnyBroker, Broker, BrokerSettings, Consumer, Delivery, Fate, Filter, NewMessage, Once, Outside,
    SubscribeOptions, SubscriptionHandle, Verdict, dead_letter,
};
use outrigger_kernel::{Deadline, Wall, World, within};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_resilience::{Backoff, Retry};
use outrigger_tests::{
    servers::{Kafka, Nats, Redis, kafka::Door, redis::Sentinel},
    table::Table,
};
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;

/// Longer than anything here takes.
const PATIENCE: Duration = Duration::from_secs(60);

/// Tries one thing on a broker, with a topic of its own.
type Try = for<'a> fn(&'a Stage) -> BoxFuture<'a, Result<()>>;

const TRIES: &[(&str, Try)] = &[
    ("one event and many, in order", |stage| Box::pin(in_order(stage))),
    ("each group gets all events", |stage| Box::pin(groups(stage))),
    ("consumers of a group share them", |stage| Box::pin(sharing(stage))),
    ("retries, then a dead letter that says why", |stage| Box::pin(dead_letters(stage))),
    ("no more in flight than asked for", |stage| Box::pin(in_flight(stage))),
    ("expired events are left out", |stage| Box::pin(expiry(stage))),
    ("a subscription goes on where it stopped", |stage| Box::pin(going_on(stage))),
    ("delayed events", |stage| Box::pin(delays(stage))),
    ("deduplication by message id", |stage| Box::pin(deduplication(stage))),
    ("redrive, to the group that gave up", |stage| Box::pin(redrive(stage))),
];

#[tokio::test(flavor = "multi_thread")]
async fn the_table() {
    let embedded = Space::new(Memory::new(world()), world());
    let embedded = Broker::open(embedded, "broker", BrokerSettings::default());
    let nats = Nats::shared().unwrap();
    nats.make_stream("tried").unwrap();
    let systems = [
        ("embedded", embedded.into()),
        ("Redis", redis(Redis::shared().unwrap())),
        ("NATS JetStream", jetstream(nats)),
        ("Kafka", kafka().await),
    ];
    let mut table = Table::of("Publish and subscribe");
    for (system, broker) in &systems {
        let stages: Vec<Stage> = (0..TRIES.len())
            .map(|number| Stage { broker: broker.clone(), topic: format!("tried.t{number}") })
            .collect();
        let outcomes = join_all(TRIES.iter().zip(&stages).map(|((_, one), stage)| one(stage)));
        for ((what, _), outcome) in TRIES.iter().zip(outcomes.await) {
            table.note(system, what, outcome);
        }
    }
    table.check();
}

/// With the topics of [`TRIES`]. Kafka keeps order within a partition, and shares out whole partitions.
async fn kafka() -> AnyBroker {
    let server = Kafka::shared().unwrap();
    for (number, (what, _)) in TRIES.iter().enumerate() {
        let partitions = if what.contains("share") || what.contains("in flight") { 4 } else { 1 };
        server.topic(&format!("tried.t{number}"), partitions).await.unwrap();
        server.topic(&format!("tried.t{number}.dead"), 1).await.unwrap();
    }
    let brokers = server.addresses(Door::Open);
    open(
        "pubsub.kafka",
        &[("brokers", &brokers), ("initialOffset", "oldest"), ("heartbeatInterval", "200ms")],
    )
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
    AnyBroker::Outside(Outside::new(opened.unwrap().unwrap(), world(), "").keeping(space, "tried"))
}

/// A broker with a topic that nothing else uses.
struct Stage {
    broker: AnyBroker,
    topic: String,
}

impl Stage {
    async fn publish(&self, texts: impl IntoIterator<Item = String>) -> Result<()> {
        let messages = texts.into_iter().map(|text| message(&text)).collect();
        Ok(self.broker.publish(&self.topic, messages, due()).await?)
    }

    /// Two retries, soon after one another.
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

fn message(text: &str) -> NewMessage {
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

type Judge = dyn Fn(&Delivery) -> Verdict + Send + Sync;

/// Writes down what it gets, takes its time, and judges.
struct Recorder {
    seen: watch::Sender<Vec<Delivery>>,
    takes: Duration,
    judge: Box<Judge>,
    /// How many it works on, and the most it ever did.
    busy: (AtomicUsize, AtomicUsize),
}

impl Recorder {
    fn new(takes: u64, judge: impl Fn(&Delivery) -> Verdict + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self {
            seen: watch::channel(Vec::new()).0,
            takes: Duration::from_millis(takes),
            judge: Box::new(judge),
            busy: (AtomicUsize::new(0), AtomicUsize::new(0)),
        })
    }

    fn acks(takes: u64) -> Arc<Self> {
        Self::new(takes, |_| Verdict::Ack)
    }

    fn texts(&self) -> Vec<String> {
        self.seen.borrow().iter().map(text).collect()
    }

    /// Waits for `count` deliveries, and a moment longer for one too many.
    async fn heard(&self, count: usize) -> Result<Vec<String>> {
        let mut seen = self.seen.subscribe();
        let deadline = Deadline::after(&*world(), PATIENCE);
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
            self.busy.0.fetch_sub(batch.len(), Ordering::Relaxed);
            batch.iter().map(|delivery| (self.judge)(delivery)).collect()
        })
    }
}

async fn in_order(stage: &Stage) -> Result<()> {
    stage.publish(numbers(0..1)).await?;
    stage.publish(numbers(1..60)).await?;
    let recorder = Recorder::acks(0);
    let handle = stage.subscribe(stage.options("g", 1), &recorder).await?;
    ensure!(recorder.heard(60).await? == numbers(0..60), "{:?}", recorder.texts());
    let metadata = recorder.seen.borrow()[0].metadata.clone();
    ensure!(metadata.get("colour").is_some_and(|colour| colour == "green"), "{metadata:?}");
    ensure!(handle.stop(PATIENCE).await.settled, "it did not stop in order");
    Ok(())
}

async fn groups(stage: &Stage) -> Result<()> {
    let (one, two) = (Recorder::acks(0), Recorder::acks(0));
    let _one = stage.subscribe(stage.options("one", 8), &one).await?;
    let _two = stage.subscribe(stage.options("two", 8), &two).await?;
    stage.publish(numbers(0..40)).await?;
    one.heard(40).await?;
    two.heard(40).await?;
    Ok(())
}

async fn sharing(stage: &Stage) -> Result<()> {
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
    let (one, two) = (recorder(0), recorder(1));
    let _one = stage.subscribe(stage.options("g", 4), &one).await?;
    let _two = stage.subscribe(stage.options("g", 4), &two).await?;
    // Kafka moves partitions to a new member some time after it has joined.
    until("both consumers", || async {
        stage.publish(["probe".to_owned()]).await.is_ok()
            && !one.texts().is_empty()
            && !two.texts().is_empty()
    })
    .await?;
    for start in (0..200).step_by(20) {
        stage.publish(numbers(start..start + 20)).await?;
    }
    let deadline = Deadline::after(&*world(), PATIENCE);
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

async fn dead_letters(stage: &Stage) -> Result<()> {
    let recorder = Recorder::new(0, |delivery| match &*text(delivery) {
        "bad" => Verdict::retry("it is bad"),
        "once" if delivery.attempt == 1 => Verdict::retry("not yet"),
        _ => Verdict::Ack,
    });
    let dead = format!("{}.dead", stage.topic);
    let options =
        SubscribeOptions { dead_letter_topic: Some(dead.clone()), ..stage.options("g", 4) };
    let _handle = stage.subscribe(options, &recorder).await?;
    stage.publish(["bad", "once", "good"].map(str::to_owned)).await?;
    let texts = recorder.heard(6).await?;
    ensure!(texts.iter().filter(|text| *text == "bad").count() == 3, "{texts:?}");
    let letters = Recorder::acks(0);
    let options = SubscribeOptions { topic: dead, ..stage.options("letters", 4) };
    let _letters = stage.subscribe(options, &letters).await?;
    ensure!(letters.heard(1).await? == ["bad"], "another letter");
    let notes = letters.seen.borrow()[0].metadata.clone();
    let note = |name: &str| notes.get(name).map(String::as_str).unwrap_or_default();
    let told = [dead_letter::CAUSE, dead_letter::REASON, dead_letter::ATTEMPTS].map(note);
    ensure!(told == ["exhausted", "it is bad", "3"], "{notes:?}");
    Ok(())
}

async fn in_flight(stage: &Stage) -> Result<()> {
    let recorder = Recorder::acks(20);
    let _handle = stage.subscribe(stage.options("g", 3), &recorder).await?;
    let most = || recorder.busy.1.load(Ordering::Relaxed);
    // How many of one round overlap depends on how they are spread over partitions.
    for round in 1..=20 {
        stage.publish(numbers(0..30)).await?;
        recorder.heard(30 * round).await?;
        if most() >= 3 {
            break;
        }
    }
    let most = most();
    ensure!(most == 3, "{most} at once");
    Ok(())
}

async fn expiry(stage: &Stage) -> Result<()> {
    let late = NewMessage { expires_at: Some(Wall(1)), ..message("late") };
    stage.broker.publish(&stage.topic, vec![late, message("good")], due()).await?;
    let recorder = Recorder::acks(0);
    let _handle = stage.subscribe(stage.options("g", 4), &recorder).await?;
    ensure!(recorder.heard(1).await? == ["good"], "{:?}", recorder.texts());
    Ok(())
}

async fn going_on(stage: &Stage) -> Result<()> {
    stage.publish(numbers(0..100)).await?;
    let mut all = Vec::new();
    for _ in 0..4 {
        let recorder = Recorder::acks(5);
        let handle = stage.subscribe(stage.options("g", 5), &recorder).await?;
        until("a delivery", || async { !recorder.texts().is_empty() || all.len() == 100 }).await?;
        let left = handle.stop(PATIENCE).await;
        ensure!(left.settled && left.abandoned == 0, "{left:?}");
        all.extend(recorder.texts());
    }
    let recorder = Recorder::acks(0);
    let _handle = stage.subscribe(stage.options("g", 5), &recorder).await?;
    all.extend(recorder.heard(100 - all.len()).await?);
    let all = sorted(all);
    ensure!(all == (0..100).collect::<Vec<_>>(), "{all:?}");
    Ok(())
}

async fn delays(stage: &Stage) -> Result<()> {
    let recorder = Recorder::acks(0);
    let _handle = stage.subscribe(stage.options("g", 1), &recorder).await?;
    let at = world().wall().plus(Duration::from_secs(1));
    let later = NewMessage { not_before: Some(at), ..message("later") };
    stage.broker.publish(&stage.topic, vec![later], due()).await?;
    recorder.heard(1).await?;
    ensure!(world().wall() >= at, "it came early");
    Ok(())
}

async fn deduplication(stage: &Stage) -> Result<()> {
    for id in ["1", "1", "2"] {
        let once = Some(Once { id: id.to_owned(), within: PATIENCE });
        stage.broker.publish(&stage.topic, vec![NewMessage { once, ..message(id) }], due()).await?;
    }
    let recorder = Recorder::acks(0);
    let _handle = stage.subscribe(stage.options("g", 1), &recorder).await?;
    ensure!(recorder.heard(2).await? == ["1", "2"], "{:?}", recorder.texts());
    Ok(())
}

async fn redrive(stage: &Stage) -> Result<()> {
    let (failing, other) = (Recorder::new(0, |_| Verdict::drop("no")), Recorder::acks(0));
    let dead = format!("{}.dead", stage.topic);
    let options =
        SubscribeOptions { dead_letter_topic: Some(dead.clone()), ..stage.options("g", 1) };
    let _failing = stage.subscribe(options, &failing).await?;
    let _other = stage.subscribe(stage.options("other", 1), &other).await?;
    // With an id, by which JetStream would take the redrive for a duplicate.
    stage.publish([r#"{"id":"1"}"#.to_owned()]).await?;
    let again = Fate::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    for fate in [again, Fate::Discard] {
        let (all, fate, dead) = (&Filter::default(), &fate, &dead);
        until("a dead letter", || async move {
            stage.broker.settle_dead_letters(dead, all, 10, fate).await.unwrap().moved == 1
        })
        .await?;
    }
    failing.heard(2).await?;
    stage.publish(["last".to_owned()]).await?;
    ensure!(other.heard(2).await?[1] == "last", "{:?}", other.texts());
    Ok(())
}

async fn until<F: Future<Output = bool>>(what: &str, mut holds: impl FnMut() -> F) -> Result<()> {
    let deadline = Deadline::after(&*world(), PATIENCE);
    while !holds().await {
        ensure!(!deadline.expired(world().mono()), "timed out waiting for {what}");
        world().sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

/// Publishes while the server is killed and comes back. What was acknowledged arrives.
async fn survives_a_kill(stage: Stage, kill: impl FnOnce(), start: impl FnOnce()) -> Result<()> {
    let recorder = Recorder::acks(0);
    let handle = stage.subscribe(stage.options("g", 8), &recorder).await?;
    let mut sure = Vec::new();
    let mut publish = async |range: Range<usize>, patience: Duration| {
        for text in numbers(range) {
            let due = Deadline::after(&*world(), patience);
            if stage.broker.publish(&stage.topic, vec![message(&text)], due).await.is_ok() {
                sure.push(text);
            }
        }
        sure.len()
    };
    ensure!(publish(0..100, PATIENCE).await == 100, "publishing failed while the server was there");
    kill();
    let without = publish(100..110, Duration::from_millis(100)).await;
    ensure!(without == 100, "publishing succeeded without a server");
    start();
    let back = Deadline::after(&*world(), PATIENCE);
    while publish(110..111, PATIENCE).await == 100 {
        ensure!(!back.expired(world().mono()), "publishing fails after its return");
    }
    publish(111..200, PATIENCE).await;
    let missing = || sure.iter().filter(|text| !recorder.texts().contains(text)).count();
    while missing() > 0 {
        let missing = missing();
        ensure!(!back.expired(world().mono()), "{missing} are missing");
        world().sleep(Duration::from_millis(10)).await;
    }
    ensure!(handle.stop(PATIENCE).await.settled, "it did not stop in order");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_may_be_killed() {
    let options = ["--appendonly", "yes", "--appendfsync", "always"];
    let server = Mutex::new(Redis::start(&options).unwrap());
    let broker = redis(&server.lock().unwrap());
    let kill = || server.lock().unwrap().kill();
    let start = || server.lock().unwrap().restart().unwrap();
    let stage = Stage { broker, topic: "orders".to_owned() };
    survives_a_kill(stage, kill, start).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn redis_events_follow_a_failover() {
    let (mut primary, replica, sentinel) = Sentinel::with_servers().unwrap();
    let entries = sentinel.entries();
    let entries = entries.each_ref().map(|(name, value)| (*name, &**value));
    let stage = Stage { broker: open("pubsub.redis", &entries), topic: "orders".to_owned() };
    let recorder = Recorder::acks(0);
    let _handle = stage.subscribe(stage.options("g", 8), &recorder).await.unwrap();
    stage.publish(numbers(0..10)).await.unwrap();
    recorder.heard(10).await.unwrap();
    primary.kill();
    replica.wait_for_promotion();
    let going_on = async {
        while stage.publish(["after".to_owned()]).await.is_err() {
            world().sleep(Duration::from_millis(20)).await;
        }
        // The replica may not know yet what was acknowledged, so earlier ones may come again.
        let mut seen = recorder.seen.subscribe();
        seen.wait_for(|seen| seen.iter().any(|one| text(one) == "after")).await.unwrap();
    };
    within(&*world(), Deadline::after(&*world(), PATIENCE), going_on).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn jetstream_may_be_killed() {
    let server = Mutex::new(Nats::start(&[]).unwrap());
    server.lock().unwrap().make_stream("shop").unwrap();
    let broker = jetstream(&server.lock().unwrap());
    let kill = || server.lock().unwrap().kill();
    let start = || server.lock().unwrap().restart().unwrap();
    let stage = Stage { broker, topic: "shop.orders".to_owned() };
    survives_a_kill(stage, kill, start).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_without_a_stream_says_what_is_missing() {
    let broker = jetstream(Nats::shared().unwrap());
    let refused = broker.publish("nowhere", vec![message("x")], due()).await.unwrap_err();
    assert!(refused.to_string().contains("nats stream add"), "{refused}");
    let recorder = Recorder::acks(0);
    let refused = broker.subscribe(SubscribeOptions::new("nowhere", "g"), recorder).await;
    let refused = refused.err().context("subscribed").unwrap();
    assert!(refused.to_string().contains("nats stream add"), "{refused}");
}
