//! Workflows, jobs and delayed events that 0.2 left waiting go on, once each.
//! `tests/released/waiting/README.md` says what waits and how the folder was made.

use super::{released, unpack};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, app::subscriptions, eventually, tools, wait,
};
use serde_json::{Value, json};
use std::{collections::BTreeSet, fs, path::Path, time::UNIX_EPOCH};

const WORKFLOWS: &str = "/v1.0/workflows/dapr";

fn made() -> Result<Value> {
    Ok(serde_json::from_slice(&fs::read(released("waiting/made.json"))?)?)
}

fn with_worker(folder: &Folder, namespace: Option<&str>) -> Result<Node> {
    let python = tools::python()?;
    let worker = released("waiting/worker.py");
    let mut start = Start::run("shop", &[python.as_os_str(), worker.as_os_str()]);
    if let Some(namespace) = namespace {
        start = start.environment("NAMESPACE", namespace);
    }
    start.data(&folder.join("data")).environment("JOURNAL", folder.join("journal")).ready()
}

fn status(node: &Node, id: &str) -> Result<Value> {
    Ok(node.get(&format!("{WORKFLOWS}/{id}"))?.json()["runtimeStatus"].take())
}

fn ask(node: &Node, request: &str, body: &Value) -> Result<()> {
    let answer = node.post(&format!("{WORKFLOWS}/{request}"), body)?;
    ensure!(answer.status == 202, "{request}: {}", answer.text());
    Ok(())
}

/// Waits until the instance completes, with `given` as the result of what it waited for.
fn completes(node: &Node, id: &str, given: &Value) -> Result<()> {
    let completed =
        wait::poll(wait::SOON, || (status(node, id).ok()? == "COMPLETED").then_some(()));
    let instance = node.get(&format!("{WORKFLOWS}/{id}"))?.json();
    ensure!(completed.is_some(), "{instance}\n{}", node.log());
    let output = instance["properties"]["dapr.workflow.output"].as_str().unwrap_or_default();
    ensure!(
        serde_json::from_str::<Value>(output)? == json!(["before", given, "after"]),
        "{instance}"
    );
    Ok(())
}

#[test]
fn workflows_go_on() -> Result<()> {
    let folder = unpack("waiting/data")?;
    let without_worker = Start::sidecar("shop").data(&folder.join("data")).ready()?;
    for (id, expected) in made()?["statuses"].as_object().context("no statuses")? {
        assert_eq!(status(&without_worker, id)?, *expected, "{id}");
    }
    let shop = with_worker(&folder, None)?;
    let prod = with_worker(&folder, Some("prod"))?;
    for id in ["ended", "timer", "pending"] {
        completes(&shop, id, &Value::Null)?;
    }
    completes(&prod, "prod-timer", &Value::Null)?;
    completes(&shop, "in-flight", &json!("slow"))?;
    completes(&shop, "stalled", &json!("while stalled"))?;
    assert_eq!(status(&shop, "suspended")?, "SUSPENDED");
    ask(&shop, "suspended/resume", &Value::Null)?;
    completes(&shop, "suspended", &json!("while suspended"))?;
    ask(&shop, "event/raiseEvent/go", &json!(1))?;
    completes(&shop, "event", &json!(1))?;
    for (node, parent) in [(&shop, "parent"), (&prod, "prod-parent")] {
        ask(node, &format!("{parent}-child/raiseEvent/go"), &json!(2))?;
        completes(node, parent, &json!(["before", 2, "after"]))?;
    }
    assert_eq!(status(&shop, "far-timer")?, "RUNNING");

    let journal = fs::read_to_string(folder.join("journal"))?;
    let mut started: Vec<&str> = journal.lines().collect();
    started.sort_unstable();
    let expected = "event after, in-flight after, in-flight slow, parent after, parent-child after, \
        pending after, pending before, prod-parent after, prod-parent-child after, \
        prod-timer after, stalled after, suspended after, timer after";
    assert_eq!(started.join(", "), expected);
    Ok(())
}

#[test]
fn jobs_and_delayed_events_go_on() -> Result<()> {
    let folder = unpack("waiting/data")?;
    let made = made()?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["later"])),
        _ => Reply::json(&json!({})),
    })?;
    let mut node = sidecar(&folder.join("data"), &app)?;
    eventually("all jobs but one to end", || {
        let jobs = node.get("/v1.0-alpha1/jobs").ok()?.json()["jobs"].take();
        (jobs.as_array()?.len() == 1).then_some(())
    });
    let far = node.get("/v1.0-alpha1/jobs/far")?.json();
    for field in ["name", "schedule", "data"] {
        assert_eq!(far[field], made["far_job"][field], "{far}");
    }
    let ticks = || app.seen().into_iter().filter(|one| one.method == "POST" && one.path == "/tick");
    eventually("two ticks", || (ticks().count() >= 2).then_some(()));
    let is_far_due = Some(UNIX_EPOCH.elapsed()?.as_secs()) >= made["far_event_unix"].as_u64();
    let mut events = vec![json!(0), json!(1), json!(2)];
    drop(app.wait_for("/on/later", events.len() + usize::from(is_far_due)));
    ensure!(node.stop()?.success(), "{}", node.log());

    let mut delivered: Vec<_> = app.bodies("/on/later").iter().map(|e| e["data"].clone()).collect();
    // It has no key, so it may overtake the others.
    delivered.sort_by_key(|data| data == "far");
    events.extend(is_far_due.then(|| json!("far")));
    assert_eq!(delivered, events);
    for (job, calls) in [
        ("one-shot", json!([{ "report": "sales", "pages": [1, 2] }])),
        ("over-grpc", json!([{ "by": "grpc" }])),
        ("recurring", json!(["again", "again"])),
        ("half-done", json!([2])),
        ("expired", json!([])),
        ("far", json!([])),
    ] {
        assert_eq!(json!(app.bodies(&format!("/job/{job}"))), calls, "{job}");
    }
    let seconds =
        ticks().filter_map(|tick| Some(tick.header("readtimeutc")?.get(..19)?.to_owned()));
    assert_eq!(seconds.collect::<BTreeSet<_>>().len(), ticks().count(), "one tick in a second");
    Ok(())
}

fn sidecar(data: &Path, app: &App) -> Result<Node> {
    let components = fs::read_to_string(released("waiting/components.yaml"))?;
    let start = Start::sidecar("shop").app_port(app.port).data(data);
    start.resource("components.yaml", &components).flag("--components", "embedded").ready()
}
