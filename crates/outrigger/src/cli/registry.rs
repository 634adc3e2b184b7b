//! Queries each running runtime for its view of the registry, for `list` and `doctor`.

use super::{Context, output::items, target::PortArgs};
use crate::running::Running;
use futures_util::future::join_all;
use http::Method;
use serde_json::Value;
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

/// How long one that does not answer keeps a command waiting.
const TIMEOUT: Duration = Duration::from_secs(1);

/// What runtimes know.
pub(super) struct RegistryReport {
    /// The instances of a process, by its id: what it says itself, or else what others say of it.
    pub(super) instances: HashMap<i64, Vec<Value>>,
    /// The other hosts whose apps are called, by address.
    pub(super) hosts: BTreeMap<String, Value>,
}

pub(super) async fn ask_all(running: &[Running], context: &Context) -> RegistryReport {
    let ports = running.iter().filter_map(|runtime| Some(runtime.apps.first()?.http_port));
    let answers = join_all(ports.map(|port| ask(port, "registry", TIMEOUT, context))).await;
    let mut instances: HashMap<i64, Vec<Value>> = HashMap::new();
    for own in [false, true] {
        for answer in &answers {
            let mut reported: HashMap<i64, Vec<Value>> = HashMap::new();
            for instance in items(&answer["instances"]).iter().filter(|one| one["own"] == own) {
                let pid = instance["pid"].as_i64().unwrap_or_default();
                reported.entry(pid).or_default().push(instance.clone());
            }
            instances.extend(reported);
        }
    }
    let hosts = answers.iter().flat_map(|answer| items(&answer["hosts"]));
    let placed = |host: &Value| Some((host["host"].as_str()?.to_owned(), host.clone()));
    RegistryReport { instances, hosts: hosts.filter_map(placed).collect() }
}

/// One that is stopped, of another release, or wants a token that was not given says nothing.
pub(super) async fn ask(port: u16, what: &str, timeout: Duration, context: &Context) -> Value {
    let target = PortArgs { http_port: Some(port), timeout, sockets: None };
    let Ok(client) = target.client(None, context) else { return Value::Null };
    client.ask(Method::GET, &format!("/v1.0-alpha1/{what}"), "", "").await.unwrap_or_default()
}
