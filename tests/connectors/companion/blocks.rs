//! What other blocks get from a component of the companion, and what they are refused.

use super::{double::Double, ensure_refused, store};
use anyhow::{Result, ensure};
use outrigger_tests::{App, Reply, app::subscriptions, components::component, eventually};
use serde_json::json;

const OUTBOX: [(&str, &str); 2] = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", "news")];
const ACTORS: [(&str, &str); 1] = [("actorStateStore", "true")];
const TWO_READERS: &str = "apiVersion: outrigger.dev/v1
kind: Workflow
metadata: {name: ship}
scopes: [shop]
spec: {triggers: [{pubsub: bus, topic: news}]}
---
apiVersion: dapr.io/v2alpha1
kind: Subscription
metadata: {name: news}
spec: {pubsubname: bus, topic: news, routes: {default: /on/news}}
";

#[test]
fn what_a_store_lacks_is_refused() -> Result<()> {
    let double = Double::new()?;
    for (document, reason) in [
        (store("plain", &ACTORS), "supports no actors"),
        (store("plain", &OUTBOX), "supports no outbox"),
        (store("plain", &[("ttlInSeconds", "60")]), "supports no lifetimes"),
        (store("partitioned", &OUTBOX), "within one partition"),
    ] {
        ensure_refused(double.runtime().resource("c.yaml", &document), reason)?;
    }
    let node = double.runtime().resource("c.yaml", &store("plain", &[])).ready()?;
    for (ttl, status) in [("60", 400), ("-1", 204)] {
        let item = json!([{"key": "a", "value": 1, "metadata": {"ttlInSeconds": ttl}}]);
        assert_eq!(node.post("/v1.0/state/plain", &item)?.status, status);
    }
    Ok(())
}

#[test]
fn a_partitioned_store_gets_each_key_where_reads_look_for_it() -> Result<()> {
    let double = Double::new()?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        _ => Reply::status(200),
    })?;
    let start = double.runtime().app_port(app.port);
    let node = start.resource("c.yaml", &store("partitioned", &ACTORS)).ready()?;
    let items = ["a", "b"].map(|key| json!({"key": key, "value": 1}));
    let steps = items.clone().map(|item| json!({"operation": "upsert", "request": item}));
    assert_eq!(node.post("/v1.0/state/partitioned", &json!(items))?.status, 204);
    assert_eq!(double.system.count("bulk set, 0 strong"), 1);
    let refused =
        node.post("/v1.0/state/partitioned/transaction", &json!({"operations": steps}))?;
    ensure!(refused.status == 400 && refused.text().contains("partitionKey"), "{refused:?}");

    eventually("the actor", || {
        node.post("/v1.0/actors/Cart/7/method/wake", &json!(null))
            .ok()
            .filter(|it| it.status == 200)
    });
    for count in [1, 2] {
        assert_eq!(node.post("/v1.0/actors/Cart/7/state", &json!(steps[..count]))?.status, 204);
    }
    node.get("/v1.0/actors/Cart/7/state/c")?;
    for (call, count) in [("set", 3), ("transact", 1), ("get", 1)] {
        let line = format!("{call} partitionKey=shop||Cart||7");
        ensure!(double.system.count(&line) == count, "{:?}", double.system.calls());
    }
    Ok(())
}

#[test]
fn a_trigger_gets_its_own_consumer_group_or_is_refused() -> Result<()> {
    let double = Double::new()?;
    let app = App::subscriber("bus", &[])?;
    let start = |kind: &str| {
        let bus = component("bus", kind, "v1", &[("consumerId", "own")]);
        double.runtime().app_port(app.port).resource("a.yaml", &bus).resource("b.yaml", TWO_READERS)
    };
    let _node = start("pubsub.azure.servicebus.topics").ready()?;
    eventually("both readers", || (double.system.count("pulls news") == 2).then_some(()));
    let calls = double.system.calls();
    let groups =
        Vec::from_iter(calls.iter().filter_map(|it| it.strip_prefix("PubSub bus consumerID=")));
    ensure!(matches!(groups[..], ["own", other] if other.contains("ship")), "{calls:?}");
    ensure_refused(start("pubsub.azure.servicebus.queues"), "only one consumer group")
}

#[test]
fn an_event_without_retries_left_goes_back_to_a_broker_that_has_dead_letters() -> Result<()> {
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {
        policies: {retries: {once: {duration: 1ms, maxRetries: 1}}}, targets: {components: {bus: {inbound: {retry: once}}}}}}";
    let double = Double::new()?;
    let app = App::start(|incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&subscriptions("bus", &["news"])),
        "/on/news" => Reply::verdict(incoming.json()["data"].as_str().unwrap_or_default()),
        _ => Reply::status(404),
    })?;
    let bus = component("bus", "pubsub.azure.servicebus.topics", "v1", &[]);
    let start = double.runtime().app_port(app.port);
    let node = start.resource("a.yaml", &bus).resource("b.yaml", policy).ready()?;
    eventually("a subscription", || (double.system.count("pulls news") > 0).then_some(()));
    for (verdict, outcome) in [("RETRY", "failed"), ("DROP", "done")] {
        node.post("/v1.0/publish/bus/news", &json!(verdict))?;
        eventually(outcome, || (double.system.count(outcome) == 1).then_some(()));
    }
    Ok(())
}

#[test]
fn a_store_that_cannot_hold_the_mark_of_encryption_takes_writes() -> Result<()> {
    let double = Double::new()?;
    let node = double.runtime().resource("c.yaml", &store("flat", &[])).ready()?;
    assert_eq!(node.post("/v1.0/state/flat", &json!([{"key": "a", "value": 1}]))?.status, 204);
    Ok(())
}
