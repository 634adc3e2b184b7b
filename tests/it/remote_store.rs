//! A runtime that uses the data folder of another host: both are one system, as processes of one host are.

use crate::hosts::Host;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::subscriptions,
    eventually,
    wait::{SOON, within},
};
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};

pub(super) const COMPONENTS: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: statestore
spec:
  type: state.outrigger
  version: v1
  metadata:
    - name: keyPrefix
      value: none
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata:
  name: pubsub
spec:
  type: pubsub.outrigger
  version: v1
  metadata:
    - name: consumerID
      value: both
";

/// An app that responds with its name, and subscribes to `t`.
pub(super) fn app(name: &'static str) -> Result<App> {
    App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["t"])),
        "/on/t" => Reply::verdict("SUCCESS"),
        _ => Reply::json(&json!(name)),
    })
}

/// The runtime of the host that has the data.
pub(super) fn lender(host: &Host, app: &App) -> Result<Node> {
    let start =
        Start::sidecar("north").resource("components.yaml", COMPONENTS).data(host.data.path());
    start
        .app_port(app.port)
        .switch("--enable-mtls")
        .flag("--dapr-internal-grpc-port", &host.port.to_string())
        .ready()
}

fn user(folder: &Path, lender: &Host, app: &App) -> Start {
    let start = Start::sidecar("south").resource("components.yaml", COMPONENTS).data(folder);
    let store = format!("outrigger://127.0.0.1:{}", lender.port);
    start.app_port(app.port).flag("--store", &store)
}

pub(super) fn set(node: &Node, key: &str, value: &Value) -> Result<()> {
    let answer = node.post("/v1.0/state/statestore", &json!([{ "key": key, "value": value }]))?;
    ensure!(answer.status == 204, "{}", answer.text());
    Ok(())
}

pub(super) fn invoked(by: &Node, app: &str) -> Option<String> {
    let answer = by.send("GET", &format!("/v1.0/invoke/{app}/method/x"), &[], b"").ok()?;
    (answer.status == 200).then(|| answer.text())
}

/// The output of a start that fails.
pub(super) fn refusal(start: Start) -> Result<String> {
    let mut node = start.launch()?;
    ensure!(!node.wait(SOON)?.success());
    Ok(node.log())
}

/// Waits until `node` says that it has lost its store, with `code`.
pub(super) fn is_evicted(node: &Node, code: &str) {
    let says = |line: &str| line.contains("cannot use its store") && line.contains(code);
    eventually(code, || node.log().lines().any(says).then_some(()));
    for path in ["state/statestore/k", "invoke/elsewhere/method/x", "healthz?components=true"] {
        let answer = || node.get(&format!("/v1.0/{path}")).ok();
        eventually(path, || answer().filter(|it| it.status >= 500 && it.text().contains(code)));
    }
}

#[test]
fn a_host_is_evicted_when_it_is_revoked_or_its_root_is_retired() -> Result<()> {
    let north = Host::new("evict-n")?;
    let south = Host::new("evict-s")?;
    let east = Host::new("evict-e")?;
    let north_app = app("north")?;
    let south_app = app("south")?;
    let lends = lender(&north, &north_app)?;
    let token = || north.ca_output(&["token", "--store", "--host", "south", "-o", "name"]);
    let start = |host: &Host, token: &str| {
        user(host.data.path(), &north, &south_app).flag("--join-token", token)
    };
    let first = token()?;
    let uses = start(&south, &first).ready()?;
    eventually("a call", || invoked(&lends, "south"));
    north.output("host", &["revoke", "south"])?;
    is_evicted(&uses, "ERR_IDENTITY_HOST_REVOKED");
    eventually("no call", || invoked(&lends, "south").is_none().then_some(()));
    drop(uses);
    ensure!(refusal(start(&south, &first))?.contains("ERR_IDENTITY_HOST_REVOKED"));

    // A new token replaces the stored certificate, and a restart gets one of the new root.
    let second = token()?;
    let stolen = north.ca_output(&["show", "-o", "name"])?;
    set(&start(&south, &second).ready()?, "k", &json!(1))?;
    let thief = start(&east, &north.ca_output(&["token", "--store", "-o", "name"])?).ready()?;
    north.ca_output(&["rotate"])?;
    let uses = start(&south, &second).ready()?;
    eventually("a renewal", || uses.log().contains("has a new certificate").then_some(()));
    north.ca_output(&["retire", &stolen])?;
    eventually("the cut", || thief.log().contains("connecting again").then_some(()));
    set(&uses, "k", &json!(2))?;
    ensure!(!thief.log().contains("answers again"), "{}", thief.log());
    Ok(())
}

#[test]
fn a_host_without_a_name_can_be_revoked() -> Result<()> {
    let north = Host::new("unnamed-n")?;
    let south = Folder::new("unnamed-s")?;
    let either = app("either")?;
    let mut lends = lender(&north, &either)?;
    let start = |token: &str| user(south.path(), &north, &either).flag("--join-token", token);
    let uses = start(&north.ca_output(&["token", "--store", "-o", "name"])?).ready()?;
    set(&uses, "k", &json!(1))?;
    north.output("host", &["revoke", "--unnamed"])?;
    is_evicted(&uses, "ERR_IDENTITY_HOST_REVOKED");
    drop(uses);

    // The store's own certificate has no host name either, and must stay usable.
    lends.stop()?;
    let _lends = lender(&north, &either)?;
    let named = north.ca_output(&["token", "--store", "--host", "south", "-o", "name"])?;
    set(&start(&named).ready()?, "k", &json!(2))
}

#[test]
fn a_host_that_knows_both_ports_follows_a_takeover() -> Result<()> {
    let north = Host::new("heir-n")?;
    let south = Host::new("heir-s")?;
    let either = app("either")?;
    let mut first = lender(&north, &either)?;
    let second_port = south.port.to_string();
    let second = Start::sidecar("heir").data(north.data.path()).switch("--enable-mtls");
    let _second = second.flag("--dapr-internal-grpc-port", &second_port).ready()?;
    let token = north.ca_output(&["token", "--store", "--host", "south", "-o", "name"])?;
    let store = format!("outrigger://127.0.0.1:{},127.0.0.1:{second_port}", north.port);
    let start = Start::sidecar("south").resource("components.yaml", COMPONENTS);
    let uses = start
        .data(south.data.path())
        .flag("--store", &store)
        .flag("--join-token", &token)
        .ready()?;
    set(&uses, "before", &json!(1))?;
    first.kill()?;
    set(&uses, "after", &json!(2))?;
    ensure!(uses.get("/v1.0/state/statestore/before")?.text() == "1");
    Ok(())
}

#[test]
fn calls_leave_the_instance_on_the_host_of_the_store_when_that_is_gone() -> Result<()> {
    let north = Host::new("gone-n")?;
    let apps = [app("there")?, app("elsewhere")?, app("south")?];
    let mut lender = lender(&north, &apps[0])?;
    let folders = [Folder::new("gone-1")?, Folder::new("gone-2")?];
    let joined = |id: &str, folder: &Folder, app: &App| {
        let token = north.ca_output(&["token", "--store", "-o", "name"])?;
        let start = Start::sidecar(id).data(folder.path()).app_port(app.port);
        let store = format!("outrigger://127.0.0.1:{}", north.port);
        start.flag("--store", &store).flag("--join-token", &token).ready()
    };
    let _second = joined("north", &folders[0], &apps[1])?;
    let caller = joined("south", &folders[1], &apps[2])?;
    let call = || caller.post("/v1.0/invoke/north/method/pay", &json!(1));
    for name in ["there", "elsewhere"] {
        eventually(name, || (call().ok()?.json() == name).then_some(()));
    }
    lender.kill()?;
    eventually("the loss is seen", || caller.log().find("the host of the store does not answer"));
    // The direct route opens with its first probe.
    eventually("the direct route", || (call().ok()?.json() == "elsewhere").then_some(()));
    for _ in 0..10 {
        let answer = call()?;
        assert_eq!(answer.text(), r#""elsewhere""#);
    }
    Ok(())
}

#[test]
fn direct_calls_go_to_the_address_that_is_given_for_them() -> Result<()> {
    let north = Host::new("nat-n")?;
    let south = Folder::new("nat-s")?;
    let apps = app("either")?;
    let _lender = lender(&north, &apps)?;
    let east = Folder::new("nat-e")?;
    let token = || north.ca_output(&["token", "--store", "-o", "name"]);
    let store = format!("outrigger://127.0.0.1:{}", north.port);
    let caller = Start::sidecar("east").data(east.path()).flag("--store", &store);
    let caller = caller.flag("--join-token", &token()?).ready()?;
    let token = token()?;
    let start = || user(south.path(), &north, &apps).flag("--join-token", &token);
    ensure!(refusal(start().flag("--direct-address", "localhost"))?.contains("and the port"));
    let outside = std::net::TcpListener::bind("127.0.0.1:0")?;
    outside.set_nonblocking(true)?;
    let _callee = start().flag("--direct-address", &outside.local_addr()?.to_string()).ready()?;
    eventually("a probe", || outside.accept().ok());
    eventually("a relayed call", || invoked(&caller, "south"));
    Ok(())
}

#[test]
fn two_hosts_with_one_store_are_one_system() -> Result<()> {
    let north = Host::new("store-n")?;
    let south = Host::new("store-s")?;
    let north_app = app("north")?;
    let south_app = app("south")?;
    let mut lends = lender(&north, &north_app)?;
    let token = north.ca_output(&["token", "--store", "-o", "name"])?;
    let mut uses =
        user(south.data.path(), &north, &south_app).flag("--join-token", &token).ready()?;

    set(&uses, "a", &json!(1))?;
    set(&lends, "b", &json!(2))?;
    ensure!(lends.get("/v1.0/state/statestore/a")?.text() == "1");
    ensure!(uses.get("/v1.0/state/statestore/b")?.text() == "2");
    eventually("calls go both ways", || {
        (invoked(&uses, "north")? == r#""north""# && invoked(&lends, "south")? == r#""south""#)
            .then_some(())
    });
    // One group, so each event goes to one of the two apps.
    let taken = || north_app.bodies("/on/t").len() + south_app.bodies("/on/t").len();
    for n in 0..40 {
        let by = if n % 2 == 0 { &uses } else { &lends };
        ensure!(by.post("/v1.0/publish/pubsub/t", &json!(n))?.status == 204);
    }
    eventually("all events", || (taken() >= 40).then_some(()));
    ensure!(taken() == 40, "{} events were taken", taken());

    // The host of the store is killed: its user waits for it, and no acknowledged write is lost.
    lends.kill()?;
    let again = std::thread::scope(|scope| {
        let writing = scope.spawn(|| set(&uses, "c", &json!(3)));
        let again = lender(&north, &north_app);
        writing.join().map_err(|_| anyhow::anyhow!("a panic"))??;
        again
    })?;
    for (key, value) in [("a", "1"), ("b", "2"), ("c", "3")] {
        ensure!(again.get(&format!("/v1.0/state/statestore/{key}"))?.text() == value, "{key}");
    }
    eventually("calls go both ways again", || {
        invoked(&uses, "north").and_then(|_| invoked(&again, "south"))
    });

    // A runtime that was paused for long counts as gone on the store's host, and is back as soon as it resumes.
    let sockets = || fs::read_dir(north.data.join("peers")).map_or(0, Iterator::count);
    uses.signal(Signal::SIGSTOP)?;
    eventually("it counts as gone", || (sockets() == 2).then_some(()));
    uses.signal(Signal::SIGCONT)?;
    eventually("it is back", || (sockets() == 4).then_some(()));
    eventually("calls go to it again", || invoked(&again, "south"));

    // Sockets that are deleted while it runs, as a late cleanup does, are opened again.
    for socket in fs::read_dir(north.data.join("peers"))?.collect::<Result<Vec<_>, _>>()? {
        fs::remove_file(socket.path())?;
    }
    eventually("its sockets are reopened", || (sockets() == 4).then_some(()));
    eventually("calls reach it through them", || invoked(&again, "south"));

    // A killed runtime is removed there at once.
    ensure!(sockets() == 4, "{} sockets", sockets());
    uses.kill()?;
    within(Duration::from_secs(5), "its sockets are closed", || (sockets() == 2).then_some(()));
    // The certificate is kept, so no token is needed.
    let back = user(south.data.path(), &north, &south_app).ready()?;
    ensure!(back.get("/v1.0/state/statestore/c")?.text() == "3");
    Ok(())
}
