//! Sagas, idempotency keys and a transaction that a released binary has left go on, once each.
//! `tests/released/sagas/README.md` says what is stored and how the folder was made.

use super::{released, unpack};
use anyhow::{Context, Result};
use outrigger_tests::{App, Reply, Start, eventually};
use serde_json::{Value, json};
use std::{fs, time::UNIX_EPOCH};

#[test]
fn sagas_keys_and_transactions_go_on() -> Result<()> {
    let folder = unpack("sagas/data")?;
    let app = App::start(|it| Reply::status(if it.method == "POST" { 200 } else { 404 }))?;
    let start = Start::sidecar("shop").app_port(app.port).switch("--idempotency-keys");
    let node = start.data(&folder.join("data")).ready()?;
    let locked = || node.get("/v1.0/state/statestore/stock-waits?metadata.onPending=fail");
    assert_eq!(locked()?.status, 409);
    node.post("/v1.0/workflows/dapr/waits/raiseEvent/approval", &json!(true))?;
    assert_eq!(node.post("/v1.0-alpha1/sagas/stuck/retry", &Value::Null)?.status, 202);
    let ends = |id: &str, status: &str| {
        let instance = || Some(node.get(&format!("/v1.0/workflows/dapr/{id}")).ok()?.json());
        eventually(id, || instance().filter(|it| it["runtimeStatus"] == status))
    };
    assert_eq!(ends("waits", "COMPLETED")["properties"]["dapr.workflow.output"], "\"first\"");
    ends("stuck", "FAILED");
    assert_eq!(locked()?.status, 204);
    assert_eq!(app.wait_for("/t/commit", 1)[0]["transaction"], "doubt");
    let counts = ["/reserve", "/charge/waits", "/release"].map(|path| app.bodies(path).len());
    assert_eq!(counts, [0, 1, 1]);

    let made: Value = serde_json::from_slice(&fs::read(released("sagas/made.json"))?)?;
    let age =
        UNIX_EPOCH.elapsed()?.as_secs().saturating_sub(made["unix"].as_u64().context("no time")?);
    let requests = [
        ("call", "/v1.0/invoke/shop/method/pay", "1"),
        ("save", "/v1.0/state/statestore", r#"[{"key": "k", "value": 1}]"#),
    ];
    for (key, path, body) in requests.into_iter().filter(|_| age < 364 * 86_400) {
        let answer = node.send("POST", path, &[("idempotency-key", key)], body.as_bytes())?;
        assert_eq!(answer.header("idempotent-replayed"), Some("true"), "{answer:?}");
    }
    Ok(())
}
