//! Which app reads as which consumer group, and where the topics are stored.
//!
//! A group belongs to the app of its name. An app with another `consumerID` records that in the store, so that other processes
//! know its backlog, also while it has no instance.

use super::PubsubComponent;
use crate::{
    AnyBroker, Broker,
    tables::{CONSUMER_IDS, ConsumerId},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Level, Space, StoreFault, TransactError, Tx};
use outrigger_server::{
    Host,
    problems::running_apps,
    registry::forward::{local_hosts, other_processes},
};
use outrigger_work::{Row, Scan};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// The timeout of recording an app's groups, and the pause before another attempt.
const RECORD_WITHIN: Duration = Duration::from_secs(5);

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
    /// By app and broker: the groups that are known.
    pub(crate) groups: BTreeMap<(String, String), String>,
}

impl Readers {
    pub(crate) async fn of(host: &Arc<Host>) -> Result<Self, StoreFault> {
        let local: Vec<_> = local_hosts(host).iter().flat_map(|host| brokers_of(host)).collect();
        let store = host.part::<Store>().get().map(|store| store.0.clone());
        let mut groups = BTreeMap::new();
        if let Some(store) = &store {
            let snapshot = store.snapshot(Level::Linearizable).await?;
            let mut scan = Scan::new(&*snapshot, &CONSUMER_IDS, CONSUMER_IDS.range(&()));
            while let Some(Row { key, value, .. }) = scan.next().await? {
                groups.insert(key, value.group);
            }
        }
        for (broker, app, group) in &local {
            groups.insert((app.clone(), broker.name().to_owned()), group.clone());
        }
        let others = other_processes(host);
        let elsewhere =
            others.iter().filter(|node| !node.is_silent()).flat_map(|node| node.app_names());
        Ok(Self {
            store,
            running: running_apps(host),
            elsewhere: elsewhere.collect(),
            local,
            groups,
        })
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
        let known = self.groups.iter().filter(|((_, own), name)| own == broker && *name == group);
        let known = known.map(|((app, _), _)| app).min_by_key(|app| !self.running.contains(*app));
        let running = || self.running.iter().find(|app| id_of(app) == group);
        known.or_else(running).map_or(group, String::as_str).to_owned()
    }

    /// Whether `app` reads from `broker` as `group`.
    pub(crate) fn reads(&self, app: &str, broker: &str, group: &str) -> bool {
        let known = self.groups.get(&(app.to_owned(), broker.to_owned()));
        known.map_or(id_of(app), String::as_str) == group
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

/// The embedded brokers of the app of `host`, each with the app and its group.
fn brokers_of(host: &Host) -> Vec<(Arc<Broker>, String, String)> {
    let embedded = |component: &Arc<PubsubComponent>| match &component.broker {
        AnyBroker::Embedded(broker) => {
            Some((Arc::clone(broker), host.storage_name(), component.consumer_group.clone()))
        }
        _ => None,
    };
    host.components.load().of::<PubsubComponent>().values().filter_map(embedded).collect()
}

/// Records the groups of the app of `host` in the background, however long the store is away.
pub(crate) fn record_groups(host: &Arc<Host>) {
    let Some(Store(space)) = host.part().get() else { return };
    let (space, weak) = (space.clone(), Arc::downgrade(host));
    let recording = async move {
        while let Some(brokers) = weak.upgrade().map(|host| brokers_of(&host)) {
            let deadline = Deadline::after(&**space.world(), RECORD_WITHIN);
            if space.transact(deadline, |tx| record(tx, &brokers)).await.is_ok() {
                return;
            }
            space.world().sleep(RECORD_WITHIN).await;
        }
    };
    drop(host.world.spawn("groups of an app", Box::pin(recording)));
}

async fn record(
    tx: Tx,
    brokers: &[(Arc<Broker>, String, String)],
) -> Result<(), TransactError<StoreFault>> {
    for (broker, app, group) in brokers {
        let key = (app.clone(), broker.name().to_owned());
        let stored = tx.get(&CONSUMER_IDS, &key).await?;
        if stored.as_ref().map_or(id_of(app), |(it, _)| &it.group) != group {
            tx.put(&CONSUMER_IDS, &key, &ConsumerId { group: group.clone() }, None);
        }
    }
    Ok(())
}

fn id_of(app: &str) -> &str {
    app.split_once('/').map_or(app, |(_, id)| id)
}
