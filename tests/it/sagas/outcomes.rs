//! Steps whose outcome is late, unknown or a refusal.

use super::{accepted, becomes, document, has_problem, shop, start};
use anyhow::Result;
use outrigger_tests::{App, Reply, Start, eventually};
use serde_json::json;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

#[test]
fn a_compensation_waits_for_its_step_wherever_it_goes() -> Result<()> {
    let is_charged = AtomicBool::new(false);
    let app = App::start(move |it| match &*it.path {
        "/charge" => {
            std::thread::sleep(Duration::from_secs(4));
            is_charged.store(true, Ordering::SeqCst);
            Reply::status(200)
        }
        "/refund" if is_charged.load(Ordering::SeqCst) => Reply::status(200),
        _ => Reply::status(404),
    })?;
    let steps = "
  steps:
    - name: charge
      call: {app: pay, path: /charge, method: GET, headers: {x-user: ann}}
      timeout: 2s
      compensate: {call: {app: shop, path: /refund}}";
    let node = shop(&app, steps).ready()?;
    let keys = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: pay}\nspec: {idempotency: {paths: [/other], scopeHeaders: [x-user]}}";
    let keys = node.home.write("keys.yaml", keys)?;
    let _pay = Start::sidecar("pay")
        .app_port(app.port)
        .flag("--config", &keys.to_string_lossy())
        .data(&node.data)
        .ready()?;
    start(&node, "a", "")?;
    becomes(&node, "a", "FAILED");
    assert_eq!(["/charge", "/refund"].map(|it| app.bodies(it).len()), [1, 1]);
    Ok(())
}

#[test]
fn an_interrupted_pivot_gets_a_new_key_only_by_an_order_and_after_a_last_question() -> Result<()> {
    let is_stored = Arc::new(AtomicBool::new(false));
    let has_response = Arc::clone(&is_stored);
    // It plays the runtime of the callee.
    let app = App::start(move |it| match it.header("idempotency-key") {
        Some(key) if key.ends_with(":charge") && !has_response.load(Ordering::SeqCst) => {
            Reply::status(500)
                .with("outrigger-idempotency", "interrupted")
                .body("ERR_IDEMPOTENCY_INTERRUPTED")
        }
        Some(_) => Reply::status(200),
        None => Reply::status(404),
    })?;
    let saga = document(
        "Saga",
        "order",
        "\n  steps: [{name: charge, pivot: true, call: {app: shop, path: /charge}}]",
    );
    let node = Start::sidecar("shop").app_port(app.port).resource("order.yaml", &saga).ready()?;
    for (id, is_found, is_ordered, keys) in
        [("late", true, false, 1), ("asked", true, true, 1), ("lost", false, true, 2)]
    {
        is_stored.store(false, Ordering::SeqCst);
        start(&node, id, "")?;
        eventually("the unknown outcome", || {
            node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.text().find("INTERRUPTED")
        });
        eventually("the problem", || has_problem(&node, "saga-needs-operator"));
        is_stored.store(is_found, Ordering::SeqCst);
        if is_ordered {
            accepted(&node, &format!("/v1.0-alpha1/sagas/{id}/retry"), &json!({}))?;
        }
        becomes(&node, id, "COMPLETED");
        let own = app
            .seen()
            .into_iter()
            .filter(|it| it.header("outrigger-saga-id") == Some(&format!("shop/{id}")));
        assert_eq!(
            BTreeSet::from_iter(own.map(|it| it.header("idempotency-key").map(str::to_owned)))
                .len(),
            keys,
            "{id}"
        );
    }
    Ok(())
}

#[test]
fn a_step_finds_the_version_that_has_its_route() -> Result<()> {
    let old = App::start(|_| Reply::status(404))?;
    let has_failed = AtomicBool::new(false);
    let new = App::start(move |it| match &*it.path {
        "/charge" => Reply::status(if has_failed.swap(true, Ordering::SeqCst) { 200 } else { 500 }),
        _ => Reply::status(404),
    })?;
    let node =
        shop(&old, "\n  steps: [{name: charge, pivot: true, retry: {initialInterval: 10ms}, call: {app: pay, path: /charge}}]")
            .ready()?;
    let deploy = |app: &App, version| {
        Start::sidecar("pay")
            .app_port(app.port)
            .flag("--app-version", version)
            .switch("--idempotency-keys")
            .data(&node.data)
            .ready()
    };
    let _old = deploy(&old, "v1")?;
    eventually("the rollout", || {
        accepted(&node, "/v1.0-alpha1/rollouts/pay", &json!({"version": "v2", "steps": "50%:10m"}))
            .ok()
    });
    let _new = deploy(&new, "v2")?;
    eventually("the canary", || {
        node.post("/v1.0/invoke/pay/method/ping", &json!(1)).ok()?;
        new.bodies("/ping").pop()
    });
    for id in ["a", "b", "c", "d"] {
        start(&node, id, "")?;
        becomes(&node, id, "COMPLETED");
    }
    assert_eq!(new.bodies("/charge").len(), 5);
    Ok(())
}
