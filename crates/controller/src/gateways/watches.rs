//! [`Watches`]: keeps the objects current that plans are made from.

use super::cluster::{
    BACKEND_TLS, BUDGET, CLASS, COMPOSITION, COPY_LABEL, Cluster, ENDPOINT, GATEWAY, GRANT,
    GRPC_ROUTE, HTTP_ROUTE, Key, OWN_LABEL, POLICY, WORKLOADS, pick,
};
use crate::{
    api::{Kind, NAMESPACE, SECRET, SERVICE, items},
    context::Context,
    namespaces::Namespaces,
    watch::{Selection, Watched, any_changed},
};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Watches {
    kinds: BTreeMap<Kind, Watched>,
    /// Secrets and `ConfigMap`s, which are watched one by one.
    referred: BTreeMap<Key, Watched>,
    namespaces: Namespaces,
}

impl Watches {
    /// Returns once there is anything to plan. So a cluster without the Gateway API pays for only three watches.
    pub(super) async fn start(context: &Context) -> Self {
        let whole = |kind| (kind, context.api.watch(kind, Selection::default()));
        let trimmed = |kind| {
            (kind, context.api.watch(kind, Selection { trim: Some(trim), ..Selection::default() }))
        };
        let mut kinds = BTreeMap::from([CLASS, POLICY, COMPOSITION].map(whole));
        while !kinds[&CLASS].is_installed() && kinds.values().all(|it| it.all().is_empty()) {
            any_changed(kinds.values_mut()).await;
        }
        kinds.extend([GATEWAY, HTTP_ROUTE, GRPC_ROUTE, GRANT, BACKEND_TLS].map(whole));
        kinds.extend([NAMESPACE, SERVICE, BUDGET, ENDPOINT].map(trimmed));
        kinds.extend(WORKLOADS.map(trimmed));
        let copies = Selection {
            namespace: Some(context.settings.namespace.clone()),
            labels: Some(COPY_LABEL.to_owned()),
            ..Selection::default()
        };
        kinds.insert(SECRET, context.api.watch(SECRET, copies));
        Self { kinds, referred: BTreeMap::new(), namespaces: context.namespaces.clone() }
    }

    /// Waits until every watch has listed its objects: a plan from a part of them would take routes away.
    pub(super) async fn snapshot(&self, context: &Context) -> Cluster {
        let mut all = Vec::from_iter(self.kinds.iter().map(|(kind, it)| (*kind, it)));
        all.extend(self.referred.iter().map(|(key, it)| (key.kind, it)));
        for (_, watched) in &all {
            watched.synced().await;
        }
        let mut objects = BTreeMap::new();
        for (kind, watched) in all {
            objects.extend(watched.all().into_iter().map(|it| (Key::of(kind, &it), it)));
        }
        let served =
            objects.keys().filter(|it| it.kind == NAMESPACE && self.namespaces.is_served(&it.name));
        Cluster {
            served: served.map(|it| it.name.clone()).collect(),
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
        let before = self.referred.len();
        for key in keys {
            self.referred.entry(key.clone()).or_insert_with(|| {
                let selection = Selection {
                    namespace: Some(key.namespace.clone()),
                    name: Some(key.name.clone()),
                    ..Selection::default()
                };
                context.api.watch(key.kind, selection)
            });
        }
        self.referred.len() > before
    }

    pub(super) fn retain_referred(&mut self, keys: &BTreeSet<Key>) {
        self.referred.retain(|key, _| keys.contains(key));
    }

    pub(super) async fn changed(&mut self) {
        let all = Vec::from_iter(self.kinds.values_mut().chain(self.referred.values_mut()));
        tokio::select! {
            () = any_changed(all) => {}
            () = self.namespaces.changed() => {}
        }
    }
}

/// Keeps only what plans read of the objects that a cluster has thousands of.
pub(super) fn trim(object: &mut Value) {
    let metadata = &object["metadata"];
    let is_of_gateway =
        items(&metadata["ownerReferences"]).iter().any(|it| it["kind"] == GATEWAY.name);
    if is_of_gateway || metadata["labels"][OWN_LABEL].is_string() {
        return;
    }
    let mut kept = pick(object, &["apiVersion", "kind", "scopes"]);
    kept["metadata"] = pick(metadata, &["name", "namespace", "uid", "labels"]);
    kept["spec"] = pick(&object["spec"], &["type", "clusterIP", "ports"]);
    if let Some(template) = object["spec"].get("template") {
        let annotations = pick(
            &template["metadata"]["annotations"],
            &["dapr.io/enabled", "dapr.io/app-id", "dapr.io/app-port"],
        );
        let containers = items(&template["spec"]["containers"]).iter();
        let containers: Value = containers.map(|it| pick(it, &["ports"])).collect();
        kept["spec"]["template"] =
            json!({"metadata": {"annotations": annotations}, "spec": {"containers": containers}});
    }
    *object = kept;
}
