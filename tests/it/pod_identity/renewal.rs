//! The life of a pod's certificate: renewal, restarts, revocation, a restore, and a change of the cluster's secret.

use super::{Store, until_logged, value};
use crate::remote_store::{app, invoked, set};
use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Node, Start,
    cluster::{SECRET, formed},
    eventually,
    wait::WaitLimit,
};
use serde_json::json;
use std::time::Duration;

const NEW_SECRET: &str = "the next secret of the tests, long enough too";
const LIFETIME: Duration = Duration::from_secs(10);

fn until_written(pod: &Node) {
    eventually("a write", || set(pod, "written", &json!(true)).ok());
}

#[test]
fn requests_go_on_through_renewals_and_an_expired_pod_recovers() -> Result<()> {
    let brief = |start: Start| start.flag("--certificate-ttl", &format!("{}s", LIFETIME.as_secs()));
    let mut store = Store::with(1, |_, start| brief(start))?;
    let callee = app("stock")?;
    let _stock = store.pod("live", "stock")?.app_port(callee.port).ready()?;
    let shop = store.pod("live", "shop")?.ready()?;
    eventually("a call", || invoked(&shop, "stock"));
    for is_down in [false, true] {
        store.api.set_down(is_down);
        let lifetime = WaitLimit::of(LIFETIME + Duration::from_secs(2));
        while !lifetime.is_over() {
            set(&shop, "k", &json!(1))?;
            ensure!(invoked(&shop, "stock").is_some());
            lifetime.pause();
        }
        until_logged(&shop, if is_down { "was not renewed" } else { "has a new certificate" });
    }
    store.nodes[0].kill()?;
    store.nodes[0] = brief(store.node(0)).ready()?;
    ensure!(set(&shop, "k", &json!(2)).is_err(), "an expired certificate was accepted");
    store.api.set_down(false);
    until_written(&shop);
    Ok(())
}

#[test]
fn only_a_new_pod_needs_the_api_server() -> Result<()> {
    let store = Store::of(1)?;
    let memory = Folder::new("memory")?;
    let container = || store.pod("default", "shop")?.data(memory.path()).ready();
    set(&container()?, "k", &json!(1))?;
    store.api.set_down(true);
    let restarted = container()?;
    ensure!(value(&restarted, "k")? == "1");
    let mut new = store.pod("default", "shop")?.launch()?;
    until_logged(&new, "cannot ask the API server");
    store.api.set_down(false);
    new.wait_ready()?;
    until_logged(&restarted, "has a new certificate");
    Ok(())
}

#[test]
fn after_a_revocation_only_living_pods_return() -> Result<()> {
    let store = Store::of(1)?;
    let living = store.pod("live", "shop")?.ready()?;
    let deleted = store.pod("live", "stock")?.ready()?;
    store.tokens.write("outrigger:live:stock", "outrigger:live:deleted")?;
    store.command("host revoke (pods)@live")?;
    until_logged(&living, "has a new certificate");
    until_written(&living);
    until_logged(&deleted, "was deleted or has ended");
    ensure!(set(&deleted, "k", &json!(1)).is_err());
    Ok(())
}

#[test]
fn pods_start_on_a_restored_store_that_has_never_heard_of_them() -> Result<()> {
    let mut store = Store::of(1)?;
    let folder = Folder::new("restore")?;
    let backup = folder.join("backup").display().to_string();
    let container = |store: &Store, namespace| {
        store.pod(namespace, "shop")?.data(&folder.join(namespace)).ready()
    };
    let write = |store: &Store, namespace, number: u8| {
        let mut pod = container(store, namespace)?;
        set(&pod, "k", &json!(number))?;
        pod.stop()
    };
    write(&store, "default", 1)?;
    store.command(&format!("backup {backup}"))?;
    write(&store, "default", 2)?;
    write(&store, "later", 2)?;
    store.command(&format!("namespace restore default.pods {backup} --yes"))?;
    ensure!(value(&container(&store, "default")?, "k")? == "1");

    store.nodes[0].kill()?;
    store.members[0].data = Folder::new("restored")?;
    store.command(&format!("restore {backup}"))?;
    store.nodes[0] = store.node(0).ready()?;
    ensure!(value(&container(&store, "default")?, "k")? == "1");
    ensure!(value(&container(&store, "later")?, "k")?.is_empty());
    Ok(())
}

#[test]
fn a_running_pod_follows_a_change_of_the_secret() -> Result<()> {
    let mut store = Store::of(3)?;
    let memory = Folder::new("memory")?;
    let mut pod = store.pod("live", "shop")?.data(memory.path()).ready()?;
    for previous in [SECRET, ""] {
        for at in 0..store.nodes.len() {
            ensure!(store.nodes[at].stop()?.success());
            let start = store.node(at).environment("OUTRIGGER_CLUSTER_SECRET", NEW_SECRET);
            store.nodes[at] =
                start.environment("OUTRIGGER_CLUSTER_PREVIOUS_SECRET", previous).ready()?;
            let _leader = formed(&store.members);
            until_written(&pod);
        }
        eventually("a certificate from a restarted node", || {
            store.nodes.iter().find(|node| node.log().contains("a pod gets a certificate"))
        });
    }
    // Its variable still has the first root.
    pod.kill()?;
    set(&store.pod("live", "shop")?.data(memory.path()).ready()?, "k", &json!(1))
}
