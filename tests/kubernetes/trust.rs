//! A change of the cluster's secret, which replaces the root by which pods recognise the store.

use crate::harness::{Namespace, SYSTEM, power_off, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

const SECRET: &str = "secret/outrigger";
const STORE: &str = "statefulset/outrigger";
const CONTROLLER: &str = "deployment/outrigger-controller";
const STATE: &str = "/v1.0/state/statestore";

fn edit_and_restart(system: &Namespace, patch: &Value) -> Result<()> {
    system.kubectl(&["patch", SECRET, "--type=merge", "--patch", &patch.to_string()])?;
    system.kubectl(&["rollout", "restart", STORE, CONTROLLER])?;
    system.rollout(CONTROLLER)?;
    system.rollout(STORE)
}

#[test]
fn a_pod_from_before_a_change_of_the_secret_comes_back_after_a_reboot() -> Result<()> {
    let system = Namespace::existing(SYSTEM);
    let namespace = Namespace::with_default_components("reboot")?;
    let shop = namespace.start_app("shop", &[])?;
    ensure!(shop.sidecar().post(STATE, &json!([{ "key": "k", "value": 1 }]))?.status == 204);
    let read = || {
        // A reboot changes the pod's address.
        let pod = namespace.pods("app=shop")?.pop().context("the pod has no address")?;
        ensure!(pod.name == shop.name, "the pod was replaced");
        let response = pod.sidecar().get(&format!("{STATE}/k"))?;
        ensure!(response.json() == 1, "{}", response.text());
        Ok(())
    };

    let change = json!({
        "data": { "cluster-previous-secret": system.get(SECRET)?["data"]["cluster-secret"] },
        "stringData": { "cluster-secret": shop.object["metadata"]["uid"] },
    });
    edit_and_restart(&system, &change)?;
    edit_and_restart(&system, &json!({ "data": { "cluster-previous-secret": null } }))?;
    until("a read under the new secret", read)?;

    // The pod loses its memory volume, and its manifest has only the old root.
    power_off(&shop.node)?.end()?;
    until("a read after the reboot", read)
}
