//! Topics and dead letters as an operator handles them over HTTP.

use crate::{
    http::{Response, send},
    node::{Node, NodeOptions},
};
use outrigger_events::{
    AnyBroker, Consumer, Delivery, NewMessage, SubscribeOptions, SubscriptionHandle, Verdict,
    api::PubsubComponent,
};
use outrigger_kernel::{BoxFuture, Deadline};
use serde_json::{Value, json};
use std::{sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// A consumer that drops every event unless its data has `good: true`.
struct Picky(mpsc::Sender<Value>);

impl Consumer for Picky {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(async move {
            let event: Value = serde_json::from_slice(&batch[0].data).unwrap();
            self.0.send(event["data"].clone()).await.unwrap();
            let is_good = event["data"]["good"] == true;
            vec![if is_good { Verdict::Ack } else { Verdict::drop("no good") }]
        })
    }
}

async fn call_api(node: &Node, method: &'static str, path: &str, body: Value) -> Response {
    let port = node.http;
    let path = format!("/v1.0-alpha1/{path}");
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let sent = move || send(port, method, &path, &[], body.as_bytes()).unwrap();
    tokio::task::spawn_blocking(sent).await.unwrap()
}

/// A node with two dead letters in the topic `dead`, and the events that their consumer group receives.
async fn node() -> (Node, mpsc::Receiver<Value>, SubscriptionHandle) {
    let node = Node::start(NodeOptions::default()).await;
    let components = node.host.components.load_full();
    let AnyBroker::Embedded(broker) = &components.of::<PubsubComponent>()["pubsub"].broker else {
        panic!()
    };

    let (sender, mut receiver) = mpsc::channel(16);
    let dead_letter_topic = Some("dead".to_owned());
    let options = SubscribeOptions { dead_letter_topic, ..SubscribeOptions::new("orders", "g") };
    let handle = broker.subscribe(options, Arc::new(Picky(sender))).await.unwrap();

    for id in 1..=2 {
        let event =
            json!({ "id": "e", "data": { "id": id }, "datacontenttype": "application/json" });
        let message = NewMessage {
            data: event.to_string().into(),
            content_type: "application/cloudevents+json".to_owned(),
            ..NewMessage::default()
        };
        let due = Deadline::after(&*node.world, Duration::from_secs(60));
        broker.publish("orders", vec![message], due).await.unwrap();
        receiver.recv().await.unwrap();
    }
    (node, receiver, handle)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_letters_are_listed_edited_and_redriven() {
    let (node, mut events, _subscription) = node().await;
    let letters = loop {
        let listed = call_api(&node, "GET", "dead-letters/pubsub/dead?group=g", Value::Null).await;
        let letters = listed.json()["deadLetters"].as_array().unwrap().clone();
        if letters.len() == 2 {
            break letters;
        }
        node.world.sleep(Duration::from_millis(20)).await;
    };

    assert_eq!(
        (&letters[0]["reason"], &letters[0]["cause"]),
        (&json!("no good"), &json!("dropped"))
    );

    let id = letters[0]["id"].as_str().unwrap();
    let one =
        call_api(&node, "GET", &format!("dead-letters/pubsub/dead?id={id}"), Value::Null).await;
    assert_eq!(one.json()["message"]["data"], json!({ "id": 1 }));

    let redrive =
        async |body| call_api(&node, "POST", "dead-letters/pubsub/dead/redrive", body).await;
    for wrong in [json!({}), json!({ "all": true, "data": 1 }), json!({ "rate": 0, "all": true })] {
        assert_eq!(redrive(wrong.clone()).await.status, 400, "{wrong}");
    }

    let edited = json!({ "ids": [id], "data": { "good": true } });
    assert_eq!(redrive(edited.clone()).await.json()["redriven"], 1);
    assert_eq!(events.recv().await.unwrap(), json!({ "good": true }));
    let again = redrive(edited).await;
    assert_eq!((again.status, &*again.code()), (404, "ERR_DEAD_LETTER_NOT_FOUND"));
    let all = json!({ "reason": "good" });
    let gone = call_api(&node, "POST", "dead-letters/pubsub/dead/discard", all).await;
    assert_eq!(gone.json()["discarded"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_redriven_events_is_deleted_only_by_force() {
    let (node, _events, subscription) = node().await;
    subscription.stop(Duration::from_secs(60)).await;
    let all = json!({ "all": true });
    let redriven = call_api(&node, "POST", "dead-letters/pubsub/dead/redrive", all).await;
    assert_eq!(redriven.json()["redriven"], 2);
    let delete = async |query| {
        let path = format!("topics/pubsub/orders/groups/g{query}");
        call_api(&node, "DELETE", &path, Value::Null).await
    };
    let refusal = delete("").await.json().to_string();
    assert!(refusal.contains("has redriven events"), "{refusal}");
    assert_eq!(delete("?force=true").await.status, 204);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_are_listed_and_groups_are_repositioned() {
    let (node, _events, _subscription) = node().await;
    let listed = call_api(&node, "GET", "topics/pubsub", Value::Null).await.json();
    let topics: Vec<&str> = listed["topics"]
        .as_array()
        .unwrap()
        .iter()
        .filter_map(|one| one["topic"].as_str())
        .collect();
    assert!(topics.contains(&"orders"), "{listed}");

    let one = call_api(&node, "GET", "topics/pubsub/orders", Value::Null).await.json();
    assert_eq!((&one["published"], &one["groups"][0]["group"]), (&json!(2), &json!("g")));
    let replay = async |body| call_api(&node, "POST", "topics/pubsub/orders/replay", body).await;
    let set = replay(json!({ "group": "g", "place": "end" })).await;
    assert_eq!((set.status, &set.json()["offset"]), (200, &json!(2)));
    assert_eq!(replay(json!({ "group": "g" })).await.status, 400);
    assert_eq!(replay(json!({ "group": "none", "offset": 1 })).await.status, 404);

    // The app may not inspect a topic that it may not subscribe to.
    let scoped = call_api(&node, "GET", "topics/scoped/secret", Value::Null).await;
    assert_eq!((scoped.status, &*scoped.code()), (403, "ERR_PUBSUB_FORBIDDEN"));
    assert_eq!(call_api(&node, "GET", "topics/pubsub/none", Value::Null).await.status, 404);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_are_pulled_and_settled() {
    let node = Node::start(NodeOptions::default()).await;
    let call_api = async |verb: &str, body| {
        call_api(&node, "POST", &format!("topics/pubsub/work/{verb}"), body).await
    };
    let none = call_api("receive", json!({ "waitInSeconds": 0 })).await;
    assert_eq!((none.status, none.json()), (200, json!({ "events": [] })));

    let port = node.http;
    let publish = move || send(port, "POST", "/v1.0/publish/pubsub/work", &[], b"7").unwrap();
    assert_eq!(tokio::task::spawn_blocking(publish).await.unwrap().status, 204);
    let first = call_api("receive", json!({ "max": 5 })).await.json();
    let event = &first["events"][0];
    assert_eq!((&event["message"]["data"], &event["attempt"]), (&json!("7"), &json!(1)), "{first}");
    let extended = call_api("extend", json!({ "receipts": [event["receipt"]] })).await.json();
    assert_eq!(extended, json!({ "done": 1, "unknown": [] }));

    let failed = json!({ "receipts": [event["receipt"], "x"], "status": "RETRY" });
    assert_eq!(call_api("settle", failed).await.json(), json!({ "done": 1, "unknown": ["x"] }));
    let again = call_api("receive", json!({})).await.json();
    assert_eq!(again["events"][0]["attempt"], 2, "{again}");
    let done = json!({ "receipts": [again["events"][0]["receipt"]], "status": "SUCCESS" });
    assert_eq!(call_api("settle", done).await.json()["done"], 1);

    for (verb, wrong) in [
        ("receive", json!({ "max": 0 })),
        ("receive", json!({ "leaseInSeconds": -1 })),
        ("receive", json!({ "waitInSeconds": 1e30 })),
        ("settle", json!({ "receipts": [], "status": "success?" })),
        ("extend", json!({ "receipts": "all" })),
    ] {
        assert_eq!(call_api(verb, wrong.clone()).await.status, 400, "{verb} {wrong}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_is_paused_and_resumed() {
    let (node, _events, _subscription) = node().await;
    for (verb, paused) in [("pause", true), ("resume", false)] {
        let path = format!("topics/pubsub/orders/{verb}");
        let set = call_api(&node, "POST", &path, json!({ "group": "g" })).await;
        assert_eq!(set.json(), json!({ "group": "g", "paused": paused }));
        let one = call_api(&node, "GET", "topics/pubsub/orders", Value::Null).await.json();
        assert_eq!(one["groups"][0]["paused"], paused);
        assert_eq!(call_api(&node, "POST", &path, json!({ "group": "none" })).await.status, 404);
    }
}

/// A handler that gets an event twice changes its state once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_with_a_known_inbox_id_is_not_repeated() {
    let node = Node::start(NodeOptions::default()).await;
    let commit = async |value: u32, id: &str| {
        let request = json!({ "key": "stock", "value": value });
        let body = json!({
            "operations": [{ "operation": "upsert", "request": request }],
            "metadata": { "inboxId": id },
        });
        let port = node.http;
        let sent = move || {
            let path = "/v1.0/state/statestore/transaction";
            send(port, "POST", path, &[], body.to_string().as_bytes()).unwrap()
        };
        let response = tokio::task::spawn_blocking(sent).await.unwrap();
        (response.status, response.header("outrigger-already-done").map(str::to_owned))
    };

    let read = async |key: &'static str| {
        let port = node.http;
        let path = format!("/v1.0/state/statestore/{key}");
        let sent = move || send(port, "GET", &path, &[], b"").unwrap();
        tokio::task::spawn_blocking(sent).await.unwrap().text()
    };
    assert_eq!(commit(1, "event-1").await, (204, None));
    assert_eq!(commit(2, "event-1").await, (204, Some("true".to_owned())));
    assert_eq!(
        (read("stock").await, read("inbox:event-1").await),
        ("1".to_owned(), "true".to_owned())
    );
    assert_eq!(commit(3, "event-2").await, (204, None));
    assert_eq!(read("stock").await, "3");
}
