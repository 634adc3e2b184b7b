//! Operator actions on circuit breakers, and on targets that have none.

use crate::{
    app::App,
    http::{Response, send},
    node::{Node, NodeOptions, world},
};
use outrigger_calls::CallPolicy;
use outrigger_resilience::{BreakerSettings, Policy};
use outrigger_server::{CallPolicies, ComponentPolicy, Components};
use outrigger_state::api::StateComponent;
use std::{collections::BTreeMap, sync::Arc};

async fn call_api(port: u16, method: &'static str, path: &str) -> Response {
    let path = path.to_owned();
    tokio::task::spawn_blocking(move || send(port, method, &path, &[], b"").unwrap()).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn breakers_of_apps_and_components_can_be_forced_open() {
    let app = App::http(&world(), "").await;
    let node =
        Node::start(NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() })
            .await;
    let broken = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
    let before = node.host.components.load_full();
    let store = &before.of::<StateComponent>()["statestore"];
    let store = StateComponent {
        name: Arc::clone(&store.name),
        store: store.store.clone(),
        encryption: store.encryption.clone(),
        prefix: store.prefix.clone(),
        ttl_default_seconds: None,
        outbox: None,
        outbound: ComponentPolicy::new(broken.clone()),
    };

    let mut components = Components::clone(&before);
    components.insert("statestore".to_owned(), Arc::new(store));
    components.calls = CallPolicies::new(BTreeMap::new(), Some(CallPolicy::new(broken, 100)));
    node.host.use_components(Arc::new(components));

    let make = |target: &str, verb: &str| {
        let path = format!("/v1.0-alpha1/policies/{target}/{verb}");
        async move { call_api(node.http, "POST", &path).await }
    };

    for (target, path, ok_status) in [
        ("compat", "/v1.0/invoke/compat/method/path", 200),
        ("statestore", "/v1.0/state/statestore/key", 204),
    ] {
        let held = make(target, "open").await;
        assert_eq!((held.status, held.json()["breakers"]["forced"].as_str()), (200, Some("open")));
        let refused = call_api(node.http, "GET", path).await;
        assert!(refused.status >= 500 && refused.text().contains("held open"), "{refused:?}");
        assert_eq!(make(target, "auto").await.status, 200);
        assert_eq!(call_api(node.http, "GET", path).await.status, ok_status);
    }

    // A mistyped name, a component without policies, and a part that a component does not have.
    for (target, verb) in [("compta", "open"), ("secrets", "open"), ("statestore", "clear-cache")] {
        let refused = make(target, verb).await;
        assert_eq!((refused.status, refused.code().as_str()), (404, "ERR_POLICY_NOT_FOUND"));
    }
    assert_eq!(call_api(node.http, "GET", "/v1.0-alpha1/policies/compta").await.status, 404);
}
