//! Queries each running runtime for its view of the registry, for `list` and `doctor`.

use futures_util::future::join_all;
use outrigger_command::{Context, running::Running, target::client_at};
use outrigger_server::{
    http::Operation,
    registry::{
        http::GetRegistry,
        messages::{AppInstance, OtherHost},
    },
};
use std::{
    collections::{BTreeMap, HashMap},
    time::Duration,
};

/// Timeout for each runtime's response.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The merged registry views of all runtimes.
pub(super) struct RegistryReport {
    /// App instances by process id: as the process reports them, or else as other processes do.
    pub(super) instances: HashMap<i64, Vec<AppInstance>>,
    /// The other hosts whose apps are called, by address.
    pub(super) hosts: BTreeMap<String, OtherHost>,
}

pub(super) async fn query_all(running: &[Running], context: &Context) -> RegistryReport {
    let apps = running.iter().filter_map(|runtime| runtime.apps.first());
    let clients: Vec<_> = apps.map(|app| client_at(app.address(), TIMEOUT, context)).collect();
    let responses =
        join_all(clients.iter().map(|client| GetRegistry::call(client, [""]).send("registry")))
            .await;

    // A runtime does not answer if it is stopped, of another release, or requires a token that was not given.
    let responses: Vec<_> = responses.into_iter().flatten().collect();
    let mut instances = HashMap::new();
    for is_own in [false, true] {
        for response in &responses {
            let mut reported: HashMap<i64, Vec<AppInstance>> = HashMap::new();
            for instance in response.instances.iter().filter(|instance| instance.own == is_own) {
                reported.entry(instance.pid.into()).or_default().push(instance.clone());
            }
            instances.extend(reported);
        }
    }
    let hosts = responses.into_iter().filter_map(|response| response.hosts).flatten();
    RegistryReport { instances, hosts: hosts.map(|host| (host.host.clone(), host)).collect() }
}
