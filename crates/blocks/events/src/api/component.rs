//! A pub/sub component, and which apps may use its topics.

use crate::{external::AnyBroker, tables::Protection};
use outrigger_kernel::StorageName;
use outrigger_resilience::Policy;
use outrigger_resources::TopicScopes;
use outrigger_server::{Component, policies::ComponentPolicy};
use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

/// The capabilities of every pub/sub component.
pub const CAPABILITIES: &[&str] = &["MESSAGE_TTL", "BULK_PUBSUB"];

/// The setting that lists the groups which subscriptions may name.
pub(super) const ALLOWED_CONSUMER_IDS: &str = "allowedConsumerIDs";

/// A pub/sub component: a broker and its settings.
pub struct PubsubComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The broker.
    pub broker: AnyBroker,
    /// Which apps may publish and subscribe to which topics.
    pub scopes: TopicScopes,
    /// The topics that hold event streams, and take no other events.
    pub streams: BTreeSet<String>,
    /// The consumer group: `consumerID`, or the app's id.
    pub consumer_group: String,
    /// The other groups that a subscription may name as its `consumerID`, even if it leaves `consumer_group` by that.
    pub allowed_consumer_ids: BTreeSet<String>,
    /// The app that has the component.
    pub app: StorageName,
    /// `components.<name>.outbound`.
    pub outbound: ComponentPolicy,
    /// `components.<name>.inbound`. If it has no retry policy, a failed event gets a few quick retries before it is
    /// dead-lettered, or unlimited retries if there is no dead-letter topic.
    pub inbound: Policy,
    /// The names of the resiliency resources that the policies may come from, for metrics.
    pub policies: Vec<String>,
    /// The in-flight limit of each subscription; 0 for the default.
    pub max_in_flight: u32,
    /// How long the id of an event is remembered.
    pub deduplication_window: Duration,
}

/// The topic that is meant to take dead letters holds event streams.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the dead-letter topic {topic} holds event streams, which only appends may write to: name another"
)]
pub struct DeadLetterTopicHoldsStreams {
    topic: String,
}

impl PubsubComponent {
    /// Whether its scopes and the topic's stored protection let the app `app_id` publish.
    #[must_use]
    pub fn can_publish(&self, app_id: &str, topic: &str) -> bool {
        self.scopes.can_publish(app_id, topic)
            && self
                .with_protection(topic, |protection| {
                    protection.publishers.iter().any(|id| id == app_id)
                })
                .unwrap_or(true)
    }

    /// The same for subscribing.
    #[must_use]
    pub fn can_subscribe(&self, app_id: &str, topic: &str) -> bool {
        self.scopes.can_subscribe(app_id, topic)
            && self
                .with_protection(topic, |protection| {
                    protection.subscribers.iter().any(|id| id == app_id)
                })
                .unwrap_or(true)
    }

    /// Waits until a stored protection no longer lets the app `app_id` subscribe to `topic`.
    pub async fn until_forbidden(&self, app_id: &str, topic: &str) {
        let AnyBroker::Embedded(broker) = &self.broker else { return std::future::pending().await };
        let mut changes = broker.protections.subscribe();
        while self.can_subscribe(app_id, topic) && changes.changed().await.is_ok() {}
    }

    /// Checks that `topic` can take dead letters.
    ///
    /// # Errors
    /// When it holds event streams.
    pub fn check_dead_letter_topic(
        &self,
        topic: Option<&str>,
    ) -> Result<(), DeadLetterTopicHoldsStreams> {
        match topic {
            Some(topic) if self.streams.contains(topic) => {
                Err(DeadLetterTopicHoldsStreams { topic: topic.to_owned() })
            }
            _ => Ok(()),
        }
    }

    /// Whether the broker takes `group` for the component's own. Some brokers have only one group.
    pub(super) fn is_own_group(&self, group: &str) -> bool {
        match &self.broker {
            AnyBroker::Embedded(_) => group == self.consumer_group,
            AnyBroker::External(external) => {
                external.broker.group(group) == external.broker.group(&self.consumer_group)
            }
        }
    }

    /// The end of a refusal's message, which names the owner if that is another app.
    pub(super) fn protected_by(&self, topic: &str) -> String {
        let owner = self
            .with_protection(topic, |protection| protection.owner.clone())
            .filter(|owner| owner != self.app.as_str());
        owner.map(|owner| format!(": the component of {owner} protects it")).unwrap_or_default()
    }

    fn with_protection<T>(&self, topic: &str, read: impl FnOnce(&Protection) -> T) -> Option<T> {
        let AnyBroker::Embedded(broker) = &self.broker else { return None };
        broker.protections.borrow().get(topic).map(read)
    }
}

impl Component for PubsubComponent {
    fn keep(&mut self, old: &Self) {
        self.outbound = self.outbound.with_state_of(&old.outbound);
    }

    fn shares_connections(&self, old: &Self) -> bool {
        self.broker.is(&old.broker)
    }

    fn outbound(&self) -> Option<&ComponentPolicy> {
        Some(&self.outbound)
    }
}

impl fmt::Debug for PubsubComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PubsubComponent({})", self.name)
    }
}
