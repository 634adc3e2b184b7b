//! The work of a runtime that stops passes to the others, without waiting for its grace period.

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http};
use serde_json::{Value, json};
use std::time::Duration;

const TOPIC: &str = "/v1.0-alpha1/topics/pubsub/t";
const GRACE: &str = "--dapr-graceful-shutdown-seconds";

/// Publishes an event and pulls it, and returns the request that settles it.
fn lease(node: &Node) -> Result<Value> {
    node.post("/v1.0/publish/pubsub/t", &json!(1))?;
    let wish = json!({ "waitInSeconds": 1, "leaseInSeconds": 600 });
    let receipt = eventually("an event", || {
        let pulled = node.post(&format!("{TOPIC}/receive"), &wish).ok()?.json();
        pulled["events"][0].get("receipt").cloned()
    });
    Ok(json!({ "receipts": [receipt], "status": "SUCCESS" }))
}

#[test]
fn a_group_goes_on_while_its_dispatcher_drains_and_a_draining_member_outlasts_it() -> Result<()> {
    let data = Folder::new("handover")?;
    let start =
        || Start::sidecar("worker").components().data(data.path()).flag(GRACE, "600").ready();
    let holder = start()?;
    let mut dispatcher = start()?;
    let mut member = start()?;
    let drain = |node: &Node| {
        node.signal(Signal::SIGTERM)?;
        let is_draining = || node.get("/v1.0/healthz").is_ok_and(|answer| answer.status != 204);
        eventually("the drain", || is_draining().then_some(()));
        anyhow::Ok(())
    };
    lease(&dispatcher)?;
    drain(&dispatcher)?;
    let settle = lease(&member)?;
    drain(&member)?;
    dispatcher.kill()?;
    eventually("the move", || member.log().contains("has rejoined its group").then_some(()));
    ensure!(member.post(&format!("{TOPIC}/settle"), &settle)?.json()["done"] == 1);
    ensure!(member.wait(Duration::from_secs(30))?.success());
    let topic = holder.get(TOPIC)?.json();
    ensure!(topic["groups"][0]["lag"] == 1, "only the dispatcher's event is left: {topic}");
    Ok(())
}

#[test]
fn a_runtime_whose_app_has_exited_waits_for_none_of_its_work() -> Result<()> {
    let folder = Folder::new("exits")?;
    let script = format!("until [ -e {}/exit ]; do sleep 0.05; done", folder.path().display());
    let command = ["sh", "-c", &script].map(AsRef::as_ref);
    let mut node = Start::run("worker", &command).flag(GRACE, "600").ready()?;
    lease(&node)?;
    folder.write("exit", "")?;
    ensure!(node.wait(Duration::from_secs(30))?.success());
    Ok(())
}

#[test]
fn a_worker_that_pulls_counts_as_busy() -> Result<()> {
    let worker = Start::sidecar("worker").components().ready()?;
    worker.post(&format!("{TOPIC}/settle"), &lease(&worker)?)?;
    eventually("the worker to be busy", || {
        let scale = http::send(worker.ports.metrics, "GET", "/scale/worker", &[], b"").ok()?.json();
        (scale["busy"] == 1 && scale["backlog"] == 0).then_some(())
    });
    Ok(())
}

#[test]
fn a_call_that_ends_during_the_stop_is_counted() -> Result<()> {
    let data = Folder::new("last-counts")?;
    let app = App::start(|incoming| {
        if incoming.path == "/slow" {
            std::thread::sleep(Duration::from_secs(1));
        }
        Reply::json(&json!([]))
    })?;
    let callee = Start::sidecar("callee").app_port(app.port).data(data.path()).ready()?;
    let caller = Start::sidecar("caller").data(data.path()).flag(GRACE, "60").ready()?;
    let mut connection = http::Connection::open(caller.ports.http)?;
    connection.raw(b"GET /v1.0/invoke/callee/method/slow HTTP/1.1\r\nhost: x\r\n\r\n")?;
    eventually("the call", || app.seen().iter().any(|it| it.path == "/slow").then_some(()));
    caller.signal(Signal::SIGTERM)?;
    ensure!(connection.response(false)?.status == 200);
    eventually("its count", || {
        let edges = callee.get("/v1.0-alpha1/insight/edges?app=caller").ok()?.json();
        (edges["edges"][0]["target"] == "callee").then_some(())
    });
    Ok(())
}
