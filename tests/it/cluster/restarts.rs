//! Nodes restart one by one, as in an upgrade, and then fail all at once, while the apps of other hosts work.

use super::{form, sidecar, three};
use anyhow::{Result, ensure};
use outrigger_tests::{
    App, Reply,
    app::subscriptions,
    cluster::{SECRET, addresses, formed},
    eventually,
};
use serde_json::json;
use std::sync::{Arc, RwLock};

#[test]
fn events_in_flight_stay_with_their_handlers() -> Result<()> {
    let members = three()?;
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write();
    let slow = || {
        let gate = Arc::clone(&gate);
        App::start(move |incoming| {
            if incoming.path == "/dapr/subscribe" {
                return Reply::json(&subscriptions("pubsub", &["t"]));
            }
            drop((incoming.path == "/on/t").then(|| gate.read()));
            Reply::verdict("SUCCESS")
        })
    };
    let apps = [slow()?, slow()?];
    let mut nodes = form(&members, |_| sidecar("node"))?;
    let _leader = formed(&members);
    let store = format!("outrigger://{}", addresses(&members));
    let host = |app: &App| {
        let start = sidecar("shop").app_port(app.port).flag("--store", &store);
        start.flag("--cluster-secret", SECRET).ready()
    };
    let hosts = [host(&apps[0])?, host(&apps[1])?];
    let mut count = 0;
    let mut publish = || {
        count += 1;
        hosts[0].post("/v1.0/publish/pubsub/t", &json!(count)).ok()
    };
    let taken = || apps.each_ref().map(|app| app.bodies("/on/t").len());
    eventually("both work", || publish().filter(|_| !taken().contains(&0)));
    for (node, member) in nodes.iter_mut().zip(&members) {
        ensure!(node.stop()?.success());
        *node = sidecar("node").data(member.data.path()).ready()?;
        let _leader = formed(&members);
    }
    nodes.iter_mut().try_for_each(|node| node.kill().map(drop))?;
    eventually("an outage longer than a broken connection is waited for", || {
        let health = hosts[0].get("/v1.0/healthz?components=true").ok()?.json();
        health["outages"][0]["seconds"].as_u64().filter(|seconds| *seconds >= 11)
    });
    let _nodes = form(&members, |_| sidecar("node"))?;
    for host in &hosts {
        let health = || host.get("/v1.0/healthz?components=true").ok();
        eventually("the store is back", || health().filter(|health| health.status == 204));
    }
    drop(closed);
    publish();
    let numbers = || {
        let events = apps.iter().flat_map(|app| app.bodies("/on/t"));
        let mut all: Vec<_> = events.filter_map(|event| event["data"].as_u64()).collect();
        all.sort_unstable();
        all
    };
    let all = eventually("the last", || Some(numbers()).filter(|all| all.len() as u64 >= count));
    ensure!(all == Vec::from_iter(1..=count), "{all:?}");
    Ok(())
}
