//! The triggers of sagas on external brokers: renames, and Kafka's `consumerGroup`.

use crate::kafka::{SLOW_BROKER, server};
use anyhow::Result;
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::subscriptions,
    components::component,
    orders::{post, until_shown},
    servers::{Redis, kafka::Listener},
    wait,
};
use serde_json::json;

fn saga(name: &str, topic: &str, more: &str) -> String {
    format!(
        "apiVersion: outrigger.dev/v1\nkind: Saga\nmetadata: {{name: {name}}}\nscopes: [shop]\nspec:
  triggers: [{{pubsub: bus, topic: {topic}}}]
  steps: [{{name: charge, call: {{app: shop, path: /charge}}}}]
  {more}\n"
    )
}

fn shop(subscribe: impl Fn() -> Reply + Send + Sync + 'static) -> Result<App> {
    App::start(move |incoming| match &*incoming.path {
        "/dapr/subscribe" => subscribe(),
        path if path == "/charge" || path.starts_with("/on/") => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })
}

fn runtime(app: &App, broker: &str, saga: &str) -> Start {
    let start = Start::sidecar("shop").app_port(app.port).flag("--components", "real");
    start.resource("bus.yaml", broker).resource("saga.yaml", saga)
}

fn publish(node: &Node, topic: &str, order: usize) -> Result<()> {
    let path = format!("/v1.0/publish/bus/{topic}?metadata.cloudevent.id={order}");
    post(node, &path, &json!(order))
}

/// Waits until the orders from 1 to `last` are charged, and checks that each has one instance.
fn assert_started_once(node: &Node, app: &App, last: usize) -> Result<()> {
    wait::within(wait::SOON * 4, "all orders are charged", || {
        let charged = app.bodies("/charge");
        (1..=last).all(|order| charged.contains(&json!(order))).then_some(())
    });
    let listed = node.get("/v1.0-alpha1/workflows")?.json();
    assert_eq!(listed["workflows"].as_array().map(Vec::len), Some(last), "{listed}");
    Ok(())
}

#[test]
fn a_saga_on_redis_is_renamed_and_rolled_back_with_each_order_started_once() -> Result<()> {
    let redis = Redis::start(&[])?;
    let broker = component("bus", "pubsub.redis", "v1", &[("redisHost", &*redis.address())]);
    let app = shop(|| Reply::status(404))?;
    let data = Folder::new("renames")?;
    let deploy =
        |name, more| runtime(&app, &broker, &saga(name, "orders", more)).data(data.path()).ready();
    let mut running = deploy("old", "")?;
    let mut order = 1;
    publish(&running, "orders", order)?;
    assert_started_once(&running, &app, order)?;
    let edited = "deadline: 1h\n  renamed: {new: edited}";
    for (name, more) in [("new", ""), ("edited", edited), ("old", "")] {
        let next = deploy(name, more)?;
        publish(&next, "orders", order + 1)?;
        assert_started_once(&next, &app, order + 1)?;
        running.stop()?;
        running = next;
        // A publisher retries an order that has started under the other name.
        publish(&running, "orders", order)?;
        order += 2;
        publish(&running, "orders", order)?;
        assert_started_once(&running, &app, order)?;
        wait::eventually("all events are acknowledged", || {
            let pending = redis.cli(&["XPENDING", "orders", "shop--old"]).ok()?;
            pending.starts_with('0').then_some(())
        });
    }
    running.stop()?;
    // A group of its own would get all stored orders again.
    let undeclared = saga("other", "orders, when: 'true'", "");
    let mut refused = runtime(&app, &broker, &undeclared).data(data.path()).launch()?;
    assert!(!refused.wait(wait::SOON * 3)?.success());
    assert!(refused.log().contains("cannot be renamed to other"), "{}", refused.log());
    Ok(())
}

fn kafka(name: &str, group: &str) -> String {
    let brokers = server().addresses(Listener::Open);
    let entries = [
        ("brokers", &*brokers),
        ("authType", "none"),
        ("consumerGroup", group),
        ("initialOffset", "oldest"),
        SLOW_BROKER,
    ];
    component(name, "pubsub.kafka", "v1", &entries)
}

#[tokio::test]
async fn events_wait_in_kafka_until_a_trigger_and_a_subscription_have_a_group_each() -> Result<()> {
    const TOPIC: &str = "contested";
    const ORDERS: usize = 6;
    server().topic(TOPIC, 2).await?;
    let start = |app: &App| runtime(app, &kafka("bus", TOPIC), &saga("bill", TOPIC, ""));
    let app = shop(|| Reply::json(&subscriptions("bus", &[TOPIC])))?;
    let mut refused = start(&app).launch()?;
    until_shown(&refused, "/v1.0/metadata", "trigger 1 of bill and the app's subscription");
    (1..=ORDERS).try_for_each(|order| publish(&refused, TOPIC, order))?;
    until_shown(&refused, "/v1.0-alpha1/problems", "is not read for bill");
    refused.stop()?;
    assert!(app.bodies("/charge").is_empty() && app.bodies("/on/contested").is_empty());

    let app = shop(|| Reply::json(&subscriptions("copy", &[TOPIC])))?;
    let corrected = start(&app).resource("copy.yaml", &kafka("copy", "contested-copy")).ready()?;
    assert_started_once(&corrected, &app, ORDERS)?;
    assert_eq!(app.wait_for("/on/contested", ORDERS).len(), ORDERS);
    Ok(())
}

#[tokio::test]
async fn only_a_strict_trigger_keeps_waiting_for_an_app_that_lists_no_subscriptions() -> Result<()>
{
    const TOPIC: &str = "unanswered";
    server().topic(TOPIC, 1).await?;
    let app = shop(|| Reply::status(500))?;
    let start = |group| runtime(&app, &kafka("bus", group), &saga("bill", TOPIC, ""));
    let strict = start("unanswered-strict").switch("--strict-resources").launch()?;
    let lenient = start(TOPIC).ready()?;
    publish(&lenient, TOPIC, 1)?;
    assert_started_once(&lenient, &app, 1)?;
    assert!(lenient.log().contains("is read all the same"), "{}", lenient.log());
    until_shown(&strict, "/v1.0-alpha1/problems", "is not read for bill");
    assert_eq!(app.bodies("/charge").len(), 1);
    Ok(())
}
