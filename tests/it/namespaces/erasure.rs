//! After `outrigger compact`, no file has what was deleted.

use super::{ACCOUNT, Cluster, Store, append, command_at, save, saved, with_streams};
use anyhow::Result;
use outrigger_namespaces::erasure::UNPACKED_BACKUPS;
use outrigger_tests::{
    Folder, Node, Start,
    components::component,
    eventually,
    orders::{Shop, approve, post, until_shown},
};
use serde_json::json;
use std::{fs, path::Path, process::Command};

const ADDRESS: &str = "7-Lovelace-Lane";
/// Enough for a value to get into a file of values.
const LARGE_BYTES: usize = 300 << 10;

fn files_with_address(folder: &Path) -> Result<String> {
    Ok(String::from_utf8(
        Command::new("grep").args(["-rlaF", ADDRESS]).arg(folder).output()?.stdout,
    )?)
}

fn add_customer(node: &Node) -> Result<()> {
    save(node, ADDRESS, ADDRESS)?;
    for key in ["large-a", "large-b", "large-c"] {
        save(node, key, &("x".repeat(LARGE_BYTES) + if key == "large-b" { ADDRESS } else { "" }))?;
    }
    append(node, ADDRESS)?;
    post(node, "/v1.0-alpha1/sagas/order/start?instanceID=o-1", &json!({"address": ADDRESS}))?;
    approve(node, "o-1")?;
    until_shown(node, "/v1.0/workflows/dapr/o-1", "COMPLETED");
    Ok(())
}

fn delete_customer(node: &Node) -> Result<()> {
    for path in
        [&format!("/v1.0/state/statestore/{ADDRESS}"), "/v1.0/state/statestore/large-b", ACCOUNT]
    {
        assert!(node.send("DELETE", path, &[], b"")?.status < 300);
    }
    post(node, "/v1.0/workflows/dapr/o-1/purge", &json!({}))
}

#[test]
fn one_host_erases_its_log_and_its_index() -> Result<()> {
    let mut store = Store::with(&[])?;
    let shop = Shop::start()?;
    let mut node = store.shop("default", &shop)?;
    // The first compaction puts the customer into the index, and then the log has it again.
    add_customer(&node)?;
    store.command("compact")?;
    save(&node, ADDRESS, ADDRESS)?;
    delete_customer(&node)?;
    let unpacked = store.folder.join(UNPACKED_BACKUPS);
    fs::create_dir(&unpacked)?;
    fs::write(unpacked.join("left-by-a-crash"), ADDRESS)?;
    let files = files_with_address(store.folder.path())?;
    assert!(["log-", "run-", "values-"].iter().all(|kind| files.contains(kind)), "{files}");
    store.command("compact")?;
    assert_eq!(files_with_address(store.folder.path())?, "");
    node.kill()?;
    store.holder.kill()?;
    store.command("compact")?;
    assert_eq!(saved(&store.shop("default", &shop)?, "large-c")?, "x".repeat(LARGE_BYTES));
    Ok(())
}

#[test]
fn scheduled_backups_begin_a_generation_without_it() -> Result<()> {
    let archive = Folder::new("archive")?;
    let shop = Shop::start()?;
    let start =
        with_streams(shop.sidecar("1h")).flag("--backup-to", &archive.path().to_string_lossy());
    let node = start.flag("--backup-every", "1s").ready()?;
    add_customer(&node)?;
    eventually("an increment", || {
        files_with_address(archive.path()).ok().filter(|it| !it.is_empty())
    });
    delete_customer(&node)?;
    command_at(&node.data, "compact")?;
    let newest = eventually("a second generation", || {
        let folders = archive.path().read_dir().ok()?.flatten().map(|it| it.path());
        let complete = Vec::from_iter(folders.filter(|it| it.join("BACKUP").exists()));
        complete.iter().max().filter(|_| complete.len() == 2).cloned()
    });
    assert_eq!(files_with_address(&newest)?, "");
    Ok(())
}

#[test]
fn every_node_erases_also_one_that_was_down() -> Result<()> {
    let mut cluster = Cluster::start()?;
    let backup = Folder::new("backup")?;
    let back_up = format!("backup {}", backup.path().display());
    cluster.command(&back_up)?;
    let shop = Shop::start()?;
    let node = cluster.bound("live", with_streams(shop.sidecar("1h")))?.ready()?;
    add_customer(&node)?;
    cluster.nodes[2].stop()?;
    delete_customer(&node)?;
    assert!(cluster.command("compact --timeout 3s").is_err());
    assert_ne!(files_with_address(cluster.members[2].data.path())?, "");
    cluster.nodes[2] = cluster.launch(2)?;
    cluster.command("compact --timeout 60s")?;
    cluster.command(&back_up)?;
    for folder in cluster.members.iter().map(|it| it.data.path()).chain([backup.path()]) {
        assert_eq!(files_with_address(folder)?, "");
    }
    assert_eq!(saved(&node, "large-c")?, "x".repeat(LARGE_BYTES));
    Ok(())
}

#[test]
fn a_deleted_namespace_takes_its_own_payloads_along() -> Result<()> {
    let store = Store::with(&["live", "trial"])?;
    let blobs = Folder::new("blobs")?;
    let settings = [("claimCheckStore", &*blobs.path().to_string_lossy())];
    let broker = component("pubsub", "pubsub.outrigger", "v1", &settings);
    for namespace in ["live", "trial"] {
        let start = Start::sidecar("shop").resource("pubsub.yaml", &broker);
        let mut node = store.place(namespace, start).ready()?;
        post(&node, "/v1.0/publish/pubsub/scans", &json!(namespace.repeat(LARGE_BYTES)))?;
        node.stop()?;
    }
    let payloads = || -> Result<Vec<String>> {
        fs::read_dir(blobs.path())?.map(|entry| Ok(fs::read_to_string(entry?.path())?)).collect()
    };
    assert_eq!(payloads()?.len(), 2);
    assert!(store.refusal("namespace delete trial").contains("--delete-payloads"));
    let mistaken =
        format!("namespace delete trial --yes --delete-payloads {}", store.folder.path().display());
    assert!(store.refusal(&mistaken).contains("has none"));
    store.command(&format!(
        "namespace delete trial --yes --delete-payloads {}",
        blobs.path().display()
    ))?;
    store.command("namespace delete live --yes")?;
    assert!(matches!(&payloads()?[..], [only] if only.contains("livelive")));
    Ok(())
}
