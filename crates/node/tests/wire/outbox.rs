//! The transactional outbox: state transactions that publish the values they set.

use crate::{
    http::{Response, send},
    node::{Node, NodeOptions},
};
use outrigger_events::{
    Broker, BrokerSettings, Consumer, Delivery, Relay, SubscribeOptions, SubscriptionHandle,
    Verdict, api::PubsubComponent,
};
use outrigger_kernel::{BoxFuture, Deadline, StorageName};
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_server::{ComponentPolicy, Components};
use outrigger_state::{
    AnyStore, ApplyError, Change, Encryption, EncryptionKey, ExternalStore, GetError, Item,
    Listing, Store,
    api::{Outbox, OutboxPublisher, StateComponent},
};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

struct Events(mpsc::Sender<Value>);

impl Consumer for Events {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            for delivery in &batch {
                self.0.send(serde_json::from_slice(&delivery.data).unwrap()).await.unwrap();
            }
            vec![Verdict::Ack; batch.len()]
        })
    }
}

/// An embedded store that poses as an external one.
struct FakeExternalStore(Store);

impl ExternalStore for FakeExternalStore {
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>> {
        Box::pin(self.0.get_many(keys))
    }

    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>> {
        Box::pin(async move { self.0.apply(changes, due).await.map(drop) })
    }

    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>> {
        Box::pin(self.0.list(prefix, after, limit))
    }

    fn capabilities(&self) -> &'static [&'static str] {
        &["ETAG", "TRANSACTIONAL"]
    }
}

/// Which part is outside the embedded store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum External {
    Nothing,
    Topic,
    State,
}

/// A node whose store publishes to `orders`, and the events that arrive there.
async fn node(
    external: External,
    is_encrypted: bool,
) -> (Node, mpsc::Receiver<Value>, SubscriptionHandle) {
    let node = Node::start(NodeOptions::default()).await;
    let mut components = Components::clone(&node.host.components.load_full());
    let store = components.of::<StateComponent>()["statestore"].store.clone();
    let AnyStore::Embedded(embedded) = store else { panic!("not embedded") };

    let elsewhere = Space::new(Memory::new(Arc::clone(&node.world)), Arc::clone(&node.world));
    let space = if external == External::Topic { elsewhere } else { embedded.space().clone() };
    let open = |space: &Space, name| Broker::open(space.clone(), name, BrokerSettings::default());
    let broker = open(&space, "events");
    let relay = if external == External::Topic {
        let here = open(embedded.space(), "outbox");
        Some(Relay::start(here, ("app", "orders"), Arc::clone(&broker).into()).unwrap())
    } else {
        None
    };

    let pubsub = outrigger_events::api::PubsubComponent {
        app: StorageName::default(),
        name: "pubsub".into(),
        broker: Arc::clone(&broker).into(),
        scopes: components.of::<PubsubComponent>()["pubsub"].scopes.clone(),
        consumer_group: "g".to_owned(),
        allowed_consumer_ids: Default::default(),
        outbound: ComponentPolicy::default(),
        inbound: outrigger_resilience::Policy::default(),
        policies: Vec::new(),
        max_in_flight: 1,
        streams: Default::default(),
        deduplication_window: Duration::from_secs(60),
    };

    let mut store = AnyStore::Embedded(embedded.clone());
    let mut publisher = None;
    let encryption = Encryption {
        primary: EncryptionKey::from_hex("key", &"a".repeat(32)).filter(|_| is_encrypted),
        is_external: external == External::State,
        ..Encryption::default()
    };
    if external == External::State {
        let outside: Arc<dyn ExternalStore> = Arc::new(FakeExternalStore(embedded));
        let to = (Arc::clone(&broker).into(), "orders".to_owned());
        let world = Arc::clone(&node.world);
        let prefix = outrigger_state::KeyPrefix::Namespace;
        publisher = Some(OutboxPublisher::start(
            (Arc::clone(&outside), encryption.clone()),
            to,
            ("", "compat", "s"),
            &prefix,
            world,
        ));
        store = AnyStore::External(outside);
    }

    let state = StateComponent {
        name: "statestore".into(),
        prefix: components.of::<StateComponent>()["statestore"].prefix.clone(),
        store,
        encryption,
        ttl_default_seconds: None,
        outbox: Some(Outbox { pubsub: "pubsub".into(), topic: "orders".into(), relay, publisher }),
        outbound: ComponentPolicy::default(),
    };
    components.insert("pubsub".to_owned(), Arc::new(pubsub));
    components.insert("statestore".to_owned(), Arc::new(state));
    node.host.use_components(Arc::new(components));

    let (sender, receiver) = mpsc::channel(16);
    let options = SubscribeOptions::new("orders", "g");
    let handle = broker.subscribe(options, Arc::new(Events(sender))).await.unwrap();
    (node, receiver, handle)
}

async fn transact(node: &Node, operations: Value) -> Response {
    let port = node.http;
    let body = json!({ "operations": operations }).to_string();
    let path = "/v1.0/state/statestore/transaction";
    let sent = move || send(port, "POST", path, &[], body.as_bytes()).unwrap();
    tokio::task::spawn_blocking(sent).await.unwrap()
}

fn upsert(request: Value) -> Value {
    json!({ "operation": "upsert", "request": request })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_committed_transactions_are_published() {
    publishes(External::Nothing, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_outbox_works_with_an_external_store() {
    publishes(External::State, false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscribers_get_the_plain_values_of_an_encrypted_store() {
    publishes(External::Nothing, true).await;
    publishes(External::State, true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outside_the_embedded_store_a_transaction_publishes_only_to_its_outbox() {
    for external in [External::State, External::Topic] {
        let (node, mut events, _subscription) = node(external, false).await;
        let create = json!({ "key": "a", "value": 1, "options": { "concurrency": "if-absent" }, "metadata": { "outbox.skip": "true" } });
        for (topic, status) in [("other", 400), ("orders", 204), ("orders", 409)] {
            let publish = json!({ "operation": "publish", "request": { "key": topic, "value": { "to": topic } } });
            let response = transact(&node, json!([upsert(create.clone()), publish])).await;
            assert_eq!(response.status, status, "{topic}");
        }
        assert_eq!(events.recv().await.unwrap()["data"], json!({ "to": "orders" }));
    }
}

async fn publishes(external: External, is_encrypted: bool) {
    let (node, mut events, _subscription) = node(external, is_encrypted).await;
    let late = upsert(json!({ "key": "a", "value": 0, "etag": "77" }));
    assert_eq!(transact(&node, json!([upsert(json!({ "key": "b" })), late])).await.status, 409);
    let named = json!({ "key": "a", "value": { "n": 1 }, "metadata": { "cloudevent.type": "paid", "ttlInSeconds": "60" } });
    let gone = json!({ "operation": "delete", "request": { "key": "b" } });
    assert_eq!(transact(&node, json!([gone, upsert(named)])).await.status, 204);
    let event = events.recv().await.unwrap();
    assert_eq!((&event["data"], &event["type"]), (&json!({ "n": 1 }), &json!("paid")));
    assert_eq!((&event["topic"], &event["source"]), (&json!("orders"), &json!("compat")));

    // Metadata become attributes as they are written, except `id` and `data`.
    let given = json!({ "outbox.cloudevent.app": "a", "orderId": "7", "data": "d", "id": "i" });
    let set = upsert(json!({ "key": "a", "value": "2", "metadata": given }));
    assert_eq!(transact(&node, json!([set])).await.status, 204);

    let event = events.recv().await.unwrap();
    assert_eq!(
        [&event["outbox.cloudevent.app"], &event["orderId"], &event["data"]],
        ["a", "7", "2"]
    );
    assert!(event["id"].as_str().unwrap().starts_with("outbox-"), "{event}");
    let set = upsert(json!({ "key": "a", "value": 3, "metadata": { "cloudevent.id": "own" } }));
    assert_eq!(transact(&node, json!([set])).await.status, 204);
    assert_eq!(events.recv().await.unwrap()["id"], "own");

    // With a projection, the published value differs from the saved one.
    let projection =
        |key| json!({ "key": key, "value": "told", "metadata": { "outbox.projection": true } });
    let refused = transact(&node, json!([upsert(projection("c"))])).await;
    assert_eq!((refused.status, refused.text().contains("key c")), (400, true), "{refused:?}");
    let saved = upsert(json!({ "key": "c", "value": "saved" }));
    assert_eq!(transact(&node, json!([saved, upsert(projection("c"))])).await.status, 204);
    assert_eq!(events.recv().await.unwrap()["data"], "told");
    let port = node.http;
    let read = move || send(port, "GET", "/v1.0/state/statestore/c", &[], b"").unwrap();
    assert_eq!(tokio::task::spawn_blocking(read).await.unwrap().text(), r#""saved""#);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_relayed_to_a_topic_in_another_store() {
    let (node, mut events, _subscription) = node(External::Topic, false).await;
    for n in 0..3 {
        let set = upsert(json!({ "key": "a", "value": n }));
        assert_eq!(transact(&node, json!([set])).await.status, 204);
    }
    for n in 0..3 {
        assert_eq!(events.recv().await.unwrap()["data"], n);
    }
}
