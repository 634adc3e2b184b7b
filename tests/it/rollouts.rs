//! Rollouts between two real versions of an app, each with a runtime of its own.
#![cfg(test)]

use crate::commands::{run, stdout_of};
use anyhow::Result;
use outrigger_tests::{App, Node, Reply, Start, app::subscriptions, eventually};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// An instance that answers calls and events with these statuses.
fn deploy(
    caller: &Node,
    version: &'static str,
    (calls, events): (u16, u16),
) -> Result<(Node, App)> {
    let app = App::start(move |it| match it.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("pubsub", &["paid"])),
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        path if path.ends_with("/work") => Reply::status(calls).body(version),
        "/on/paid" => Reply::status(events),
        path if path.starts_with("/job/") || path.starts_with("/actors/") => Reply::status(200),
        _ => Reply::status(404),
    })?;
    let start = Start::sidecar("shop").app_port(app.port).flag("--app-version", version);
    Ok((start.components().data(&caller.data).ready()?, app))
}

/// A caller, the first version, and a rollout of the second.
fn begin(plan: &[&str]) -> Result<(Node, (Node, App))> {
    let caller = Start::sidecar("web").components().ready()?;
    let old = deploy(&caller, "v1", (200, 200))?;
    eventually("the rollout", || {
        stdout_of(&caller, &[&["rollout", "start", "shop", "v2"], plan].concat()).ok()
    });
    Ok((caller, old))
}

fn status(caller: &Node) -> Value {
    caller.get("/v1.0-alpha1/rollouts/shop").unwrap().json()
}

fn call(caller: &Node, headers: &[(&str, &str)]) -> String {
    caller.send("GET", "/v1.0/invoke/shop/method/work", headers, b"").unwrap().text()
}

fn until_all_calls_reach(caller: &Node, version: &str) {
    eventually(version, || (0..50).all(|_| call(caller, &[]) == version).then_some(()));
}

#[test]
fn a_version_that_fails_calls_goes_back_and_stays_out_after_a_restart() -> Result<()> {
    let (caller, (mut old, _app)) = begin(&["20%:10m"])?;
    let mut new = deploy(&caller, "v2", (500, 200))?;
    let verdict = eventually("the rollback", || {
        (0..10).for_each(|_| drop(call(&caller, &[])));
        Some(status(&caller)).filter(|it| it["phase"] == "rolledBack")
    });
    assert!(verdict["cause"].as_str().unwrap().contains("calls failed"), "{verdict}");
    assert_eq!(run(&caller, &["rollout", "status", "shop", "--wait"])?.status.code(), Some(1));
    new.0.kill()?;
    let _new = deploy(&caller, "v2", (500, 200))?;
    eventually("a preview", || {
        (call(&caller, &[("outrigger-version", "v2")]) == "v2").then_some(())
    });
    assert!((0..50).all(|_| call(&caller, &[]) == "v1"));
    // The pipeline of the commit that reverts it.
    assert!(stdout_of(&caller, &["rollout", "start", "shop", "v1"])?.contains("has won"));
    assert!(!run(&caller, &["rollout", "abort", "shop"])?.status.success());
    assert!((0..50).all(|_| call(&caller, &[]) == "v1"));
    old.stop()?;
    until_all_calls_reach(&caller, "v2");
    Ok(())
}

#[test]
fn a_version_that_fails_events_goes_back_and_each_is_handled_once() -> Result<()> {
    let (caller, (_old, old)) = begin(&["30%:10m"])?;
    let (_new, new) = deploy(&caller, "v2", (200, 500))?;
    let mut sent = 0;
    let mut publish = |count| {
        for _ in 0..count {
            sent += 1;
            assert_eq!(caller.post("/v1.0/publish/pubsub/paid", &json!(sent)).unwrap().status, 204);
        }
        sent
    };
    eventually("the rollback", || {
        (publish(2) > 0 && status(&caller)["phase"] == "rolledBack").then_some(())
    });
    drop(old.wait_for("/on/paid", publish(0)));
    let failed = new.bodies("/on/paid").len();
    let all = publish(50);
    let handled = old.wait_for("/on/paid", all);
    let distinct: BTreeSet<_> = handled.iter().map(|it| it["data"].as_u64()).collect();
    assert_eq!((handled.len(), distinct.len(), new.bodies("/on/paid").len()), (all, all, failed));
    Ok(())
}

#[test]
fn blue_green_moves_calls_and_jobs_when_it_is_promoted() -> Result<()> {
    let (caller, (old, old_app)) = begin(&["0%:manual", "--bake", "1s", "--outcomes", "30"])?;
    let (new, new_app) = deploy(&caller, "v2", (200, 200))?;
    eventually("the first step", || (status(&caller)["phase"] == "stepping").then_some(()));
    let schedule = |at: &Node, name: &str| {
        (0..8).try_for_each(|it| {
            at.post(&format!("/v1.0-alpha1/jobs/{name}{it}"), &json!({"dueTime": "0s"})).map(drop)
        })
    };
    schedule(&new, "early")?;
    (0..8).for_each(|it| drop(old_app.wait_for(&format!("/job/early{it}"), 1)));
    assert!((0..50).all(|_| call(&caller, &[]) == "v1"));

    let limited = ["rollout", "status", "shop", "--wait", "--at-most=1s"];
    assert_eq!(run(&caller, &limited)?.status.code(), Some(7));
    stdout_of(&caller, &["rollout", "promote", "shop"])?;
    eventually("the end", || {
        (call(&caller, &[]) == "v2" && status(&caller)["phase"] == "done").then_some(())
    });
    stdout_of(&caller, &["rollout", "status", "shop", "--wait"])?;
    until_all_calls_reach(&caller, "v2");
    schedule(&old, "late")?;
    (0..8).for_each(|it| drop(new_app.wait_for(&format!("/job/late{it}"), 1)));
    assert_eq!(
        [old_app, new_app].map(|it| it
            .seen()
            .iter()
            .filter(|it| it.path.starts_with("/job/"))
            .count()),
        [8, 8]
    );
    Ok(())
}

#[test]
fn a_version_that_fails_the_turns_of_actors_goes_back() -> Result<()> {
    let (caller, _old) = begin(&["0%:manual", "--bake", "10m", "--outcomes", "30"])?;
    let _new = deploy(&caller, "v2", (500, 200))?;
    let turn =
        |id| caller.post(&format!("/v1.0/actors/Cart/{id}/method/work"), &json!(1)).unwrap().text();
    eventually("the first step", || (status(&caller)["phase"] == "stepping").then_some(()));
    assert!((0..100).all(|id| turn(id) == "v1"));
    stdout_of(&caller, &["rollout", "promote", "shop"])?;
    eventually("the rollback", || {
        (0..20).for_each(|id| drop(turn(id)));
        (status(&caller)["phase"] == "rolledBack").then_some(())
    });
    eventually("the actors at the old version", || {
        (0..100).all(|id| turn(id) == "v1").then_some(())
    });
    Ok(())
}

#[test]
fn a_version_without_a_share_pulls_nothing_between_the_requests_of_the_other() -> Result<()> {
    let (caller, (old, _app)) = begin(&["0%:manual"])?;
    let (new, _app) = deploy(&caller, "v2", (200, 200))?;
    let pull = |at: &Node, seconds: f64| {
        let wanted = json!({"waitInSeconds": seconds});
        let pulled = at.post("/v1.0-alpha1/topics/pubsub/work/receive", &wanted).unwrap().json();
        pulled["events"].as_array().unwrap().len()
    };
    assert_eq!(pull(&old, 0.1), 0);
    caller.post("/v1.0/publish/pubsub/work", &json!(1))?;
    assert_eq!((pull(&new, 1.0), pull(&old, 10.0)), (0, 1));
    Ok(())
}

#[test]
fn a_rollback_empties_the_caches_of_callers() -> Result<()> {
    let (first, _old) = begin(&["99.9%:manual"])?;
    let _new = deploy(&first, "v2", (200, 200))?;
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {caches: {c: {freshFor: 10m}}}, targets: {apps: {shop: {cache: c}}}}}";
    let caller = Start::sidecar("app").resource("r.yaml", policy).data(&first.data).ready()?;
    eventually("a cached response of the new version", || {
        call(&caller, &[("cache-control", "no-cache")]);
        (call(&caller, &[]) == "v2").then_some(())
    });
    stdout_of(&caller, &["rollout", "abort", "shop"])?;
    until_all_calls_reach(&caller, "v1");
    Ok(())
}

#[test]
fn retries_and_previews_are_not_counted() -> Result<()> {
    let (caller, _old) = begin(&["99.9%:manual"])?;
    let _new = deploy(&caller, "v2", (500, 200))?;
    let counted = || status(&caller)["outcomes"][0]["count"].as_u64().unwrap();
    let before = eventually("a counted call", || {
        Some(counted()).filter(|it| *it > 0).or_else(|| {
            let is_stepping = status(&caller)["phase"] == "stepping";
            is_stepping.then(|| call(&caller, &[])).and(None)
        })
    });
    for _ in 0..100 {
        call(&caller, &[("outrigger-attempt", "2")]);
        call(&caller, &[("outrigger-version", "v2")]);
    }
    (0..55).for_each(|_| drop(call(&caller, &[])));
    let after = eventually("the report", || Some(counted()).filter(|it| *it > before + 50));
    assert!(after < before + 150, "{before} {after}");
    Ok(())
}

#[test]
fn a_new_version_gets_the_events_that_the_old_one_keeps_failing() -> Result<()> {
    let caller = Start::sidecar("web").components().ready()?;
    let (_old, old) = deploy(&caller, "v1", (200, 500))?;
    caller.post("/v1.0/publish/pubsub/paid", &json!(1))?;
    drop(old.wait_for("/on/paid", 1));
    eventually("the rollout", || {
        stdout_of(&caller, &["rollout", "start", "shop", "v2", "99.9%:manual"]).ok()
    });
    let (_new, new) = deploy(&caller, "v2", (200, 200))?;
    assert_eq!(new.wait_for("/on/paid", 1)[0]["data"], 1);
    Ok(())
}

#[test]
fn the_instances_of_a_version_are_called_in_turn() -> Result<()> {
    let (caller, _old) = begin(&["10%:manual"])?;
    let new = [(); 3].map(|()| deploy(&caller, "v2", (200, 200)).unwrap());
    let counts = || new.each_ref().map(|(_, app)| app.bodies("/work").len());
    eventually("a call of each", || {
        (0..20).for_each(|_| drop(call(&caller, &[])));
        (!counts().contains(&0)).then_some(())
    });
    let before = counts();
    assert!((0..5_000).filter(|_| call(&caller, &[]) == "v2").nth(29).is_some());
    let after = counts();
    assert!((0..3).all(|at| after[at] - before[at] >= 7), "{before:?} {after:?}");
    Ok(())
}

#[test]
fn an_slo_of_an_unknown_app_guards_no_rollout() -> Result<()> {
    let shop = App::start(|_| Reply::status(404))?;
    let node = Start::sidecar("shop")
        .app_port(shop.port)
        .flag("--app-version", "v1")
        .components()
        .ready()?;
    let start_with_slo_of = |app: &str| {
        let slo = json!({ "calls": { "app": app }, "target": "99%" }).to_string();
        node.send("PUT", "/v1.0-alpha1/slos/sales", &[], slo.as_bytes()).unwrap();
        let plan = json!({ "version": "v2", "steps": "5%:10m", "slo": "sales" });
        node.post("/v1.0-alpha1/rollouts/shop", &plan).unwrap()
    };
    eventually("the refusal", || {
        start_with_slo_of("shpo").text().contains("did you mean shop?").then_some(())
    });
    assert!(node.get("/v1.0-alpha1/problems")?.text().contains("slo-unknown-app"));
    assert_eq!(start_with_slo_of("shop").status, 200);

    // A retry of the start succeeds, but the running rollout would not watch another SLO.
    assert_eq!(start_with_slo_of("shop").status, 200);
    let slo = json!({ "calls": { "app": "shop" }, "target": "99.9%" }).to_string();
    node.send("PUT", "/v1.0-alpha1/slos/strict", &[], slo.as_bytes())?;
    let plan = json!({ "version": "v2", "steps": "5%:10m", "slo": "strict" });
    assert_eq!(node.post("/v1.0-alpha1/rollouts/shop", &plan)?.status, 409);
    Ok(())
}

#[test]
fn the_schedule_of_a_version_that_is_held_back_waits_for_its_promotion() -> Result<()> {
    let (caller, _old) = begin(&["0%:manual", "--bake", "1h"])?;
    let ticks = "{apiVersion: outrigger.dev/v1, kind: Workflow, metadata: {name: tick}, scopes: [shop], spec: {triggers: [{schedule: '@every 1s'}]}}";
    let app = App::subscriber("pubsub", &[])?;
    let start = Start::sidecar("shop").app_port(app.port).flag("--app-version", "v2");
    let new = start.components().resource("tick.yaml", ticks).data(&caller.data).ready()?;
    let first_tick =
        || new.get("/v1.0-alpha1/workflows?name=tick").unwrap().json()["workflows"].get(0).cloned();
    eventually("the first step", || (status(&caller)["phase"] == "stepping").then_some(()));
    assert_eq!(outrigger_tests::wait::poll(std::time::Duration::from_secs(2), first_tick), None);
    stdout_of(&caller, &["rollout", "promote", "shop"])?;
    eventually("a tick", first_tick);
    Ok(())
}

#[test]
fn a_failing_version_opens_only_its_own_breaker() -> Result<()> {
    let (operator, _old) = begin(&["50%:10m", "--outcomes", "10000"])?;
    let (_new, new_app) = deploy(&operator, "v2", (500, 200))?;
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {circuitBreakers: {b: {timeout: 10m, trip: consecutiveFailures > 1}}}, targets: {apps: {shop: {circuitBreaker: b}}}}}";
    let caller =
        Start::sidecar("guarded").resource("r.yaml", policy).data(&operator.data).ready()?;
    for _ in 0..2 {
        eventually("a failure", || (call(&caller, &[]) == "v2").then_some(()));
    }
    assert!((0..50).all(|_| call(&caller, &[]) == "v1"));
    assert_eq!(new_app.seen().iter().filter(|it| it.path.ends_with("/work")).count(), 2);
    Ok(())
}

#[test]
fn a_third_version_gets_no_work_and_a_retry_leaves_the_canary() -> Result<()> {
    let (caller, _old) = begin(&["50%:10m"])?;
    let _new = deploy(&caller, "v2", (200, 200))?;
    let _third = deploy(&caller, "v3", (200, 200))?;
    eventually("the canary", || (call(&caller, &[]) == "v2").then_some(()));
    for key in (0..100).map(|it| it.to_string()) {
        assert_ne!(call(&caller, &[("idempotency-key", &key)]), "v3");
        assert_eq!(call(&caller, &[("idempotency-key", &key)]), "v1");
    }
    Ok(())
}
