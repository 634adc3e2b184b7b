//! Credentials that are taken back: the token of a host, and the cluster's secret.

use super::{form, sidecar, three, value};
use crate::remote_store::{app, invoked, is_evicted, refusal, set};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Node, Start,
    cluster::{Member, SECRET, addresses, formed},
    eventually,
};
use serde_json::{Value, json};
use std::{
    sync::{Mutex, PoisonError},
    thread,
};

const NEW_SECRET: &str = "the next secret of the tests, long enough too";

fn beside(start: Start, members: &[Member]) -> Start {
    start.flag("--store", &format!("outrigger://{}", addresses(members)))
}

#[test]
fn a_host_is_evicted_when_its_token_is_revoked_or_expires() -> Result<()> {
    let members = three()?;
    let names = ["node", "south-1", "east", "brief"];
    let apps = names.into_iter().map(app).collect::<Result<Vec<_>>>()?;
    let nodes = form(&members, |_| sidecar("node").app_port(apps[0].port))?;
    let _leader = formed(&members);
    let token = |name, ttl| members[0].command(&["cluster", "token", "--host", name, "--ttl", ttl]);
    let host = |at: usize, token: &str| {
        beside(sidecar(names[at]).app_port(apps[at].port), &members).flag("--cluster-secret", token)
    };
    let south_token = token("south-1", "90d")?;
    let brief_token = token("brief", "10s")?;
    // On a slow machine its token may expire before it is ready.
    let brief = host(3, &brief_token).launch()?;
    let south = host(1, &south_token).ready()?;
    let east = host(2, &token("east", "3d")?).ready()?;
    set(&south, "k", &json!(1))?;
    for (by, name) in
        [(&south, "east"), (&east, "south-1"), (&south, "node"), (&nodes[1], "south-1")]
    {
        eventually("a call", || invoked(by, name));
    }
    let joining = Member::new()?.place(sidecar("node")).flag("--cluster-secret", &south_token);
    ensure!(refusal(joining)?.contains("only for a runtime without data"));
    ensure!(members[1].command(&["host", "revoke", "south"]).is_err());

    members[1].command(&["host", "revoke", "south-1"])?;
    is_evicted(&south, "ERR_IDENTITY_HOST_REVOKED");
    for (by, name) in [(&south, "east"), (&east, "south-1"), (&south, "node")] {
        eventually("no call", || invoked(by, name).is_none().then_some(()));
    }
    eventually("the expiry", || brief.log().contains("ERR_IDENTITY_HOST_EXPIRED").then_some(()));
    eventually("no call", || invoked(&east, "brief").is_none().then_some(()));
    ensure!(east.log().contains("expires within 72 h") && !south.log().contains("expires within"));
    // Their share of the group passes on.
    for n in 0..20 {
        ensure!(east.post("/v1.0/publish/pubsub/t", &json!(n))?.status == 204);
    }
    let taken = |at: usize| apps[at].bodies("/on/t").len();
    eventually("all events", || (taken(0) + taken(2) == 20).then_some(()));
    ensure!(taken(1) + taken(3) == 0);

    ensure!(refusal(host(1, &south_token))?.contains("ERR_IDENTITY_HOST_REVOKED"));
    ensure!(refusal(host(3, &brief_token))?.contains("ERR_IDENTITY_HOST_EXPIRED"));
    ensure!(value(&host(1, &token("south-1", "1d")?).ready()?, "k")? == "1");
    let listed: Vec<Value> =
        serde_json::from_str(&members[2].command(&["host", "list", "-o", "json"])?)?;
    let states: Vec<_> = listed.iter().map(|row| &row["state"]).collect();
    ensure!(states == ["expired", "valid", "revoked", "valid"], "{listed:?}");
    Ok(())
}

#[test]
fn the_secret_changes_without_a_failed_request() -> Result<()> {
    let members = three()?;
    let callee = app("shop")?;
    let start = |at: usize| {
        let start = sidecar("shop").app_port(callee.port);
        match members.get(at) {
            Some(member) => member.place(start),
            None => beside(start, &members),
        }
    };
    let mut nodes = form(&members, |_| sidecar("shop").app_port(callee.port))?;
    let _leader = formed(&members);
    nodes.push(start(3).flag("--cluster-secret", SECRET).ready()?);
    // A runtime is taken out of service while it restarts, as by a load balancer.
    let nodes: Vec<Mutex<Node>> = nodes.into_iter().map(Mutex::new).collect();
    let change = || {
        for previous in [SECRET, ""] {
            for (at, node) in nodes.iter().enumerate() {
                let mut node = node.lock().unwrap_or_else(PoisonError::into_inner);
                ensure!(node.stop()?.success());
                let start = start(at).flag("--cluster-secret", NEW_SECRET);
                *node = start.environment("OUTRIGGER_CLUSTER_PREVIOUS_SECRET", previous).ready()?;
                drop(node);
                let _leader = formed(&members);
            }
        }
        Ok(())
    };
    let mut count = 0;
    thread::scope(|scope| {
        let changing = scope.spawn(change);
        while !changing.is_finished() {
            for node in nodes.iter().filter_map(|node| node.try_lock().ok()) {
                ensure!(count == 0 || value(&node, "count")? == count.to_string());
                count += 1;
                set(&node, "count", &json!(count))?;
                let answer = node.get("/v1.0/invoke/shop/method/x")?;
                ensure!(answer.status == 200, "{}", answer.text());
            }
        }
        changing.join().ok().context("a panic")?
    })?;
    ensure!(count > 8, "only {count} rounds");
    let stale = start(3).flag("--cluster-secret", SECRET).launch()?;
    eventually("a refusal of the old secret", || stale.log().contains("certificate").then_some(()));
    Ok(())
}
