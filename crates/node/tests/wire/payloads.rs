//! Payloads of state and events: sizes up to the configured limit, and unchanged content.

use crate::{
    app::App,
    http::{Response, send},
    node::{Node, NodeOptions, world},
};
use outrigger_events::api::Subscriptions;
use outrigger_server::Settings;

async fn call_api(
    node: &Node,
    method: &'static str,
    path: &'static str,
    headers: &'static [(&'static str, &'static str)],
    body: impl Into<Vec<u8>>,
) -> Response {
    let port = node.http;
    let body = body.into();
    let sent = move || send(port, method, path, headers, &body).unwrap();
    tokio::task::spawn_blocking(sent).await.unwrap()
}

const JSON: &[(&str, &str)] = &[("content-type", "application/json")];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_as_large_as_the_limit_allows() {
    let mut app =
        App::http(&world(), r#"[{"pubsubname":"pubsub","topic":"orders","route":"/events"}]"#)
            .await;
    let settings = Settings { max_body_bytes: 16 * 1024 * 1024, ..Settings::default() };
    let app_at = Some((app.port, app.protocol));
    let node = Node::start(NodeOptions { settings, app: app_at, ..NodeOptions::default() }).await;
    let text = format!("\"{}\"", "x".repeat(10_000_000));
    let item = |etag: &str| {
        format!(
            r#"{{"key":"a","value":{text},"etag":"{etag}","metadata":{{"ttlInSeconds":"600"}}}}"#
        )
    };
    let saved =
        call_api(&node, "POST", "/v1.0/state/statestore", JSON, format!("[{}]", item(""))).await;
    assert_eq!(saved.status, 204, "{}", saved.text());

    let read = call_api(&node, "GET", "/v1.0/state/statestore/a", &[], "").await;
    assert!(read.body == text.as_bytes() && read.header("metadata.ttlexpiretime").is_some());
    let etag = read.header("etag").unwrap().to_owned();
    let steps = |etag: &str| {
        format!(r#"{{"operations":[{{"operation":"upsert","request":{}}}]}}"#, item(etag))
    };
    let transact = "/v1.0/state/statestore/transaction";
    assert_eq!(call_api(&node, "POST", transact, JSON, steps(&etag)).await.status, 204);
    assert_eq!(call_api(&node, "POST", transact, JSON, steps(&etag)).await.status, 409);

    let bulk =
        call_api(&node, "POST", "/v1.0/state/statestore/bulk", JSON, r#"{"keys":["a","b"]}"#);
    assert!(bulk.await.body.len() > text.len());
    assert_eq!(call_api(&node, "DELETE", "/v1.0/state/statestore/a", &[], "").await.status, 204);
    assert_eq!(call_api(&node, "GET", "/v1.0/state/statestore/a", &[], "").await.status, 204);
    let larger = vec![b' '; 16 * 1024 * 1024 + 1];
    assert_eq!(call_api(&node, "POST", "/v1.0/state/statestore", JSON, larger).await.status, 413);

    Subscriptions::of(&node.host).start(Vec::new(), node.host.components.load_full(), None).await;
    let path = "/v1.0/publish/pubsub/orders";
    assert_eq!(call_api(&node, "POST", path, JSON, text.clone()).await.status, 204);
    assert!(app.next().await.body.len() > text.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_event_arrives_with_all_its_attributes() {
    let mut app =
        App::http(&world(), r#"[{"pubsubname":"pubsub","topic":"orders","route":"/events"}]"#)
            .await;
    let node =
        Node::start(NodeOptions { app: Some((app.port, app.protocol)), ..NodeOptions::default() })
            .await;
    Subscriptions::of(&node.host).start(Vec::new(), node.host.components.load_full(), None).await;

    let path = "/v1.0/publish/pubsub/orders";
    let binary = &[
        ("content-type", "application/vnd.order+json"),
        ("ce-specversion", "1.0"),
        ("ce-id", "7"),
        ("ce-source", "/shop"),
        ("ce-type", "order%20paid"),
        ("ce-priority", "high"),
        ("baggage", "user=1"),
        ("baggage", "cart=2"),
        ("tracestate", "a=1"),
        ("tracestate", "b=2"),
        ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00"),
    ];
    assert_eq!(call_api(&node, "POST", path, binary, "\u{feff}{\"n\":1}").await.status, 204);

    let seen = app.next().await;
    let event = seen.json();
    for (name, value) in [
        ("id", "7"),
        ("source", "/shop"),
        ("type", "order paid"),
        ("priority", "high"),
        ("datacontenttype", "application/vnd.order+json"),
        ("baggage", "user=1,cart=2"),
        ("tracestate", "a=1,b=2"),
        // No span of ours is recorded, so the caller's is the parent.
        ("traceparent", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-00"),
    ] {
        assert_eq!(event[name], value, "{name}");
    }
    assert_eq!(event["data"]["n"], 1);
    assert_eq!(seen.header("baggage"), "user=1,cart=2");
    let empty = &[("ce-specversion", "1.0"), ("ce-id", "")];
    assert_eq!(call_api(&node, "POST", path, empty, "x").await.status, 400);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn json_in_another_encoding_is_reported_as_not_utf8() {
    let node = Node::start(NodeOptions::default()).await;
    let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    let event = "{\"city\": \"Z\u{fc}rich\"}";
    let bodies =
        [wide(event), wide(&format!("\u{feff}{event}")), b"{\"city\": \"Z\xfcrich\"}".into()];
    let one = "/v1.0/publish/pubsub/orders";
    for (path, content_type) in [
        (one, JSON),
        (one, &[("content-type", "application/cloudevents+json")]),
        (one, &[("content-type", "application/cloudevents-batch+json")]),
        ("/v1.0/publish/bulk/pubsub/orders", JSON),
        ("/v1.0/state/statestore/transaction", JSON),
    ] {
        for body in &bodies {
            let response = call_api(&node, "POST", path, content_type, body.clone()).await;
            let message = response.text();
            assert!(response.status >= 400 && message.contains("not UTF-8"), "{path}: {message}");
        }
    }
    let response = call_api(&node, "POST", one, JSON, "{\"city\": Z\u{fc}rich}").await;
    assert!(response.text().contains("expected value"), "{}", response.text());
}
