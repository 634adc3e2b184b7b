//! Encrypted state over HTTP and gRPC.

use crate::{
    grpc::channel,
    http::{Response, send},
    node::{Node, NodeOptions},
};
use outrigger_proto::{
    common::v1::StateItem,
    runtime::v1::{self as pb, dapr_client::DaprClient},
};
use outrigger_server::{ComponentPolicy, Components};
use outrigger_state::{AnyStore, Encryption, EncryptionKey, KeyPrefix, api::StateComponent};
use serde_json::{Value, json};
use std::sync::Arc;

/// Gives `statestore` the key `name`, a hexadecimal digit, and returns the store below.
fn use_key(node: &Node, name: &str) -> AnyStore {
    let mut components = Components::clone(&node.host.components.load_full());
    let store = components.of::<StateComponent>()["statestore"].store.clone();
    let primary = EncryptionKey::from_hex(name, &name.repeat(32));
    let component = StateComponent {
        name: "statestore".into(),
        store: store.clone(),
        encryption: Encryption { primary, ..Encryption::default() },
        prefix: KeyPrefix::AppId,
        ttl_default_seconds: None,
        outbox: None,
        outbound: ComponentPolicy::default(),
    };
    components.insert("statestore".to_owned(), Arc::new(component));
    node.host.use_components(Arc::new(components));
    store
}

async fn call(node: &Node, method: &'static str, path: &str, body: Value) -> Response {
    let port = node.http;
    let path = format!("/v1.0/state/statestore{path}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let sending = move || send(port, method, &path, &[], body.as_bytes()).unwrap();
    tokio::task::spawn_blocking(sending).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_write_encrypts_and_every_read_decrypts_or_fails() {
    let node = Node::start(NodeOptions::default()).await;
    let mut grpc = DaprClient::new(channel(&node).await);
    let store_name = || "statestore".to_owned();
    call(&node, "POST", "", json!([{ "key": "old", "value": 0 }])).await;
    let store = use_key(&node, "a");
    call(&node, "POST", "", json!([{ "key": "saved", "value": { "n": 1 } }])).await;

    let upsert = json!({ "operation": "upsert", "request": { "key": "tx", "value": "2" } });
    let once = json!({ "operations": [upsert], "metadata": { "inboxId": "i" } });
    call(&node, "POST", "/transaction", once.clone()).await;
    let metadata = [("contentType".to_owned(), "text/csv".to_owned())].into();
    let text =
        StateItem { key: "text".into(), value: "3,4".into(), metadata, ..Default::default() };
    let states = vec![text, StateItem { key: "empty".into(), ..Default::default() }];
    grpc.save_state(pb::SaveStateRequest { store_name: store_name(), states }).await.unwrap();

    let keys = ["old", "saved", "tx", "text", "empty"].map(str::to_owned);
    for key in &keys[1..] {
        let stored = store.get(&format!("compat||{key}")).await.unwrap().unwrap();
        assert!(stored.data.ends_with(b"||a"), "{stored:?}");
    }

    let text = call(&node, "GET", "/text", Value::Null).await;
    assert_eq!((&*text.text(), text.header("content-type")), ("3,4", Some("text/csv")));
    let bulk = call(&node, "POST", "/bulk", json!({ "keys": keys })).await.json();
    let data: Value = bulk.as_array().unwrap().iter().map(|item| item["data"].clone()).collect();
    assert_eq!(data, json!([0, { "n": 1 }, "2", "3,4", ""]));
    let get =
        pb::GetStateRequest { store_name: store_name(), key: "tx".into(), ..Default::default() };
    assert_eq!(grpc.get_state(get.clone()).await.unwrap().into_inner().data, r#""2""#);

    // Another key, and none.
    for name in ["b", ""] {
        use_key(&node, name);
        let refused = call(&node, "GET", "/saved", Value::Null).await;
        assert_eq!((refused.status, &*refused.code()), (500, "ERR_STATE_DECRYPT"));
        let refused = grpc.get_state(get.clone()).await.unwrap_err();
        assert!(refused.message().contains(r#"the key "a""#), "{refused}");
        let bulk = call(&node, "POST", "/bulk", json!({ "keys": keys })).await.json();
        assert_eq!((&bulk[0]["data"], bulk[1].get("data")), (&json!(0), None));
        assert!(bulk[1]["error"].as_str().unwrap().starts_with("ERR_STATE_DECRYPT"), "{bulk}");

        let store_name = store_name();
        let keys = keys.to_vec();
        let bulk = pb::GetBulkStateRequest { store_name, keys, ..Default::default() };
        let item = &grpc.get_bulk_state(bulk).await.unwrap().into_inner().items[1];
        assert!(item.data.is_empty() && item.error.starts_with("ERR_STATE_DECRYPT"), "{item:?}");
        let again = call(&node, "POST", "/transaction", once.clone()).await;
        assert_eq!(again.header("outrigger-already-done"), Some("true"));
    }
}
