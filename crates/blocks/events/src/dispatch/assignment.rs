//! What a dispatcher is given, and all its parts read: its group, and the parts of its broker.

use crate::{
    claim_check::ClaimChecks,
    consumer::{Consumer, Survivor},
    counters::Counters,
    delivery::Subscriber,
    dispatchers::{Dispatchers, GroupName},
    groups::{component::ComponentGroups, temporary::TemporaryGroups},
    limits::HELD_MAX,
    peers::Peers,
    settings::BrokerSettings,
    subscription::SubscribeOptions,
    sweep::Sweeper,
    tables::{GroupKeys, TopicKeys},
};
use outrigger_calls::Directory;
use outrigger_kernel::{Mono, sandbox::schedule_time};
use outrigger_keyspace::Space;
use std::sync::{Arc, OnceLock};

/// What all dispatchers of one broker work with.
pub(crate) struct DispatchContext {
    pub(crate) space: Space,
    /// The broker's name.
    pub(crate) broker: Arc<str>,
    pub(crate) settings: BrokerSettings,
    /// `None` if no other process uses the key space.
    pub(crate) peers: Option<Arc<dyn Peers>>,
    /// Knows the rollouts of apps.
    pub(crate) directory: OnceLock<Arc<Directory>>,
    pub(crate) dispatchers: Arc<Dispatchers>,
    pub(crate) sweeper: Arc<Sweeper>,
    pub(crate) claim_checks: Arc<ClaimChecks>,
    pub(crate) component_groups: Arc<ComponentGroups>,
    pub(crate) temporary_groups: Arc<TemporaryGroups>,
}

impl DispatchContext {
    /// The name of this process, where processes have names.
    pub(super) fn own(&self) -> Option<&str> {
        self.peers.as_ref().map(|peers| peers.own())
    }

    pub(crate) fn subscriber(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        survivor: Option<Arc<dyn Survivor>>,
    ) -> Arc<Subscriber> {
        Subscriber::new(&self.broker, options, consumer, survivor, self.settings.delivery_timeout)
    }
}

/// The group that one dispatcher serves.
pub(crate) struct Assignment {
    pub(super) context: Arc<DispatchContext>,
    pub(super) topic: Arc<str>,
    pub(super) group: Arc<str>,
    pub(super) topic_keys: TopicKeys,
    pub(super) group_keys: GroupKeys,
    pub(super) counters: Arc<Counters>,
}

impl Assignment {
    pub(crate) fn new(
        context: Arc<DispatchContext>,
        (topic, group): GroupName,
        counters: Arc<Counters>,
    ) -> Self {
        let topic_keys = TopicKeys::new(&context.broker, &topic);
        let group_keys = GroupKeys::new(&context.broker, &topic, &group);
        Self { context, topic, group, topic_keys, group_keys, counters }
    }

    pub(super) fn space(&self) -> &Space {
        &self.context.space
    }

    pub(super) fn settings(&self) -> &BrokerSettings {
        &self.context.settings
    }

    pub(super) fn now(&self) -> Mono {
        schedule_time(&**self.space().world())
    }

    /// Most messages that may wait in memory for others of their key.
    pub(super) fn held_max(&self) -> usize {
        self.settings().held_max.clamp(1, HELD_MAX)
    }
}
