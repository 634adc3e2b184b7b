//! The Kafka pub/sub broker.

use super::{
    cluster::Cluster,
    metadata::entry,
    producer::Record,
    reader, record,
    registry::{Registry, SCHEMA_TYPE, Versions},
};
use crate::ConnectorContext;
use outrigger_events::{
    ConnectorError, ExternalBroker, ListTopicsError, NewMessage, PublishError, Reader,
    SubscribeError,
};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_resources::{Issue, Settings};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The topics of a Kafka cluster.
pub struct KafkaBroker {
    cluster: Arc<Cluster>,
    /// The schema registry that decodes a subscription's messages.
    registry: Option<Arc<Registry>>,
}

impl KafkaBroker {
    /// Creates the broker from a component's settings.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn new(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        Ok(Self { cluster: Cluster::open(settings, context)?, registry: None })
    }

    async fn send(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        versions: Versions,
        due: Deadline,
    ) -> Result<(), PublishError> {
        let mut records = Vec::with_capacity(messages.len());
        for message in messages {
            records.push(record::outgoing(&self.cluster, topic, message, versions).await?);
        }

        let sending = async {
            match versions {
                Versions::Latest => self.cluster.send(topic, &records).await,
                Versions::Recent => self.send_in_order(topic, &records, due).await,
            }
        };
        match within(&*self.cluster.context.world, due, sending).await {
            Ok(sent) => sent,
            Err(elapsed) => Err(PublishError::Unknown(elapsed.to_string())),
        }
    }

    /// Sends a record only once the brokers have the earlier ones of its key. Kafka may refuse a batch for a record of any
    /// publisher, and take the next batch all the same.
    async fn send_in_order(
        &self,
        topic: &str,
        records: &[Record],
        due: Deadline,
    ) -> Result<(), PublishError> {
        let world = &*self.cluster.context.world;
        // The outcome of the last records must be known in time.
        let end = Deadline::after(world, due.remaining(world.mono()) / 2);
        let mut results = Vec::with_capacity(records.len());
        while results.len() < records.len() {
            let left = &records[results.len()..];
            let mut keys = BTreeSet::new();
            let count = left
                .iter()
                .take_while(|record| record.key.as_ref().is_none_or(|key| keys.insert(key)))
                .count();
            let sent = self.cluster.send(topic, &left[..count]).await;
            let goes_on = sent.is_ok() && !end.expired(world.mono());
            results.extend(PublishError::each(sent, count));
            if !goes_on {
                let why =
                    "it was not sent, since earlier events have failed or were slow".to_owned();
                results.resize(records.len(), Err(PublishError::Unavailable(why)));
            }
        }
        PublishError::of_each(results)
    }
}

impl std::fmt::Debug for KafkaBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KafkaBroker({})", self.cluster.options.brokers)
    }
}

impl ExternalBroker for KafkaBroker {
    fn is_storing_first_position(&self) -> bool {
        self.cluster.is_storing_first_position()
    }

    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(self.send(topic, messages, Versions::Latest, due))
    }

    fn publish_stored<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(self.send(topic, messages, Versions::Recent, due))
    }

    fn check<'a>(
        &'a self,
        topic: &'a str,
        message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async {
            record::outgoing(&self.cluster, topic, message.clone(), Versions::Latest)
                .await
                .map(drop)
        })
    }

    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(self.cluster.is_compacted(topic))
    }

    fn list_topics<'a>(
        &'a self,
        _: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, ListTopicsError>> {
        Box::pin(async {
            if !self.cluster.options.from_oldest {
                let remedy = "set initialOffset: oldest in the component, or the first events of a new topic would be skipped";
                return Err(ListTopicsError::Unsupported(remedy.to_owned()));
            }
            self.cluster.topics().await.map_err(|fault| ListTopicsError::Failed(fault.to_string()))
        })
    }

    fn for_subscription(
        &self,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        let registry =
            self.cluster.registry(entry(metadata, SCHEMA_TYPE)).map_err(ConnectorError::new)?;
        Ok(Some(Arc::new(Self { cluster: Arc::clone(&self.cluster), registry })))
    }

    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        self.cluster.options.group.as_deref().unwrap_or(group)
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        _member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            let reader = reader::open(&self.cluster, topic, group, self.registry.clone()).await;
            let reader = reader.map_err(|fault| SubscribeError::External(fault.to_string()))?;
            Ok(Arc::new(reader) as Arc<dyn Reader>)
        })
    }
}
