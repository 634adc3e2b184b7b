//! Which app reads as which consumer group, and where the topics are stored.
//!
//! The claim of a group names the app that has dispatched to it last. Where it does not, the group is taken to belong to the app of
//! its name, unless an app of this process has it as its `consumerID`.

use super::PubsubComponent;
use crate::{AnyBroker, Broker, survey::Registered};
use outrigger_kernel::AppName;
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
    /// The storage names of the apps that run in any process.
    pub(crate) running: BTreeSet<String>,
    /// The ids of the other processes that send heartbeats.
    pub(crate) elsewhere: BTreeSet<String>,
    /// The embedded brokers of the apps of this process, each with the app and its group.
    pub(crate) local: Vec<(Arc<Broker>, String, String)>,
}

impl Readers {
    pub(crate) fn of(host: &Arc<Host>) -> Self {
        let mut local = Vec::new();
        for host in local_hosts(host) {
            for component in host.components.load().of::<PubsubComponent>().values() {
                if let AnyBroker::Embedded(broker) = &component.broker {
                    local.push((
                        Arc::clone(broker),
                        host.storage_name(),
                        component.consumer_group.clone(),
                    ));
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
            running: running_apps(host),
            elsewhere: elsewhere.collect(),
            local,
        }
    }

    /// Where topics are: the store with all its brokers, and each broker in the memory of this process, with its name.
    pub(crate) fn spaces(&self) -> Vec<(&Space, Option<&str>)> {
        let mut spaces = Vec::from_iter(self.store.as_ref().map(|store| (store, None)));
        for (broker, ..) in &self.local {
            let has = |(space, name): &(&Space, Option<&str>)| {
                broker.is_in(space) && name.is_none_or(|name| name == broker.name())
            };
            if !spaces.iter().any(has) {
                spaces.push((broker.space(), Some(broker.name())));
            }
        }
        spaces
    }

    /// The storage name of the app that a group is shown under.
    pub(crate) fn owner_of(&self, one: &Registered) -> String {
        if one.claim.app.is_empty() {
            self.app_of(&one.broker, &one.group)
        } else {
            one.claim.app.clone()
        }
    }

    /// The same by the group's name alone.
    pub(crate) fn app_of(&self, broker: &str, group: &str) -> String {
        let mut local =
            self.local.iter().filter(|(own, _, name)| own.name() == broker && name == group);
        let running = || self.running.iter().find(|app| id_of(app) == group);
        local
            .next()
            .map(|(_, app, _)| app)
            .or_else(running)
            .map_or(group, String::as_str)
            .to_owned()
    }

    /// Whether the group is one of `app`.
    pub(crate) fn reads(&self, app: &str, one: &Registered) -> bool {
        if !one.claim.app.is_empty() {
            return one.claim.app == app;
        }
        let own = self.local.iter().find(|(own, name, _)| own.name() == one.broker && name == app);
        own.map_or(id_of(app), |(.., group)| group) == one.group
    }

    /// Whether the group has a consumer here, or was claimed by another process that still runs.
    pub(crate) fn may_have_consumer(&self, one: &Registered) -> bool {
        let Registered { broker, topic, group, claim, .. } = one;
        let brokers = self.local.iter().filter(|(own, ..)| own.name() == broker);
        let mut counters = brokers.filter_map(|(own, ..)| own.dispatchers.counters(topic, group));
        counters.any(|counters| counters.read().consumers > 0)
            || self.elsewhere.contains(&claim.owner)
    }

    /// The app whose runtime a command about `broker` should ask: `app` if it runs, or else one that has this broker.
    pub(crate) fn asked<'a>(&'a self, app: &'a str, broker: &str) -> Option<&'a str> {
        let other =
            || self.local.iter().find(|(own, ..)| own.name() == broker).map(|(_, app, _)| &**app);
        self.running.contains(app).then_some(app).or_else(other)
    }
}

fn id_of(app: &str) -> &str {
    AppName::from_storage_name(app).id()
}
