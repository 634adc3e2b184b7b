//! A namespace at its quota.

use super::{ACCOUNT, Store, append, save, saved};
use anyhow::Result;
use outrigger_tests::{
    Node, Start,
    app::{App, Reply},
    eventually, http,
    orders::{Shop, approve, place, post, until_shown},
};
use serde_json::json;

#[test]
fn at_its_quota_a_namespace_finishes_its_work_and_begins_none() -> Result<()> {
    let store = Store::with(&["live"])?;
    store.command("namespace quota live --bytes 1Mi --commits-per-second 500")?;
    let shop = Shop::start()?;
    let live = store.shop("live", &shop)?;
    place(&live, "o-1")?;
    let group = json!({"group": "shop"});
    post(&live, "/v1.0-alpha1/topics/pubsub/news/pause", &group)?;
    post(&live, "/v1.0/publish/pubsub/news", &json!(1))?;
    post(&live, "/v1.0/publish/pubsub/news?metadata.deliverAfter=3s", &json!(2))?;

    let value = "x".repeat(50 << 10);
    let accepted =
        (0..100).take_while(|number| save(&live, &format!("k{number}"), &value).is_ok()).count();
    assert!((20..=24).contains(&accepted), "{accepted}");
    assert!(save(&live, "new", "1").unwrap_err().to_string().contains("quota"));
    assert!(place(&live, "o-2").is_err());
    assert!(post(&live, "/v1.0/publish/pubsub/news", &json!(3)).is_err());
    save(&store.holder, "new", &value)?;

    assert_eq!(saved(&live, "k0")?, *value);
    save(&live, "k0", &value.replace('x', "y"))?;
    approve(&live, "o-1")?;
    until_shown(&live, "/v1.0/workflows/dapr/o-1", "COMPLETED");
    post(&live, "/v1.0-alpha1/topics/pubsub/news/resume", &group)?;
    assert_eq!(shop.0.wait_for("/on/news", 2).len(), 2);
    for kind in ["namespace-quota", "no-retention"] {
        until_shown(&store.holder, "/v1.0-alpha1/problems", kind);
    }
    let metrics = http::send(live.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    assert!(
        metrics.contains(r#"outrigger_namespace_quota_bytes{namespace="live"} 1048576"#),
        "{metrics}"
    );

    for number in 0..10 {
        assert_eq!(
            live.send("DELETE", &format!("/v1.0/state/statestore/k{number}"), &[], b"")?.status,
            204
        );
    }
    eventually("room", || save(&live, "new", "1").ok());
    Ok(())
}

const ANNOUNCE: &str = "apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: announce}
spec:
  steps:
    - {name: approve, wait: {signal: approval}}
    - {name: tell, publish: {pubsub: pubsub, topic: news}}
";

fn fill(node: &Node, mebibytes: usize) -> Result<()> {
    (0..mebibytes).try_for_each(|number| save(node, &format!("k{number}"), &"x".repeat(1 << 20)))
}

#[test]
fn at_its_quota_a_saga_publishes_and_an_event_becomes_a_dead_letter() -> Result<()> {
    let store = Store::with(&["live"])?;
    let app = App::start(|request| match &*request.path {
        "/dapr/subscribe" => Reply::json(&json!([
            {"pubsubname": "pubsub", "topic": "news", "route": "/news", "deadLetterTopic": "dead"},
            {"pubsubname": "pubsub", "topic": "dead", "route": "/dead"},
        ])),
        "/news" => Reply::json(&json!({"status": "DROP"})),
        _ => Reply::json(&json!({})),
    })?;
    let start =
        Start::sidecar("shop").components().app_port(app.port).resource("saga.yaml", ANNOUNCE);
    let live = store.place("live", start).ready()?;
    post(&live, "/v1.0-alpha1/sagas/announce/start?instanceID=a-1", &json!({}))?;
    fill(&live, 2)?;
    store.command("namespace quota live --bytes 1Mi")?;
    assert!(post(&live, "/v1.0/publish/pubsub/news", &json!(1)).is_err());
    approve(&live, "a-1")?;
    assert_eq!(["/dead", "/news"].map(|path| app.wait_for(path, 1).len()), [1, 1]);
    Ok(())
}

#[test]
fn beyond_its_reserve_a_namespace_stops_no_sender_and_can_make_room() -> Result<()> {
    let store = Store::with(&["live"])?;
    let shop = Shop::start()?;
    let mut live = store.shop("live", &shop)?;
    append(&live, "first")?;
    assert!(
        store
            .refusal("namespace grant default --to live --topic ledger/accounts")
            .contains("streams")
    );
    fill(&live, 20)?;
    live.stop()?;
    store.command("namespace grant default --to live --topic pubsub/news")?;
    post(&store.holder, "/v1.0/publish/pubsub/news", &json!(1))?;
    store.command("namespace quota live --bytes 1Mi")?;
    post(&store.holder, "/v1.0/publish/pubsub/news", &json!(2))?;
    store.command("namespace grant default --to live --topic pubsub/news")?;

    let live = store.shop("live", &shop)?;
    until_shown(&live, "/v1.0-alpha1/problems", "has missed 1 of the events");
    assert_eq!(shop.0.wait_for("/on/news", 1).len(), 1);
    assert!(save(&live, "k0", "1").is_err());
    let deleted = live.send("DELETE", ACCOUNT, &[], b"")?;
    assert!(deleted.status < 300, "{}", deleted.text());
    store.command("namespace grant default --to live --topic pubsub/news --forget-missed")?;
    eventually("the end of the problem", || {
        (!live.get("/v1.0-alpha1/problems").ok()?.text().contains("has missed")).then_some(())
    });
    Ok(())
}
