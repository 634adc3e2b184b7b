//! An external broker whose topics have a namespace in front of their names, if its [`Scoping`] says so.

use crate::{
    NewMessage, PublishError, SubscribeError, SubscribeOptions,
    connector::{
        ConnectorError, DeleteGroupError, ExternalBroker, ListTopicsError, Reader, Received,
    },
    dead_letter::Cause,
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_server::scoping::{Scoping, Undecided};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

#[derive(Clone)]
pub(crate) struct PrefixedTopics {
    pub(crate) broker: Arc<dyn ExternalBroker>,
    pub(crate) prefix: String,
    pub(crate) scoping: Arc<Scoping>,
}

impl PrefixedTopics {
    fn name(&self, topic: &str) -> Result<String, Undecided> {
        let prefix = if self.scoping.applies()? { &self.prefix } else { "" };
        Ok([prefix, topic].concat())
    }

    /// Not a refusal of the messages, so that stored ones are kept.
    fn name_to_publish(&self, topic: &str) -> Result<String, PublishError> {
        self.name(topic).map_err(|why| PublishError::Unavailable(why.to_string()))
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide what the broker says")]
impl ExternalBroker for PrefixedTopics {
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(
            async move { self.broker.publish(&self.name_to_publish(topic)?, messages, due).await },
        )
    }

    fn publish_stored<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            self.broker.publish_stored(&self.name_to_publish(topic)?, messages, due).await
        })
    }

    fn check<'a>(
        &'a self,
        topic: &'a str,
        message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move { self.broker.check(&self.name_to_publish(topic)?, message).await })
    }

    fn is_compacted<'a>(&'a self, topic: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let Ok(name) = self.name(topic) else { return false };
            self.broker.is_compacted(&name).await
        })
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            let name = self.name(topic).map_err(|why| SubscribeError::External(why.to_string()))?;
            self.broker.read(&name, group, member).await
        })
    }

    fn list_topics<'a>(
        &'a self,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, ListTopicsError>> {
        Box::pin(async move {
            let namespace =
                self.name("").map_err(|why| ListTopicsError::Failed(why.to_string()))?;
            let topics = self.broker.list_topics(&[&*namespace, prefix].concat()).await?;
            let own = topics.iter().filter_map(|topic| topic.strip_prefix(&namespace));
            Ok(own.map(str::to_owned).collect())
        })
    }

    fn takes_topic_filters(&self) -> bool {
        self.broker.takes_topic_filters()
    }

    fn topic_of<'a>(&self, message: &'a Received) -> Option<&'a str> {
        let name = self.broker.topic_of(message)?;
        // It was decided before anything was read.
        if self.scoping.applies().ok()? { name.strip_prefix(&self.prefix) } else { Some(name) }
    }

    fn forget<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), ConnectorError>> {
        Box::pin(async move {
            let name = self.name(topic).map_err(ConnectorError::new)?;
            self.broker.forget(&name, group).await
        })
    }

    fn deletes_groups(&self) -> bool {
        self.broker.deletes_groups()
    }

    fn delete_group<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), DeleteGroupError>> {
        Box::pin(async move {
            let name = self.name(topic).map_err(|why| DeleteGroupError::Failed(why.to_string()))?;
            self.broker.delete_group(&name, group).await
        })
    }

    fn for_subscription(
        &self,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        let own = self.broker.for_subscription(metadata)?;
        Ok(own.map(|broker| Arc::new(Self { broker, ..self.clone() }) as _))
    }

    fn for_options(
        &self,
        options: &SubscribeOptions,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        let own = self.broker.for_options(options)?;
        Ok(own.map(|broker| Arc::new(Self { broker, ..self.clone() }) as _))
    }

    fn takes_back(&self, cause: Cause) -> bool {
        self.broker.takes_back(cause)
    }

    fn has_id_property(&self) -> bool {
        self.broker.has_id_property()
    }

    fn retries_for_ever(&self) -> bool {
        self.broker.retries_for_ever()
    }

    fn has_temporary_groups(&self) -> bool {
        self.broker.has_temporary_groups()
    }

    fn is_storing_first_position(&self) -> bool {
        self.broker.is_storing_first_position()
    }

    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        self.broker.group(group)
    }

    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        self.broker.in_flight(general)
    }

    fn default_in_flight(&self) -> Option<u32> {
        self.broker.default_in_flight()
    }

    fn batch_wait_max(&self, messages: u32) -> Option<Duration> {
        self.broker.batch_wait_max(messages)
    }

    fn is_ordered(&self) -> bool {
        self.broker.is_ordered()
    }
}
