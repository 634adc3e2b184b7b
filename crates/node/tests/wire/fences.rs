//! A fence is checked wherever a write names it, over HTTP and gRPC.

use crate::{
    grpc::channel,
    http::{Response, send},
    node::{Node, NodeOptions},
};
use outrigger_coordination::Locks;
use outrigger_locks::api::LockComponent;
use outrigger_proto::{
    common::v1::StateItem,
    runtime::v1::{self as pb, dapr_client::DaprClient},
};
use outrigger_server::Components;
use outrigger_state::{AnyStore, KeyPrefix, api::StateComponent};
use serde_json::{Value, json};
use std::{collections::BTreeMap, sync::Arc};

const STATE: &str = "/v1.0/state/statestore";
const COUNTER: &str = "/v1.0-alpha1/counters/statestore/c";
const STALE: &str = "locks/job;token=999999";

/// A node with a lock that is held, and the fence of that lock.
async fn node() -> (Node, String) {
    let node = Node::start(NodeOptions::default()).await;
    let mut components = Components::clone(&node.host.components.load_full());
    let AnyStore::Embedded(store) = &components.of::<StateComponent>()["statestore"].store else {
        panic!("the store is external");
    };
    let locks = Locks::new(store.space().clone(), "locks").into();
    let component = LockComponent { name: "locks".into(), locks, prefix: KeyPrefix::None };
    components.insert("locks".to_owned(), Arc::new(component));
    node.host.use_components(Arc::new(components));
    let lock = json!({ "resourceId": "job", "lockOwner": "me", "expiryInSeconds": 3600 });
    let held = call(&node, "POST", "/v1.0-alpha1/lock/locks", &[], &lock).json();
    (node, format!("locks/job;token={}", held["fencingToken"]))
}

fn call(node: &Node, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> Response {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    tokio::task::block_in_place(|| send(node.http, method, path, headers, body.as_bytes()).unwrap())
}

fn item(name: &str, value: &str) -> Value {
    json!({ "key": "k", "value": 1, "metadata": { name: value } })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_fence_of_an_http_request_must_hold() {
    let (node, held) = node().await;
    let transaction = |own: &str, of_request: &str| {
        let upsert = json!({ "operation": "upsert", "request": item("ifFence", own) });
        json!({ "operations": [upsert], "metadata": { "ifFence": of_request } })
    };
    for (fence, status) in [(STALE, 412), ("41", 400), ("", 400), (&*held, 204)] {
        let query = format!("metadata.ifFence={fence}");
        let valid = format!("metadata.ifFence={held}");
        for (method, path, body) in [
            ("POST", STATE.to_owned(), json!(vec![item("If-Fence", fence); 20])),
            ("POST", format!("{STATE}?{valid}"), json!([item("ifFence", fence)])),
            ("POST", format!("{STATE}?{valid}&{query}"), json!([item("a", "b")])),
            ("POST", format!("{STATE}/transaction"), transaction(fence, &held)),
            ("POST", format!("{STATE}/transaction?{valid}"), transaction(&held, fence)),
            ("DELETE", format!("{STATE}/k?{query}"), Value::Null),
            ("POST", format!("{COUNTER}?{query}"), json!({ "add": 1 })),
            ("DELETE", format!("{COUNTER}?{query}"), Value::Null),
        ] {
            assert_eq!(call(&node, method, &path, &[], &body).status, status, "{path} {body}");
        }

        for name in ["If-Fence", "ifFence"] {
            let added = call(&node, "POST", COUNTER, &[(name, fence)], &json!({ "add": 1 }));
            assert_eq!(added.status, status, "{name}: {fence}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_misspelt_fence_is_refused_and_other_metadata_is_not() {
    let (node, _) = node().await;
    for (name, value, status) in [
        ("ifFense", "41", 400),
        ("fencingToken", "41", 400),
        ("lock", STALE, 400),
        ("offence", "41", 204),
        ("contentType", "text/plain; charset=utf-8", 204),
    ] {
        let saved = call(&node, "POST", STATE, &[], &json!([item(name, value)]));
        assert_eq!(saved.status, status, "{name}");
    }

    for name in ["If-Fense", "X-If-Fence", "Fence"] {
        let saved = call(&node, "POST", STATE, &[(name, STALE)], &json!([item("a", "b")]));
        assert_eq!(saved.status, 400, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_fence_of_a_grpc_request_must_hold() {
    let (node, held) = node().await;
    let mut grpc = DaprClient::new(channel(&node).await);
    let store = || "statestore".to_owned();
    let metadata = |fence: &str| BTreeMap::from([("ifFence".to_owned(), fence.to_owned())]);
    let item = |fence: &str| StateItem {
        key: "k".into(),
        metadata: metadata(fence),
        ..Default::default()
    };
    let transaction = |own: &str, of_request: &str| pb::ExecuteStateTransactionRequest {
        store_name: store(),
        operations: vec![pb::TransactionalStateOperation {
            operation_type: "upsert".into(),
            request: Some(item(own)),
        }],
        metadata: metadata(of_request),
    };

    for (fence, code) in [(STALE, Some(tonic::Code::FailedPrecondition)), (&*held, None)] {
        let save = pb::SaveStateRequest { store_name: store(), states: vec![item(fence)] };
        let bulk = pb::DeleteBulkStateRequest { store_name: store(), states: vec![item(fence)] };
        let delete = pb::DeleteStateRequest {
            store_name: store(),
            key: "k".into(),
            metadata: metadata(fence),
            ..Default::default()
        };

        let results = [
            grpc.save_state(save).await,
            grpc.delete_bulk_state(bulk).await,
            grpc.delete_state(delete).await,
            grpc.execute_state_transaction(transaction(fence, &held)).await,
            grpc.execute_state_transaction(transaction(&held, fence)).await,
        ];
        assert_eq!(results.map(|result| result.err().map(|status| status.code())), [code; 5]);
    }
}
