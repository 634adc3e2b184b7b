//! The reader of a topic: the side of a member that the runtime sees.

use super::{
    client::on_thread,
    cluster::Cluster,
    fault::KafkaFault,
    inbox::{Inbox, position, receipt},
    member, record,
    registry::Registry,
};
use crate::sharing::{Membership, Source};
use futures_util::{FutureExt, future::Shared};
use outrigger_events::{ConnectorError, Reader, Receipt, Received, Streak};
use outrigger_kernel::{BoxFuture, Deadline, within};
use std::{sync::Arc, time::Duration};

/// How long a dropped reader is given to leave its group before the process may end.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay before an unavailable schema registry is asked again.
const REGISTRY_DELAY: Duration = Duration::from_secs(1);
/// How many times its size a value is taken to have as JSON.
const AVRO_GROWTH: usize = 4;

/// Joins the `requested_group`, unless the component names another, and reads `topic`. With a `registry`, values
/// are decoded.
pub(super) async fn open(
    cluster: &Arc<Cluster>,
    topic: &str,
    requested_group: &str,
    registry: Option<Arc<Registry>>,
) -> Result<KafkaReader, KafkaFault> {
    let group = cluster.options.group.as_deref().unwrap_or(requested_group);
    let system = cluster.options.brokers.clone();
    let source = Source { system, topic: topic.to_owned(), group: group.to_owned() };
    let inbox = Arc::new(Inbox::default());
    let running = on_thread("kafka member", {
        let cluster = Arc::clone(cluster);
        let topic = topic.to_owned();
        let group = group.to_owned();
        let inbox = Arc::clone(&inbox);
        move || {
            member::run(&cluster, topic, group, &inbox);
            Ok(())
        }
    });

    let left = running.map_err(|fault| cluster.locate(fault))?.map(drop).boxed().shared();
    let reader = KafkaReader {
        cluster: Arc::clone(cluster),
        topic: topic.to_owned(),
        inbox,
        registry,
        left,
        _membership: Membership::join(&cluster.context, source, requested_group),
    };

    loop {
        reader.inbox.take(0, 1).map_err(|fault| cluster.locate(fault))?;
        if reader.inbox.state().is_ready {
            return Ok(reader);
        }
        reader.inbox.changed.notified().await;
    }
}

/// The reader of one member. Dropping it ends the member.
pub(super) struct KafkaReader {
    cluster: Arc<Cluster>,
    topic: String,
    inbox: Arc<Inbox>,
    registry: Option<Arc<Registry>>,
    /// Ready once the member has committed its offsets and left.
    left: Shared<BoxFuture<'static, ()>>,
    _membership: Arc<Membership>,
}

impl KafkaReader {
    /// Waits for the registry if that is unavailable. Failing would make the member leave, and interrupt its whole group.
    async fn decode(&self, registry: &Registry, message: &mut Received) {
        let mut has_warned = false;
        while let Err(why) = registry.decode(message).await {
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(%why, "a subscription waits for a schema");
            }
            let world = &self.cluster.context.world;
            self.inbox.state().stall.fail(world.wall(), format!("it waits for a schema: {why}"));
            world.sleep(REGISTRY_DELAY).await;
        }
    }
}

impl Reader for KafkaReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async move {
            let growth = if self.registry.is_some() { AVRO_GROWTH } else { 1 };
            let records = loop {
                let taken = self.inbox.take(max, growth);
                let taken =
                    taken.map_err(|fault| ConnectorError::new(self.cluster.locate(fault)))?;
                if !taken.is_empty() {
                    break taken;
                }
                self.inbox.changed.notified().await;
            };

            let messages = records.into_iter().map(|(record, epoch)| {
                let receipt = receipt(&record, epoch);
                record::incoming(&self.topic, record, receipt, &self.cluster.options)
            });
            let mut messages: Vec<Received> = messages.collect();
            if let Some(registry) = &self.registry {
                for message in &mut messages {
                    Box::pin(self.decode(registry, message)).await;
                }
            }
            Ok(messages)
        })
    }

    fn limits_lanes(&self) -> bool {
        true
    }

    fn stall(&self) -> Streak {
        self.inbox.state().stall.clone()
    }

    fn begin(&self, receipt: Receipt) -> bool {
        let (partition, offset, epoch) = position(receipt);
        self.inbox.state().offsets.begin(partition, offset, epoch)
    }

    fn put_off(&self, receipt: Receipt) {
        let (partition, offset, _) = position(receipt);
        self.inbox.handled(|offsets| offsets.put_off(partition, offset));
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        self.inbox.handled(|offsets| {
            for (partition, offset, epoch) in receipts.into_iter().map(position) {
                offsets.settle(partition, offset, epoch);
            }
        });
        Box::pin(async { Ok(()) })
    }

    fn give_back(&self, _receipts: Vec<Receipt>) -> BoxFuture<'_, ()> {
        self.inbox.update(|state| state.is_stopped = true);
        Box::pin(self.left.clone())
    }
}

impl Drop for KafkaReader {
    fn drop(&mut self) {
        self.inbox.update(|state| state.is_stopped = true);
        if self.left.peek().is_none() {
            let world = Arc::clone(&self.cluster.context.world);
            let left = self.left.clone();
            let leaving = async move {
                let _late = within(&*world, Deadline::after(&*world, LEAVE_TIMEOUT), left).await;
            };
            drop(self.cluster.context.world.spawn("kafka reader leaves", Box::pin(leaving)));
        }
    }
}
