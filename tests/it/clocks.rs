//! Real processes with wrong clocks.

use anyhow::{Result, ensure};
use outrigger_tests::{
    Folder, Node, Start,
    clock::Clock,
    cluster::{self, Member},
    orders::{Shop, approve, outrigger, place, post, until_shown},
    wait,
};
use serde_json::json;

const YEAR: i64 = 365 * 86_400;

/// Starts work that is due in an hour, and a job that runs every second.
fn begin(node: &Node) -> Result<()> {
    place(node, "first")?;
    post(
        node,
        "/v1.0/state/statestore",
        &json!([{"key": "cart", "value": 1, "metadata": {"ttlInSeconds": "3600"}}]),
    )?;
    post(node, "/v1.0/publish/pubsub/news?metadata.deliverAfter=1h", &json!({}))?;
    post(node, "/v1.0-alpha1/jobs/late", &json!({"dueTime": "1h"}))?;
    post(node, "/v1.0-alpha1/jobs/tick", &json!({"schedule": "@every 1s"}))
}

fn assert_on_time(shop: &Shop, node: &Node) -> Result<()> {
    let ticks = shop.calls("/job/tick");
    wait::within(wait::SOON * 2, "ticks", || (shop.calls("/job/tick") >= ticks + 3).then_some(()));
    assert_eq!(["/release", "/on/news", "/job/late"].map(|path| shop.calls(path)), [0; 3]);
    ensure!(node.get("/v1.0/state/statestore/cart")?.status == 200);
    Ok(())
}

#[test]
fn a_wrong_founder_and_a_wrong_app_host_change_nothing() -> Result<()> {
    let mut members = [Member::new()?, Member::new()?, Member::new()?];
    members.sort_by(|a, b| a.address.cmp(&b.address));
    let addresses = cluster::addresses(&members);
    let node = |at: usize| cluster::listed(members[at].place(Start::sidecar("node")), &addresses);
    let of_node = Clock::ahead(YEAR)?;
    let of_app = Clock::ahead(-YEAR)?;
    let _nodes = [of_node.times(node(0)).launch()?, node(1).launch()?, node(2).launch()?];
    let _leader = cluster::formed(&members);
    let shop = Shop::start()?;
    let start = shop.sidecar("1h").flag("--store", &format!("outrigger://{addresses}"));
    let sidecar =
        of_app.times(start.environment("OUTRIGGER_CLUSTER_SECRET", cluster::SECRET)).ready()?;
    begin(&sidecar)?;
    for ahead in [2 * YEAR, -7_200] {
        of_node.set(ahead)?;
        of_app.set(ahead)?;
        assert_on_time(&shop, &sidecar)?;
    }
    until_shown(&sidecar, "/v1.0-alpha1/problems", "7200 s behind the store's time");
    let token = members[1].command(&["cluster", "token", "--host", "south"])?;
    let south = Start::sidecar("south").flag("--store", &format!("outrigger://{addresses}"));
    let past_expiry = Clock::ahead(YEAR)?;
    let south =
        past_expiry.times(south.environment("OUTRIGGER_CLUSTER_SECRET", token.trim())).ready()?;
    until_shown(&south, "/v1.0-alpha1/problems", "ahead of the store's time");
    members[1].command(&["clock", "show"]).map(drop)
}

#[test]
fn a_single_node_ignores_a_step() -> Result<()> {
    let clock = Clock::ahead(0)?;
    let shop = Shop::start()?;
    let node = clock.times(shop.sidecar("1h")).ready()?;
    begin(&node)?;
    for ahead in [YEAR, -YEAR] {
        clock.set(ahead)?;
        assert_on_time(&shop, &node)?;
    }
    Ok(())
}

#[test]
fn a_store_that_has_run_ahead_is_set_back() -> Result<()> {
    let folder = Folder::new("rewind")?;
    let root = folder.path().display();
    let clock = Clock::ahead(YEAR)?;
    let shop = Shop::start()?;
    let mut node = clock.times(shop.sidecar("1h")).data(&folder.join("old")).ready()?;
    begin(&node)?;
    assert_on_time(&shop, &node)?;
    post(
        &node,
        "/v1.0/state/statestore",
        &json!([{"key": "brief", "value": "here", "metadata": {"ttlInSeconds": "5"}}]),
    )?;
    node.stop()?;
    ensure!(
        outrigger(&format!("clock show --data-dir {root}/old"), &[])
            .unwrap_err()
            .to_string()
            .contains("--rewind-clock")
    );
    outrigger(&format!("backup {root}/backup --data-dir {root}/old"), &[])?;
    outrigger(
        &format!("restore {root}/backup --data-dir {root}/new --rewind-clock --resume"),
        &[],
    )?;
    let node = shop.sidecar("1h").data(&folder.join("new")).ready()?;
    outrigger(&format!("clock show --data-dir {root}/new"), &[])?;
    assert_on_time(&shop, &node)?;
    wait::eventually("an expiry", || {
        (node.get("/v1.0/state/statestore/brief").ok()?.status == 204).then_some(())
    });
    approve(&node, "first")?;
    until_shown(&node, "/v1.0/workflows/dapr/first", "COMPLETED");
    Ok(())
}

#[test]
fn a_takeover_during_a_step_keeps_the_time() -> Result<()> {
    let clock = Clock::ahead(0)?;
    let shop = Shop::start()?;
    let mut holder = clock.times(Start::sidecar("holder")).ready()?;
    let node = clock.times(shop.sidecar("1h")).data(&holder.data).ready()?;
    begin(&node)?;
    clock.set(YEAR)?;
    assert_on_time(&shop, &node)?;
    holder.stop()?;
    assert_on_time(&shop, &node)
}
