//! A namespace's move from Dapr, and `outrigger k8s check`. An idle container `daprd`, and data in Dapr's format, stand in for Dapr.

use crate::harness::{APP_IMAGE, Namespace, Pod, app, kubectl, load_image, outrigger, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{env, process::Command};

const EXIT_PROBLEMS: i32 = 10;

#[test]
fn a_checked_namespace_moves_and_finds_its_data() -> Result<()> {
    let namespace = Namespace::labelled("moving", &[("outrigger.dev/enabled", "false")])?;
    let name = namespace.name.as_str();
    let redis = start_under_dapr(&namespace)?;
    write_as_dapr(&redis, name)?;

    let refused = outrigger(&["k8s", "check", name, "-o", "json"])?;
    assert_eq!(refused.status.code(), Some(EXIT_PROBLEMS), "{refused:?}");
    let report: Value = serde_json::from_slice(&refused.stdout)?;
    let findings = report["findings"].as_array().context("no findings")?;
    let errors = findings.iter().filter(|finding| finding["severity"] == "error");
    let objects = Vec::from_iter(errors.map(|finding| &finding["object"]));
    assert_eq!(
        objects,
        ["component/events", "component/locks", "component/queue", "component/state"]
    );
    assert_eq!(report["apps"], json!(["cart"]));

    namespace.delete("component/queue")?;
    let host = format!("--from-literal=host={}:6379", redis.ip);
    namespace.kubectl(&["create", "secret", "generic", "redis", &host])?;
    let passed = outrigger(&["k8s", "check", name])?;
    assert!(passed.status.success(), "{passed:?}");
    // The warning about actors remains.
    assert_eq!(outrigger(&["k8s", "check", name, "--strict"])?.status.code(), Some(EXIT_PROBLEMS));

    namespace.kubectl(&["scale", "deployment/cart", "--replicas=0"])?;
    namespace.kubectl(&["wait", "--for=delete", "pod", "--selector=app=cart", "--timeout=4m"])?;
    kubectl(&["label", "namespace", name, "outrigger.dev/enabled=true", "--overwrite"])?;
    namespace.kubectl(&["scale", "deployment/cart", "--replicas=1"])?;
    namespace.rollout("deployment/cart")?;
    finds_the_data(&namespace.ready_pod("app=cart")?)
}

#[test]
fn a_misspelt_namespace_does_not_pass() -> Result<()> {
    let output = outrigger(&["k8s", "check", "defualt"])?;
    assert!(!output.status.success());
    assert!(String::from_utf8(output.stderr)?.contains("there is no namespace"));
    Ok(())
}

/// Returns the pod of Redis.
fn start_under_dapr(namespace: &Namespace) -> Result<Pod> {
    let path = env::var_os("PATH").context("no PATH")?;
    let server = env::split_paths(&path).map(|it| it.join("redis-server")).find(|it| it.is_file());
    load_image("redis:test", &server.context("redis-server is not installed")?)?;
    namespace.apply(include_str!("fixtures/moving/resources.yaml"))?;

    let mut cart = app("cart", &[]);
    let containers = &mut cart["spec"]["template"]["spec"]["containers"];
    containers[0]["env"] = json!([{ "name": "ACTORS", "value": r#"{"entities":["Cart"]}"# }]);
    let daprd = json!({ "name": "daprd", "image": APP_IMAGE, "env": [{ "name": "PORT", "value": "3500" }] });
    containers.as_array_mut().context("no containers")?.push(daprd);
    namespace.apply(&cart)?;
    let before = namespace.ready_pod("app=cart")?;
    assert_eq!(before.object["spec"]["containers"][1]["image"], APP_IMAGE);
    namespace.ready_pod("app=redis")
}

/// Dapr puts the namespace into keys, topics and groups, but not into the names of actors and locks.
fn write_as_dapr(redis: &Pod, namespace: &str) -> Result<()> {
    let event = |id| json!({ "specversion": "1.0", "id": id, "source": "cart", "type": "order", "data": {} });
    for command in [
        format!("hset {namespace}.cart||total data 41 version 1"),
        "hset cart||Cart||ann||items data 3 version 1".to_owned(),
        "set lock||namespace||stock dapr".to_owned(),
        format!("xadd {namespace}orders * data {}", event("handled")),
        format!("xgroup create {namespace}orders {namespace}.cart $"),
        format!("xadd {namespace}orders * data {}", event("waiting")),
    ] {
        let mut client = Command::new("redis-cli");
        let output =
            client.args(["-e", "-h", &redis.ip.to_string()]).args(command.split(' ')).output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
    }
    Ok(())
}

fn finds_the_data(cart: &Pod) -> Result<()> {
    let api = cart.sidecar();
    assert_eq!(api.get("/v1.0/state/state/total")?.text(), "41");
    until("the actor is active", || {
        let response = api.post("/v1.0/actors/Cart/ann/method/open", &json!({}))?;
        ensure!(response.status == 200, "{}", response.text());
        Ok(())
    })?;
    assert_eq!(api.get("/v1.0/actors/Cart/ann/state/items")?.text(), "3");
    let lock = json!({ "resourceId": "stock", "lockOwner": "moved", "expiryInSeconds": 60 });
    assert_eq!(api.post("/v1.0-alpha1/lock/locks", &lock)?.json()["success"], false);
    let delivered = until("the waiting event is delivered", || {
        let seen = cart.seen("/orders")?;
        ensure!(seen.iter().any(|request| request["body"]["id"] == "waiting"), "{seen:?}");
        Ok(seen)
    })?;
    assert!(delivered.iter().all(|request| request["body"]["id"] != "handled"), "{delivered:?}");
    Ok(())
}
