//! The store as this process sees it: its disk, the nodes of its cluster, and the runtimes that share it.

pub use crate::peer_status::ClusterNode;

use crate::{
    Host,
    errors::Fault,
    http::{Exchange, Request, answer::Json},
    listed_runtime::ListedRuntime,
    problem::{ListedProblem, Severity},
    registry::versions,
};
use outrigger_kernel::{Deadline, within};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long the runtimes of isolated namespaces may take to be read from the store.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

crate::routes! {
    /// Returns the size of the store, its runtimes, and the nodes of its cluster if this process runs one.
    GetStore: Read GET ALPHA1 "store" {
        console: Metrics,
        answer: Json<StoreStatus>,
        handler: get,
    }
}

/// The store of a runtime.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreStatus {
    /// Its bytes on disk; null for a store in memory or in a database.
    pub disk_bytes: Option<u64>,
    /// The free bytes of that disk; null unless it is on this host.
    pub free_bytes: Option<u64>,
    /// The nodes of its cluster.
    pub nodes: Vec<ClusterNode>,
    /// The runtimes that share it. Those of an isolated namespace are listed only there and in the default namespace.
    pub runtimes: Vec<ListedRuntime>,
}

async fn get(x: &Exchange<'_>, _: Request<'_, GetStore>) -> Result<Json<StoreStatus>, Fault> {
    let folder = x.host.metrics.node().folder().unwrap_or_default();
    Ok(Json(StoreStatus {
        disk_bytes: Some(folder.disk_bytes).filter(|bytes| *bytes > 0),
        free_bytes: folder.free_bytes,
        nodes: folder.cluster.unwrap_or_default().nodes,
        runtimes: runtimes(x.host).await,
    }))
}

async fn runtimes(host: &Host) -> Vec<ListedRuntime> {
    let mut runtimes = versions::registered(host);
    // The status is wanted most during an outage, so it then has only what is in memory.
    if !host.is_store_unavailable() {
        let deadline = Deadline::after(&*host.world, READ_TIMEOUT);
        for block in host.blocks.diagnostics() {
            let read = within(&*host.world, deadline, block.runtimes_elsewhere(host)).await;
            if let Ok(Ok(elsewhere)) = read {
                runtimes.extend(elsewhere);
            }
        }
    }
    versions::mark_behind(&mut runtimes);
    runtimes
}

/// On the leader, and on every node while there is none: the nodes that do not work.
pub(super) fn problems(host: &Host) -> Vec<ListedProblem> {
    let cluster = host.metrics.node().folder().and_then(|folder| folder.cluster);
    let nodes = cluster
        .filter(|cluster| cluster.is_leader || !cluster.has_leader)
        .unwrap_or_default()
        .nodes;
    let problem = |node: ClusterNode| {
        let what = format!("the cluster node {} does not work", node.address);
        let problem = ListedProblem::new(Severity::Error, "node-failing", "", what);
        Some(
            problem
                .cause(node.problem?)
                .next("outrigger cluster status")
                .about("node", node.address),
        )
    };
    nodes.into_iter().filter_map(problem).collect()
}
