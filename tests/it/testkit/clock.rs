//! The clock that a test moves, with each block that has timers.

use super::Kit;
use anyhow::Result;
use outrigger_tests::{
    app::{App, Reply, subscriptions},
    http,
};
use serde_json::json;
use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

const RESOURCES: &str = "
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: trial}
spec:
  steps:
    - {name: open, call: {app: shop, path: /open}, compensate: {call: {app: shop, path: /close}}}
    - {name: pay, wait: {signal: paid}, timeout: 720h}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: dunning}
spec:
  steps:
    - {name: a, wait: {for: 24h}}
    - {name: remind, call: {app: shop, path: /remind}}
    - {name: b, wait: {for: 24h}}
    - {name: warn, call: {app: shop, path: /warn}}
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: strict}
spec:
  policies:
    circuitBreakers: {touchy: {trip: consecutiveFailures > 1, timeout: 10m}}
  targets:
    apps: {shop: {circuitBreaker: touchy}}
";

/// An app with a subscription and actors. Its handlers wait while the test holds the lock.
fn app(pause: Duration) -> Result<(App, Kit, Arc<Mutex<()>>)> {
    let gate = Arc::new(Mutex::new(()));
    let own = Arc::clone(&gate);
    let app = App::start(move |request| match request.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["orders", "poison"])),
        "/dapr/config" => Reply::json(&json!({ "entities": ["cart"] })),
        path if path.contains("poison") => Reply::status(500),
        _ => {
            drop(own.lock());
            std::thread::sleep(pause);
            Reply::json(&json!({}))
        }
    })?;
    let kit = Kit::start(RESOURCES, &["--app-port", &app.port.to_string()])?;
    kit.control("settle", json!({}))?;
    Ok((app, kit, gate))
}

#[test]
fn work_of_all_blocks_happens_at_its_time_and_in_its_order() -> Result<()> {
    let (_app, kit, _) = app(Duration::from_millis(30))?;
    kit.post("/v1.0-alpha1/sagas/trial/start", json!({}))?;
    kit.post("/v1.0/jobs/weekly", json!({ "schedule": "@every 168h" }))?;
    kit.post("/v1.0/publish/pubsub/orders?metadata.deliverAfter=240h", json!(1))?;
    kit.post("/v1.0/actors/cart/1/reminders/idle", json!({ "dueTime": "400h" }))?;
    kit.post("/v1.0/actors/cart/1/timers/tick", json!({ "dueTime": "10m" }))?;
    kit.advance("29d23h")?;
    let weekly = "/job/weekly";
    let expected = [
        "/open",
        "/actors/cart/1/method/timer/tick",
        weekly,
        "/on/orders",
        weekly,
        "/actors/cart/1/method/remind/idle",
        weekly,
        weekly,
    ];
    assert_eq!(kit.listed("calls", "", "path")?, expected);
    kit.advance("1h")?;
    assert_eq!(kit.listed("calls", "path=/close", "status")?, [200]);
    Ok(())
}

#[test]
fn lifetimes_end_and_sessions_of_live_processes_do_not() -> Result<()> {
    let kit = Kit::start("", &[])?;
    kit.post(
        "/v1.0/state/statestore",
        json!([{ "key": "offer", "value": 1, "metadata": { "ttlInSeconds": "3600" } }]),
    )?;
    let lock = |owner| {
        kit.post(
            "/v1.0-alpha1/lock/lockstore",
            json!({ "resourceId": "a", "lockOwner": owner, "expiryInSeconds": 3600 }),
        )
    };
    lock("first")?;
    let session = kit.post("/v1.0-alpha1/sessions/lockstore", json!({ "expiryInSeconds": 60 }))?;
    kit.control("advance", json!({ "by": 3480.5 }))?;
    assert_eq!(kit.get("/v1.0/state/statestore/offer")?.status, 200);
    assert_eq!(lock("second")?["success"], false);
    kit.advance("2m")?;
    assert_eq!(kit.get("/v1.0/state/statestore/offer")?.status, 204);
    assert_eq!(lock("second")?["success"], true);
    let renewed = kit.post(
        &format!("/v1.0-alpha1/sessions/lockstore/{}", session["session"].as_str().unwrap()),
        json!({}),
    )?;
    assert_eq!(renewed["fencingToken"], session["fencingToken"]);
    Ok(())
}

#[test]
fn the_clock_does_not_jump_while_a_handler_runs() -> Result<()> {
    let (app, kit, gate) = app(Duration::ZERO)?;
    let closed = gate.lock();
    kit.post(
        "/v1.0/state/statestore",
        json!([{ "key": "offer", "value": 1, "metadata": { "ttlInSeconds": "3600" } }]),
    )?;
    kit.post("/v1.0/publish/pubsub/orders", json!(1))?;
    let refused = kit.try_post("/v1.0-alpha1/test/advance", json!({ "by": "1d", "timeout": 2 }))?;
    assert_eq!(refused.code(), "ERR_TEST_NOT_SETTLED");
    assert!(refused.text().contains("pubsub -> shop: event orders"), "{}", refused.text());
    assert_eq!(kit.get("/v1.0/state/statestore/offer")?.status, 200);
    drop(closed);
    kit.advance("1d")?;
    assert_eq!(app.bodies("/on/orders").len(), 1);
    Ok(())
}

#[test]
fn finish_runs_retries_and_names_what_never_ends() -> Result<()> {
    let (_app, kit, _) = app(Duration::ZERO)?;
    kit.control("faults", json!({ "fault": "lose-response", "subject": "orders" }))?;
    kit.post("/v1.0/jobs/always", json!({ "schedule": "@every 1m" }))?;
    kit.post("/v1.0/publish/pubsub/orders", json!(1))?;
    assert_eq!(kit.control("finish", json!({}))?["unfinished"], json!([]));
    assert_eq!(kit.listed("calls", "path=/on/orders", "status")?, [200, 200]);
    kit.post("/v1.0/publish/pubsub/poison", json!(1))?;
    let left = &kit.control("finish", json!({}))?["unfinished"];
    assert_eq!(
        (&left[0]["name"], &left[0]["failing"], left.get(1)),
        (&json!("topic poison"), &json!(true), None)
    );
    Ok(())
}

#[test]
fn a_frequent_job_makes_no_other_work_late() -> Result<()> {
    let (_app, kit, _) = app(Duration::ZERO)?;
    kit.post("/v1.0/jobs/always", json!({ "schedule": "@every 31m" }))?;
    kit.post("/v1.0/jobs/once", json!({ "dueTime": "72h", "ttl": "1m" }))?;
    kit.post("/v1.0/jobs/thrice", json!({ "schedule": "@every 30h", "repeats": 3 }))?;
    kit.post("/v1.0/publish/pubsub/orders?metadata.deliverAfter=80h", json!(1))?;
    assert_eq!(kit.control("finish", json!({}))?["unfinished"], json!([]));
    let mut paths = kit.listed("calls", "", "path")?;
    assert_eq!(kit.listed("calls", "path=/job/always", "path")?.len(), 90 * 60 / 31);
    paths.retain(|path| path != "/job/always");
    assert_eq!(paths, ["/job/thrice", "/job/thrice", "/job/once", "/on/orders", "/job/thrice"]);
    Ok(())
}

#[test]
fn finish_waits_for_a_timer_and_for_the_retry_of_a_recurring_job() -> Result<()> {
    let (_app, kit, _) = app(Duration::ZERO)?;
    kit.control("faults", json!({ "fault": "fail", "operation": "job" }))?;
    kit.post("/v1.0/jobs/daily", json!({ "dueTime": "0s", "schedule": "@every 24h" }))?;
    kit.control("finish", json!({}))?;
    assert_eq!(kit.listed("calls", "", "path")?, ["/job/daily"]);
    kit.post("/v1.0/actors/cart/1/timers/tick", json!({ "dueTime": "10m" }))?;
    kit.control("finish", json!({}))?;
    assert_eq!(kit.listed("calls", "path=*/tick", "status")?, [200]);
    Ok(())
}

#[test]
fn finish_waits_for_recurring_work_that_has_an_end() -> Result<()> {
    let (_app, kit, _) = app(Duration::ZERO)?;
    for (path, body, calls) in [
        ("jobs/a", json!({ "schedule": "@every 1h", "dueTime": "1h", "ttl": "90m" }), 2),
        ("actors/cart/1/reminders/b", json!({ "period": "R3/PT1H" }), 5),
    ] {
        kit.post(&format!("/v1.0/{path}"), body)?;
        assert_eq!(kit.control("finish", json!({}))?["unfinished"], json!([]));
        assert_eq!(kit.listed("calls", "", "path")?.len(), calls, "{path}");
    }
    Ok(())
}

#[test]
fn the_clock_waits_until_the_app_has_accepted_its_cron_binding() -> Result<()> {
    let app = App::start(|request| {
        if request.method == "OPTIONS" {
            std::thread::sleep(Duration::from_millis(1500));
        }
        Reply::status(if request.path == "/tick" { 200 } else { 404 })
    })?;
    let cron = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: tick}, spec: {type: bindings.cron, version: v1, metadata: [{name: schedule, value: '@every 1h'}]}}";
    let kit = Kit::start(cron, &["--app-port", &app.port.to_string()])?;
    kit.advance("5h")?;
    assert_eq!(kit.listed("calls", "", "path")?, ["/tick"; 5]);
    Ok(())
}

#[test]
fn a_chain_of_waits_fits_into_their_sum() -> Result<()> {
    let (_app, kit, _) = app(Duration::from_millis(100))?;
    kit.post("/v1.0-alpha1/sagas/dunning/start", json!({}))?;
    kit.advance("2d")?;
    assert_eq!(kit.listed("calls", "", "path")?, ["/remind", "/warn"]);
    Ok(())
}

#[test]
fn the_wait_for_a_semantic_lock_is_skipped() -> Result<()> {
    let saga = "{apiVersion: outrigger.dev/v1, kind: Saga, metadata: {name: hold}, spec: {steps: [
        {name: take, call: {app: pay, path: /take}, locks: {store: statestore, keys: [seat]}},
        {name: keep, wait: {for: 50s}}]}}";
    let kit = Kit::start(saga, &["--stub", "pay"])?;
    for _ in 0..2 {
        kit.post("/v1.0-alpha1/sagas/hold/start", json!({}))?;
    }
    for calls in [1, 2] {
        kit.control("advance", json!({ "by": "30s", "timeout": 4 }))?;
        assert_eq!(kit.listed("calls", "", "path")?.len(), calls);
    }
    Ok(())
}

#[test]
fn a_breaker_does_not_stay_open_over_the_jumps() -> Result<()> {
    let (_app, kit, _) = app(Duration::ZERO)?;
    kit.control("stubs", json!({ "target": "shop", "path": "/open", "status": 503, "times": 3 }))?;
    kit.post("/v1.0-alpha1/sagas/trial/start", json!({}))?;
    kit.advance("1d")?;
    assert_eq!(kit.listed("calls", "", "status")?, [503, 503, 503, 200]);
    Ok(())
}

#[test]
fn a_handler_stays_in_flight_when_its_caller_has_given_up() -> Result<()> {
    let (_app, kit, gate) = app(Duration::ZERO)?;
    let closed = gate.lock();
    let response = http::send(
        kit.port,
        "POST",
        "/v1.0/invoke/shop/method/slow",
        &[("outrigger-timeout-ms", "1000")],
        b"",
    )?;
    assert_eq!(response.status, 504);
    let refused = kit.try_post("/v1.0-alpha1/test/settle", json!({ "timeout": 1 }))?;
    assert!(refused.text().contains("call /slow"), "{}", refused.text());
    drop(closed);
    kit.control("settle", json!({})).map(drop)
}

#[test]
fn a_wrong_request_names_its_mistake() -> Result<()> {
    let kit = Kit::start("", &[])?;
    for (body, message) in [
        (json!({}), "either `by` or `to`"),
        (json!({ "days": 3 }), "unknown field `days`"),
        (json!({ "by": "-1h" }), "negative"),
        (json!({ "by": "40000d" }), "100 years"),
        (json!({ "to": "2001-01-01T00:00:00Z" }), "cannot go back"),
    ] {
        let response = kit.try_post("/v1.0-alpha1/test/advance", body)?;
        assert!(response.status == 400 && response.text().contains(message), "{}", response.text());
    }
    assert_eq!(kit.get("/v1.0-alpha1/test/calls?app=pay")?.status, 400);
    Ok(())
}

#[test]
fn a_receipt_expires_with_its_inbox_id() -> Result<()> {
    let kit = Kit::start("", &[])?;
    let upsert = |key| json!({ "operation": "upsert", "request": { "key": key, "value": 1 } });
    let operations = ["outrigger-receipt:a", "outrigger-receipt:b"].map(upsert);
    kit.post(
        "/v1.0/state/statestore/transaction",
        json!({ "operations": operations, "metadata": { "inboxId": "a" } }),
    )?;
    let status =
        |id| kit.get(&format!("/v1.0/state/statestore/outrigger-receipt:{id}")).map(|it| it.status);
    let listed = |prefix| {
        kit.get(&format!("/v1.0-alpha1/state/statestore?prefix={prefix}"))
            .map(|it| it.text().contains("receipt:a"))
    };
    assert_eq!([listed("")?, listed("outrigger-receipt:")?], [false, true]);
    kit.advance("6d23h")?;
    assert_eq!(status("a")?, 200);
    kit.advance("1h")?;
    assert_eq!([status("a")?, status("b")?], [204, 200]);
    Ok(())
}
