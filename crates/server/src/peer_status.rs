//! The status of other runtimes, as both the API and the metrics show it.

use outrigger_coordination::nodes::Skew;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A node of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterNode {
    /// Where the others reach it.
    pub address: String,
    /// `leader`, `voter` or `learner`.
    pub role: String,
    /// The last revision that it has applied; null if it does not answer.
    pub revision: Option<u64>,
    /// The free bytes of its disk.
    pub free_bytes: Option<u64>,
    /// What is wrong with it.
    pub problem: Option<String>,
}

/// The status of another host whose apps this process calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostStatus {
    /// The address of its runtime.
    pub address: String,
    /// The time since its last response.
    pub silent_for: Duration,
    /// The offset of its clock from this host's, once measured.
    pub skew: Option<Skew>,
}
