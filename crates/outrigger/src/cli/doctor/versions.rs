//! The part of `doctor` that lists the version of each runtime that shares a store with one of this machine.

use super::{Finding, warn_if_hint};
use futures_util::future::join_all;
use outrigger_command::{Context, running::Running, target::client_at};
use outrigger_server::{
    health::store::GetStore,
    http::Operation,
    registry::{
        http::GetRegistry,
        messages::AppInstance,
        versions::{self, ListedRuntime},
    },
    storage_name,
};
use std::{collections::BTreeMap, time::Duration};

const GROUP: &str = "versions";
/// Timeout for the registry, which a runtime has in memory.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(1);
/// Timeout for the list of runtimes, for which a runtime reads the store.
const STORE_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn check(running: &[Running], context: &Context, findings: &mut Vec<Finding>) {
    let lists = join_all(running.iter().map(|runtime| ask(runtime, context))).await;
    let mut runtimes = merged(lists.into_iter().flatten().flatten());
    // One that is stopped, or wants a token, has still recorded its version on this machine.
    for runtime in running {
        let pid = runtime.pid.cast_unsigned();
        if runtimes.iter().all(|listed| listed.pid != pid) {
            runtimes.push(ListedRuntime {
                pid,
                apps: runtime.apps.iter().map(|app| app.app_id.clone()).collect(),
                version: versions::shown(&runtime.version),
                ..ListedRuntime::default()
            });
        }
    }
    findings.extend(compared(runtimes));
}

/// Compares each runtime with all others. An older runtime does not say which store it uses, so one that appears in no other
/// list may still share a store with the newest.
fn compared(mut runtimes: Vec<ListedRuntime>) -> Vec<Finding> {
    versions::mark_behind(&mut runtimes);
    runtimes.iter().map(finding).collect()
}

/// The runtimes that `runtime` knows of; `None` if it does not answer.
async fn ask(runtime: &Running, context: &Context) -> Option<Vec<ListedRuntime>> {
    let app = runtime.apps.iter().find(|app| !app.stopped)?;
    let client = client_at(app.address(), REGISTRY_TIMEOUT, context);
    let registry = GetRegistry::call(&client, [""]).send(GROUP).await.ok()?;
    let client = client_at(app.address(), STORE_TIMEOUT, context);
    match GetStore::call(&client, []).send(GROUP).await {
        Ok(store) if !store.runtimes.is_empty() => Some(store.runtimes),
        // The releases up to 0.4 list only the instances of apps.
        _ => Some(of_instances(registry.instances)),
    }
}

fn of_instances(instances: Vec<AppInstance>) -> Vec<ListedRuntime> {
    let mut by_process = BTreeMap::new();
    for instance in instances {
        let runtime = by_process.entry(instance.process.clone()).or_insert_with(|| ListedRuntime {
            process: instance.process,
            pid: instance.pid,
            version: versions::shown(&instance.runtime_version),
            ..ListedRuntime::default()
        });
        runtime.apps.push(storage_name(&instance.namespace, &instance.app_id));
    }
    by_process.into_values().collect()
}

/// Each runtime once.
fn merged(reports: impl Iterator<Item = ListedRuntime>) -> Vec<ListedRuntime> {
    let mut by_process = BTreeMap::new();
    for report in reports {
        let key = (report.pid, report.process.clone());
        let earlier = by_process.entry(key).or_insert_with(|| report.clone());
        // A runtime does not list its own address.
        earlier.address = earlier.address.take().or(report.address);
    }
    by_process.into_values().collect()
}

fn finding(runtime: &ListedRuntime) -> Finding {
    // Names come from other hosts, and must not steer the terminal.
    let check = runtime.to_string().replace(char::is_control, " ");
    let hint = match &runtime.upgrade_to {
        Some(newest) => format!("restart it with {newest} to finish the upgrade"),
        None => String::new(),
    };
    warn_if_hint(GROUP, check, hint)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn instance(pid: u32, app: &str, version: &str) -> AppInstance {
        AppInstance {
            app_id: app.to_owned(),
            namespace: "default".to_owned(),
            process: format!("p{pid}"),
            pid,
            runtime_version: version.to_owned(),
            ..AppInstance::default()
        }
    }

    #[test]
    fn an_upgrade_is_told_from_the_registries_of_older_runtimes() {
        let upgrading = vec![
            instance(1, "cart", "0.1.0"),
            instance(2, "shop", "0.5.0"),
            instance(1, "mail", "0.1.0"),
        ];
        let isolated = vec![instance(3, "blog", "0.1.0")];
        let lists = [upgrading.clone(), isolated, upgrading];
        let runtimes = merged(lists.into_iter().flat_map(of_instances));
        let shown = |finding: Finding| format!("{}: {}", finding.check, finding.hint);
        assert_eq!(
            compared(runtimes).into_iter().map(shown).collect::<Vec<_>>(),
            [
                "process 1 (cart, mail) runs 0.4 or earlier: restart it with 0.5.0 to finish the upgrade",
                "process 2 (shop) runs 0.5.0: ",
                "process 3 (blog) runs 0.4 or earlier: restart it with 0.5.0 to finish the upgrade",
            ]
        );
    }
}
