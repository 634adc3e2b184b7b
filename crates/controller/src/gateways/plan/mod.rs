//! [`plan`]: from the objects of a cluster to the files of each gateway and the writes that are due.
//!
//! The invariants:
//! - Every name is resolved here, in the namespace of the object that has it. Pods get no name that a user has written unchecked.
//! - Pods can load what they get. An invalid object is replaced by its last good version, or else left out.
//! - A rule whose policy is not in force is *closed*: it keeps its requests, and responds with 500.
//! - A plan of a cluster that has had its writes has none.
//!
//! | file | what |
//! |---|---|
//! | `model.rs`, `route.rs` | a Gateway, its listeners and a route, which the steps below fill in |
//! | `gateway.rs`, `workload.rs`, `owned.rs` | a Gateway, what runs it, and how that is kept up to date |
//! | `listeners.rs`, `attachment.rs` | its listeners, and which routes each takes |
//! | `routes.rs`, `rules.rs`, `tcp.rs`, `backends.rs`, `closing.rs`, `budget.rs` | what is served of a route |
//! | `extensions.rs` | policies and compositions |
//! | `copies.rs` | the last good content of Secrets and `ConfigMap`s |
//! | `status.rs` | reasons and conditions |

mod attachment;
mod backends;
mod budget;
mod closing;
mod copies;
mod extensions;
mod gateway;
mod listeners;
mod model;
mod owned;
mod route;
mod routes;
mod rules;
mod status;
mod tcp;
mod workload;

use super::{
    cluster::{CLASS, Cluster, Key, members, text},
    compiler::Compiler,
    documents::Files,
};
use crate::{api::SECRET, gateway_marks::GATEWAY, last_good, status::Condition};
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_kubernetes::names::is_name;
use outrigger_resources::spellings;
use serde_json::{Value, json};
use status::{Reason, Refusal, condition};
use std::collections::{BTreeMap, BTreeSet};

/// The `controllerName` of our classes.
pub(super) const CONTROLLER: &str = "outrigger.dev/gateway";
/// The class that the controller creates.
const DEFAULT_CLASS: &str = "outrigger";
/// The most Secrets and `ConfigMap`s of one namespace that are watched.
const REFERRED_MAX: usize = 500;

#[derive(Default)]
pub(super) struct Plan {
    /// By the app of each gateway.
    pub(super) files: BTreeMap<StorageName, Files>,
    pub(super) writes: Vec<Write>,
    /// The Secrets and `ConfigMap`s that were looked for.
    pub(super) referred: BTreeSet<Key>,
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) key: Key,
    pub(super) change: Change,
    /// The Gateway that gets an Event if the write fails.
    pub(super) owner: Option<Value>,
}

/// Patches are merge patches that name the `resourceVersion` which they were planned for.
#[derive(Debug)]
pub(super) enum Change {
    Create(Value),
    Patch(Value),
    Status(Value),
    Delete(Value),
    LastGood { object: Value, version: Value },
}

struct Planner<'a> {
    cluster: &'a Cluster,
    compiler: &'a mut Compiler,
    plan: Plan,
    /// The policies and compositions that are in force.
    policies: BTreeMap<Key, extensions::Policy>,
    compositions: BTreeMap<Key, Value>,
    /// For each route, the conditions of its `parentRefs` by their indexes.
    parents: BTreeMap<Key, BTreeMap<usize, Vec<Condition>>>,
    /// Whether all gateways that have checked a route found its current version valid.
    valid_routes: BTreeMap<Key, bool>,
    /// The `data` of the Secrets with last good content.
    copies: BTreeMap<Key, Value>,
}

pub(super) fn plan(cluster: &Cluster, compiler: &mut Compiler) -> Plan {
    let mut planner = Planner {
        cluster,
        compiler,
        plan: Plan::default(),
        policies: BTreeMap::new(),
        compositions: BTreeMap::new(),
        parents: BTreeMap::new(),
        valid_routes: BTreeMap::new(),
        copies: BTreeMap::new(),
    };
    planner.classes();
    planner.extensions();
    for (key, gateway) in cluster.all(GATEWAY) {
        planner.gateway(key, gateway);
    }

    planner.write_copies();
    planner.report_routes();
    planner.plan
}

fn check_class(class: &Value) -> Result<(), Refusal> {
    if class["spec"]["parametersRef"].is_null() {
        return Ok(());
    }
    Err(Reason::InvalidParameters.because("the parametersRef of a GatewayClass is not supported"))
}

impl<'a> Planner<'a> {
    fn classes(&mut self) {
        let cluster = self.cluster;
        let default = Key::new(CLASS, "", DEFAULT_CLASS);
        if cluster.has_gateway_api && cluster.get(&default).is_none() {
            let class = json!({
                "apiVersion": CLASS.api_version(),
                "kind": CLASS.name,
                "metadata": {"name": DEFAULT_CLASS},
                "spec": {"controllerName": CONTROLLER},
            });
            self.write(&default, Change::Create(class));
        }

        for (key, class) in cluster.all(CLASS) {
            if class["spec"]["controllerName"] == CONTROLLER {
                let wanted = [condition("Accepted", check_class(class).err().as_ref())];
                let conditions = self.conditions(&wanted, class, &class["status"]);
                self.set_status(key, class, &json!({"conditions": conditions}));
            }
        }
    }

    fn write(&mut self, key: &Key, change: Change) {
        self.plan.writes.push(Write { key: key.clone(), change, owner: None });
    }

    fn keep_as_last_good(&mut self, key: &Key, object: &Value, version: Value) {
        if last_good::read(object).as_ref() != Some(&version) {
            self.write(key, Change::LastGood { object: object.clone(), version });
        }
    }

    /// A Secret or a `ConfigMap` that `from` refers to. `missing` is the reason if there is none.
    fn referred(&mut self, from: &Key, key: &Key, missing: Reason) -> Result<&'a Value, Refusal> {
        self.permit(from, key)?;
        let referred = &mut self.plan.referred;
        if is_name(&key.name) && !referred.contains(key) {
            if referred.iter().filter(|other| other.namespace == key.namespace).count()
                >= REFERRED_MAX
            {
                return Err(missing.because(format!(
                    "gateways can use {REFERRED_MAX} Secrets and ConfigMaps of a namespace"
                )));
            }
            referred.insert(key.clone());
        }
        self.cluster.get(key).ok_or_else(|| missing.because(format!("{key} does not exist")))
    }

    /// Comes before any look at `to`, so that a status does not tell what another namespace has.
    fn permit(&self, from: &Key, to: &Key) -> Result<(), Refusal> {
        if self.cluster.permits(from, to) {
            return Ok(());
        }
        Err(Reason::RefNotPermitted.because(format!("no ReferenceGrant lets {from} refer to {to}")))
    }
}

/// The entries of a Secret or a `ConfigMap`.
fn content_of(object: &Value) -> Files {
    let mut files = Files::new();
    for (field, is_encoded) in [("data", object["kind"] == SECRET.name), ("binaryData", true)] {
        for (name, value) in members(&object[field]).filter(|(name, _)| is_name(name)) {
            let content =
                if is_encoded { spellings::base64(text(value)) } else { Some(text(value).into()) };
            files.insert(name.clone(), Bytes::from(content.unwrap_or_default()));
        }
    }
    files
}
