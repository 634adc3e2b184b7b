//! Tests specific to Kafka. The conformance tests of brokers are in `pubsub.rs`, and what operators do is in
//! `kafka_operations.rs`.

use crate::{
    component::{component, due, world},
    pubsub::{Recorder, open},
};
use bytes::Bytes;
use futures_util::future::join_all;
use outrigger_bindings::{Event, Handler, Request, Unhandled};
use outrigger_connectors::{bindings, kafka::KafkaBroker};
use outrigger_events::{
    DeadLetterAction, ExternalBroker, Filter, NewMessage, PublishError, Reader, Received,
    SubscribeOptions, Verdict,
    dead_letter::{CAUSE, ORIGINAL, REDRIVE_GROUP},
};
use outrigger_kernel::{BoxFuture, Deadline, World, within};
use outrigger_tests::{
    eventually,
    servers::{Kafka, kafka::Listener},
    wait::SOON,
};
use rdkafka::{
    Message, Offset, TopicPartitionList,
    consumer::{BaseConsumer, Consumer},
    message::{Header, Headers, OwnedHeaders, OwnedMessage},
    producer::{FutureProducer, FutureRecord, Producer},
};
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

/// On a busy machine a broker that has just started takes longer than the default allows.
pub(crate) const SLOW_BROKER: (&str, &str) = ("deliveryTimeout", "30s");

pub(crate) fn server() -> &'static Kafka {
    Kafka::shared().unwrap()
}

pub(crate) fn broker(entries: &[(&str, &str)]) -> Result<KafkaBroker, String> {
    component("pubsub.kafka", &[entries, &[SLOW_BROKER]].concat(), |settings, means| {
        KafkaBroker::new(settings, means).map_err(|issue| issue.to_string())
    })
}

fn open_broker(server: &Kafka) -> Arc<KafkaBroker> {
    Arc::new(
        broker(&[("brokers", &server.addresses(Listener::Open)), ("authType", "none")]).unwrap(),
    )
}

pub(crate) fn message(text: impl Into<Bytes>, metadata: &[(&str, &str)]) -> NewMessage {
    let metadata = metadata.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    NewMessage { data: text.into(), metadata: metadata.collect(), ..NewMessage::default() }
}

/// Waits up to a minute for `work`.
pub(crate) async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    let deadline = Deadline::after(&*world(), Duration::from_secs(60));
    let answer = within(&*world(), deadline, work).await;
    answer.unwrap_or_else(|_| panic!("waited in vain for {what}"))
}

/// Publishes a message, and retries until it succeeds.
pub(crate) async fn publishes_soon(broker: &KafkaBroker, topic: &str) {
    soon("a publish", async {
        while broker.publish(topic, vec![message("probe", &[])], due()).await.is_err() {
            world().sleep(Duration::from_millis(100)).await;
        }
    })
    .await;
}

/// Reads `count` messages and settles them.
pub(crate) async fn read(reader: &dyn Reader, count: usize) -> Vec<Received> {
    let mut all = Vec::new();
    while all.len() < count {
        let next = soon("the next message", reader.next(count - all.len())).await.unwrap();
        reader.settle(next.iter().map(|one| one.receipt).collect()).await.unwrap();
        all.extend(next);
    }
    all
}

/// The records as another Kafka client sees them.
pub(crate) fn seen(server: &Kafka, topic: &str, count: usize) -> Vec<OwnedMessage> {
    let consumer: BaseConsumer = server.client().set("group.id", "unused").create().unwrap();
    let metadata = consumer.fetch_metadata(Some(topic), SOON).unwrap();
    let mut all = TopicPartitionList::new();
    for partition in metadata.topics()[0].partitions() {
        all.add_partition_offset(topic, partition.id(), Offset::Beginning).unwrap();
    }
    consumer.assign(&all).unwrap();
    (0..count).map(|_| consumer.poll(SOON).unwrap().unwrap().detach()).collect()
}

/// A reader of `topic` in a group of the same name, with more settings.
async fn reader_with(topic: &str, entries: &[(&str, &str)]) -> Result<Arc<dyn Reader>, String> {
    let brokers = server().addresses(Listener::Open);
    let broker = broker(&[&[("brokers", &*brokers)], entries].concat())?;
    broker.read(topic, topic, "m").await.map_err(|error| error.to_string())
}

async fn texts(reader: &dyn Reader, count: usize) -> Vec<Bytes> {
    read(reader, count).await.into_iter().map(|one| one.data).collect()
}

#[tokio::test]
async fn keys_and_headers_match_dapr() {
    let server = server();
    server.topic("headers", 4).await.unwrap();
    let broker = open_broker(server);
    let reader = broker.read("headers", "headers", "m").await.unwrap();
    let keyed = message("one", &[("partitionKey", "a"), ("color", "blue"), ("__offset", "999")]);
    let text = r#"{"id":"1","partitionkey":"b"}"#;
    let content_type = "application/cloudevents+json".to_owned();
    let event = NewMessage { content_type, ..message(text, &[]) };
    let placed = message("three", &[("partitionNumber", "3")]);
    broker.publish("headers", vec![keyed, event, placed], due()).await.unwrap();

    let records = seen(server, "headers", 3);
    let of =
        |text: &str| records.iter().find(|one| one.payload() == Some(text.as_bytes())).unwrap();
    // The FNV-1a hash of "a" is -468965076.
    assert_eq!((of("one").key(), of("one").partition()), (Some(&b"a"[..]), 468_965_076 % 4));
    let color = of("one").headers().unwrap().iter().find(|header| header.key == "color");
    assert_eq!(color.unwrap().value, Some(&b"blue"[..]));
    assert_eq!(of(text).key(), Some(&b"b"[..]));
    assert_eq!((of("three").key(), of("three").partition()), (None, 3));

    let got = read(&*reader, 3).await;
    let one = got.iter().find(|one| &*one.data == b"one").unwrap();
    let expected = of("one");
    let metadata_of = |name: &str| one.metadata.get(name).cloned().unwrap_or_default();
    assert_eq!(
        [metadata_of("__key"), metadata_of("color"), metadata_of("__topic")],
        ["a", "blue", "headers"]
    );
    assert_eq!(metadata_of("__partition"), expected.partition().to_string());
    assert_eq!(metadata_of("__offset"), expected.offset().to_string());
    assert_eq!(metadata_of("__timestamp"), expected.timestamp().to_millis().unwrap().to_string());
    assert_eq!(one.lane, Some(u64::from(expected.partition().unsigned_abs())));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_and_its_redrive_keep_the_bytes_of_key_and_headers() {
    let server = server();
    let key = 200_i64.to_be_bytes();
    let brokers = server.addresses(Listener::Open);
    let headers: [(&str, Option<&[u8]>); 6] = [
        ("none", None),
        ("partitionKey", Some(b"other")),
        ("sig", Some(b"\xff\x01")),
        ("text", Some(b"a b")),
        ("via", Some(b"b")),
        ("via", Some(b"a")),
    ];
    let cases = [("false", "\0\0\0\0\0\0\0\u{fffd}"), ("true", "%00%00%00%00%00%00%00%C8")];
    join_all(cases.map(async |(escapes, shown)| {
        let topic = format!("bytes-{escapes}");
        let dead = format!("bytes-{escapes}-dead");
        server.topic(&topic, 1).await.unwrap();
        server.topic(&dead, 1).await.unwrap();
        let add = |all: OwnedHeaders, (key, value)| all.insert(Header { key, value });
        let record = FutureRecord::to(&topic).key(&key).payload("null");
        let record = record.headers(headers.into_iter().fold(OwnedHeaders::new(), add));
        let producer: FutureProducer = server.client().create().unwrap();
        producer.send(record, SOON).await.unwrap();

        let entries = [("initialOffset", "oldest"), ("escapeHeaders", escapes), SLOW_BROKER];
        let broker = open("pubsub.kafka", &[&[("brokers", &*brokers)][..], &entries].concat());
        let recorder = Recorder::new(0, move |one| {
            assert!(one.metadata["__key"] == shown && !one.metadata.contains_key(ORIGINAL));
            if one.metadata["__offset"] == "0" { Verdict::drop("no") } else { Verdict::Ack }
        });
        let options = SubscribeOptions::new(&topic, format!("{topic}:g"));
        let options = SubscribeOptions { dead_letter_topic: Some(dead.clone()), ..options };
        let _handle = broker.subscribe(options, Arc::clone(&recorder) as _).await.unwrap();
        let all = Filter::default();
        let pause = Duration::ZERO;
        let redrive = DeadLetterAction::Redrive { delay: pause, pause, data: None };
        soon("a dead letter", async {
            while broker
                .dead_letter_store()
                .unwrap()
                .dead_letters(&dead, &all, 1)
                .await
                .unwrap()
                .letters
                .is_empty()
            {
                world().sleep(Duration::from_millis(20)).await;
            }
        })
        .await;
        broker.settle_dead_letters(&dead, &all, 1, &redrive).await.unwrap();
        recorder.received(2).await.unwrap();
        for record in [&seen(server, &dead, 1)[0], &seen(server, &topic, 2)[1]] {
            assert_eq!(record.key(), Some(&key[..]));
            assert_eq!(record.payload(), Some(&b"null"[..]), "it is no tombstone");
            let found = record.headers().unwrap().iter().map(|one| (one.key, one.value));
            let found: Vec<_> =
                found.filter(|(name, _)| *name == ORIGINAL || !name.contains(['_', '.'])).collect();
            assert_eq!(found, headers);
        }
    }))
    .await;
}

#[tokio::test]
async fn the_marks_of_a_redrive_and_of_a_schema_version_are_never_excluded() {
    server().topic("marked", 1).await.unwrap();
    let brokers = server().addresses(Listener::Open);
    let all = ("excludeHeaderMetaRegex", ".*");
    let reader = reader_with("marked", &[all]).await.unwrap();
    let marked = message("x", &[(REDRIVE_GROUP, "g"), ("outriggerschema", "1"), ("color", "blue")]);
    let broker = broker(&[("brokers", &brokers), all]).unwrap();
    broker.publish("marked", vec![marked], due()).await.unwrap();
    let metadata = read(&*reader, 1).await.remove(0).metadata;
    assert!(metadata[REDRIVE_GROUP] == "g" && !metadata.contains_key("color"));
    assert_eq!(metadata["outriggerschema"], "1");
}

#[tokio::test]
async fn an_invalid_record_fails_no_other_and_lets_no_stored_one_overtake() {
    let server = server();
    server.topic_with("strict", 1, &[("cleanup.policy", "compact")]).await.unwrap();
    let broker = open_broker(server);
    let keyed = |key: usize| message("x", &[("partitionKey", &key.to_string())]);
    let mut bulk: Vec<_> = (0..20).map(keyed).collect();
    bulk[5] = message("no key", &[]);
    let each = PublishError::each(broker.publish("strict", bulk, due()).await, 20);
    assert!(each.iter().map(Result::is_err).eq((0..20).map(|at| at == 5)), "{each:?}");
    // So large that the client cuts them into several batches.
    let large = message(vec![b'x'; 40_000], &[("partitionKey", "k")]);
    let stored = vec![message("no key", &[]), large.clone(), large.clone(), large];
    let each = PublishError::each(broker.publish_stored("strict", stored, due()).await, 4);
    assert!(each[0].is_err() && each[1..].is_sorted_by_key(Result::is_err), "{each:?}");
}

#[tokio::test]
async fn a_compacted_topic_is_recognised() {
    let server = server();
    server.topic_with("table", 1, &[("cleanup.policy", "compact,delete")]).await.unwrap();
    server.topic("journal", 1).await.unwrap();
    let broker = open_broker(server);
    assert!(broker.is_compacted("table").await);
    assert!(!broker.is_compacted("journal").await);
}

#[tokio::test]
async fn neither_a_dead_letter_nor_a_lifetime_of_zero_expires() {
    server().topic("lasting", 1).await.unwrap();
    let reader = reader_with("lasting", &[]).await.unwrap();
    let ttl = ("ttlInSeconds", "1");
    let all = [&[ttl][..], &[ttl, (CAUSE, "expired")], &[(ttl.0, "0")]].map(|it| message("x", it));
    open_broker(server()).publish("lasting", all.into(), due()).await.unwrap();
    let got = read(&*reader, 3).await;
    assert!(got.iter().map(|one| one.expires_at.is_some()).eq([true, false, false]));
}

#[tokio::test]
async fn a_group_resumes_at_the_oldest_unacknowledged_message() {
    let server = server();
    server.topic("gaps", 1).await.unwrap();
    let broker = open_broker(server);
    let reader = broker.read("gaps", "gaps", "m").await.unwrap();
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
    let next = broker.read("gaps", "gaps", "m").await.unwrap();
    let texts: Vec<Bytes> = read(&*next, 3).await.into_iter().map(|one| one.data).collect();
    assert_eq!(texts, ["2", "3", "4"]);
}

#[tokio::test]
async fn a_partition_that_is_stuck_under_a_backlog_does_not_hold_up_another() {
    let server = server();
    server.topic("stuck", 2).await.unwrap();
    let broker = open_broker(server);
    let reader = reader_with("stuck", &[]).await.unwrap();
    let publish = async |text: Bytes, partition, count| {
        let messages = vec![message(text, &[("partitionNumber", partition)]); count];
        broker.publish("stuck", messages, due()).await.unwrap();
    };
    publish(vec![0; 900_000].into(), "0", 45).await;
    publish("other".into(), "1", 1).await;
    // As a subscription does, this reads while it has less than 32 MiB.
    let mut held: Vec<Received> = Vec::new();
    while held.iter().all(|one| one.data != "other") || held.len() < 15 {
        held.extend(soon("a message", reader.next(100)).await.unwrap());
    }
    assert_eq!(held.len(), 15);
    reader.settle(held.iter().map(|one| one.receipt).collect()).await.unwrap();
    // The pause has skipped and repeated nothing.
    let rest = read(&*reader, 31).await;
    assert!(rest.iter().map(|one| one.receipt.number).eq(14..45));
}

#[tokio::test]
async fn a_recreated_topic_does_not_inherit_the_offsets_of_a_backlog() {
    let server = server();
    let topic = "inherited";
    let publish = async |text: &'static str| {
        server.topic(topic, 1).await.unwrap();
        open_broker(server).publish(topic, vec![message(text, &[]); 5], due()).await.unwrap();
    };
    publish("old").await;
    let reader = reader_with(topic, &[("initialOffset", "oldest")]).await.unwrap();
    let mut held = Vec::new();
    while held.len() < 5 {
        held.extend(soon("a message", reader.next(5)).await.unwrap());
    }
    server.delete(topic).await.unwrap();
    publish("new").await;
    reader.settle(held.iter().map(|one| one.receipt).collect()).await.unwrap();
    reader.give_back(Vec::new()).await;
    let quick = ("clientConnectionTopicMetadataRefreshInterval", "200ms");
    let entries = [("initialOffset", "oldest"), quick];
    let reader = reader_with(topic, &entries).await.unwrap();
    assert_eq!(texts(&*reader, 5).await, ["new"; 5]);

    // The new topic ends where the reader is, so no fetch fails.
    server.delete(topic).await.unwrap();
    publish("third").await;
    let error = soon("the end of the reader", reader.next(5)).await.unwrap_err().to_string();
    assert!(error.contains("created it again"), "{error}");
    assert_eq!(texts(&*reader_with(topic, &entries).await.unwrap(), 5).await, ["third"; 5]);
}

#[tokio::test]
async fn null_is_a_tombstone_and_an_empty_value_is_none() {
    let server = server();
    server.topic("tombstones", 1).await.unwrap();
    let reader = reader_with("tombstones", &[]).await.unwrap();
    let messages = ["null", "", "\"null\""].map(|text| message(text, &[("partitionKey", "a")]));
    open_broker(server).publish("tombstones", messages.into(), due()).await.unwrap();
    let records = seen(server, "tombstones", 2);
    assert_eq!((records[0].payload(), records[1].payload()), (None, Some(&b""[..])));
    assert_eq!(texts(&*reader, 3).await, ["null", "", "\"null\""]);
}

#[tokio::test]
async fn messages_are_stored_in_the_compression_that_is_asked_for() {
    let server = server();
    let text = "a".repeat(1_000);
    let brokers = server.addresses(Listener::Open);
    // In the order of their numbers in the format of a record batch.
    let cases = ["none", "gzip", "snappy", "lz4", "zstd"].into_iter().enumerate();
    join_all(cases.map(async |(number, compression)| {
        let topic = format!("compressed-{compression}");
        server.topic(&topic, 1).await.unwrap();
        let broker = broker(&[("brokers", &brokers), ("compression", compression)]).unwrap();
        let reader = broker.read(&topic, &topic, "m").await.unwrap();
        broker.publish(&topic, vec![message(text.clone(), &[])], due()).await.unwrap();
        assert_eq!(texts(&*reader, 1).await, [&*text]);
        assert_eq!(usize::from(server.segment(&topic).unwrap()[22] & 7), number, "{compression}");
    }))
    .await;
}

#[tokio::test]
async fn aborted_transactions_are_left_out_on_request() {
    let server = server();
    server.topic("aborted", 1).await.unwrap();
    let producer: FutureProducer = server.client().set("transactional.id", "t").create().unwrap();
    producer.init_transactions(SOON).unwrap();
    for text in ["aborted", "committed"] {
        producer.begin_transaction().unwrap();
        producer.send(FutureRecord::<(), _>::to("aborted").payload(text), SOON).await.unwrap();
        let end = if text == "aborted" {
            Producer::abort_transaction
        } else {
            Producer::commit_transaction
        };
        end(&producer, SOON).unwrap();
    }
    let oldest = ("initialOffset", "oldest");
    let all = reader_with("aborted", &[oldest, ("consumerGroup", "all")]).await.unwrap();
    assert_eq!(texts(&*all, 2).await, ["aborted", "committed"]);
    let some = reader_with("aborted", &[oldest, ("isolationLevel", "read_committed")]).await;
    let some = some.unwrap();
    assert_eq!(texts(&*some, 1).await, ["committed"]);
    // The lag becomes zero, although the topic ends with a marker.
    let group: BaseConsumer = server.client().set("group.id", "aborted").create().unwrap();
    let mut partition = TopicPartitionList::new();
    partition.add_partition("aborted", 0);
    eventually("the offset behind the marker", || {
        let offsets = group.committed_offsets(partition.clone(), SOON).ok()?;
        (offsets.elements()[0].offset() == Offset::Offset(4)).then_some(())
    });
}

#[tokio::test]
#[ignore = "it takes a gigabyte of memory"]
async fn a_large_zstd_batch_is_read_and_one_beyond_the_bound_stops_only_its_partition() {
    let server = server();
    server.topic("inflated", 2).await.unwrap();
    let mut config = server.client();
    config.set("compression.type", "zstd").set("message.max.bytes", "400000000");
    let producer: FutureProducer = config.create().unwrap();
    let send = async |partition, bytes| {
        let value = vec![0_u8; bytes];
        let record = FutureRecord::<(), _>::to("inflated").partition(partition).payload(&value);
        producer.send(record, SOON).await.map_err(|(error, _)| error).unwrap();
    };
    let reader = reader_with("inflated", &[("initialOffset", "oldest")]).await.unwrap();
    send(0, 101_000_000).await;
    assert_eq!(texts(&*reader, 1).await[0].len(), 101_000_000);
    send(0, 351_000_000).await;
    send(0, 1).await;
    for _ in 0..3 {
        world().sleep(Duration::from_secs(1)).await;
        send(1, 2).await;
        assert_eq!(texts(&*reader, 1).await[0].len(), 2);
    }
}

#[tokio::test]
async fn a_member_that_cannot_join_for_its_strategy_says_why() {
    server().topic("strategies", 2).await.unwrap();
    let with = async |strategy| {
        let entries =
            [("consumerGroupRebalanceStrategy", strategy), ("heartbeatInterval", "200ms")];
        reader_with("strategies", &entries).await
    };
    let _sticky = [with("sticky").await.unwrap(), with("sticky").await.unwrap()];
    let Err(error) = with("range").await else { panic!("it has joined") };
    assert!(error.contains("the same consumerGroupRebalanceStrategy"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_topic_loses_nothing_while_a_slow_handler_holds_up_the_rebalance() {
    let server = server();
    let group = "held-up";
    server.topic("held-old", 1).await.unwrap();
    server.topic("held-new", 1).await.unwrap();
    let brokers = server.addresses(Listener::Open);
    let broker = broker(&[("brokers", &brokers), ("heartbeatInterval", "200ms")]).unwrap();
    let publish = async |topic, text| {
        broker.publish(topic, vec![message(text, &[])], due()).await.unwrap();
    };
    let slow = broker.read("held-old", group, "m").await.unwrap();
    publish("held-old", "slow").await;
    publish("held-new", "older than the subscription").await;
    let receipt = soon("a message", slow.next(1)).await.unwrap()[0].receipt;
    assert!(slow.begin(receipt));
    let observer: BaseConsumer = server.client().create().unwrap();
    let is_rebalancing = || {
        let found = observer.fetch_group_list(Some(group), SOON).unwrap();
        found.groups().iter().any(|one| one.state() == "PreparingRebalance")
    };
    // The first attempt to subscribe is given up, as after its deadline.
    tokio::select! {
        _ = broker.read("held-new", group, "m") => panic!("it has joined"),
        () = soon("a rebalance", async {
            while !is_rebalancing() {
                world().sleep(Duration::from_millis(20)).await;
            }
        }) => {}
    }
    publish("held-new", "meanwhile").await;
    slow.settle(vec![receipt]).await.unwrap();
    let reader = broker.read("held-new", group, "m").await.unwrap();
    publish("held-new", "later").await;
    assert_eq!(texts(&*reader, 1).await, ["meanwhile"]);
}

#[tokio::test]
async fn a_new_group_skips_old_messages_but_not_those_of_a_partition_that_is_added() {
    let server = server();
    server.topic("later", 1).await.unwrap();
    let publisher = open_broker(server);
    let publish = async |text, partition| {
        let one = message(text, &[("partitionNumber", partition)]);
        publisher.publish("later", vec![one], due()).await
    };
    publish("old", "0").await.unwrap();
    reader_with("later", &[]).await.unwrap().give_back(Vec::new()).await;
    assert!(publish("early", "1").await.unwrap_err().is_refusal());
    server.grow("later", 2).await.unwrap();
    // The publisher does not wait for its next refresh of the metadata.
    publish("added", "1").await.unwrap();
    publish("new", "0").await.unwrap();
    let mut got = texts(&*reader_with("later", &[]).await.unwrap(), 2).await;
    got.sort();
    assert_eq!(got, ["added", "new"]);
}

/// Only the leader of a group assigns partitions, and it does not watch the topics of the others.
#[tokio::test]
async fn a_partition_is_followed_in_a_group_whose_leader_reads_another_topic() {
    let server = server();
    let entries = [
        ("consumerGroup", "mixed"),
        ("heartbeatInterval", "200ms"),
        ("clientConnectionTopicMetadataRefreshInterval", "300ms"),
    ];
    let mut readers = Vec::new();
    for topic in ["mixed-a", "mixed-b"] {
        server.topic(topic, 1).await.unwrap();
        readers.push(reader_with(topic, &entries).await.unwrap());
    }
    for partition in [1, 2] {
        server.grow("mixed-b", partition + 1).await.unwrap();
        let one = message("added", &[("partitionNumber", &partition.to_string())]);
        open_broker(server).publish("mixed-b", vec![one], due()).await.unwrap();
        assert_eq!(texts(&*readers[1], 1).await, ["added"]);
    }
}

/// A second reader joins while the first has begun the message "0" of two partitions, and finishes it only after `meanwhile`.
/// Returns both, and the messages "1" that the first had read.
async fn join_during_handling(
    topic: &str,
    entries: &[(&str, &str)],
    meanwhile: impl Future<Output = ()>,
) -> ([Arc<dyn Reader>; 2], Vec<Received>) {
    server().topic(topic, 2).await.unwrap();
    let first = reader_with(topic, entries).await.unwrap();
    let placed = |n: usize| message((n / 2).to_string(), &[("partitionNumber", ["0", "1"][n % 2])]);
    open_broker(server()).publish(topic, (0..4).map(placed).collect(), due()).await.unwrap();
    let mut held = Vec::new();
    while held.len() < 4 {
        held.extend(soon("a message", first.next(4)).await.unwrap());
    }
    let (begun, waiting): (Vec<_>, Vec<_>) = held.into_iter().partition(|one| one.data == "0");
    assert!(begun.iter().all(|one| first.begin(one.receipt)));
    let finishing = soon("the revocation", async {
        while first.begin(waiting[0].receipt) {
            first.put_off(waiting[0].receipt);
            world().sleep(Duration::from_millis(10)).await;
        }
        meanwhile.await;
        first.settle(begun.iter().map(|one| one.receipt).collect()).await.unwrap();
    });
    let (second, ()) = tokio::join!(reader_with(topic, entries), finishing);
    ([first, second.unwrap()], waiting)
}

#[tokio::test]
async fn a_partition_moves_after_its_message_in_hand_and_nothing_more_of_it_begins() {
    let quick = [("heartbeatInterval", "200ms")];
    let pause = async { world().sleep(Duration::from_millis(500)).await };
    let ([first, second], waiting) = join_during_handling("moving", &quick, pause).await;
    assert_eq!(texts(&*second, 1).await, ["1"]);
    assert_eq!(texts(&*first, 1).await, ["1"]);
    assert!(waiting.iter().all(|one| !first.begin(one.receipt)));
}

#[tokio::test]
async fn partitions_that_are_added_do_not_cut_a_revocation_short() {
    let quick =
        [("heartbeatInterval", "200ms"), ("clientConnectionTopicMetadataRefreshInterval", "300ms")];
    let growing = async {
        server().grow("widening", 3).await.unwrap();
        world().sleep(Duration::from_secs(3)).await;
    };
    let ([first, second], _) = join_during_handling("widening", &quick, growing).await;
    let next = tokio::select! { one = texts(&*first, 1) => one, one = texts(&*second, 1) => one };
    assert_eq!(next, ["1"]);
}

#[tokio::test]
async fn a_name_that_no_topic_can_have_is_refused() {
    let broker = open_broker(server());
    for topic in ["^.*".to_owned(), "a".repeat(600), "a\0b".to_owned()] {
        let error = broker.publish(&topic, vec![message("a", &[])], due()).await.unwrap_err();
        assert!(error.is_refusal() && error.to_string().contains("249 letters"), "{error}");
        assert!(broker.read(&topic, "names", "m").await.is_err());
    }
}

/// An app that does not listen.
struct Gone;

impl Handler for Gone {
    fn handle(&self, _: Event) -> BoxFuture<'_, Result<Option<Bytes>, Unhandled>> {
        unreachable!("it is never ready")
    }

    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}

#[tokio::test]
#[ignore = "it waits until the app counts as gone"]
async fn a_binding_whose_app_is_gone_leaves_its_partitions_to_others() {
    let server = server();
    server.topic("left", 2).await.unwrap();
    let addresses = server.addresses(Listener::Open);
    let entries = [("brokers", &*addresses), ("topics", "left"), ("consumerGroup", "left")];
    let binding = component("bindings.kafka", &entries, |settings, means| {
        bindings::open("bindings.kafka", settings, means).unwrap().unwrap()
    });
    let other = async {
        let reader = reader_with("left", &[]).await.unwrap();
        let both = ["0", "1"].map(|number| message(number, &[("partitionNumber", number)]));
        open_broker(server).publish("left", both.into(), due()).await.unwrap();
        read(&*reader, 2).await
    };
    let input = binding.input.unwrap();
    tokio::select! {
        why = input.run(Arc::new(Gone)) => panic!("{why}"),
        _ = other => {}
    }
}

/// An app that fails once.
#[derive(Default)]
struct App(Mutex<Vec<Event>>);

impl Handler for App {
    fn handle(&self, event: Event) -> BoxFuture<'_, Result<Option<Bytes>, Unhandled>> {
        let mut events = self.0.lock().unwrap();
        events.push(event);
        let answer =
            if events.len() == 1 { Err(Unhandled::Failed("not yet".to_owned())) } else { Ok(None) };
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
        ("maxMessageBytes", "0"),
    ];
    let binding = component("bindings.kafka", &entries, |settings, means| {
        bindings::open("bindings.kafka", settings, means).unwrap().unwrap()
    });
    let output = binding.output.unwrap();
    let input = binding.input.unwrap();
    let redriven = message("for another group", &[(REDRIVE_GROUP, "g")]);
    open_broker(server).publish("bound", vec![redriven], due()).await.unwrap();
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
