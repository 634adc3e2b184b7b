//! Tests specific to Kafka. The conformance tests of brokers are in `pubsub.rs`.

use crate::component::{component, due, unknown_host, world};
use bytes::Bytes;
use krafka::consumer::{AutoOffsetReset, ConsumerRecord};
use outrigger_bindings::{Event, Handler, Request};
use outrigger_connectors::{bindings, kafka::KafkaBroker};
use outrigger_events::{ExternalBroker, NewMessage, PublishError, Reader, Received};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_tests::{
    App as HttpApp, Start, eventually, ports,
    servers::{
        Kafka,
        kafka::{GUEST, Listener, USER},
    },
    wait::{SOON, Stopwatch},
};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

/// On a busy machine a broker that has just started takes longer than the default allows.
pub(crate) const SLOW_BROKER: (&str, &str) = ("deliveryTimeout", "30s");

fn server() -> &'static Kafka {
    Kafka::shared().unwrap()
}

fn broker(entries: &[(&str, &str)]) -> Result<KafkaBroker, String> {
    component("pubsub.kafka", &[entries, &[SLOW_BROKER]].concat(), |settings, means| {
        KafkaBroker::new(settings, means).map_err(|issue| issue.to_string())
    })
}

fn open_broker(server: &Kafka) -> Arc<KafkaBroker> {
    Arc::new(
        broker(&[("brokers", &server.addresses(Listener::Open)), ("authType", "none")]).unwrap(),
    )
}

fn message(text: impl Into<Bytes>, metadata: &[(&str, &str)]) -> NewMessage {
    let metadata = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    NewMessage { data: text.into(), metadata: metadata.collect(), ..NewMessage::default() }
}

/// Waits up to a minute for `work`.
async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    let deadline = Deadline::after(&*world(), Duration::from_secs(60));
    let answer = within(&*world(), deadline, work).await;
    answer.unwrap_or_else(|_| panic!("waited in vain for {what}"))
}

/// Publishes a message, and retries until it succeeds.
async fn publishes_soon(broker: &KafkaBroker, topic: &str) {
    soon("a publish", async {
        while broker.publish(topic, vec![message("probe", &[])], due()).await.is_err() {
            world().sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

/// Reads `count` messages and settles them.
async fn read(reader: &dyn Reader, count: usize) -> Vec<Received> {
    let mut all = Vec::new();
    while all.len() < count {
        let next = soon("the next message", reader.next(count - all.len())).await.unwrap();
        reader.settle(next.iter().map(|one| one.receipt).collect()).await.unwrap();
        all.extend(next);
    }
    all
}

/// The records as another Kafka client sees them.
async fn seen(server: &Kafka, topic: &str, count: usize) -> Vec<ConsumerRecord> {
    let client = krafka::Kafka::builder(server.addresses(Listener::Open)).connect().await.unwrap();
    let consumer = client.consumer_without_group().auto_offset_reset(AutoOffsetReset::Earliest);
    let consumer = consumer.build().await.unwrap();
    consumer.subscribe([topic]).await.unwrap();
    let mut all = Vec::new();
    while all.len() < count {
        all.extend(soon("a record", consumer.poll(Duration::from_secs(5))).await.unwrap());
    }
    all
}

#[tokio::test]
async fn keys_and_headers_match_dapr() {
    let server = server();
    server.topic("headers", 4).await.unwrap();
    let broker = open_broker(server);
    let reader = broker.read("headers", "shop", "m").await.unwrap();
    let keyed = message("one", &[("partitionKey", "a"), ("color", "blue")]);
    let text = r#"{"id":"1","partitionkey":"b"}"#;
    let content_type = "application/cloudevents+json".to_owned();
    let event = NewMessage { content_type, ..message(text, &[]) };
    let placed = message("three", &[("partitionNumber", "3")]);
    broker.publish("headers", vec![keyed, event, placed], due()).await.unwrap();

    let records = seen(server, "headers", 3).await;
    let of = |text: &str| records.iter().find(|one| one.value_str() == Some(text)).unwrap();
    assert_eq!(of("one").key_str(), Some("a"));
    assert_eq!(of("one").header_str("color"), Some("blue"));
    assert_eq!(of(text).key_str(), Some("b"));
    assert_eq!((of("three").key_str(), of("three").partition), (None, 3));

    let got = read(&*reader, 3).await;
    let one = got.iter().find(|one| &*one.data == b"one").unwrap();
    let expected = of("one");
    let metadata_of = |name: &str| one.metadata.get(name).cloned().unwrap_or_default();
    assert_eq!(
        [metadata_of("__key"), metadata_of("color"), metadata_of("__topic")],
        ["a", "blue", "headers"]
    );
    assert_eq!(metadata_of("__partition"), expected.partition.to_string());
    assert_eq!(metadata_of("__offset"), expected.offset.to_string());
    assert_eq!(metadata_of("__timestamp"), expected.timestamp.to_string());
    assert_eq!(one.lane, Some(u64::from(expected.partition.unsigned_abs())));
}

#[tokio::test]
async fn a_group_resumes_at_the_oldest_unacknowledged_message() {
    let server = server();
    server.topic("gaps", 1).await.unwrap();
    let broker = open_broker(server);
    let reader = broker.read("gaps", "shop", "m").await.unwrap();
    let messages = (0..5).map(|number| message(number.to_string(), &[])).collect();
    broker.publish("gaps", messages, due()).await.unwrap();
    let mut got = Vec::new();
    while got.len() < 5 {
        got.extend(soon("a message", reader.next(10)).await.unwrap());
    }
    // The third is still being worked on.
    let done = [0, 1, 3, 4].map(|number: usize| got[number].receipt).to_vec();
    reader.settle(done).await.unwrap();
    reader.give_back(Vec::new()).await;
    let next = broker.read("gaps", "shop", "m").await.unwrap();
    let texts: Vec<Bytes> = read(&*next, 3).await.into_iter().map(|one| one.data).collect();
    assert_eq!(texts, ["2", "3", "4"]);
}

/// The messages that the members of one group have read.
#[derive(Clone, Default)]
struct Group(Arc<Mutex<BTreeSet<Bytes>>>);

impl Group {
    /// Reads until `stop` is set, and leaves the group gracefully.
    async fn member(&self, broker: &KafkaBroker, topic: &str, stop: &AtomicBool) {
        let reader = soon("a reader", broker.read(topic, "shop", "m")).await.unwrap();
        while !stop.load(Relaxed) {
            let pause = Deadline::after(&*world(), Duration::from_millis(100));
            if let Ok(next) = within(&*world(), pause, reader.next(20)).await {
                let next = next.unwrap();
                self.0.lock().unwrap().extend(next.iter().map(|one| one.data.clone()));
                reader.settle(next.iter().map(|one| one.receipt).collect()).await.unwrap();
            }
        }
        reader.give_back(Vec::new()).await;
    }

    /// Waits until all of `texts` were read.
    async fn has(&self, texts: &BTreeSet<Bytes>) {
        soon("all messages", async {
            while !self.0.lock().unwrap().is_superset(texts) {
                world().sleep(Duration::from_millis(10)).await;
            }
        })
        .await;
    }
}

#[tokio::test]
async fn no_message_is_lost_while_members_join_and_leave() {
    let server = server();
    server.topic("rolling", 6).await.unwrap();
    let broker = open_broker(server);
    let (group, last) = (Group::default(), AtomicBool::new(false));
    let publishing = async {
        let mut sent = BTreeSet::new();
        for number in 0..600 {
            let text: Bytes = number.to_string().into();
            let key = (number % 50).to_string();
            let one = message(text.clone(), &[("partitionKey", &key)]);
            broker.publish("rolling", vec![one], due()).await.unwrap();
            sent.insert(text);
            world().sleep(Duration::from_millis(5)).await;
        }
        group.has(&sent).await;
        last.store(true, Relaxed);
    };
    let rolling = async {
        for _ in 0..3 {
            let stop = AtomicBool::new(false);
            let staying = async {
                world().sleep(Duration::from_millis(700)).await;
                stop.store(true, Relaxed);
            };
            tokio::join!(group.member(&broker, "rolling", &stop), staying);
        }
    };
    // The group exists before anything is published: a new group starts at the next message.
    drop(broker.read("rolling", "shop", "m").await.unwrap());
    tokio::join!(publishing, rolling, group.member(&broker, "rolling", &last));
}

/// Publishes and reads while a broker is killed. A single broker is restarted; in a cluster the others take over.
async fn outage(brokers: usize) {
    let mut server = Kafka::start(brokers).unwrap();
    server.topic("outage", 3).await.unwrap();
    let broker = open_broker(&server);
    let (group, stop, over) = (Group::default(), AtomicBool::new(false), AtomicBool::new(false));
    drop(broker.read("outage", "shop", "m").await.unwrap());
    let publishing = async {
        let mut sent = BTreeSet::new();
        let mut number = 0;
        while !over.load(Relaxed) || number % 100 != 0 {
            number += 1;
            let text: Bytes = number.to_string().into();
            match broker.publish("outage", vec![message(text.clone(), &[])], due()).await {
                Ok(()) => drop(sent.insert(text)),
                Err(PublishError::Unavailable(_) | PublishError::Unknown(_)) => {}
                Err(other) => panic!("{other}"),
            }
        }
        sent
    };
    let breaking = async {
        world().sleep(Duration::from_secs(1)).await;
        // A broker whose only disk is full stops, and clients see the same as here.
        let addresses = server.addresses(Listener::Open);
        let entries = [("brokers", &*addresses), ("deliveryTimeout", "2s")];
        let brief = component("pubsub.kafka", &entries, KafkaBroker::new).unwrap();
        publishes_soon(&brief, "outage").await;
        server.kill(0);
        if brokers == 1 {
            let published = brief.publish("outage", vec![message("probe", &[])], due()).await;
            let error = published.unwrap_err().to_string();
            assert!(error.contains("log.dirs") && error.contains("tried.yaml:1"), "{error}");
        }
        let killed = tokio::task::spawn_blocking(move || {
            if brokers == 1 {
                server.restart(0).unwrap();
            }
            server
        });
        let server = killed.await.unwrap();
        over.store(true, Relaxed);
        server
    };
    let checking = async {
        let (sent, _server) = tokio::join!(publishing, breaking);
        group.has(&sent).await;
        stop.store(true, Relaxed);
    };
    tokio::join!(group.member(&broker, "outage", &stop), checking);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_messages_survive_a_broker_restart() {
    outage(1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "three brokers take a minute on a small machine"]
async fn one_broker_of_three_may_fail() {
    outage(3).await;
}

#[tokio::test]
async fn every_login_and_tls_mode_works() {
    let server = server();
    server.topic("logins", 1).await.unwrap();
    let trusted = server.certificate().unwrap();
    let key = server.key().unwrap();
    let login = |mechanism| {
        vec![
            ("authType", "password"),
            ("saslUsername", USER.0),
            ("saslPassword", USER.1),
            ("saslMechanism", mechanism),
        ]
    };
    let ways = [
        (Listener::Login, [login("PLAIN"), vec![("disableTls", "true")]].concat()),
        (Listener::Login, [login("SHA-256"), vec![("disableTls", "true")]].concat()),
        (Listener::Both, [login("SHA-512"), vec![("caCert", &*trusted)]].concat()),
        (Listener::Both, [login("PLAIN"), vec![("skipVerify", "true")]].concat()),
        (Listener::Tls, vec![("authType", "certificate"), ("caCert", &*trusted)]),
        (
            Listener::Tls,
            vec![
                ("authType", "mtls"),
                ("caCert", &*trusted),
                ("clientCert", &*trusted),
                ("clientKey", &*key),
            ],
        ),
    ];
    for (listener, mut entries) in ways {
        let addresses = server.addresses(listener);
        entries.push(("brokers", &addresses));
        let broker = broker(&entries).unwrap();
        let published = broker.publish("logins", vec![message("hello", &[])], due()).await;
        published.unwrap_or_else(|error| panic!("{listener:?}, {}: {error}", entries[0].1));
    }
}

#[tokio::test]
async fn errors_name_cause_and_remedy() {
    let server = server();
    let trusted = server.certificate().unwrap();
    let (login, tls, open) = (
        server.addresses(Listener::Login),
        server.addresses(Listener::Tls),
        server.addresses(Listener::Open),
    );
    let other_name = tls.replace("localhost", "127.0.0.1");
    let password = |mechanism| {
        vec![
            ("brokers", &*login),
            ("saslUsername", USER.0),
            ("saslPassword", "secret word"),
            ("saslMechanism", mechanism),
            ("disableTls", "true"),
        ]
    };
    let certificate =
        |at| vec![("brokers", at), ("authType", "certificate"), ("caCert", &*trusted)];
    let guest = vec![
        ("brokers", &*login),
        ("saslUsername", GUEST),
        ("saslPassword", USER.1),
        ("disableTls", "true"),
    ];
    let unknown = format!("{}:9092", unknown_host());
    let closed = format!("127.0.0.1:{}", ports::free());
    let wrong = [
        (guest.clone(), "kafka-acls --topic"),
        (password("PLAIN"), "check saslUsername"),
        (password("SHA-256"), "check saslUsername"),
        (certificate(&other_name), "another name"),
        (certificate(&open), "speaks no TLS"),
        (vec![("brokers", &*unknown)], "no host of that name"),
        (vec![("brokers", &*closed)], "nothing listens"),
        (vec![("brokers", &*open)], "no such topic"),
    ];
    for (entries, remedy) in wrong {
        let broker = broker(&entries).unwrap();
        let started = Stopwatch::start();
        let error = broker.publish("missing", vec![message("hello", &[])], due()).await;
        let (error, took) = (error.unwrap_err().to_string(), started.elapsed());
        assert!(error.contains(remedy) && !error.contains("secret word"), "{remedy}: {error}");
        assert!(error.contains("tried.yaml:1") && !error.contains(USER.1), "{error}");
        assert!(took < SOON, "{error}: {took:?}");
        let Err(error) = broker.read("missing", "shop", "m").await else { panic!("{remedy}") };
        assert!(error.to_string().contains(remedy), "{remedy}: {error}");
    }
    // A topic that the user sees, and may not read.
    server.topic("write-only", 1).await.unwrap();
    server.let_guest_write("write-only").await.unwrap();
    let writer = broker(&guest).unwrap();
    publishes_soon(&writer, "write-only").await;
    let Err(error) = writer.read("write-only", "shop", "m").await else { panic!("it reads") };
    assert!(error.to_string().contains("kafka-acls --topic"), "{error}");
}

/// An app that fails once.
#[derive(Default)]
struct App(Mutex<Vec<Event>>);

impl Handler for App {
    fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, String>> {
        let mut events = self.0.lock().unwrap();
        events.push(event);
        let answer = if events.len() == 1 { Err("not yet".to_owned()) } else { Ok(None) };
        Box::pin(async { answer })
    }
}

#[tokio::test]
async fn a_binding_writes_and_reads() {
    let server = server();
    server.topic("bound", 1).await.unwrap();
    let addresses = server.addresses(Listener::Open);
    let entries = [
        ("brokers", &*addresses),
        ("topics", "bound"),
        ("publishTopic", "bound"),
        SLOW_BROKER,
        ("initialOffset", "oldest"),
    ];
    let binding = component("bindings.kafka", &entries, |settings, means| {
        bindings::open("bindings.kafka", settings, means).unwrap().unwrap()
    });
    let (output, input) = (binding.output.unwrap(), binding.input.unwrap());
    let metadata = [("partitionKey".to_owned(), "a".to_owned())].into();
    let request = Request { operation: "create".into(), data: "hello".into(), metadata };
    output.invoke(request, due()).await.unwrap();
    let app = Arc::new(App::default());
    let handled = async {
        while app.0.lock().unwrap().len() < 2 {
            world().sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        why = input.run(Arc::clone(&app) as Arc<dyn Handler>) => panic!("{why}"),
        () = soon("the message, twice", handled) => {}
    }
    let events = app.0.lock().unwrap();
    assert_eq!((&*events[1].data, &*events[1].metadata["__key"]), (&b"hello"[..], "a"));
}

#[tokio::test]
async fn values_are_avro_in_the_topic_and_json_in_the_app() -> anyhow::Result<()> {
    let server = server();
    server.topic("avro", 1).await?;
    server.topic("avro-dead", 1).await?;
    let registry = Start::sidecar("registry").ready()?;
    // The example of the Avro specification.
    let fields = json!([{"name": "a", "type": "long"}, {"name": "b", "type": "string"}]);
    let schema = json!({"type": "record", "name": "test", "fields": fields}).to_string();
    registry.post(
        "/v1.0-alpha1/schema-registry/subjects/avro-value/versions",
        &json!({"schema": schema}),
    )?;
    let url = format!("http://127.0.0.1:{}/v1.0-alpha1/schema-registry", registry.ports.http);
    let brokers = server.addresses(Listener::Open);
    let entries = [
        ("brokers", &*brokers),
        ("schemaRegistryURL", &url),
        ("initialOffset", "oldest"),
        SLOW_BROKER,
    ];
    // The route does not exist, so every event becomes a dead letter.
    let subscription = json!({
        "apiVersion": "dapr.io/v2alpha1", "kind": "Subscription", "metadata": {"name": "avro"},
        "spec": {
            "pubsubname": "bus", "topic": "avro", "routes": {"default": "/in"}, "deadLetterTopic": "avro-dead",
            "metadata": {"valueSchemaType": "Avro", "rawPayload": "true"},
        },
    });
    let app = HttpApp::subscriber("bus", &[])?;
    let node = Start::sidecar("avro")
        .app_port(app.port)
        .resource("bus.yaml", &crate::postgres_node::component("bus", "pubsub.kafka", &entries))
        .resource("subscription.yaml", &subscription.to_string())
        .ready()?;
    let raw = "/v1.0/publish/bus/avro?metadata.rawPayload=true";
    let avro = format!("{raw}&metadata.valueSchemaType=Avro");
    for path in [&avro, &format!("{avro}&metadata.deliverAfter=1h")] {
        let refused = node.post(path, &json!({"a": 27}))?;
        assert!(refused.status == 400 && refused.text().contains("b: missing"), "{refused:?}");
    }
    assert_eq!(node.post(raw, &json!("no Avro"))?.status, 204);
    assert_eq!(node.post(&avro, &json!({"a": 27, "b": "foo"}))?.status, 204);
    let dead = "/v1.0-alpha1/dead-letters/bus/avro-dead";
    let letters = eventually("two dead letters", || {
        Some(node.get(dead).ok()?.json()["deadLetters"].take()).filter(|all| all[1].is_object())
    });
    assert_eq!([&letters[0]["cause"], &letters[1]["cause"]], ["damaged", "dropped"]);
    let redrive = |body| node.post(&format!("{dead}/redrive"), &body);
    assert_eq!(redrive(json!({"ids": [letters[1]["id"]], "data": {}}))?.status, 400);
    assert_eq!(redrive(json!({"ids": [letters[1]["id"]]}))?.json()["redriven"], 1);
    for event in app.wait_for("/in", 2) {
        // {"a":27,"b":"foo"}
        assert_eq!(event["data_base64"], "eyJhIjoyNywiYiI6ImZvbyJ9");
    }
    for record in &seen(server, "avro", 3).await[1..] {
        assert_eq!(record.value.as_deref(), Some(&b"\0\0\0\0\x01\x36\x06foo"[..]));
    }
    Ok(())
}
