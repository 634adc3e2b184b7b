//! What a runtime shows of its own namespace. Changes need access to the whole store, so only commands make them.

pub(crate) mod codes;
pub mod problems;
pub(crate) mod runtimes;

use crate::{
    catalog,
    survey::last_usage,
    tables::{DatasetUsage, Granted, Namespace, Phase, Usage},
};
use outrigger_command::output;
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Host,
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    placement::Placement,
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

routes! {
    /// Returns the app's namespace with its quotas, its grants and its usage of the store.
    GetNamespace: Read GET ALPHA1 "namespace" {
        api: "metadata",
        console: Metrics,
        answer: Json<NamespaceStatus>,
        handler: get,
    }
}

/// The whole store of a host.
pub(crate) struct Store(pub(crate) Space);

/// A namespace.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NamespaceStatus {
    /// Its name.
    pub name: String,
    /// `isolated`, `creating`, `deleted`, or `shared` if it was never created.
    pub state: String,
    /// The bytes of its keys and values. All shared namespaces are counted together.
    pub bytes: u64,
    /// When that was last found to have changed.
    pub measured_at: Option<String>,
    /// Its quota of bytes.
    pub max_bytes: Option<u64>,
    /// Its quota of commits per second.
    pub max_commits_per_second: Option<u32>,
    /// The grants that it has made or received.
    pub grants: Vec<NamespaceGrant>,
    /// Its largest datasets.
    pub datasets: Vec<DatasetUsage>,
}

/// Something that crosses the border of a namespace.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NamespaceGrant {
    /// The namespace that has it.
    pub from: String,
    /// The namespace that gets it.
    pub to: String,
    /// `calls` or `topic`.
    pub kind: String,
    /// An app's id or `*`; or `PUBSUB/TOPIC`.
    pub name: String,
}

impl NamespaceStatus {
    /// The status of `namespace`, which is called `name`.
    #[must_use]
    pub fn new(name: &str, namespace: Namespace, usage: Usage) -> Self {
        let state = match namespace.phase() {
            Phase::Shared => "shared",
            Phase::Creating => "creating",
            Phase::Isolated => "isolated",
            Phase::Deleted => "deleted",
        };
        let grants = namespace.grants.into_iter().filter_map(|grant| {
            let (kind, name) = match grant.granted? {
                Granted::Calls(app_id) => ("calls", app_id),
                Granted::Topic(topic) => ("topic", topic),
            };
            Some(NamespaceGrant { from: grant.from, to: grant.to, kind: kind.to_owned(), name })
        });

        Self {
            name: name.to_owned(),
            state: state.to_owned(),
            bytes: usage.bytes,
            measured_at: (usage.measured_ms > 0).then(|| output::time(usage.measured_ms)),
            max_bytes: namespace.bytes_max,
            max_commits_per_second: namespace.commit_rate_max,
            grants: grants.collect(),
            datasets: usage.datasets,
        }
    }

    pub(crate) async fn of(host: &Host) -> Result<Self, StoreFault> {
        let name = &Placement::name_in_store(host);
        let Some(Store(store)) = host.part().get() else {
            return Ok(Self::new(name, Namespace::default(), Usage::default()));
        };
        let namespace = catalog::get(store, name).await?;
        let usage = last_usage(store, namespace.range).await?;
        Ok(Self::new(name, namespace, usage))
    }
}

async fn get(
    x: &Exchange<'_>,
    _: Request<'_, GetNamespace>,
) -> Result<Json<NamespaceStatus>, Fault> {
    let status = NamespaceStatus::of(x.host).await;
    status.map(Json).map_err(|fault| Fault::new(&codes::STORE, fault.to_string()))
}
