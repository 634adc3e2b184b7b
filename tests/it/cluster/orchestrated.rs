//! What an orchestrator needs: readiness that waits for the store, nodes that change their IP address, and strict app ids.

use super::{form, sidecar, three, value};
use crate::remote_store::{app, invoked, set};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Node, Start,
    cluster::{Member, SECRET, addresses, formed, listed},
    eventually, ports,
};
use serde_json::json;
use std::{net::TcpStream, thread};

const READY: &str = "/v1.0/healthz";
const STORE_WORKS: &str = "/v1.0/healthz?components=true";

fn client(app_id: &str, members: &[Member]) -> Start {
    let store = format!("outrigger://{}", addresses(members));
    sidecar(app_id)
        .flag("--store", &store)
        .flag("--cluster-secret", SECRET)
        .switch("--ready-with-store")
}

fn until_failing(node: &Node, probe: &str) {
    eventually(probe, || node.get(probe).ok().filter(|response| response.status >= 500));
}

#[test]
fn nodes_are_followed_to_addresses_that_their_names_do_not_have() -> Result<()> {
    let mut members = three()?;
    for member in &mut members {
        member.address = member.address.replace("127.0.0.1", "localhost");
    }
    let node_at = |ip: &str| {
        sidecar("node")
            .flag("--peer-listen-address", ip)
            .flag("--cluster-voters", "3")
            .switch("--ready-with-store")
    };
    let mut nodes = form(&members, |_| node_at("127.0.0.1"))?;
    let shop = client("shop", &members).ready()?;
    set(&shop, "before", &json!(1))?;
    for (at, ip) in [(1, "127.0.0.2"), (2, "127.0.0.3")] {
        ensure!(nodes[at].stop()?.success());
        nodes[at] = listed(members[at].place(node_at(ip)), &addresses(&members)).ready()?;
    }
    // From here on, no name leads to a node.
    ensure!(nodes[0].stop()?.success());
    set(&shop, "after", &json!(2))?;
    ensure!(value(&shop, "before")? == "1");

    nodes[1].kill()?;
    until_failing(&nodes[2], READY);
    Ok(())
}

#[test]
fn requests_that_read_several_times_outlast_the_stop_of_their_node() -> Result<()> {
    const STREAM: &str = "/v1.0-alpha1/streams/ledger/accounts/a";
    const LEDGER: &str = "
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: ledger}
spec: {type: pubsub.outrigger, version: v1, metadata: [{name: streams, value: accounts}]}
";
    const READERS: usize = 8;
    let members = three()?;
    let mut nodes = form(&members, |_| sidecar("node"))?;
    let _leader = formed(&members);
    let shop = client("shop", &members[..1]).resource("ledger.yaml", LEDGER).ready()?;
    let appended = shop.post(STREAM, &json!({ "events": [{ "type": "opened", "data": 1 }] }))?;
    ensure!(appended.status < 300, "{}", appended.text());
    let port = nodes[0].ports.http;
    let read = || {
        while TcpStream::connect(("127.0.0.1", port)).is_ok() {
            let response = shop.get(STREAM)?;
            ensure!(response.status == 200, "{}", response.text());
        }
        Ok(())
    };
    thread::scope(|scope| {
        let readers: Vec<_> = (0..READERS).map(|_| scope.spawn(read)).collect();
        ensure!(nodes[0].stop()?.success());
        readers.into_iter().try_for_each(|reader| reader.join().ok().context("a panic")?)
    })
}

#[test]
fn a_runtime_is_ready_from_its_first_contact_with_the_store() -> Result<()> {
    let members = [Member::new()?];
    let mut shop = client("shop", &members).launch()?;
    eventually("the end of the start", || shop.log().contains("dapr initialized").then_some(()));
    ensure!(shop.get(READY)?.status >= 500);
    ensure!(shop.get("/v1.0/healthz/outbound")?.status == 204);

    let mut nodes = form(&members, |_| sidecar("node"))?;
    shop.wait_ready()?;
    eventually("the store", || {
        shop.get(STORE_WORKS).ok().filter(|response| response.status == 204)
    });
    nodes[0].kill()?;
    until_failing(&shop, STORE_WORKS);
    ensure!(shop.get(READY)?.status == 204);
    Ok(())
}

#[test]
fn a_strict_app_id_stays_in_its_namespace() -> Result<()> {
    let members = [Member::new()?];
    let _nodes = form(&members, |_| sidecar("node"))?;
    let bank = app("bank")?;
    let port = ports::free();
    let callee = client("bank", &members).flag("--namespace", "live").app_port(bank.port);
    let _callee = callee.flag("--direct-port", &port.to_string()).ready()?;
    eventually("the port for direct calls", || TcpStream::connect(("127.0.0.1", port)).ok());
    for is_strict in [false, true] {
        let caller = client("shop", &members).flag("--namespace", "trial");
        let caller =
            caller.environment("OUTRIGGER_STRICT_APP_IDS", is_strict.to_string()).ready()?;
        eventually("a call by the full name", || invoked(&caller, "bank.live"));
        ensure!(invoked(&caller, "bank").is_none() == is_strict);
    }
    Ok(())
}
