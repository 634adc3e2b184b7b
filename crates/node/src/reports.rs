//! What a node tells about itself: in the banner, in metrics, in the registry and in the log.

use crate::{FolderRole, Node};
use outrigger_insight::HistorySize;
use outrigger_membership::peers::local_instance;
use outrigger_resources::Configuration;
use outrigger_server::{
    HostStatus, RegisteredNode, RegistryView,
    metrics::{Metrics, NodesReport, StoreReport},
    registry::forward::ForwardError,
    watch_store,
};
use outrigger_settings::node::DataLocation;
use outrigger_state::{AnyStore, api::StateComponent};
use std::{collections::BTreeSet, sync::Arc};

/// The components as shown in the banner of `run`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComponentSummary {
    /// Names with their backends.
    pub list: String,
    /// Whether they are the defaults.
    pub defaults: bool,
}

impl Node {
    /// Summarises the components for the banner of `run`.
    pub fn component_summary(&self) -> ComponentSummary {
        let sidecars = self.sidecars();
        let place = if self.settings.data == DataLocation::Memory { "memory" } else { "embedded" };
        let mut names = BTreeSet::new();
        for sidecar in sidecars.iter() {
            let components = sidecar.host().components.load();
            for component in &components.registered {
                let by = match component.type_name.as_str() {
                    // Such as `redis`.
                    kind if component.external => {
                        kind.split_once('.').map_or(kind, |(_, system)| system)
                    }
                    kind if kind.eq_ignore_ascii_case("state.cached") => "cache",
                    kind if kind.eq_ignore_ascii_case("state.sharded") => "sharded",
                    kind if kind.eq_ignore_ascii_case("state.replicated") => "replicated",
                    kind if kind.ends_with(".in-memory") => "memory",
                    kind if kind.starts_with("secretstores.") => "local",
                    _ => place,
                };
                names.insert(format!("{} ({by})", component.name));
            }
        }

        let list: Vec<String> = names.into_iter().collect();
        let list = if list.is_empty() { "none".to_owned() } else { list.join(", ") };
        ComponentSummary {
            list,
            defaults: sidecars.iter().all(|sidecar| sidecar.has_default_resources()),
        }
    }

    pub(crate) fn metrics(self: &Arc<Self>, configuration: &Configuration) -> Arc<Metrics> {
        // One registry per process: the first app's configuration sets the latency buckets.
        let made = || {
            let buckets = configuration.metrics.latency_buckets_ms.as_deref();
            let metrics = Metrics::new(buckets, env!("CARGO_PKG_VERSION"));
            metrics.part().get_or_init(|| HistorySize(self.settings.history_bytes));
            let counting = Arc::clone(&metrics);
            self.invoker.observe_relayed(move |call| counting.relayed(call));
            let node = Arc::downgrade(self);
            metrics.follow_store(move || node.upgrade().map(|node| node.store_report()));

            let node = Arc::downgrade(self);
            metrics.follow_nodes(move || {
                let node = node.upgrade()?;
                let known = node.engines.peers().map(|peers| peers.heartbeats().report());
                Some(NodesReport { hosts: node.hosts(), ..known.unwrap_or_default() })
            });
            metrics
        };
        Arc::clone(self.metrics.get_or_init(made))
    }

    /// The store's status, for metrics.
    fn store_report(&self) -> StoreReport {
        let mut report = StoreReport { folder: self.engines.report(), components: Vec::new() };
        for sidecar in self.sidecars().iter() {
            for (name, component) in sidecar.host().components.load().of::<StateComponent>() {
                let AnyStore::Embedded(store) = &component.store else { continue };
                let durability = self.engines.durability(store.space());
                report.components.push((sidecar.app_id().to_owned(), name.clone(), durability));
            }
        }
        report
    }

    pub(crate) fn registry_view(self: &Arc<Self>) -> RegistryView {
        let node = Arc::downgrade(self);
        let read = move || node.upgrade().map(|node| node.registered_nodes()).unwrap_or_default();
        let node = Arc::downgrade(self);
        let hosts = move || node.upgrade().map(|node| node.hosts()).unwrap_or_default();
        let changes = self.registered.subscribe();
        let node = Arc::downgrade(self);
        let local_hosts =
            Box::new(move || node.upgrade().map(|node| node.local_hosts()).unwrap_or_default());
        let peers = self.engines.peers().map(Arc::downgrade).unwrap_or_default();
        let send = Box::new(move |process: &str, request| match peers.upgrade() {
            Some(peers) => peers.forward(process, request),
            None => Box::pin(async {
                Err(ForwardError::NotSent(std::io::ErrorKind::NotConnected.into()))
            }),
        });
        RegistryView { read: Box::new(read), hosts: Box::new(hosts), local_hosts, send, changes }
    }

    /// The registered instances: this process in its current state, the others in their last announced state.
    fn registered_nodes(&self) -> Vec<RegisteredNode> {
        let apps = self.hosted_apps();
        if let Some(peers) = self.engines.peers() {
            return peers.heartbeats().registered(apps);
        }
        let instance = local_instance("", &*self.world);
        vec![RegisteredNode { instance, incarnation: 1, apps, status: None, own: true }]
    }

    /// The status of the hosts whose apps are called from here.
    fn hosts(&self) -> Vec<HostStatus> {
        self.identities.get().map(|identities| identities.statuses()).unwrap_or_default()
    }

    /// Logs which process holds the data folder, if that has changed.
    pub(crate) fn report_folder_role(&self) {
        let (Some(role), DataLocation::Folder(folder)) = (self.folder_role(), &self.settings.data)
        else {
            return;
        };
        let mut reported = self.reported_role.lock();
        // During a takeover the holder is briefly unknown.
        if *reported == Some(role) || role == FolderRole::Shares(None) {
            return;
        }
        *reported = Some(role);

        let folder = folder.display();
        match role {
            FolderRole::Holds => tracing::info!("this process holds the data folder {folder}"),
            FolderRole::Shares(holder) => {
                let holder = holder.unwrap_or_default();
                tracing::info!(
                    holder,
                    "the data folder {folder} is shared with the process that holds it"
                );
            }
        }
    }

    /// Reports the outages of the durable store, where there is one. Call it after adding apps.
    pub fn watch_store(&self) {
        let place = match &self.settings.data {
            DataLocation::Folder(folder) => format!("the data folder {}", folder.display()),
            DataLocation::Host(host) => host.to_string(),
            DataLocation::Database(_) => "in PostgreSQL".to_owned(),
            DataLocation::Memory => return,
        };
        if let (Ok(Some(space)), Some(metrics)) = (self.engines.durable(), self.metrics.get()) {
            self.spawn_until_closed("store outages", watch_store(metrics, space, place));
        }
    }
}
