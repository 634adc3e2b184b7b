//! What operators do to a live Kafka. The connector and plain `rdkafka` each publish to a topic of their own and read it, side
//! by side: the connector may lose, double and reorder no more than the plain client.

use crate::{
    component::{component, due, world},
    kafka::{SLOW_BROKER, message, publishes_soon, server, soon},
    pubsub,
};
use futures_util::future::{BoxFuture, join_all};
use outrigger_connectors::kafka::KafkaBroker;
use outrigger_events::{
    AnyBroker, Delivery, ExternalBroker, SubscribeOptions, SubscriptionHandle, Verdict,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_tests::{
    servers::{
        Kafka,
        kafka::{Listener, USER},
    },
    wait::SOON,
};
use rdkafka::{
    ClientConfig, Message,
    consumer::{BaseConsumer, Consumer},
    producer::{FutureProducer, FutureRecord},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU32, Ordering::Relaxed},
    },
    time::Duration,
};

/// How long the app takes for an event.
const HANDLING: Duration = Duration::from_millis(5);

/// A partition, and a number that grows with each publish.
type Event = (i32, u32);

/// The events that all instances of an app have handled, in order.
#[derive(Default)]
struct App {
    handled: Mutex<Vec<Event>>,
    is_stuck: AtomicBool,
}

impl App {
    fn note(&self, data: &[u8]) {
        let mut words = std::str::from_utf8(data).unwrap().split(' ');
        let partition = words.next().unwrap();
        let number = words.next().unwrap();
        self.handled.lock().unwrap().push((partition.parse().unwrap(), number.parse().unwrap()));
    }
}

impl outrigger_events::Consumer for App {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            world().sleep(HANDLING).await;
            while self.is_stuck.load(Relaxed) {
                world().sleep(HANDLING).await;
            }
            batch.iter().for_each(|delivery| self.note(&delivery.data));
            vec![Verdict::Ack; batch.len()]
        })
    }
}

enum Client {
    Ours(AnyBroker),
    Plain(ClientConfig, FutureProducer),
}

enum Instance {
    Ours(SubscriptionHandle),
    /// It runs until the sender is dropped.
    Plain(std::sync::mpsc::Sender<()>, tokio::task::JoinHandle<()>),
}

/// One client with its topic, which is also the name of its group.
struct Side {
    client: Client,
    topic: String,
    app: Arc<App>,
    instances: Mutex<Vec<Instance>>,
    published: AtomicU32,
    /// The acknowledged events that Kafka keeps.
    owed: Mutex<BTreeSet<Event>>,
}

impl Side {
    /// Publishes `count` events to each of the first `partitions`, and pads them to `bytes`.
    async fn publish(&self, partitions: i32, count: usize, bytes: usize) {
        join_all((0..partitions).map(async |partition| {
            for _ in 0..count {
                let number = self.published.fetch_add(1, Relaxed);
                let text = format!("{partition} {number} {}", "x".repeat(bytes));
                let is_acknowledged = match &self.client {
                    Client::Ours(broker) => {
                        let one = message(text, &[("partitionNumber", &partition.to_string())]);
                        broker.publish(&self.topic, vec![one], due()).await.is_ok()
                    }
                    Client::Plain(_, producer) => {
                        let record = FutureRecord::<(), _>::to(&self.topic).payload(&text);
                        producer.send(record.partition(partition), SOON).await.is_ok()
                    }
                };
                if is_acknowledged {
                    self.owed.lock().unwrap().insert((partition, number));
                } else {
                    world().sleep(Duration::from_millis(100)).await;
                }
            }
        }))
        .await;
    }

    async fn join(&self) {
        let instance = match &self.client {
            Client::Ours(broker) => {
                let options = SubscribeOptions::new(&self.topic, &self.topic);
                let subscribing = || broker.subscribe(options.clone(), Arc::clone(&self.app) as _);
                // A broker that has just started may be slow.
                Instance::Ours(match subscribing().await {
                    Ok(handle) => handle,
                    Err(_) => subscribing().await.unwrap(),
                })
            }
            Client::Plain(config, _) => {
                let consumer: BaseConsumer =
                    config.clone().set("group.id", &self.topic).create().unwrap();
                consumer.subscribe(&[&self.topic]).unwrap();
                let (running, stop) = std::sync::mpsc::channel();
                let app = Arc::clone(&self.app);
                let reading = tokio::task::spawn_blocking(move || {
                    while stop.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                        if app.is_stuck.load(Relaxed) {
                            std::thread::sleep(HANDLING);
                        } else if let Some(Ok(message)) = consumer.poll(Duration::from_millis(100))
                        {
                            std::thread::sleep(HANDLING);
                            app.note(message.payload().unwrap());
                            drop(consumer.store_offset_from_message(&message));
                        }
                    }
                });
                Instance::Plain(running, reading)
            }
        };
        self.instances.lock().unwrap().push(instance);
    }

    /// Stops the oldest instance gracefully.
    async fn leave(&self) {
        let instance = self.instances.lock().unwrap().remove(0);
        match instance {
            Instance::Ours(handle) => drop(handle.stop(SOON).await),
            Instance::Plain(running, reading) => {
                drop(running);
                reading.await.unwrap();
            }
        }
    }

    /// Waits until nothing is owed, or for the time after which it counts as lost.
    async fn drain(&self) {
        let draining = async {
            while self.faults()[0] > 0 {
                world().sleep(Duration::from_millis(50)).await;
            }
        };
        let _lost = within(&*world(), Deadline::after(&*world(), 2 * SOON), draining).await;
    }

    /// How many events were lost, doubled, and handled for the first time after a later one of their partition.
    fn faults(&self) -> [usize; 3] {
        let mut seen = BTreeSet::new();
        let mut latest = BTreeMap::new();
        let mut doubled = 0;
        let mut reordered = 0;
        for &(partition, number) in &*self.app.handled.lock().unwrap() {
            let latest = latest.entry(partition).or_insert(number);
            if !seen.insert((partition, number)) {
                doubled += 1;
            } else if number < *latest {
                reordered += 1;
            }
            *latest = number.max(*latest);
        }
        [self.owed.lock().unwrap().difference(&seen).count(), doubled, reordered]
    }
}

/// The connector and the plain client. They use TLS on [`Listener::Both`].
fn clients(server: &Kafka, listener: Listener, password: &str) -> [Client; 2] {
    let brokers = server.addresses(listener);
    let trusted = server.certificate().unwrap();
    let is_plain = matches!(listener, Listener::Login);
    let entries = [
        ("brokers", &*brokers),
        ("saslUsername", USER.0),
        ("saslPassword", password),
        ("caCert", &trusted),
        ("disableTls", &is_plain.to_string()),
        ("heartbeatInterval", "200ms"),
        // Longer than a restart: a session that ends on one side only would decide the comparison.
        ("sessionTimeout", "120s"),
        ("clientConnectionTopicMetadataRefreshInterval", "500ms"),
        SLOW_BROKER,
    ];
    let mut config = ClientConfig::new();
    config
        .set("bootstrap.servers", &brokers)
        .set("security.protocol", if is_plain { "sasl_plaintext" } else { "sasl_ssl" })
        .set("sasl.mechanism", "PLAIN")
        .set("sasl.username", USER.0)
        .set("sasl.password", password)
        .set("ssl.ca.pem", &trusted)
        .set("topic.metadata.refresh.interval.ms", "500")
        .set("reconnect.backoff.max.ms", "1000");
    let mut producer = config.clone();
    producer
        .set("enable.idempotence", "true")
        .set("message.timeout.ms", "10000")
        .set("linger.ms", "0");
    // At least once, as its manual has it.
    config.set("enable.auto.offset.store", "false").set("auto.offset.reset", "earliest");
    config.set("heartbeat.interval.ms", "200").set("session.timeout.ms", "120000");
    [
        Client::Ours(pubsub::open("pubsub.kafka", &entries)),
        Client::Plain(config, producer.create().unwrap()),
    ]
}

/// The connector and the plain client, each with one instance that has handled some events.
async fn sides(server: &Kafka, name: &str, partitions: i32) -> [Side; 2] {
    sides_of(clients(server, Listener::Login, USER.1), server, name, partitions).await
}

async fn sides_of(clients: [Client; 2], server: &Kafka, name: &str, partitions: i32) -> [Side; 2] {
    let sides = clients.map(|client| {
        let topic =
            format!("{name}-{}", if matches!(client, Client::Ours(_)) { "ours" } else { "plain" });
        let (app, instances, published, owed) = Default::default();
        Side { client, topic, app, instances, published, owed }
    });
    each(&sides, async |side| {
        server.topic(&side.topic, partitions).await.unwrap();
        side.join().await;
        side.publish(partitions, 40, 0).await;
        side.drain().await;
    })
    .await;
    sides
}

async fn each(sides: &[Side; 2], work: impl AsyncFn(&Side)) {
    tokio::join!(work(&sides[0]), work(&sides[1]));
}

/// Replaces the last instance, so that wrong offsets show, and compares the sides. Returns the connector's faults.
#[expect(clippy::print_stdout, reason = "the figures of a run with --nocapture")]
async fn compare(sides: [Side; 2], partitions: i32) -> [usize; 3] {
    each(&sides, async |side| {
        side.drain().await;
        side.leave().await;
        let before = side.owed.lock().unwrap().len();
        side.publish(partitions, 5, 0).await;
        assert!(side.owed.lock().unwrap().len() > before, "{} takes no events", side.topic);
        side.join().await;
        side.drain().await;
        side.leave().await;
    })
    .await;
    let ours = sides[0].faults();
    let plain = sides[1].faults();
    let owed = sides[0].owed.lock().unwrap().len();
    let report = format!(
        "{}: of {owed}, lost, doubled, reordered {ours:?}; plain {plain:?}",
        sides[0].topic
    );
    println!("{report}");
    assert!(ours[0] == 0 && ours.iter().zip(plain).all(|(ours, plain)| *ours <= plain), "{report}");
    ours
}

#[tokio::test]
async fn partitions_are_added() {
    let sides = sides(server(), "grown", 1).await;
    each(&sides, async |side| {
        server().grow(&side.topic, 3).await.unwrap();
        side.publish(3, 30, 0).await;
    })
    .await;
    assert_eq!(sides[0].owed.lock().unwrap().len(), 40 + 90);
    assert_eq!(compare(sides, 3).await, [0; 3]);
}

#[tokio::test]
async fn instances_join_and_leave_under_a_backlog() {
    let sides = sides(server(), "rolling", 4).await;
    each(&sides, async |side| {
        side.app.is_stuck.store(true, Relaxed);
        side.publish(4, 150, 0).await;
        side.app.is_stuck.store(false, Relaxed);
        for _ in 0..2 {
            side.join().await;
            world().sleep(Duration::from_millis(300)).await;
            side.leave().await;
        }
    })
    .await;
    assert_eq!(compare(sides, 4).await, [0; 3]);
}

#[tokio::test]
async fn a_topic_is_deleted_and_created_again() {
    let sides = sides(server(), "recreated", 2).await;
    each(&sides, async |side| {
        server().delete(&side.topic).await.unwrap();
        server().topic(&side.topic, 2).await.unwrap();
        side.publish(2, 10, 0).await;
    })
    .await;
    compare(sides, 2).await;
}

/// The backlog is more than the connector holds in memory, so it pauses, and its offset is gone when it goes on.
#[tokio::test]
async fn a_partition_is_trimmed_behind_a_slow_consumer() {
    let sides = sides(server(), "trimmed", 2).await;
    each(&sides, async |side| {
        side.app.is_stuck.store(true, Relaxed);
        side.publish(2, 80, 400_000).await;
        server().trim(&side.topic, 0, 115).await.unwrap();
        let mut offsets = 0..;
        side.owed.lock().unwrap().retain(|event| event.0 != 0 || offsets.next() >= Some(115));
        side.app.is_stuck.store(false, Relaxed);
    })
    .await;
    assert_eq!(compare(sides, 2).await, [0; 3]);
}

/// Does `operation` to the brokers while both sides publish and read.
async fn under_load(sides: &[Side; 2], mut server: Kafka, operation: fn(&mut Kafka)) -> Kafka {
    let operating = tokio::task::spawn_blocking(move || {
        std::thread::sleep(Duration::from_millis(500));
        operation(&mut server);
        server
    });
    each(sides, async |side| {
        while !operating.is_finished() {
            side.publish(3, 1, 0).await;
            world().sleep(4 * HANDLING).await;
        }
    })
    .await;
    operating.await.unwrap()
}

#[tokio::test]
async fn the_only_broker_is_killed_and_restarted() {
    let server = Kafka::start(1).unwrap();
    let sides = sides(&server, "killed", 3).await;
    server.topic("probed", 1).await.unwrap();
    let addresses = server.addresses(Listener::Open);
    let entries = [("brokers", &*addresses), ("deliveryTimeout", "2s")];
    let brief = component("pubsub.kafka", &entries, KafkaBroker::new).unwrap();
    publishes_soon(&brief, "probed").await;
    let restarting = under_load(&sides, server, |server| {
        server.kill(0);
        std::thread::sleep(Duration::from_secs(2));
        server.restart(0).unwrap();
    });
    // A broker whose only disk is full stops, and clients see the same as here.
    let failing = soon("a publish that fails", async {
        loop {
            match brief.publish("probed", vec![message("probe", &[])], due()).await {
                Ok(()) => world().sleep(HANDLING).await,
                Err(error) => break error.to_string(),
            }
        }
    });
    let (_server, error) = tokio::join!(restarting, failing);
    assert!(error.contains("log.dirs") && error.contains("tried.yaml:1"), "{error}");
    publishes_soon(&brief, "probed").await;
    compare(sides, 3).await;
}

#[tokio::test]
#[ignore = "three brokers take minutes on a small machine"]
async fn brokers_of_a_cluster_are_stopped_and_killed_in_turn() {
    let server = Kafka::start(3).unwrap();
    let sides = sides(&server, "failover", 3).await;
    let _server = under_load(&sides, server, |server| {
        for number in [0, 1, 2] {
            if number == 0 {
                server.stop(number).unwrap()
            } else {
                server.kill(number)
            }
            std::thread::sleep(Duration::from_secs(12));
            server.restart(number).unwrap();
            // Until it is in sync again.
            std::thread::sleep(Duration::from_secs(5));
        }
    })
    .await;
    compare(sides, 3).await;
}

#[tokio::test]
#[ignore = "it starts a broker of its own twice"]
async fn the_password_and_the_certificate_are_rotated() {
    let server = Kafka::start(1).unwrap();
    let mut sides = sides_of(clients(&server, Listener::Both, USER.1), &server, "rotated", 3).await;
    let server = under_load(&sides, server, |server| server.rotate("another word").unwrap()).await;
    let Client::Ours(stale) = &sides[0].client else { unreachable!() };
    soon("an error about the certificate", async {
        let publishing = || stale.publish("other", vec![message("probe", &[])], due());
        while !publishing().await.unwrap_err().to_string().contains("set caCert") {}
    })
    .await;
    // As a reload of the component does.
    for (side, client) in sides.iter_mut().zip(clients(&server, Listener::Both, "another word")) {
        side.leave().await;
        side.client = client;
        side.join().await;
    }
    compare(sides, 3).await;
}
