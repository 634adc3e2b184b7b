//! The Kafka pub/sub broker.

use super::{
    cluster::Cluster,
    reader, record,
    registry::{Registry, SCHEMA_TYPE, Versions},
};
use crate::ConnectorContext;
use outrigger_events::{ExternalBroker, NewMessage, PublishError, Reader, SubscribeError};
use outrigger_kernel::{BoxFuture, Deadline, within};
use outrigger_resources::{Issue, Settings};
use std::{collections::BTreeMap, sync::Arc};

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
        let sending = self.cluster.send(topic, &records);
        match within(&*self.cluster.context.world, due, sending).await {
            Ok(sent) => sent,
            Err(elapsed) => Err(PublishError::Unknown(elapsed.to_string())),
        }
    }
}

impl std::fmt::Debug for KafkaBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "KafkaBroker({})", self.cluster.options.brokers)
    }
}

impl ExternalBroker for KafkaBroker {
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

    fn for_subscription(
        &self,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, String> {
        let registry = self.cluster.registry(record::entry(metadata, SCHEMA_TYPE))?;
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
