//! [`Cluster`]: the objects that a plan is made from.

pub(super) use crate::{
    api::{WORKLOADS, members, pick},
    definitions::{COMPOSITION, ENDPOINT, POLICY},
};

use crate::{
    api::{self, Kind, items},
    gateway_marks::GROUP,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_kubernetes::{connection::Connection, names};
use outrigger_resources::spellings;
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

pub(super) const CLASS: Kind = Kind::new(GROUP, "v1", "GatewayClass", "gatewayclasses");
pub(super) const HTTP_ROUTE: Kind = Kind::new(GROUP, "v1", "HTTPRoute", "httproutes");
pub(super) const GRPC_ROUTE: Kind = Kind::new(GROUP, "v1", "GRPCRoute", "grpcroutes");
pub(super) const TCP_ROUTE: Kind = Kind::new(GROUP, "v1", "TCPRoute", "tcproutes");
pub(super) const TLS_ROUTE: Kind = Kind::new(GROUP, "v1", "TLSRoute", "tlsroutes");
/// Before version 1.6 of the Gateway API, and for `TLSRoute` before 1.5, only its experimental channel has these kinds.
pub(super) const OLD_TCP_ROUTE: Kind = Kind { version: "v1alpha2", ..TCP_ROUTE };
pub(super) const OLD_TLS_ROUTE: Kind = Kind { version: "v1alpha2", ..TLS_ROUTE };
/// A [`Cluster`] has each route in only one version.
pub(super) const ROUTES: [Kind; 6] =
    [HTTP_ROUTE, GRPC_ROUTE, TCP_ROUTE, TLS_ROUTE, OLD_TCP_ROUTE, OLD_TLS_ROUTE];
pub(super) const GRANT: Kind = Kind::new(GROUP, "v1beta1", "ReferenceGrant", "referencegrants");
pub(super) const BACKEND_TLS: Kind =
    Kind::new(GROUP, "v1", "BackendTLSPolicy", "backendtlspolicies");
pub(super) const CONFIG_MAP: Kind = Kind::new("", "v1", "ConfigMap", "configmaps");
pub(super) const BUDGET: Kind =
    Kind::new("policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets");

/// The label of the Secrets with last good content.
pub(super) const COPY_LABEL: &str = "outrigger.dev/last-good-copy";

/// Why a pod does not run the newest files of its gateway, by the app of that.
pub(super) type Refusals = BTreeMap<StorageName, String>;

/// The identity of an object.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    pub(super) namespace: String,
    pub(super) name: String,
}

impl Key {
    pub(super) fn new(kind: Kind, namespace: &str, name: &str) -> Self {
        Self { kind, namespace: namespace.to_owned(), name: name.to_owned() }
    }

    pub(super) fn of(kind: Kind, object: &Value) -> Self {
        Self::new(kind, api::namespace(object), api::name(object))
    }

    /// A name that is unique among all namespaces, since no name in Kubernetes has an underscore.
    pub(super) fn qualified(&self) -> String {
        format!("{}_{}", self.name, self.namespace)
    }

    /// What `reference` in this object points to, if that has one of `kinds`. A reference that names no kind means the first.
    pub(super) fn target(&self, reference: &Value, kinds: &[Kind]) -> Option<Self> {
        let default = kinds.first()?;
        let group = reference["group"].as_str().unwrap_or(default.group);
        let name = reference["kind"].as_str().unwrap_or(default.name);
        let kind = kinds.iter().find(|kind| kind.group == group && kind.name == name)?;
        let namespace = reference["namespace"].as_str().unwrap_or(&self.namespace);
        Some(Self::new(*kind, namespace, text(&reference["name"])))
    }
}

impl std::fmt::Display for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the {} {}/{}", self.kind.name, self.namespace, self.name)
    }
}

/// The cluster at one moment.
pub(super) struct Cluster {
    pub(super) objects: BTreeMap<Key, Arc<Value>>,
    /// The namespaces that Outrigger serves.
    pub(super) served: BTreeSet<String>,
    pub(super) has_gateway_api: bool,
    pub(super) refusals: Refusals,
    /// Those of the controller's Deployment.
    pub(super) own_namespace: String,
    pub(super) own_name: String,
    pub(super) connection: Connection,
    pub(super) now: Wall,
}

impl Cluster {
    pub(super) fn get(&self, key: &Key) -> Option<&Value> {
        self.objects.get(key).map(|object| &**object)
    }

    pub(super) fn all(&self, kind: Kind) -> impl Iterator<Item = (&Key, &Value)> {
        let from = self.objects.range(Key::new(kind, "", "")..);
        from.take_while(move |(key, _)| key.kind == kind).map(|(key, object)| (key, &**object))
    }

    pub(super) fn routes(&self) -> impl Iterator<Item = (&Key, &Value)> {
        ROUTES.into_iter().flat_map(|kind| self.all(kind))
    }

    pub(super) fn in_namespace(&self, kind: Kind, namespace: &str) -> Vec<&Value> {
        let from = self.objects.range(Key::new(kind, namespace, "")..);
        let within = from.take_while(|(key, _)| key.kind == kind && key.namespace == namespace);
        within.map(|(_, object)| &**object).collect()
    }

    /// Whether `from` may refer to `to`: within its namespace, or by a `ReferenceGrant`.
    pub(super) fn permits(&self, from: &Key, to: &Key) -> bool {
        let is_source =
            |entry: &Value| names_kind(entry, from.kind) && entry["namespace"] == from.namespace;
        let is_target = |entry: &Value| {
            names_kind(entry, to.kind) && (entry["name"].is_null() || entry["name"] == to.name)
        };
        from.namespace == to.namespace
            || self.in_namespace(GRANT, &to.namespace).iter().any(|grant| {
                items(&grant["spec"]["from"]).iter().any(is_source)
                    && items(&grant["spec"]["to"]).iter().any(is_target)
            })
    }

    /// The pod templates of the app `id`.
    pub(super) fn templates_of_app(&self, namespace: &str, id: &str) -> Vec<&Value> {
        let is_app = |workload: &&Value| {
            let annotations = &workload["spec"]["template"]["metadata"]["annotations"];
            spellings::switch(text(&annotations[names::ENABLED_ANNOTATION])).unwrap_or(false)
                && annotations[names::APP_ID_LABEL].as_str().unwrap_or(api::name(workload)) == id
        };
        let workloads = WORKLOADS.map(|kind| self.in_namespace(kind, namespace));
        workloads
            .into_iter()
            .flatten()
            .filter(is_app)
            .map(|workload| &workload["spec"]["template"])
            .collect()
    }
}

pub(super) fn names_kind(reference: &Value, kind: Kind) -> bool {
    text(&reference["group"]) == kind.group && reference["kind"] == kind.name
}

/// Empty unless `value` is a string.
pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
