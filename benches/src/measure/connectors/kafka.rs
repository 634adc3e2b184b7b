//! Kafka beside `rdkafka`'s own producer and consumer, which are given the connector's guarantees and fetch sizes.

use super::{Operation, ROUNDS, TOPIC, VALUE, compared, component, operation, publishes};
use crate::report::{Figure, median, rate};
use anyhow::{Context, Result, anyhow};
use outrigger_connectors::pubsub;
use outrigger_events::ExternalBroker;
use outrigger_kernel::TokioWorld;
use outrigger_tests::servers::{Kafka, kafka::Listener};
use rdkafka::{
    consumer::{Consumer, StreamConsumer},
    producer::{FutureProducer, FutureRecord},
};
use std::{
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;

const PARTITIONS: i32 = 3;
const BACKLOG_TOPIC: &str = "measured.backlog";
/// The messages that each round of consuming reads.
const BACKLOG: usize = 400_000;
/// The messages that the connector is asked for at once.
const READ_MAX: usize = 100;

pub(super) fn run(runtime: &Runtime, world: &Arc<TokioWorld>) -> Result<Vec<Figure>> {
    let kafka = Kafka::start(1)?;
    for topic in [TOPIC, BACKLOG_TOPIC] {
        runtime.block_on(kafka.topic(topic, PARTITIONS))?;
    }
    let brokers = kafka.addresses(Listener::Open);
    let ours = publishes(world, "pubsub.kafka", "brokers", &brokers)?;
    let plain =
        sends(kafka.client().set("enable.idempotence", "true").set("linger.ms", "0").create()?);
    for connects in [&ours, &plain] {
        runtime.block_on(connects(String::new()))?;
    }
    let mut figures = Vec::from(compared(runtime, "pubsub.kafka, publishing", &ours, &plain)?);

    runtime.block_on(fill(&kafka))?;
    let entries = [("brokers", &*brokers), ("initialOffset", "oldest")];
    let broker = component(world, "pubsub.kafka", &entries, |settings, context| {
        pubsub::open("pubsub.kafka", settings, context)
    })?;
    let mut ours = Vec::new();
    let mut plain = Vec::new();
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        ours.push(runtime.block_on(consume(&*broker, &format!("ours-{round}")))?);
        plain.push(runtime.block_on(consume_plainly(&kafka, &format!("plain-{round}")))?);
        ratios.push(ours[round] / plain[round]);
    }
    let ratio = median(ratios);
    figures.push(
        Figure::new("pubsub.kafka, consuming a backlog", rate(median(ours)))
            .beside(format!("its plain client: {}; ratio {ratio:.2}", rate(median(plain))))
            .goal("0.8 or more", ratio >= 0.8),
    );
    Ok(figures)
}

/// Sends to the partitions round-robin, as the connector does. By default the client would fill one partition at a
/// time.
fn sends(producer: FutureProducer) -> Arc<Operation> {
    let turn = AtomicI32::new(0);
    operation(move |_| {
        let partition = turn.fetch_add(1, Relaxed) % PARTITIONS;
        let producer = producer.clone();
        async move {
            let record = FutureRecord::<(), _>::to(TOPIC).payload(VALUE).partition(partition);
            producer.send(record, Duration::ZERO).await.map_err(|(error, _)| error)?;
            Ok(())
        }
    })
}

async fn fill(kafka: &Kafka) -> Result<()> {
    let producer: FutureProducer =
        kafka.client().set("queue.buffering.max.messages", "0").create()?;
    let send = |number: usize| {
        let key = format!("key-{}", number % 1_000);
        let record = FutureRecord::to(BACKLOG_TOPIC).payload(VALUE).key(&key);
        producer.send_result(record).map_err(|(error, _)| error)
    };
    for delivery in (0..BACKLOG).map(send).collect::<Result<Vec<_>, _>>()? {
        delivery.await?.map_err(|(error, _)| error)?;
    }
    Ok(())
}

/// Messages a second that a new group reads and settles, from its first message on.
async fn consume(broker: &dyn ExternalBroker, group: &str) -> Result<f64> {
    let reader = broker.read(BACKLOG_TOPIC, group, "measured").await?;
    let mut begun = None;
    let mut count = 0;
    while count < BACKLOG {
        let messages = reader.next(READ_MAX).await.map_err(|why| anyhow!(why))?;
        begun.get_or_insert_with(Instant::now);
        count += messages.len();
        let receipts = black_box(messages).into_iter().map(|message| message.receipt);
        let receipts = receipts.filter(|receipt| reader.begin(*receipt)).collect();
        reader.settle(receipts).await.map_err(|why| anyhow!(why))?;
    }
    let took = begun.context("no message")?.elapsed();
    reader.give_back(Vec::new()).await;
    Ok(BACKLOG as f64 / took.as_secs_f64())
}

/// The same at least once: each message is copied for a handler, and its offset is stored afterwards.
async fn consume_plainly(kafka: &Kafka, group: &str) -> Result<f64> {
    let consumer: StreamConsumer = kafka
        .client()
        .set("group.id", group)
        .set("auto.offset.reset", "earliest")
        .set("enable.auto.offset.store", "false")
        .set("auto.commit.interval.ms", "100")
        .set("check.crcs", "true")
        .set("queued.min.messages", "20000")
        // By default it would stand still for a second whenever its queue is full.
        .set("fetch.queue.backoff.ms", "10")
        .create()?;
    consumer.subscribe(&[BACKLOG_TOPIC])?;
    let mut begun = None;
    for _ in 0..BACKLOG {
        let message = consumer.recv().await?;
        begun.get_or_insert_with(Instant::now);
        drop(black_box(message.detach()));
        consumer.store_offset_from_message(&message)?;
    }
    Ok(BACKLOG as f64 / begun.context("no message")?.elapsed().as_secs_f64())
}
