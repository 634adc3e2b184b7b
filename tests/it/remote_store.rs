//! A runtime that uses the data folder of another host: both are one system, as processes of one host are.

use crate::hosts::Host;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Node, Reply, Start, app::subscriptions, eventually, wait::within};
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
fn lender(host: &Host, app: &App) -> Result<Node> {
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

#[test]
fn two_hosts_with_one_store_are_one_system() -> Result<()> {
    let (north, south) = (Host::new("store-n")?, Host::new("store-s")?);
    let (north_app, south_app) = (app("north")?, app("south")?);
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
    within(Duration::from_secs(20), "it counts as gone", || (sockets() == 2).then_some(()));
    uses.signal(Signal::SIGCONT)?;
    within(Duration::from_secs(20), "it is back", || (sockets() == 4).then_some(()));
    eventually("calls go to it again", || invoked(&again, "south"));

    // Sockets that are deleted while it runs, as a late cleanup does, are opened again.
    for socket in fs::read_dir(north.data.join("peers"))?.collect::<Result<Vec<_>, _>>()? {
        fs::remove_file(socket.path())?;
    }
    within(Duration::from_secs(20), "its sockets are reopened", || (sockets() == 4).then_some(()));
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
