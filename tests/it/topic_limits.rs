//! Limits of topics, as publishers, transactions and operators see them.

use anyhow::{Context, Result, ensure};
use outrigger_proto::runtime::v1::{PublishEventRequest, dapr_client::DaprClient};
use outrigger_tests::{App, Folder, Node, Start, eventually, http::Response, wait};
use serde_json::{Value, json};
use tonic::Code;

const OUTBOX_STORE: &str = "{apiVersion: dapr.io/v1alpha1, kind: Component, metadata: {name: store}, spec: {type: state.outrigger, version: v1, \
     metadata: [{name: outboxPublishPubsub, value: bus}, {name: outboxPublishTopic, value: orders}]}}";

/// The broker `bus` of this type, with these metadata entries.
fn bus(type_name: &str, entries: &[(&str, &str)]) -> String {
    let entry = |(name, value): &(&str, &str)| json!({ "name": name, "value": value });
    let metadata = Value::from_iter(entries.iter().map(entry));
    let spec = json!({ "type": type_name, "version": "v1", "metadata": metadata });
    json!({ "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": { "name": "bus" }, "spec": spec })
        .to_string()
}

fn limited(app_id: &str, limits: &str) -> Start {
    Start::sidecar(app_id)
        .resource("bus.yaml", &bus("pubsub.outrigger", &[("topicLimits", limits)]))
}

fn publish(node: &Node, topic: &str) -> Result<Response> {
    node.post(&format!("/v1.0/publish/bus/{topic}"), &json!(1))
}

fn ensure_full(response: &Response) -> Result<()> {
    ensure!(response.status == 429 && response.code() == "ERR_TOPIC_FULL", "{response:?}");
    ensure!(response.header("retry-after") == Some("1"), "{response:?}");
    Ok(())
}

fn grpc_code(node: &Node) -> Result<Code> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let address = format!("http://127.0.0.1:{}", node.ports.grpc);
        let channel = tonic::transport::Channel::from_shared(address)?.connect().await?;
        let event = PublishEventRequest {
            pubsub_name: "bus".to_owned(),
            topic: "orders".to_owned(),
            ..PublishEventRequest::default()
        };
        let published = DaprClient::new(channel).publish_event(event).await;
        Ok(published.map_or_else(|status| status.code(), |_| Code::Ok))
    })
}

#[test]
fn a_full_topic_refuses_every_app_until_it_is_consumed() -> Result<()> {
    let data = Folder::new("full-topic")?;
    let shop = limited("shop", "orders: maxEvents=2, maxWait=2s").data(data.path());
    let shop = shop.resource("store.yaml", OUTBOX_STORE).ready()?;
    let with_id = "/v1.0/publish/bus/orders?metadata.messageId=first";
    ensure!(shop.post(with_id, &json!(1))?.status == 204);
    ensure!(publish(&shop, "orders")?.status == 204);

    ensure_full(&publish(&shop, "orders")?)?;
    let bulk = json!([{ "entryId": "1", "event": 1, "contentType": "application/json" }]);
    ensure_full(&shop.post("/v1.0-alpha1/publish/bulk/bus/orders", &bulk)?)?;
    ensure!(grpc_code(&shop)? == Code::ResourceExhausted);
    ensure!(shop.post(with_id, &json!(1))?.status == 204, "a retry was refused");
    ensure!(publish(&shop, "carts")?.status == 204, "another topic was refused");

    let save =
        json!({ "operations": [{ "operation": "upsert", "request": { "key": "k", "value": 1 } }] });
    ensure_full(&shop.post("/v1.0/state/store/transaction", &save)?)?;
    ensure!(
        shop.get("/v1.0/state/store/k")?.status == 204,
        "the state was saved without its event"
    );
    let problems = shop.get("/v1.0-alpha1/problems")?.text();
    ensure!(problems.contains("topic-full"), "{problems}");

    let plain = bus("pubsub.outrigger", &[]);
    let ads = Start::sidecar("ads").data(data.path()).resource("bus.yaml", &plain).ready()?;
    ensure_full(&publish(&ads, "orders")?)?;

    let app = App::subscriber("bus", &["orders"])?;
    let billing = Start::sidecar("billing").data(data.path()).resource("bus.yaml", &plain);
    let _billing = billing.app_port(app.port).ready()?;
    drop(app.wait_for("/on/orders", 2));
    let saved = shop.post("/v1.0/state/store/transaction", &save)?;
    ensure!(saved.status == 204, "{saved:?}");
    drop(app.wait_for("/on/orders", 3));
    Ok(())
}

#[test]
fn a_reload_makes_a_topic_drop_its_oldest_events() -> Result<()> {
    let node = limited("dropping", "orders: maxEvents=5").ready()?;
    for _ in 0..5 {
        ensure!(publish(&node, "orders")?.status == 204);
    }

    let limits = [("topicLimits", "orders: maxEvents=2, whenFull=dropOldest")];
    node.home.write("resources/bus.yaml", &bus("pubsub.outrigger", &limits))?;
    let topic = eventually("the drop", || {
        let topic = node.get("/v1.0-alpha1/topics/bus/orders").ok()?.json();
        (topic["stored"] == 2).then_some(topic)
    });
    ensure!(topic["dropped"] == 3, "{topic}");
    ensure!(publish(&node, "orders")?.status == 204);
    Ok(())
}

#[test]
fn a_limit_that_would_not_hold_stops_the_start() -> Result<()> {
    let limit = ("topicLimits", "orders: maxEvents=5, whenFull=dropOldest");
    for (component, cause) in [
        (bus("pubsub.outrigger", &[("topicLimit", limit.1)]), "topicLimits"),
        (bus("pubsub.outrigger", &[("topicLimits", "orders: maxEvnts=5")]), "maxEvnts"),
        (bus("pubsub.outrigger", &[limit, ("streams", "orders")]), "holds streams"),
        (bus("pubsub.outrigger", &[limit, ("keepNewest", "orders")]), "newest event"),
        (bus("pubsub.redis", &[limit, ("redisHost", "127.0.0.1:1")]), "embedded broker"),
    ] {
        let mut node = Start::sidecar("refused").resource("bus.yaml", &component).launch()?;
        let status = node.wait(wait::SOON).with_context(|| component.clone())?;
        ensure!(!status.success() && node.log().contains(cause), "{component}\n{}", node.log());
    }
    Ok(())
}
