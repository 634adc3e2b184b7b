//! [`Watches`]: keeps the objects current that plans are made from.

use super::cluster::{
    BACKEND_TLS, BUDGET, CLASS, COMPOSITION, COPY_LABEL, Cluster, ENDPOINT, GRANT, Key,
    OLD_TCP_ROUTE, OLD_TLS_ROUTE, POLICY, ROUTES, TCP_ROUTE, TLS_ROUTE, WORKLOADS,
};
use crate::{
    api::{Kind, NAMESPACE, SECRET, SERVICE},
    context::Context,
    gateway_marks::GATEWAY,
    namespaces::Namespaces,
    trimmed,
    watch::{ReferredObjects, Selection, Watched, any_changed},
};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Watches {
    kinds: BTreeMap<Kind, Watched>,
    /// Secrets and `ConfigMap`s.
    referred: ReferredObjects,
    namespaces: Namespaces,
}

impl Watches {
    /// Returns once there is anything to plan. So a cluster without the Gateway API pays for only three watches.
    pub(super) async fn start(context: &Context) -> Self {
        let whole = |kind| (kind, context.api.watch(kind, Selection::default()));
        let trimmed = |kind| (kind, trimmed::watch(&context.api, kind));
        let mut kinds = BTreeMap::from([CLASS, POLICY, COMPOSITION].map(whole));
        while !kinds[&CLASS].is_installed()
            && kinds.values().all(|watched| watched.all().is_empty())
        {
            any_changed(kinds.values_mut()).await;
        }
        kinds.extend([GATEWAY, GRANT, BACKEND_TLS].map(whole));
        kinds.extend(ROUTES.map(whole));
        kinds.extend([NAMESPACE, SERVICE, BUDGET, ENDPOINT].map(trimmed));
        kinds.extend(WORKLOADS.into_iter().zip(context.workloads.clone()));

        let copies = Selection {
            namespace: Some(context.settings.namespace.clone()),
            labels: Some(COPY_LABEL.to_owned()),
            ..Selection::default()
        };
        kinds.insert(SECRET, context.api.watch(SECRET, copies));
        Self { kinds, referred: ReferredObjects::default(), namespaces: context.namespaces.clone() }
    }

    /// Waits until every watch has listed its objects: a plan from a part of them would take routes away.
    pub(super) async fn snapshot(&self, context: &Context) -> Cluster {
        let mut watches = Vec::from_iter(self.kinds.iter().map(|(kind, watched)| (*kind, watched)));
        watches.extend(self.referred.watches());
        for (_, watched) in &watches {
            watched.synced().await;
        }

        // A cluster that serves both versions of a kind shows each object in both.
        for (old, new) in [(OLD_TCP_ROUTE, TCP_ROUTE), (OLD_TLS_ROUTE, TLS_ROUTE)] {
            if self.kinds[&new].is_installed() {
                watches.retain(|(kind, _)| *kind != old);
            }
        }

        let mut objects = BTreeMap::new();
        for (kind, watched) in watches {
            objects
                .extend(watched.all().into_iter().map(|object| (Key::of(kind, &object), object)));
        }

        let served = objects
            .keys()
            .filter(|key| key.kind == NAMESPACE && self.namespaces.is_served(&key.name));
        Cluster {
            served: served.map(|key| key.name.clone()).collect(),
            objects,
            has_gateway_api: self.kinds[&CLASS].is_installed(),
            refusals: BTreeMap::new(),
            own_namespace: context.settings.namespace.clone(),
            own_name: context.settings.name.clone(),
            connection: context.connection(),
            now: context.world.wall(),
        }
    }

    /// Returns whether any of them was not watched yet.
    pub(super) fn add_referred(&mut self, context: &Context, keys: &BTreeSet<Key>) -> bool {
        let before = self.referred.watches().len();
        for key in keys {
            self.referred.watch(&context.api, key.kind, &key.namespace, &key.name);
        }
        self.referred.watches().len() > before
    }

    pub(super) fn retain_referred(&mut self, keys: &BTreeSet<Key>) {
        self.referred
            .retain(|kind, namespace, name| keys.contains(&Key::new(kind, namespace, name)));
    }

    pub(super) async fn changed(&mut self) {
        let watches = Vec::from_iter(self.kinds.values_mut().chain(self.referred.watches_mut()));
        tokio::select! {
            () = any_changed(watches) => {}
            () = self.namespaces.changed() => {}
        }
    }
}
