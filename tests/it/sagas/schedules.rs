//! Steering schedules, and signal-with-start, on real processes.

use super::{accepted, approve, becomes, calls, document, services, shop};
use crate::commands::stdout_of;
use anyhow::Result;
use outrigger_tests::{App, Folder, Node, Start, eventually};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Steps that report the input, and then wait for an approval.
const STEPS: &str = "steps: [
  {name: a, call: {app: shop, path: /do/a}, compensate: {call: {app: shop, path: /undo/a}}},
  {name: b, wait: {signal: approval}}]";

fn scheduled(app: &App, schedule: &str, more: &str) -> Start {
    let trigger = format!("{{schedule: '{schedule}', input: '${{time}}', {more}}}");
    shop(app, &format!(" {{triggers: [{trigger}], {}}}", STEPS.replace('\n', "")))
}

/// Waits until the schedule `name` meets `condition`, and returns it.
fn shown(node: &Node, name: &str, condition: impl Fn(&Value) -> bool) -> Value {
    let get = || node.get(&format!("/v1.0-alpha1/schedules/{name}")).ok().map(|it| it.json());
    eventually("the state of the schedule", || get().filter(&condition))
}

fn id_of(time: &Value) -> String {
    format!("order-{}", time.as_str().unwrap_or_default().replace(['-', ':'], ""))
}

#[test]
fn runtimes_skip_together_also_after_a_crash() -> Result<()> {
    let app = services()?;
    let data = Folder::new("schedules")?;
    let runtime = |times| scheduled(&app, times, "overlap: skip").data(data.path()).ready();
    // The two write their schedules differently, as during a deploy.
    let mut first = runtime("* * * * * *")?;
    let second = runtime("*/1 * * * * *")?;
    let id = id_of(&app.wait_for("/do/a", 1)[0]);
    let has_skipped = |it: &Value| it["controls"]["skipped"][0]["reason"] == "overlap";
    let before = shown(&first, "order", has_skipped)["controls"]["skipped"].take();
    first.kill()?;
    let after =
        shown(&second, "order", |it| has_skipped(it) && it["controls"]["skipped"] != before);
    assert_eq!(after["lastInstance"]["instanceID"], id);
    let listed = second.get("/v1.0-alpha1/workflows")?.json();
    assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(1), "{listed}");
    approve(&second, &id, "yes")?;
    shown(&second, "order", |it| it["lastInstance"]["instanceID"].as_str() > Some(&id));
    Ok(())
}

#[test]
fn a_replaced_saga_compensates_before_the_next_one_starts() -> Result<()> {
    let app = services()?;
    let node = scheduled(&app, "@yearly", "overlap: replace").ready()?;
    let run = || {
        Ok::<_, anyhow::Error>(stdout_of(&node, &["schedule", "run", "order"])?.trim().to_owned())
    };
    let first = run()?;
    drop(app.wait_for("/do/a", 1));
    // Runs within one second are one instance.
    let second = eventually("another second", || run().ok().filter(|id| *id != first));
    drop(app.wait_for("/do/a", 2));
    let paths = app.seen().into_iter().map(|it| it.path).filter(|path| path.ends_with("/a"));
    assert_eq!(Vec::from_iter(paths), ["/do/a", "/undo/a", "/do/a"]);
    becomes(&node, &first, "FAILED");
    becomes(&node, &second, "RUNNING");
    Ok(())
}

#[test]
fn a_pause_outlasts_a_deploy_that_renames_the_saga_and_changes_its_times() -> Result<()> {
    let app = services()?;
    let data = Folder::new("schedules")?;
    let mut old = scheduled(&app, "@yearly", "name: night").data(data.path()).ready()?;
    stdout_of(&old, &["schedule", "pause", "order--night", "--reason", "audit"])?;
    old.kill()?;
    let spec = " {renamed: {order: sale}, triggers: [{schedule: '@every 1s', name: night}], steps: [{name: a, call: {app: shop, path: /do/a}}]}";
    let start = Start::sidecar("shop").app_port(app.port).data(data.path());
    let new = start.resource("sale.yaml", &document("Saga", "sale", spec)).ready()?;
    let paused =
        shown(&new, "sale--night", |it| it["controls"]["skipped"][0]["reason"] == "paused");
    assert_eq!((&paused["lastInstance"], &paused["nextTimes"]), (&Value::Null, &json!([])));
    assert!(stdout_of(&new, &["schedule", "list"])?.contains("audit"));
    let refused = new.post("/v1.0-alpha1/schedules/sale/resume", &Value::Null)?;
    assert_eq!(refused.code(), "ERR_SCHEDULE_NOT_FOUND");
    assert!(refused.text().contains("but sale--night"), "{}", refused.text());
    stdout_of(&new, &["schedule", "resume", "sale--night"])?;
    drop(app.wait_for("/do/a", 1));
    Ok(())
}

#[test]
fn a_backfill_is_paced_survives_a_crash_and_starts_no_time_twice() -> Result<()> {
    let app = services()?;
    let data = Folder::new("schedules")?;
    let runtime =
        || scheduled(&app, "CRON_TZ=UTC 0 3 * * *", "overlap: allow").data(data.path()).ready();
    let backfill = |node: &Node, until| {
        let range = ["--since", "2020-02-28", "--until", until, "--concurrency", "2"];
        stdout_of(node, &[&["schedule", "backfill", "order"][..], &range].concat())
    };
    let mut node = runtime()?;
    stdout_of(&node, &["schedule", "pause", "order"])?;
    let dry_run = ["--since", "2020-01-01", "--until", "2020-01-31", "--dry-run"];
    let plan = stdout_of(&node, &[&["schedule", "backfill", "order"][..], &dry_run].concat())?;
    assert!(plan.contains("would have 31 times"), "{plan}");
    assert_eq!(shown(&node, "order", |_| true)["controls"]["backfill"], Value::Null);
    assert!(backfill(&node, "2020-03-01")?.contains("of 3 times"));
    let times = app.wait_for("/do/a", 2);
    assert_eq!(shown(&node, "order", |_| true)["controls"]["backfill"]["run"], 2);
    shown(&node, "order", |it| it["backfillInstances"][1]["runtimeStatus"] == "RUNNING");
    let listed = stdout_of(&node, &["schedule", "list"])?;
    assert!(listed.contains("order-20200228T030000Z is RUNNING"), "{listed}");
    assert!(backfill(&node, "2020-03-02").is_err());
    node.kill()?;
    let node = runtime()?;
    for time in &times {
        approve(&node, &id_of(time), "yes")?;
    }
    shown(&node, "order", |it| it["controls"]["backfill"]["status"] == "done");
    backfill(&node, "2020-03-02")?;
    let done = shown(&node, "order", |it| it["controls"]["backfill"]["status"] == "done");
    let progress = &done["controls"]["backfill"];
    assert_eq!((&progress["existing"], &progress["run"]), (&json!(3), &json!(1)));
    // The crash may have interrupted a call, which is repeated.
    let expected =
        ["02-28", "02-29", "03-01", "03-02"].map(|day| format!("\"2020-{day}T03:00:00Z\""));
    eventually("each time", || {
        let times = BTreeSet::from_iter(app.bodies("/do/a").iter().map(ToString::to_string));
        times.iter().eq(&expected).then_some(())
    });
    Ok(())
}

#[test]
fn a_signal_starts_its_saga_and_a_retry_with_its_key_delivers_nothing() -> Result<()> {
    let app = services()?;
    let spec = " {steps: [{name: a, wait: {signal: x}}, {name: b, wait: {signal: y}}, {name: c, wait: {signal: z}},
      {name: d, call: {app: shop, path: '/do/${input}/${steps.a}/${steps.b}/${steps.c}'}}]}";
    let node = shop(&app, spec).ready()?;
    let signal = |key: &str| {
        let body = json!({"event": key, "data": key, "input": format!("by-{key}")}).to_string();
        let path = "/v1.0-alpha1/workflows/dapr/order/signalWithStart?instanceID=cart";
        node.send("POST", path, &[("idempotency-key", key)], body.as_bytes()).map(|it| it.status)
    };
    for key in ["x", "x", "y", "y", "x"] {
        assert_eq!(signal(key)?, 202);
    }
    stdout_of(
        &node,
        &["workflow", "start", "order", "--id", "cart", "--raise", "z", "--data", "\"z\""],
    )?;
    becomes(&node, "cart", "COMPLETED");
    assert_eq!(calls(&app, "cart"), "/do/by-x/x/y/z");
    let history = node.get("/v1.0-alpha1/workflows/dapr/cart/history")?.json();
    let events = history["events"].as_array().into_iter().flatten();
    assert_eq!(events.filter(|it| it["event"] == "event").count(), 3, "{history}");
    assert_eq!([signal("y")?, signal("late")?], [202, 409]);
    Ok(())
}

#[test]
fn a_start_can_refuse_the_id_of_an_instance_that_has_ended() -> Result<()> {
    let once = document("Workflow", "once", " {reuseIds: false}");
    let node = Start::sidecar("shop").resource("once.yaml", &once).ready()?;
    let start = |name: &str, query: &str| {
        let path = format!("/v1.0/workflows/dapr/{name}/start?instanceID={name}{query}");
        node.post(&path, &Value::Null).map(|it| it.status)
    };
    for name in ["once", "again"] {
        assert_eq!(start(name, "&reuseId=false")?, 202);
        accepted(&node, &format!("/v1.0/workflows/dapr/{name}/terminate"), &Value::Null)?;
    }
    assert!(
        stdout_of(&node, &["workflow", "start", "again", "-i", "again", "--no-reuse-id"]).is_err()
    );
    assert_eq!([start("again", "&reuseId=false")?, start("again", "&reuseId=no")?], [409, 400]);
    assert_eq!([start("once", "")?, start("again", "")?], [409, 202]);
    Ok(())
}
