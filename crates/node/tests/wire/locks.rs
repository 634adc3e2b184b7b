//! Lock and barrier requests wait as long as they specify, regardless of the default request timeout.

use crate::{
    http,
    node::{Node, NodeOptions},
};
use outrigger_coordination::Locks;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_locks::api::LockComponent;
use outrigger_server::{Components, Settings};
use outrigger_state::KeyPrefix;
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};

/// A node with a lock store and a request timeout of one second.
async fn node() -> Node {
    let settings = Settings { request_timeout: Duration::from_secs(1), ..Settings::default() };
    let node = Node::start(NodeOptions { settings, ..NodeOptions::default() }).await;
    let space = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    let locks = Locks::new(space, "locks");
    let component =
        LockComponent { name: "locks".into(), locks: locks.into(), prefix: KeyPrefix::None };
    let mut components = Components::default();
    components.insert("locks".to_owned(), Arc::new(component));
    node.host.use_components(Arc::new(components));
    node
}

/// Whether the response reports success. `timeout` is the client's `request-timeout` header.
async fn succeeds(
    node: &Node,
    path: &'static str,
    timeout: Option<&'static str>,
    body: Value,
) -> bool {
    let port = node.http;
    let sent = tokio::task::spawn_blocking(move || {
        let headers: Vec<_> =
            timeout.map(|timeout| ("request-timeout", timeout)).into_iter().collect();
        http::send(port, "POST", path, &headers, body.to_string().as_bytes())
    });
    let response = sent.await.unwrap().unwrap();
    response.json()["success"].as_bool().unwrap_or_else(|| panic!("{response:?}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wait_lasts_as_requested_unless_the_client_sets_a_timeout() {
    let node = node().await;
    let take = async |owner: &str, expiry: u32, wait: u32, timeout: Option<&'static str>| {
        let body = json!({
            "resourceId": "r", "lockOwner": owner, "expiryInSeconds": expiry, "waitInSeconds": wait,
        });
        succeeds(&node, "/v1.0-alpha1/lock/locks", timeout, body).await
    };
    assert!(take("a", 3, 0, None).await);
    assert!(!take("b", 60, 50, Some("0.5")).await);
    assert!(take("c", 60, 50, None).await);

    let arrive = async |party: &str| {
        let body = json!({ "barrierId": "b", "party": party, "parties": 2, "waitInSeconds": 50 });
        succeeds(&node, "/v1.0-alpha1/barrier/locks", None, body).await
    };
    let late = async {
        node.world.sleep(Duration::from_secs(2)).await;
        arrive("late").await
    };
    assert_eq!(tokio::join!(arrive("early"), late), (true, true));
}
