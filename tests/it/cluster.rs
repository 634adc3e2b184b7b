//! Three real nodes: from one node to a cluster, as one system, without a majority, and with a disk that is lost.

mod credentials;
mod draining;
mod faults;
mod orchestrated;
mod relay;
mod restarts;
mod sockets;

use crate::remote_store::{COMPONENTS, app, invoked, refusal, set};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Node, Start,
    cluster::{Member, SECRET, addresses, formed, listed},
    eventually, http, tools,
};
use serde_json::json;
use std::{process::Command, thread};

const STATE: &str = "/v1.0/state/statestore";

fn sidecar(app_id: &str) -> Start {
    Start::sidecar(app_id).resource("components.yaml", COMPONENTS)
}

fn three() -> Result<[Member; 3]> {
    Ok([Member::new()?, Member::new()?, Member::new()?])
}

/// Starts all at once, as an orchestrator does.
fn form(members: &[Member], start: impl Fn(usize) -> Start) -> Result<Vec<Node>> {
    let launch = |(at, member): (usize, &Member)| {
        listed(member.place(start(at)), &addresses(members)).launch()
    };
    let mut nodes = members.iter().enumerate().map(launch).collect::<Result<Vec<_>>>()?;
    nodes.iter_mut().try_for_each(Node::wait_ready)?;
    Ok(nodes)
}

fn value(node: &Node, key: &str) -> Result<String> {
    Ok(node.get(&format!("{STATE}/{key}"))?.text())
}

#[test]
fn a_single_node_grows_into_a_cluster_without_a_failed_request() -> Result<()> {
    let members = three()?;
    let mut single = sidecar("old").data(members[0].data.path()).ready()?;
    set(&single, "before", &json!(1))?;
    let first = members[0].place(sidecar("new")).ready()?;
    let mut count = 0;
    let grow = || {
        single.stop()?;
        let token = eventually("a token", || members[0].command(&["cluster", "token"]).ok());
        let join = |member: &Member| member.place(sidecar("new")).flag("--join", &token).ready();
        let mut others = [join(&members[1])?, join(&members[2])?];
        let _leader = formed(&members);
        eventually("a hand-over", || members[2].command(&["cluster", "hand-over"]).ok());
        for (node, member) in others.iter_mut().zip(&members[1..]) {
            ensure!(node.stop()?.success());
            // The folder remembers its cluster.
            *node = sidecar("new").data(member.data.path()).ready()?;
            let _leader = formed(&members);
        }
        Ok(others)
    };
    let others = thread::scope(|scope| {
        let growing = scope.spawn(grow);
        while !growing.is_finished() {
            count += 1;
            set(&first, "count", &json!(count))?;
            ensure!(value(&first, "count")? == count.to_string());
        }
        growing.join().ok().context("a panic")?
    })?;
    for node in &others {
        ensure!(value(node, "before")? == "1" && value(node, "count")? == count.to_string());
    }
    let metrics = http::send(first.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    ensure!(metrics.contains("outrigger_cluster_voters 3"), "{metrics}");
    Ok(())
}

#[test]
fn apps_on_nodes_and_beside_them_are_one_system() -> Result<()> {
    let members = three()?;
    let names = ["a", "b", "c", "beside"];
    let apps = names.into_iter().map(app).collect::<Result<Vec<_>>>()?;
    let start = |at: usize| sidecar(names[at]).app_port(apps[at].port);
    let mut nodes = form(&members, start)?;
    let _leader = formed(&members);
    // It learns of the other nodes from this one.
    let store = format!("outrigger://{}", members[0].address);
    nodes.push(start(3).flag("--store", &store).flag("--cluster-secret", SECRET).ready()?);
    for first in [0, 1] {
        for (by, node) in nodes.iter().enumerate().skip(first) {
            for name in &names[first..] {
                ensure!(eventually("a call", || invoked(node, name)) == format!("{name:?}"));
            }
            let event = json!(format!("{first} by {by}"));
            let answer = node.post("/v1.0/publish/pubsub/t", &event)?;
            ensure!(answer.status == 204, "{}", answer.text());
            eventually("the event", || {
                apps.iter().flat_map(|app| app.bodies("/on/t")).find(|body| body["data"] == event)
            });
        }
        if first == 0 {
            nodes[0].kill()?;
        }
    }
    Ok(())
}

#[test]
fn a_survivor_serves_stale_reads_and_can_be_recovered() -> Result<()> {
    let members = three()?;
    let mut nodes = form(&members, |_| sidecar("shop"))?;
    let _leader = formed(&members);
    let saved = nodes[0].post(STATE, &json!([{ "key": "k", "value": 1 }]))?;
    let seen = saved.header("outrigger-revision").context("no revision")?;
    let read = |node: &Node, revision| {
        node.send("GET", &format!("{STATE}/k"), &[("outrigger-revision", revision)], b"")
    };
    ensure!(read(&nodes[2], seen)?.text() == "1" && read(&nodes[2], "soon")?.status == 400);
    let recover = |member: &Member| member.command(&["cluster", "recover", "--accept-loss"]);
    ensure!(recover(&members[2]).is_err());

    nodes[..2].iter_mut().try_for_each(Node::kill)?;
    for is_restarted in [false, true] {
        let survivor = &mut nodes[2];
        ensure!(
            value(survivor, "k?consistency=eventual")? == "1"
                && read(survivor, seen)?.text() == "1"
        );
        for refused in [
            survivor.get(&format!("{STATE}/k"))?,
            read(survivor, "9999999")?,
            survivor.post(STATE, &json!([{ "key": "k", "value": 2 }]))?,
            survivor.post("/v1.0/publish/pubsub/t", &json!(1))?,
        ] {
            ensure!(
                (refused.status, &*refused.code()) == (503, "ERR_STORE_NO_MAJORITY"),
                "{}",
                refused.text()
            );
        }
        survivor.kill()?;
        if !is_restarted {
            *survivor = members[2].place(sidecar("shop")).ready()?;
        }
    }

    ensure!(
        members[2]
            .command(&["cluster", "recover"])
            .is_err_and(|error| error.to_string().contains("--accept-loss"))
    );
    recover(&members[2])?;
    nodes[2] = members[2].place(sidecar("shop")).ready()?;
    for refused in [members[0].command(&["cluster", "status"]), recover(&members[0])] {
        ensure!(refused.is_err_and(|error| error.to_string().contains("belongs to another")));
    }
    for at in 0..2 {
        members[at].command(&["cluster", "rejoin"])?;
        // The second is given only a node that is gone.
        let gone = Member::new()?.address;
        let start = members[at].place(sidecar("shop"));
        nodes[at] = if at == 0 { start } else { listed(start, &gone) }.ready()?;
    }
    let _leader = formed(&members);
    ensure!(value(&nodes[0], "k")? == "1");
    Ok(())
}

#[test]
fn the_first_node_of_a_list_that_lost_its_disk_replaces_itself() -> Result<()> {
    let mut members = three()?;
    // The node that has data, as after a restore, founds the cluster.
    set(&sidecar("shop").data(members[1].data.path()).ready()?, "k", &json!(1))?;
    let mut nodes = form(&members, |_| sidecar("shop"))?;
    let _leader = formed(&members);
    nodes[0].kill()?;
    members[0].data = Member::new()?.data;
    let start = || listed(members[0].place(sidecar("shop")), &addresses(&members));
    // A folder with its own data is never overwritten.
    set(&sidecar("shop").data(members[0].data.path()).ready()?, "own", &json!(1))?;
    let message = refusal(start())?;
    ensure!(message.contains("OUTR-0037") && message.contains("data of its own"), "{message}");
    members[0].command(&["cluster", "rejoin"])?;
    nodes[0] = start().ready()?;
    let _leader = formed(&members);
    nodes[1].kill()?;
    ensure!(value(&nodes[0], "k")? == "1" && value(&nodes[0], "own")?.is_empty());
    Ok(())
}

#[test]
fn wrong_settings_are_named() -> Result<()> {
    for (flags, message) in [
        (&["--cluster=0.0.0.0:7"][..], "is not an address"),
        (&["--cluster-previous-secret=0123456789abcdef0123456789abcdef"], "without the new one"),
        (&["--store=outrigger://127.0.0.1:7", "--cluster-secret=outrigger-host_AA"], "or damaged"),
        (&["--cluster=127.0.0.1:7", "--ephemeral"], "in its own folder"),
        (&["--cluster-secret=short"], "at least 32 characters"),
        (&["--join=127.0.0.1:7"], "together with --cluster-secret"),
        (&["--join=outrigger-cluster_WyIx"], "incomplete or damaged"),
    ] {
        let log = refusal(flags.iter().fold(sidecar("shop"), |start, flag| start.switch(flag)))?;
        ensure!(log.contains("OUTR-0001") && log.contains(message), "{flags:?}: {log}");
    }
    Ok(())
}

/// `layout-3.tar.gz` is the folder of a node that was killed: `a` is from before the founding, `b` is in a checkpoint, and `c` in
/// the log, with a change of members.
#[test]
fn a_node_of_layout_3_opens() -> Result<()> {
    let member = Member::new()?;
    let archive = tools::root().join("tests/it/cluster/layout-3.tar.gz");
    ensure!(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .arg("-C")
            .arg(member.data.path())
            .status()?
            .success()
    );
    let node = member.place(Start::sidecar("a")).ready()?;
    ensure!([value(&node, "a")?, value(&node, "b")?, value(&node, "c")?] == ["1", "2", "3"]);
    ensure!(formed(std::slice::from_ref(&member)) == 0, "it is listed at its new address");
    Ok(())
}

#[test]
fn a_sidecar_starts_without_its_store_and_joins_it_later() -> Result<()> {
    let member = Member::new()?;
    let own = app("shop")?;
    let start = sidecar("shop").flag("--store", &format!("outrigger://{}", member.address));
    let shop = start.app_port(own.port).environment("OUTRIGGER_CLUSTER_SECRET", SECRET).ready()?;
    ensure!(shop.log().contains("starting without the store"), "{}", shop.log());
    assert_eq!(invoked(&shop, "shop").as_deref(), Some("\"shop\""));
    let unknown = shop.get("/v1.0/invoke/pay/method/x")?.text();
    ensure!(unknown.contains("has not reached its store"), "{unknown}");
    let node = member.place(sidecar("pay")).environment("OUTRIGGER_CLUSTER_SECRET", SECRET);
    let expiring = json!([{ "key": "k", "value": 1, "metadata": { "ttlInSeconds": "600" } }]);
    let (saved, node) = thread::scope(|scope| {
        let saving = scope.spawn(|| shop.post(STATE, &expiring));
        let node = node.ready();
        (saving.join().unwrap(), node)
    });
    let node = node?;
    assert_eq!((saved?.status, &*value(&node, "k")?), (204, "1"));
    eventually("a call", || invoked(&node, "shop"));
    Ok(())
}

#[test]
fn calls_avoid_an_instance_that_dies_together_with_the_store() -> Result<()> {
    let member = Member::new()?;
    let apps = [app("one")?, app("two")?];
    let start = |app_id| sidecar(app_id).environment("OUTRIGGER_CLUSTER_SECRET", SECRET);
    let mut node = member.place(start("node")).ready()?;
    let user = |app_id| start(app_id).flag("--store", &format!("outrigger://{}", member.address));
    let _one = user("pay").app_port(apps[0].port).ready()?;
    let mut two = user("pay").app_port(apps[1].port).ready()?;
    let shop = user("shop").ready()?;
    for name in ["one", "two", "one", "two"] {
        eventually("a call", || invoked(&shop, "pay").filter(|answer| answer.contains(name)));
    }
    node.kill()?;
    two.kill()?;
    eventually("a closed route", || {
        shop.log().contains("cannot be reached directly").then_some(())
    });
    for _ in 0..10 {
        assert_eq!(invoked(&shop, "pay").as_deref(), Some("\"one\""));
    }
    Ok(())
}

#[test]
fn a_dead_node_is_in_the_list_of_problems() -> Result<()> {
    let members = three()?;
    let mut nodes = form(&members, |_| sidecar("shop"))?;
    let leader = formed(&members);
    nodes[(leader + 1) % 3].kill()?;
    let other = &nodes[(leader + 2) % 3];
    let has = |path, text| other.get(path).ok()?.text().contains(text).then_some(());
    eventually("the problem", || has("/v1.0-alpha1/problems", "node-failing"));
    eventually("the node's status", || has("/v1.0-alpha1/store", "it does not answer"));
    Ok(())
}
