//! Which app reads as which consumer group, and where the topics are stored.
//!
//! The claim of a group names the app that has dispatched to it last. Where it does not, the group is taken to belong to the app of
//! its name, unless an app of this process has it as its `consumerID`.

use super::PubsubComponent;
use crate::{AnyBroker, Broker, survey::RegisteredGroup};
use outrigger_kernel::StorageName;
use outrigger_keyspace::Space;
use outrigger_server::{
    Host,
    health::is_store_full,
    problems::running_apps,
    registry::forward::{local_hosts, other_processes},
};
use std::{collections::BTreeSet, sync::Arc};

/// The embedded store, as a part of each host.
pub(crate) struct Store(pub(crate) Space);

/// The apps that run, and the brokers of those in this process.
#[derive(Default)]
pub(crate) struct Readers {
    pub(crate) store: Option<Space>,
    pub(crate) is_store_full: bool,
    /// The apps that run in any process.
    pub(crate) running: BTreeSet<StorageName>,
    /// The ids of the other processes that send heartbeats.
    pub(crate) elsewhere: BTreeSet<String>,
    pub(crate) local: Vec<LocalReader>,
}

/// An app of this process, with one of its embedded brokers and its group there.
#[derive(Clone)]
pub(crate) struct LocalReader {
    pub(crate) broker: Arc<Broker>,
    pub(crate) app: StorageName,
    pub(crate) group: String,
}

impl Readers {
    pub(crate) fn of(host: &Arc<Host>) -> Self {
        let mut local = Vec::new();
        for host in local_hosts(host) {
            for component in host.components.load().of::<PubsubComponent>().values() {
                if let AnyBroker::Embedded(broker) = &component.broker {
                    local.push(LocalReader {
                        broker: Arc::clone(broker),
                        app: host.storage_name(),
                        group: component.consumer_group.clone(),
                    });
                }
            }
        }

        let others = other_processes(host);
        let elsewhere =
            others.iter().filter(|node| !node.is_silent()).map(|node| node.instance.id.clone());
        let store = host.part::<Store>().get().map(|store| store.0.clone());
        Self {
            store,
            is_store_full: is_store_full(host),
            running: running_apps(host).into_iter().map(StorageName::from_text).collect(),
            elsewhere: elsewhere.collect(),
            local,
        }
    }

    /// Where topics are: the store with all its brokers, and each broker in the memory of this process, with its name.
    pub(crate) fn spaces(&self) -> Vec<(&Space, Option<&str>)> {
        let mut spaces = Vec::from_iter(self.store.as_ref().map(|store| (store, None)));
        for LocalReader { broker, .. } in &self.local {
            let has = |(space, name): &(&Space, Option<&str>)| {
                broker.is_in(space) && name.is_none_or(|name| name == broker.name())
            };
            if !spaces.iter().any(has) {
                spaces.push((broker.space(), Some(broker.name())));
            }
        }
        spaces
    }

    /// The app that a group is shown under.
    pub(crate) fn owner_of(&self, registered: &RegisteredGroup) -> StorageName {
        if registered.claim.app.is_empty() {
            self.app_of(&registered.broker, &registered.group)
        } else {
            StorageName::from_text(&registered.claim.app)
        }
    }

    /// The same by the group's name alone.
    pub(crate) fn app_of(&self, broker: &str, group: &str) -> StorageName {
        if let Some(reader) = self.local_readers(broker).find(|reader| reader.group == group) {
            return reader.app.clone();
        }
        match self.running.iter().find(|app| app.name().id() == group) {
            Some(app) => app.clone(),
            None => StorageName::from_text(group),
        }
    }

    /// Whether the group is one of `app`.
    pub(crate) fn reads(&self, app: &StorageName, registered: &RegisteredGroup) -> bool {
        if !registered.claim.app.is_empty() {
            return registered.claim.app == app.as_str();
        }
        match self.local_readers(&registered.broker).find(|reader| reader.app == *app) {
            Some(reader) => reader.group == registered.group,
            None => app.name().id() == registered.group,
        }
    }

    /// Whether the group has a consumer here, or was claimed by another process that still runs.
    pub(crate) fn may_have_consumer(&self, registered: &RegisteredGroup) -> bool {
        let RegisteredGroup { broker, topic, group, claim, .. } = registered;
        let mut counters = self
            .local_readers(broker)
            .filter_map(|reader| reader.broker.dispatchers.counters(topic, group));
        counters.any(|counters| counters.read().consumers > 0)
            || self.elsewhere.contains(&claim.owner)
    }

    /// The app whose runtime a command about `broker` should ask: `app` if it runs, or else one that has this broker.
    pub(crate) fn app_to_ask<'a>(
        &'a self,
        app: &'a StorageName,
        broker: &str,
    ) -> Option<&'a StorageName> {
        if self.running.contains(app) {
            return Some(app);
        }
        self.local_readers(broker).next().map(|reader| &reader.app)
    }

    fn local_readers(&self, broker: &str) -> impl Iterator<Item = &LocalReader> {
        self.local.iter().filter(move |reader| reader.broker.name() == broker)
    }
}
