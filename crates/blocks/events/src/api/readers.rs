//! Which app reads as which consumer group, as far as this process can tell, and where the topics are stored.
//!
//! The store does not record the app of a group. A group is taken to belong to the app of its name, unless an app of this process
//! has it as its `consumerID`.

use super::PubsubComponent;
use crate::{AnyBroker, Broker};
use outrigger_keyspace::Space;
use outrigger_server::{
    Host,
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
    /// The storage names of the apps that run in any process.
    pub(crate) running: BTreeSet<String>,
    /// Those that run in another process.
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
            others.iter().filter(|node| !node.is_silent()).flat_map(|node| node.app_names());
        let store = host.part::<Store>().get().map(|store| store.0.clone());
        Self { store, running: running_apps(host), elsewhere: elsewhere.collect(), local }
    }

    /// Where topics are: the store with all its brokers, and each broker in the memory of this process, with its name.
    pub(crate) fn spaces(&self) -> Vec<(&Space, Option<&str>)> {
        let mut spaces = Vec::from_iter(self.store.as_ref().map(|store| (store, None)));
        for (broker, ..) in &self.local {
            let has = |(space, name): &(&Space, Option<&str>)| {
                broker.is_in(space) && name.is_none_or(|name| name == broker.name())
            };
            if !spaces.iter().any(has) {
                spaces.push((&broker.shared.space, Some(broker.name())));
            }
        }
        spaces
    }

    /// The storage name of the app that `group` is shown under.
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

    /// Whether `app` reads from `broker` as `group`.
    pub(crate) fn reads(&self, app: &str, broker: &str, group: &str) -> bool {
        let own = self.local.iter().find(|(own, name, _)| own.name() == broker && name == app);
        own.map_or(id_of(app), |(.., group)| group) == group
    }

    /// Whether the group has a consumer here, or its app runs in another process, where it may have one.
    pub(crate) fn may_have_consumer(&self, broker: &str, topic: &str, group: &str) -> bool {
        let brokers = self.local.iter().filter(|(own, ..)| own.name() == broker);
        let mut counters = brokers.filter_map(|(own, ..)| own.shared.counters(topic, group));
        counters.any(|counters| counters.read().consumers > 0)
            || self.elsewhere.contains(&self.app_of(broker, group))
    }

    /// The app whose runtime a command about `broker` should ask: `app` if it runs, or else one that has this broker.
    pub(crate) fn asked<'a>(&'a self, app: &'a str, broker: &str) -> Option<&'a str> {
        let other =
            || self.local.iter().find(|(own, ..)| own.name() == broker).map(|(_, app, _)| &**app);
        self.running.contains(app).then_some(app).or_else(other)
    }
}

fn id_of(app: &str) -> &str {
    app.split_once('/').map_or(app, |(_, id)| id)
}
