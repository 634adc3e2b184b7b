//! What happens to payloads between publisher and consumer: claim check and upcasting.

use anyhow::Result;
use outrigger_tests::{
    Folder, Node, Start,
    app::{App, Reply},
    wait::eventually,
};
use serde_json::{Value, json};
use std::{
    collections::HashMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
};

fn sidecar(kind: &str, settings: &[(&str, &str)]) -> Start {
    let settings = settings.iter().map(|(name, value)| json!({ "name": name, "value": value }));
    let component = json!({
        "apiVersion": "dapr.io/v1alpha1",
        "kind": "Component",
        "metadata": { "name": "pubsub" },
        "spec": { "type": kind, "version": "v1", "metadata": settings.collect::<Value>() },
    });
    Start::sidecar("shop").resource("pubsub.yaml", &component.to_string())
}

fn post(node: &Node, path: &str, body: &Value) -> Result<Value> {
    let answer = node.post(path, body)?;
    anyhow::ensure!(answer.status < 300, "{answer:?}");
    Ok(answer.json())
}

/// A large payload is stored, survives a kill, and is delivered and deleted. `blobs` counts the stored blobs.
fn round_trip(settings: &[(&str, &str)], blobs: impl Fn() -> usize) -> Result<()> {
    let data = Folder::new("claim-data")?;
    let start = || sidecar("pubsub.outrigger", settings).data(data.path());
    let mut node = start().ready()?;
    let payloads = [json!("x".repeat(300_000)), json!("small")];
    for payload in &payloads {
        post(&node, "/v1.0/publish/pubsub/scans?metadata.partitionKey=k", payload)?;
    }
    assert_eq!(blobs(), 1);
    node.kill()?;
    let app = App::subscriber("pubsub", &["scans"])?;
    let _node = start().app_port(app.port).ready()?;
    assert!(app.wait_for("/on/scans", 2).iter().map(|event| &event["data"]).eq(&payloads));
    eventually("the blob to be deleted", || (blobs() == 0).then_some(()));
    Ok(())
}

#[test]
fn large_payloads_are_kept_in_a_folder() -> Result<()> {
    let folder = Folder::new("claim-blobs")?;
    let path = folder.join("blobs");
    let settings = [("claimCheckStore", &*path.to_string_lossy())];
    assert!(
        sidecar("pubsub.in-memory", &settings)
            .ready()
            .is_err_and(|error| error.to_string().contains("durable embedded store"))
    );
    round_trip(&settings, || path.read_dir().unwrap().count())
}

#[test]
fn large_payloads_are_kept_in_a_bucket() -> Result<()> {
    let objects = Arc::new(Mutex::new(HashMap::new()));
    let stored = Arc::clone(&objects);
    let is_first = AtomicBool::new(true);
    let server = App::start(move |request| {
        let mut objects = stored.lock().unwrap();
        let path = request.path.clone();
        let signed = request.header("authorization").is_some_and(|text| text.contains("=id/"));
        match &*request.method {
            _ if !signed || !path.starts_with("/bucket/events/") => return Reply::status(403),
            _ if is_first.swap(false, Ordering::SeqCst) => {
                return Reply::status(503).body("<Code>SlowDown</Code>");
            }
            "GET" => {
                return Reply::status(200).body(objects.get(&path).cloned().unwrap_or_default());
            }
            "PUT" => objects.insert(path, request.body.clone()),
            _ => objects.remove(&path),
        };
        Reply::status(200)
    })?;
    let url = format!("http://127.0.0.1:{}/bucket/events", server.port);
    let settings =
        [("claimCheckStore", &*url), ("claimCheckAccessKey", "id"), ("claimCheckSecretKey", "key")];
    round_trip(&settings, || objects.lock().unwrap().len())
}

#[test]
fn old_events_are_upcast_when_pushed_and_when_pulled() -> Result<()> {
    let app = App::subscriber("pubsub", &["orders"])?;
    let node = sidecar("pubsub.outrigger", &[("keepHandled", "1h")]).app_port(app.port).ready()?;
    let register = |topic: &str, title: &str, upcast: &str| {
        let schema = json!({ "title": title, "type": "object" }).to_string();
        let path = format!("/v1.0-alpha1/schema-registry/subjects/{topic}-value/versions");
        post(&node, &path, &json!({ "schemaType": "JSON", "schema": schema, "upcast": upcast }))
    };
    let publish = |target: &str, price: u32| {
        post(&node, &format!("/v1.0/publish/pubsub/{target}"), &json!({ "price": price }))
    };
    let pull = |topic: &str| {
        let path = format!("/v1.0-alpha1/topics/pubsub/{topic}/receive");
        let next =
            || post(&node, &path, &json!({ "group": "late" })).ok()?["events"].get(0).cloned();
        eventually("an event", next)
    };
    let step = "{'price': data.price * 100}";
    register("orders", "euros", "")?;
    publish("orders", 1)?;
    assert_eq!(app.wait_for("/on/orders", 1)[0]["data"]["price"], 1);
    register("orders", "cents", step)?;
    let event = pull("orders")["message"].take();
    assert_eq!((&event["data"]["price"], &event["outriggerschema"]), (&json!(100), &json!("2")));
    publish("orders?metadata.outriggerschema=1", 2)?;
    assert_eq!(app.wait_for("/on/orders", 2)[1]["data"]["price"], 200);
    publish("orders", 300)?;
    assert_eq!(app.wait_for("/on/orders", 3)[2]["data"]["price"], 300);

    // A faulty step withholds the event until it is replaced.
    register("raw", "euros", "")?;
    publish("raw?metadata.rawPayload=true", 4)?;
    register("raw", "cents", "{'price': data.typo}")?;
    let path = "/v1.0-alpha1/topics/pubsub/raw/receive";
    assert_eq!(post(&node, path, &json!({ "group": "late" }))?["events"], json!([]));
    register("raw", "cents", step)?;
    assert_eq!(pull("raw")["message"], json!({ "price": 400 }));
    Ok(())
}
