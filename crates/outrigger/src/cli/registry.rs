//! Queries each running runtime for its view of the registry, for `list` and `doctor`.

use super::{Context, output::items, target::client_at};
use crate::running::{Running, RunningApp};
use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

/// Timeout for each runtime's response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The merged registry views of all runtimes.
pub(super) struct RegistryReport {
    /// App instances by process id: as the process reports them, or else as other processes do.
    pub(super) instances: HashMap<i64, Vec<Value>>,
    /// The other hosts whose apps are called, by address.
    pub(super) hosts: BTreeMap<String, Value>,
}

pub(super) async fn query_all(running: &[Running], context: &Context) -> RegistryReport {
    let apps = running.iter().filter_map(|runtime| runtime.apps.first());
    let responses = join_all(apps.map(|app| query(app, "registry", TIMEOUT, context))).await;
    let mut instances: HashMap<i64, Vec<Value>> = HashMap::new();
    for own in [false, true] {
        for response in &responses {
            let mut reported: HashMap<i64, Vec<Value>> = HashMap::new();
            for instance in items(&response["instances"]).iter().filter(|one| one["own"] == own) {
                let pid = instance["pid"].as_i64().unwrap_or_default();
                reported.entry(pid).or_default().push(instance.clone());
            }
            instances.extend(reported);
        }
    }
    let hosts = responses.iter().flat_map(|response| items(&response["hosts"]));
    let by_address = |host: &Value| Some((host["host"].as_str()?.to_owned(), host.clone()));
    RegistryReport { instances, hosts: hosts.filter_map(by_address).collect() }
}

/// Queries one runtime. Returns null if it is stopped, of another release, or requires a token that was not given.
pub(super) async fn query(
    app: &RunningApp,
    what: &str,
    timeout: Duration,
    context: &Context,
) -> Value {
    client_at(app.address(), timeout, context)
        .request_json(Method::GET, &format!("/v1.0-alpha1/{what}"), "", "")
        .await
        .unwrap_or_default()
}
