//! What the client and the server of a remote store agree on. `server.rs` lists the requests.

use crate::locations::Greeting;
use serde::{Deserialize, Serialize};
use std::io;

/// The prefix of all paths. Increase the number for every incompatible change.
pub(super) const BASE: &str = "/store/1/";
/// The prefix of the path to a process.
pub(super) const PROCESSES: &str = "processes/";
/// The upgrade protocol with which a host that is about to stop asks a runtime to finish its relayed calls. The connection carries
/// nothing, and stays open until that is done.
pub(crate) const DRAIN_PROTOCOL: &str = "outrigger-drain-1";
/// The kind of the error when the nodes have other data than before, or than each other.
pub(super) const OTHER_CLUSTER: io::ErrorKind = io::ErrorKind::StaleNetworkFileHandle;

/// A host's description of its store. Outside a cluster there is no id and no list of addresses.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Nodes {
    pub(super) cluster: u64,
    /// Whether reads and writes through this host work.
    #[serde(rename = "hasLeader")]
    pub(super) can_serve: bool,
    pub(super) addresses: Vec<String>,
    /// Where the nodes are, if this one knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) greeting: Option<Greeting>,
}
