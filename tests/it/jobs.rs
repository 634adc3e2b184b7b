//! Jobs and input bindings from the request to the app: names and numbers, an app that is unavailable, and a shutdown.

use crate::commands::stdout_of;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http};
use serde_json::{Value, json};
use std::{
    io::Write,
    sync::{
        Arc, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

fn add(node: &Node, name: &str, job: &Value) -> Result<()> {
    let added = node.post(&format!("/v1.0/jobs/{name}"), job)?;
    ensure!(added.status == 204, "{added:?}");
    Ok(())
}

fn last_result(node: &Node, name: &str) -> Value {
    let get = || node.get(&format!("/v1.0/jobs/{name}")).ok()?.json().get("lastResult").cloned();
    eventually("the result of a job", get)
}

#[test]
fn names_and_numbers_arrive_as_written_and_results_are_shown() -> Result<()> {
    let app =
        App::start(|incoming| Reply::status(if incoming.path == "/job/bad" { 500 } else { 200 }))?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    let name = "nightly-report:eu";
    let data = r#"{"id":1234567890123456789,"sum":0.1234567890123456789}"#;
    stdout_of(&node, &["job", "add", name, "--due", "0s", "--schedule", "@daily", "--data", data])?;
    ensure!(last_result(&node, name)["status"] == "succeeded");
    let call = app.seen().pop().expect("it has a result");
    ensure!(call.path == format!("/job/{name}") && call.body == data.as_bytes(), "{call:?}");
    for arguments in [&["show", name][..], &["show", name, "--json"], &["list", "-o", "yaml"]] {
        let shown = stdout_of(&node, &[&["job"], arguments].concat())?;
        ensure!(
            shown.matches("1234567890123456789").count() == 2 && shown.contains("nextTime"),
            "{shown}"
        );
    }

    let policy = json!({ "constant": { "interval": "0s", "max_retries": 2 } });
    add(
        &node,
        "bad",
        &json!({ "due_time": "0s", "schedule": "@every 1h", "failure_policy": policy, "missed": "all" }),
    )?;
    let listed = || stdout_of(&node, &["job", "list"]).ok();
    eventually("the last attempt", || listed().filter(|list| list.contains("attempt 3")));
    let job = node.get("/v1.0/jobs/bad")?.json();
    ensure!(job["missed"] == "all", "{job}");
    ensure!(stdout_of(&node, &["job", "show", "bad"])?.contains("missed"));
    ensure!(job["dueTime"] == "0s" && job["failurePolicy"]["constant"]["maxRetries"] == 2, "{job}");
    ensure!(job["lastResult"]["error"].as_str().is_some_and(|why| why.contains("500")), "{job}");
    let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    let failures =
        metrics.lines().find(|line| line.starts_with("dapr_component_job_failure_count"));
    ensure!(failures.is_some_and(|line| line.ends_with(r#""job_trigger_op"} 3"#)), "{metrics}");

    for (policy, expected) in [
        (json!({ "constant": { "maxRetrys": 1 } }), "maxRetrys"),
        (json!({ "constant": { "maxRetries": -1 } }), "maxRetries"),
        (json!({ "linear": {} }), "linear"),
    ] {
        let refused =
            node.post("/v1.0/jobs/x", &json!({ "dueTime": "1h", "failurePolicy": policy }))?;
        ensure!(refused.status == 400 && refused.text().contains(expected), "{refused:?}");
    }
    Ok(())
}

#[test]
fn a_job_waits_while_its_app_is_down_or_unhealthy() -> Result<()> {
    let job = json!({ "dueTime": "0s", "schedule": "@every 1h", "failurePolicy": { "drop": {} } });
    // On a connection that it had kept, the ended app would still read the call.
    let app = App::start(|_| Reply::status(200).with("connection", "close"))?;
    let port = app.port;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    drop(app);
    eventually("the app's end", || std::net::TcpStream::connect(("127.0.0.1", port)).err());
    add(&node, "a", &job)?;
    eventually("a refused call", || node.log().contains("the app is away").then_some(()));
    let app = App::start_on(port, |_| Reply::status(200))?;
    ensure!(
        last_result(&node, "a")["status"] == "succeeded" && app.bodies("/job/a") == [json!({})]
    );

    let is_healthy = Arc::new(AtomicBool::new(false));
    let health = Arc::clone(&is_healthy);
    let app =
        App::start(move |_| Reply::status(if health.load(Ordering::SeqCst) { 200 } else { 503 }))?;
    let start = Start::sidecar("shop").app_port(app.port).switch("--enable-app-health-check");
    let node = start.flag("--app-health-probe-interval", "1").launch()?;
    eventually("the job", || add(&node, "b", &job).ok());
    drop(app.wait_for("/healthz", 2));
    is_healthy.store(true, Ordering::SeqCst);
    ensure!(last_result(&node, "b")["status"] == "succeeded" && app.bodies("/job/b").len() == 1);
    Ok(())
}

#[test]
fn a_shutdown_lets_a_running_job_finish_and_starts_no_other() -> Result<()> {
    let gate = Arc::new(RwLock::new(()));
    let data = Folder::new("jobs")?;
    let closed = gate.write().expect("it is new");
    let waiting = Arc::clone(&gate);
    let app = App::start(move |incoming| {
        if incoming.path == "/job/slow" {
            drop(waiting.read());
        }
        Reply::status(200)
    })?;
    let start = || Start::sidecar("shop").app_port(app.port).data(data.path()).ready();
    let mut node = start()?;
    add(&node, "slow", &json!({ "dueTime": "0s", "schedule": "@every 1h" }))?;
    drop(app.wait_for("/job/slow", 1));
    ensure!(node.get("/v1.0/jobs/slow")?.json()["runningSince"].is_string());
    node.signal(Signal::SIGTERM)?;
    eventually("the drain", || node.get("/v1.0/healthz").ok().filter(|got| got.status != 204));
    add(&node, "next", &json!({ "dueTime": "0s" }))?;
    drop(closed);
    ensure!(node.wait(Duration::from_secs(30))?.success() && app.bodies("/job/next").is_empty());

    let node = start()?;
    drop(app.wait_for("/job/next", 1));
    ensure!(last_result(&node, "slow")["status"] == "succeeded");
    ensure!(app.bodies("/job/slow").len() == 1);
    Ok(())
}

#[test]
fn a_job_that_is_replaced_while_it_waits_for_the_concurrency_limit_is_not_called() -> Result<()> {
    let gate = Arc::new(RwLock::new(()));
    let closed = gate.write().expect("it is new");
    let waiting = Arc::clone(&gate);
    let app = App::start(move |incoming| {
        if incoming.path == "/work" {
            drop(waiting.read());
        }
        Reply::status(200)
    })?;
    let node =
        Start::sidecar("shop").app_port(app.port).flag("--app-max-concurrency", "1").ready()?;
    let mut work = std::net::TcpStream::connect(("127.0.0.1", node.ports.http))?;
    work.write_all(b"GET /v1.0/invoke/shop/method/work HTTP/1.1\r\nhost: shop\r\n\r\n")?;
    drop(app.wait_for("/work", 1));
    add(&node, "a", &json!({ "dueTime": "0s", "data": "old" }))?;
    eventually("the claim", || node.get("/v1.0/jobs/a").ok()?.json().get("runningSince").cloned());
    add(&node, "a", &json!({ "dueTime": "0s", "data": "new", "overwrite": true }))?;
    // A claim that is a moment old is not checked again.
    std::thread::sleep(Duration::from_millis(50));
    drop(closed);
    drop(app.wait_for("/job/a", 1));
    ensure!(app.bodies("/job/a") == [json!("new")]);
    Ok(())
}

#[test]
fn jobs_and_cron_bindings_move_to_the_instance_whose_app_is_up() -> Result<()> {
    let cron = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: tick}\nspec: {type: bindings.cron, \
        version: v1, metadata: [{name: schedule, value: '@every 100ms'}, {name: route, value: on time}]}";
    let data = Folder::new("jobs")?;
    let instance = || {
        let app = App::start(|_| Reply::status(200))?;
        let start = Start::sidecar("shop").app_port(app.port).data(data.path());
        anyhow::Ok((start.resource("cron.yaml", cron).ready()?, app))
    };
    let (first, first_app) = instance()?;
    add(&first, "a", &json!({ "schedule": "@every 100ms" }))?;
    drop((first_app.wait_for("/job/a", 1), first_app.wait_for("/on%20time", 2)));
    let (_second, second_app) = instance()?;
    drop(first_app);
    drop((second_app.wait_for("/job/a", 2), second_app.wait_for("/on%20time", 3)));
    Ok(())
}

#[test]
fn a_paused_job_is_backfilled_and_each_call_names_its_time() -> Result<()> {
    let app = App::start(|_| Reply::status(200))?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    let job = |arguments: &[&str]| stdout_of(&node, &[&["job"], arguments].concat());
    job(&["add", "eu/report", "--schedule", "CRON_TZ=Asia/Tokyo 0 0 29 2 *", "--missed", "1h"])?;
    job(&["pause", "eu/report"])?;
    ensure!(job(&["list"])?.contains("paused"));
    let plan = ["backfill", "eu/report", "--since=2012-01-01", "--until=2020-12-31", "--dry-run"];
    ensure!(job(&plan)?.contains("would have 3 times"));
    job(&["backfill", "eu/report", "--since", "2020-02-29", "--until", "2024-02-29"])?;
    eventually("the backfill", || {
        job(&["show", "eu/report"]).ok().filter(|it| it.contains("done"))
    });
    let calls = app.seen();
    let times = Vec::from_iter(calls.iter().filter_map(|it| it.header("outrigger-job-time")));
    assert_eq!(times, ["2020-02-28T15:00:00Z", "2024-02-28T15:00:00Z"]);
    ensure!(
        job(&["backfill", "eu/report", "--since", "2021-01-01", "--until", "2021-12-31"]).is_err()
    );
    job(&["resume", "eu/report"])?;
    let shown: Value = serde_json::from_str(&job(&["show", "eu/report", "--json"])?)?;
    ensure!(shown["missed"] == "3600s" && shown["nextTimes"][0] == shown["nextTime"], "{shown}");
    Ok(())
}
