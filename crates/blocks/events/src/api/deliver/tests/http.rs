//! HTTP apps behind a broker: routes, retries, dead letters, bulks.

use super::{
    Fixture, declared, event,
    http_server::{Call, HttpServer},
    retry, route,
};
use outrigger_calls::AppProtocol;
use std::sync::atomic::{AtomicU32, Ordering};

fn asked(call: &Call) -> bool {
    call.path == "/dapr/subscribe"
}

#[tokio::test]
async fn rules_pick_the_path_and_unmatched_events_are_dead_lettered() {
    let fixture = Fixture::new();
    let mut server =
        HttpServer::start(&fixture, |call| (if asked(call) { 404 } else { 200 }, String::new()))
            .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let rules = "  deadLetterTopic: lost\n  routes:\n    rules:\n    - match: event.type == 'big'\n      path: /big\n    - match: event.priority > 5\n      path: /urgent\n";
    let files = declared(&[("orders", rules), ("lost", &route("/lost"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    fixture.publish("orders", [event("1", "big"), event("2", "small")]).await;

    let mut calls = [server.call(&fixture).await, server.call(&fixture).await];
    calls.sort_by_key(Call::event_id);
    assert_eq!([calls[0].path.as_str(), calls[1].path.as_str()], ["/big", "/lost"]);
    assert_eq!(calls[1].header("dead-letter.cause"), "dropped");
    assert!(calls[1].header("dead-letter.reason").contains("no route"));

    subscriptions.stop(super::TIMEOUT).await;
    let text = fixture.metrics.text();
    assert!(text.contains(r#"process_status="drop",status="drop",topic="orders"} 1"#), "{text}");
}

#[tokio::test]
async fn an_event_that_is_too_much_work_for_a_rule_takes_no_other_route() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |_| (200, "[]".to_owned())).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let rules = "  deadLetterTopic: lost\n  routes: {default: /other, rules: [{match: 'event.data.all(x, 1 in event.data)', path: /ones}]}\n";
    let files = declared(&[("orders", rules), ("lost", &route("/lost"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    let large = serde_json::json!({"specversion": "1.0", "id": "1", "data": vec![1; 10_000]});
    fixture.publish("orders", [large.to_string()]).await;
    let call = server.call(&fixture).await;
    assert_eq!(call.path, "/lost");
    assert_eq!(call.header("dead-letter.cause"), "exhausted");
    assert!(call.header("dead-letter.reason").contains("too much work"));
}

#[tokio::test]
async fn an_app_that_has_failed_to_list_its_subscriptions_is_asked_again() {
    let fixture = Fixture::new();
    let requests = AtomicU32::new(0);
    let mut server = HttpServer::start(&fixture, move |_| {
        let status = if requests.fetch_add(1, Ordering::SeqCst) < 2 { 500 } else { 200 };
        (status, r#"[{"pubsubname":"broker","topic":"orders","route":"/app"}]"#.to_owned())
    })
    .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(server.call(&fixture).await.path, "/app");
}

/// Subscriptions to `orders` and to its dead-letter topic.
fn orders_with_dead_letters() -> Vec<outrigger_resources::Subscription> {
    declared(&[
        ("orders", &format!("  deadLetterTopic: dead\n{}", route("/orders"))),
        ("dead", &route("/dead")),
    ])
}

#[tokio::test]
async fn failures_are_retried_then_dead_lettered() {
    let fixture = Fixture::new();
    let tries = AtomicU32::new(0);
    let mut server = HttpServer::start(&fixture, move |call| match call.path.as_str() {
        "/dapr/subscribe" => (404, String::new()),
        "/orders" if call.event_id() == "stubborn" => (500, String::new()),
        "/orders" if tries.fetch_add(1, Ordering::SeqCst) < 2 => {
            (200, r#"{"status":"RETRY"}"#.to_owned())
        }
        _ => (200, String::new()),
    })
    .await;

    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = orders_with_dead_letters();
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    fixture.publish("orders", [event("moody", "x")]).await;
    for _ in 0..3 {
        assert_eq!(server.call(&fixture).await.path, "/orders");
    }
    fixture.publish("orders", [event("stubborn", "x")]).await;

    // Without a policy: once, and three times more.
    for _ in 0..4 {
        let call = server.call(&fixture).await;
        assert_eq!((call.path.as_str(), call.event_id().as_str()), ("/orders", "stubborn"));
    }
    let dead = server.call(&fixture).await;
    assert_eq!((dead.path.as_str(), dead.event_id().as_str()), ("/dead", "stubborn"));
    assert_eq!(
        (dead.header("dead-letter.attempts"), dead.header("dead-letter.cause")),
        ("4", "exhausted")
    );
    subscriptions.stop(super::TIMEOUT).await;
}

#[tokio::test]
async fn a_policy_sets_the_number_of_retries() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(retry(1, "")));
    let mut server = HttpServer::start(&fixture, |call| match call.path.as_str() {
        "/dapr/subscribe" => (404, String::new()),
        "/dead" => (200, String::new()),
        _ => (503, String::new()),
    })
    .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let files = orders_with_dead_letters();
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;
    fixture.publish("orders", [event("1", "x")]).await;

    let paths = [
        server.call(&fixture).await.path,
        server.call(&fixture).await.path,
        server.call(&fixture).await.path,
    ];
    assert_eq!(paths, ["/orders", "/orders", "/dead"]);
    subscriptions.stop(super::TIMEOUT).await;
}

#[tokio::test]
async fn bulks_are_grouped_by_path_with_a_verdict_per_event() {
    let fixture = Fixture::new();
    let first = AtomicU32::new(0);
    let mut server = HttpServer::start(&fixture, move |call| {
        if asked(call) {
            return (404, String::new());
        }
        let entries = call.json()["entries"].as_array().cloned().unwrap_or_default();
        let statuses = entries.iter().map(|entry| {
            let again =
                entry["event"]["id"] == "moody" && first.fetch_add(1, Ordering::SeqCst) == 0;
            let status = if again { "RETRY" } else { "SUCCESS" };
            format!(r#"{{"entryId":{},"status":"{status}"}}"#, entry["entryId"])
        });
        (200, format!(r#"{{"statuses":[{}]}}"#, statuses.collect::<Vec<_>>().join(",")))
    })
    .await;

    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let spec = "  bulkSubscribe:\n    enabled: true\n    maxMessagesCount: 4\n    maxAwaitDurationMs: 50\n  routes:\n    rules:\n    - match: event.type == 'big'\n      path: /big\n    default: /rest\n";
    fixture
        .publish(
            "orders",
            [event("1", "big"), event("moody", "x"), event("3", "big"), "junk".to_owned()],
        )
        .await;
    fixture
        .soon(subscriptions.start(declared(&[("orders", spec)]), fixture.components(), None))
        .await;

    let big = server.call(&fixture).await;
    let rest = server.call(&fixture).await;
    let again = server.call(&fixture).await;
    assert_eq!(
        [big.path.as_str(), rest.path.as_str(), again.path.as_str()],
        ["/big", "/rest", "/rest"]
    );
    assert_eq!(big.header("content-type"), "application/json");

    let bulk = big.json();
    assert_eq!(
        [&bulk["type"], &bulk["topic"], &bulk["pubsubname"]],
        ["com.dapr.event.sent.bulk", "orders", "broker"]
    );
    let entries = bulk["entries"].as_array().unwrap();
    assert_eq!((entries.len(), &entries[0]["event"]["id"]), (2, &"1".into()));
    assert_eq!(entries[0]["contentType"], "application/cloudevents+json");
    assert_eq!(again.json()["entries"][0]["event"]["id"], "moody");
    subscriptions.stop(super::TIMEOUT).await;
    let text = fixture.metrics.text();
    assert!(text.contains("dapr_component_pubsub_ingress_bulk_event_count"), "{text}");
}

#[tokio::test]
async fn raw_messages_arrive_in_an_envelope() {
    let fixture = Fixture::new();
    let mut server =
        HttpServer::start(&fixture, |call| (if asked(call) { 404 } else { 200 }, String::new()))
            .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let spec = format!("  metadata:\n    rawPayload: \"true\"\n{}", route("/raw"));
    fixture.publish("orders", ["hi".to_owned()]).await;
    fixture
        .soon(subscriptions.start(declared(&[("orders", &spec)]), fixture.components(), None))
        .await;

    let event = server.call(&fixture).await.json();
    assert_eq!((&event["data_base64"], &event["topic"]), (&"aGk=".into(), &"orders".into()));
    assert_eq!(event["type"], "com.dapr.event.sent");
    subscriptions.stop(super::TIMEOUT).await;
}

#[tokio::test]
async fn a_bulk_keeps_the_order_of_a_key_across_routes_and_failures() {
    let fixture = Fixture::new();
    let calls = AtomicU32::new(0);
    let mut server = HttpServer::start(&fixture, move |call| {
        if asked(call) {
            return (404, String::new());
        }
        let status = if calls.fetch_add(1, Ordering::SeqCst) == 0 { "RETRY" } else { "SUCCESS" };
        let id = &call.json()["entries"][0]["entryId"];
        (200, format!(r#"{{"statuses":[{{"entryId":{id},"status":"{status}"}}]}}"#))
    })
    .await;

    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let spec = "  bulkSubscribe: {enabled: true, maxAwaitDurationMs: 50}\n  routes: {rules: [{match: event.type == 'big', path: /big}], default: /rest}\n";
    let keyed = [("1", "x"), ("2", "big"), ("3", "x")].map(|(id, kind)| crate::NewMessage {
        data: event(id, kind).into(),
        key: "k".to_owned(),
        metadata: [("partitionKey".to_owned(), "k".to_owned())].into(),
        ..Default::default()
    });

    let due = outrigger_kernel::Deadline::after(&*fixture.world, super::TIMEOUT);
    fixture.embedded().publish("orders", keyed.into(), due).await.unwrap();
    fixture
        .soon(subscriptions.start(declared(&[("orders", spec)]), fixture.components(), None))
        .await;
    for id in ["1", "1", "2", "3"] {
        assert_eq!(server.call(&fixture).await.json()["entries"][0]["event"]["id"], id);
    }
}

#[tokio::test]
async fn a_full_bulk_that_hangs_leaves_room_for_the_next() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, super::serving::wants("[]")).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let spec = "  bulkSubscribe: {enabled: true}\n  routes: {default: /all}\n";
    fixture
        .soon(subscriptions.start(declared(&[("orders", spec)]), fixture.components(), None))
        .await;
    server.permits.forget_permits(usize::MAX);
    fixture.publish("orders", (0..200).map(|id| event(&id.to_string(), "x"))).await;

    let mut in_flight = 0;
    while in_flight < 200 {
        in_flight += server.call(&fixture).await.json()["entries"].as_array().unwrap().len();
    }
    assert_eq!(in_flight, 200);
}
