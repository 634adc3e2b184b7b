//! A state component: a store, and the settings with which an app uses it.

use super::outbox_publisher::OutboxPublisher;
use crate::{KeyPrefix, any_store::AnyStore, encryption::Encryption};
use outrigger_events::Relay;
use outrigger_server::{Component, policies::ComponentPolicy};
use std::{fmt, sync::Arc};

/// The capabilities of an embedded state store.
pub const CAPABILITIES: &[&str] = &["ETAG", "TRANSACTIONAL", "TTL"];

/// A state store.
pub struct StateComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The backing store.
    pub store: AnyStore,
    /// How its values are encrypted.
    pub encryption: Encryption,
    /// The key prefix.
    pub prefix: KeyPrefix,
    /// The TTL of values that are written without one.
    pub ttl_default_seconds: Option<i64>,
    /// The outbox that publishes the values that transactions set.
    pub outbox: Option<Outbox>,
    /// `components.<name>.outbound` of the resiliency resources.
    pub outbound: ComponentPolicy,
}

impl Component for StateComponent {
    fn keep(&mut self, old: &Self) {
        self.outbound = self.outbound.with_state_of(&old.outbound);
    }

    fn outbound(&self) -> Option<&ComponentPolicy> {
        Some(&self.outbound)
    }
}

impl fmt::Debug for StateComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StateComponent({})", self.name)
    }
}

/// The topic to which a state store publishes the values that its transactions set.
#[derive(Debug)]
pub struct Outbox {
    /// The broker.
    pub pubsub: String,
    /// The topic.
    pub topic: String,
    /// Forwards the events if the topic is not in the same store as the state.
    pub relay: Option<Relay>,
    /// Publishes the events if the state is in an external store.
    pub publisher: Option<OutboxPublisher>,
}
