//! RabbitMQ beside plain `lapin`, which is given the connector's guarantees: persistent messages in a durable queue, a confirmation
//! for each publish, and an acknowledgement for each delivery.

use super::{Operation, ROUNDS, TOPIC, VALUE, compared, component, operation, publishes, soon};
use crate::{
    report::{Figure, median, rate, ratio},
    store::runtime,
};
use anyhow::{Context, Result, anyhow, ensure};
use futures_util::{StreamExt, TryStreamExt};
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{
        BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions,
        ConfirmSelectOptions,
    },
    protocol::constants::REPLY_SUCCESS,
    types::FieldTable,
};
use outrigger_connectors::pubsub;
use outrigger_events::{ExternalBroker, NewMessage};
use outrigger_kernel::TokioWorld;
use outrigger_tests::servers::RabbitMq;
use std::{hint::black_box, sync::Arc, time::Instant};

const KIND: &str = "pubsub.rabbitmq";
const BACKLOG_TOPIC: &str = "measured.backlog";
/// The messages that each round of consuming reads.
const BACKLOG: usize = 20_000;
const BULK: usize = 1_000;
/// The connector's default.
const PREFETCH: u16 = 128;
const PERSISTENT: u8 = 2;

pub(crate) fn run() -> Result<Vec<Figure>> {
    let runtime = runtime()?;
    let _inside = runtime.enter();
    let world = TokioWorld::new();
    let server = RabbitMq::start("")?;
    for (topic, group) in [(TOPIC, "idle"), (BACKLOG_TOPIC, "ours"), (BACKLOG_TOPIC, "plain")] {
        server.make_group(topic, group)?;
    }
    let url = server.address();
    let connection =
        runtime.block_on(Connection::connect(&url, ConnectionProperties::default()))?;
    let channel = runtime.block_on(connection.create_channel())?;
    runtime.block_on(channel.confirm_select(ConfirmSelectOptions::default()))?;
    let ours = publishes(&world, KIND, "connectionString", &url)?;
    runtime.block_on(ours(String::new()))?;
    let publishing = compared(&runtime, "pubsub.rabbitmq, publishing", &ours, &sends(channel))?;

    let broker = component(&world, KIND, &[("connectionString", &url)], |settings, context| {
        pubsub::open(KIND, settings, context)
    })?;
    let mut ours = Vec::new();
    let mut plain = Vec::new();
    for _ in 0..ROUNDS {
        for _ in 0..BACKLOG / BULK {
            let bulk = vec![NewMessage { data: VALUE.into(), ..NewMessage::default() }; BULK];
            runtime.block_on(broker.publish(BACKLOG_TOPIC, bulk, soon(&world)))?;
        }
        ours.push(runtime.block_on(consume(&*broker))?);
        plain.push(runtime.block_on(consume_plainly(&connection))?);
    }
    let ratio = ratio(&ours, &plain);
    let consuming = Figure::new("pubsub.rabbitmq, consuming a backlog", rate(median(ours)))
        .beside(format!("its plain client: {}; ratio {ratio:.2}", rate(median(plain))))
        .goal("0.8 or more", ratio >= 0.8);
    Ok(publishing.into_iter().chain([consuming]).collect())
}

fn sends(channel: Channel) -> Arc<Operation> {
    let channel = Arc::new(channel);
    operation(move |_| {
        let channel = Arc::clone(&channel);
        async move {
            let options = BasicPublishOptions::default();
            let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
            let sent = channel.basic_publish(TOPIC.into(), "".into(), options, VALUE, properties);
            ensure!(sent.await?.await?.is_ack(), "a message was refused");
            Ok(())
        }
    })
}

/// Messages a second that the connector reads and settles.
async fn consume(broker: &dyn ExternalBroker) -> Result<f64> {
    let reader = broker.read(BACKLOG_TOPIC, "ours", "measured").await?;
    let begun = Instant::now();
    let mut count = 0;
    while count < BACKLOG {
        let messages = reader.next(PREFETCH.into()).await.map_err(|why| anyhow!(why))?;
        count += messages.len();
        let receipts = black_box(messages).into_iter().map(|message| message.receipt);
        let receipts = receipts.filter(|receipt| reader.begin(*receipt)).collect();
        reader.settle(receipts).await.map_err(|why| anyhow!(why))?;
    }
    reader.give_back(Vec::new()).await;
    Ok(BACKLOG as f64 / begun.elapsed().as_secs_f64())
}

/// The same, with as many acknowledgements at a time as there are messages.
async fn consume_plainly(connection: &Connection) -> Result<f64> {
    let channel = &connection.create_channel().await?;
    channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
    let queue = format!("plain-{BACKLOG_TOPIC}").into();
    let options = BasicConsumeOptions::default();
    let consumer = channel.basic_consume(queue, "".into(), options, FieldTable::default()).await?;
    let begun = Instant::now();
    let acknowledging = consumer.take(BACKLOG).try_for_each_concurrent(None, |delivery| {
        channel.basic_ack(black_box(delivery).delivery_tag, BasicAckOptions::default())
    });
    acknowledging.await.context("the plain consumer has failed")?;
    channel.close(REPLY_SUCCESS, "".into()).await?;
    Ok(BACKLOG as f64 / begun.elapsed().as_secs_f64())
}
