//! `topic tail`: writes the stored and new messages of a topic as JSON lines, through a temporary consumer group.

use crate::{AnyBroker, Batch, Broker, Consumer, Delivery, SubscribeOptions, TAIL_GROUP, Verdict};
use outrigger_kernel::{BoxFuture, World};
use outrigger_resources::json::Json;
use serde_json::json;
use std::{fmt::Display, io, pin::pin, sync::Arc, time::Duration};
use tokio::{
    io::{AsyncWrite, AsyncWriteExt},
    sync::mpsc,
};

/// Messages read ahead of a slow terminal.
const AHEAD: u32 = 64;
/// How long a batch waits for more messages.
const BATCH_WAIT: Duration = Duration::from_millis(10);
/// How long the last batch may take once the reader is gone.
const STOP_GRACE: Duration = Duration::from_millis(100);

/// A name for the group of a new tail. It contains `process`, by which [`forget_abandoned`] tells whether the tail still runs.
pub fn group_name(process: &str, world: &dyn World) -> String {
    format!("{TAIL_GROUP}{process}-{:016x}", world.random())
}

/// Writes the messages of `topic` to `out` until the reader has `hung_up`, and then deletes `group`.
///
/// # Errors
/// When `out` cannot be written.
pub async fn stream(
    broker: &AnyBroker,
    topic: &str,
    group: &str,
    out: &mut (impl AsyncWrite + Unpin),
    hung_up: impl Future<Output = ()>,
) -> io::Result<()> {
    let (sender, mut deliveries) = mpsc::channel(1);
    // One batch at a time keeps the order of the topic.
    let batch = Some(Batch { max_messages: AHEAD, max_wait: BATCH_WAIT });
    let options =
        SubscribeOptions { max_in_flight: AHEAD, batch, ..SubscribeOptions::new(topic, group) };
    let handle = match broker.subscribe(options, Arc::new(Forwarder(sender))).await {
        Ok(handle) => handle,
        Err(error) => return refuse(out, &error.to_string()).await,
    };
    let mut hung_up = pin!(hung_up);
    let ended = loop {
        tokio::select! {
            () = &mut hung_up => break Ok(()),
            delivery = deliveries.recv() => {
                let Some(delivery) = delivery else { break Ok(()) };
                if let Err(error) = write_line(out, &shown(&delivery)).await {
                    break Err(error);
                }
            }
        }
    };
    drop(deliveries);
    handle.stop(STOP_GRACE).await;
    if let Err(error) = broker.forget(topic, group).await {
        tracing::warn!(%error, group, "the consumer group of `topic tail` could not be deleted");
    }
    ended
}

/// Tells the reader why it gets no messages.
///
/// # Errors
/// When `out` cannot be written.
pub async fn refuse(out: &mut (impl AsyncWrite + Unpin), why: &str) -> io::Result<()> {
    write_line(out, &json!({ "error": why })).await
}

/// Deletes the groups of tails whose process was killed; they would retain messages for ever. `is_gone` gets the name of a process.
pub async fn forget_abandoned<F: Future<Output = bool>>(
    broker: &Broker,
    is_gone: impl Fn(String) -> F,
) {
    let Ok(left) = broker.without_consumers(TAIL_GROUP).await else { return };
    for (topic, group) in left {
        let is_abandoned =
            match group.strip_prefix(TAIL_GROUP).and_then(|rest| rest.split_once('-')) {
                Some((process, _)) => is_gone(process.to_owned()).await,
                None => true,
            };
        if is_abandoned {
            drop(broker.forget(&topic, &group).await);
        }
    }
}

/// A consumer that forwards messages to a channel and acknowledges them.
struct Forwarder(mpsc::Sender<Delivery>);

impl Consumer for Forwarder {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let mut verdicts = Vec::with_capacity(batch.len());
            for delivery in batch {
                // If the reader is gone, the message can be dropped: the group has no other consumer.
                drop(self.0.send(delivery).await);
                verdicts.push(Verdict::Ack);
            }
            verdicts
        })
    }
}

fn shown(delivery: &Delivery) -> Json {
    let about = json!({ "id": delivery.id, "contentType": delivery.content_type });
    Json::from(about).with("message", Json::or_text(&delivery.data))
}

async fn write_line(
    out: &mut (impl AsyncWrite + Unpin),
    value: &(impl Display + Sync),
) -> io::Result<()> {
    let mut line = value.to_string();
    line.push('\n');
    out.write_all(line.as_bytes()).await
}
