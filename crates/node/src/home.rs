//! [`Home`]: the range of the store in which the apps of this process live.
//!
//! A process has one range for its whole life. So its brokers, traces, registry and console need not tell ranges apart. If the range of
//! its namespace changes, the process ends.

use bytes::Bytes;
use outrigger_calls::{Border, CallGrant, Directory};
use outrigger_credentials::pod::PodIdentity;
use outrigger_kernel::{DEFAULT_NAMESPACE, namespace_or_default};
use outrigger_keyspace::{Prefixed, Space, Watch};
use outrigger_membership::peers::OwnRange;
use outrigger_namespaces::{
    NamespaceError,
    catalog::{self, Catalog},
    pods::{self, app_namespace},
    tables::{COMMON, Namespace, Phase, prefix_of},
};
use outrigger_server::placement::{Isolation, Neighbour, Placement};
use outrigger_work::RETRY_DELAY;
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    sync::{Arc, OnceLock},
};
use tokio::sync::{SetOnce, watch};

#[derive(Debug, Default)]
pub(crate) struct Home {
    /// The identity of its Kubernetes pod, if that decides the namespace.
    pub(crate) pod: Option<Arc<PodIdentity>>,
    /// The store's names for the namespaces of its apps.
    pub(crate) namespaces: BTreeSet<String>,
    /// None is needed for the default namespace, which always has the common range.
    view: OnceLock<Arc<Prefixed>>,
    /// The range that was found first.
    pub(crate) range: OnceLock<u32>,
    pub(crate) placement: watch::Sender<Placement>,
    /// Why the process can no longer use its range.
    pub(crate) lost: SetOnce<NamespaceError>,
}

impl Home {
    pub(crate) fn new(namespaces: &[&str]) -> Arc<Self> {
        let namespaces =
            namespaces.iter().map(|namespace| namespace_or_default(namespace).to_owned()).collect();
        Arc::new(Self { namespaces, ..Self::default() })
    }

    pub(crate) fn of_pod(pod: Arc<PodIdentity>) -> Arc<Self> {
        let home = Self { namespaces: [pod.bound_to.clone()].into(), ..Self::default() };
        home.placement.send_modify(|placement| placement.bound_to = Some(pod.bound_to.clone()));
        Arc::new(Self { pod: Some(pod), ..home })
    }

    /// The namespace that the process would have to itself, if that was created.
    pub(crate) fn sole_namespace(&self) -> Option<&str> {
        match Vec::from_iter(&self.namespaces)[..] {
            [sole] if sole != DEFAULT_NAMESPACE => Some(sole),
            _ => None,
        }
    }

    /// The range, as the peers follow it.
    pub(crate) fn own_range(&self) -> OwnRange {
        OwnRange {
            sole_namespace: self.sole_namespace().map(str::to_owned),
            placement: self.placement.subscribe(),
        }
    }

    /// The part of `store` that its apps use.
    pub(crate) fn space_in(&self, store: Space) -> Space {
        if self.namespaces.iter().all(|namespace| namespace == DEFAULT_NAMESPACE) {
            return store;
        }
        self.placement.send_modify(|placement| placement.isolation = Isolation::Unknown);
        self.view.get_or_init(|| Prefixed::pending(&store)).space()
    }

    /// What the keys of that part begin with. It is known once the part has been read.
    pub(crate) fn prefix(&self) -> Bytes {
        prefix_of(self.range.get().copied().unwrap_or(COMMON))
    }

    pub(crate) async fn until_known(&self) -> Result<(), NamespaceError> {
        let mut placement = self.placement.subscribe();
        tokio::select! {
            why = self.lost.wait() => Err(why.clone()),
            _ = placement.wait_for(|placement| placement.isolation != Isolation::Unknown) => Ok(()),
        }
    }

    pub(crate) async fn follow(
        &self,
        store: &Space,
        directory: &Directory,
        is_remote: bool,
    ) -> Result<Infallible, NamespaceError> {
        let mut changes =
            Vec::from_iter(self.namespaces.iter().map(|name| catalog::watch(store, name)));
        if is_remote && self.pod.is_none() {
            changes.extend(
                self.namespaces
                    .iter()
                    .map(|namespace| catalog::watch(store, &pods::name_of(namespace))),
            );
        }

        loop {
            let rows = self.read(store).await;
            let mut placement = Placement::default();
            placement.bound_to = self.pod.as_ref().map(|pod| pod.bound_to.clone());

            let mut border = Border::default();
            for (name, row) in &rows {
                let range =
                    if self.pod.is_some() { row.own_range(name)? } else { row.usable_range(name)? };
                if range == COMMON && is_remote {
                    check_not_moving_to_pods(store, name).await?;
                }

                if range != COMMON {
                    border.isolated = Some(
                        self.sole_namespace()
                            .ok_or_else(|| NamespaceError::Mixed(name.clone()))?
                            .to_owned(),
                    );
                    placement.isolation = Isolation::Isolated { was_in_use: row.was_in_use };
                }

                if *self.range.get_or_init(|| range) != range {
                    return Err(NamespaceError::Moved(name.clone()));
                }
                border.grants.extend(call_grants(name, row));
            }

            placement.neighbours = neighbours(store, &rows);
            border.neighbours = placement
                .neighbours
                .iter()
                .map(|neighbour| app_namespace(&neighbour.namespace).to_owned())
                .collect();
            directory.set_border(border);
            self.placement.send_replace(placement);

            // Last, so that whoever has read from the view finds the placement known.
            if let Some(view) = self.view.get() {
                view.set_prefix(self.prefix());
            }
            Watch::any(&mut changes).await;
        }
    }

    async fn read(&self, store: &Space) -> Catalog {
        let mut rows = Catalog::new();
        for name in &self.namespaces {
            rows.insert(name.clone(), read_row(store, name).await);
        }
        rows
    }

    pub(crate) fn lose(&self, why: NamespaceError) {
        if let Some(view) = self.view.get() {
            view.close(why.to_string());
        }
        drop(self.lost.set(why));
    }
}

async fn read_row(store: &Space, name: &str) -> Namespace {
    loop {
        match catalog::get(store, name).await {
            Ok(row) => return row,
            // Outages of the store are reported elsewhere.
            Err(_) => store.world().sleep(RETRY_DELAY).await,
        }
    }
}

/// A sidecar with the cluster's secret must not write to the common range while its data is taken from there.
async fn check_not_moving_to_pods(store: &Space, namespace: &str) -> Result<(), NamespaceError> {
    let name = pods::name_of(namespace);
    let row = read_row(store, &name).await;
    if row.phase() == Phase::Creating || row.originals.is_some() {
        return Err(NamespaceError::Creating(name));
    }
    Ok(())
}

/// The grants of calls in the `row` of `name`. Other callers are known by their certificates, and its own by their apps' namespace.
fn call_grants(name: &str, row: &Namespace) -> Vec<CallGrant> {
    let mut grants = Vec::from_iter(row.grants.iter().filter_map(|grant| grant.calls()));
    for grant in grants.iter_mut().filter(|grant| grant.callers == name) {
        grant.callers = app_namespace(name).to_owned();
    }
    grants
}

/// The namespaces that have granted calls to those of `rows`.
fn neighbours(store: &Space, rows: &Catalog) -> Vec<Neighbour> {
    let mut neighbours = BTreeMap::new();
    for grant in
        rows.values().flat_map(|row| &row.grants).filter(|grant| rows.contains_key(&grant.to))
    {
        let Some(calls) = grant.calls() else { continue };
        let neighbour = neighbours.entry(&grant.from).or_insert_with(|| Neighbour {
            namespace: grant.from.clone(),
            is_isolated: grant.from_range != COMMON,
            space: store.under(prefix_of(grant.from_range)),
            grants: Vec::new(),
        });
        neighbour.grants.push(calls);
    }
    neighbours.into_values().collect()
}
