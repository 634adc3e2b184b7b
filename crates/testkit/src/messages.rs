//! The messages of the test routes that `simulate` uses too.

use crate::{fault::Fault, interaction::Interaction};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The path under which the test routes are.
pub(crate) const ROUTES: &str = "/v1.0-alpha1/test/";
/// The error code of a runtime in which something stays in flight.
pub(crate) const NOT_SETTLED: &str = "ERR_TEST_NOT_SETTLED";
/// `advance` and `finish` may take this many times their timeout, as long as nothing hangs.
pub(crate) const TIMEOUTS_PER_MOVE: u32 = 10;

/// The line that the runtime prints when its apps are ready.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Ready {
    pub(crate) ready: bool,
    /// The test's port for the first app.
    pub(crate) port: u16,
    pub(crate) apps: BTreeMap<String, AppPorts>,
    pub(crate) gateway_port: Option<u16>,
}

/// Each serves HTTP and gRPC.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AppPorts {
    /// At this port, the test acts as the app.
    pub(crate) port: u16,
    /// The port for the app itself.
    pub(crate) api_port: u16,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Interactions {
    pub(crate) interactions: Vec<Interaction>,
}

/// The faults that no interaction has matched yet.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct PendingFaults {
    pub(crate) pending: Vec<Fault>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Finished {
    pub(crate) now: String,
    pub(crate) unfinished: Vec<Unfinished>,
}

/// Work that has begun and not ended.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Unfinished {
    /// The same in every run, such as `workflow order`.
    pub(crate) name: String,
    pub(crate) detail: String,
    /// Whether it has failed. Otherwise it only waits.
    pub(crate) failing: bool,
}
