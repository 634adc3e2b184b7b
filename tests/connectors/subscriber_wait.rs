//! The events that a runtime publishes by itself wait for subscribers that are starting. RabbitMQ would discard them.

use anyhow::Result;
use outrigger_tests::{
    App, Folder, Node, Reply, Start,
    app::subscriptions,
    components::component,
    eventually,
    orders::{post, until_shown},
    ports,
    servers::{Postgres, RabbitMq},
    wait,
};
use serde_json::json;

/// The embedded outbox, the external outbox, the outbox table and a delayed event.
const STORED_EVENTS: usize = 4;
/// The announcements of a saga's start and end, and its step.
const SAGA_EVENTS: usize = 3;
const SUBSCRIBED: &str = r#""msg":"subscribed""#;
const HISTORY: &str = "/v1.0-alpha1/workflows/dapr/one/history";
const STEP_WAITS: &str = "waits for its subscribers";
const GAVE_UP: &str = "has not subscribed within";

fn bus(entries: &[(&str, &str)]) -> Result<String> {
    let address = RabbitMq::shared()?.address();
    Ok(component("bus", "pubsub.rabbitmq", "v1", &[&[("host", &*address)], entries].concat()))
}

/// Starts a runtime, stores an event for `topic` in every way, and starts a saga that publishes there.
fn store_events(start: Start, topic: &str) -> Result<Node> {
    let postgres = Postgres::shared()?;
    let (database, url) = postgres.database()?;
    let outbox = [("outboxPublishPubsub", "bus"), ("outboxPublishTopic", topic)];
    let external = [outbox[0], outbox[1], ("connectionString", &url)];
    let table = [
        ("url", &*url),
        ("outboxTable", "outbox"),
        ("outboxPubsub", "bus"),
        ("outboxTopic", topic),
    ];
    let saga = json!({
        "apiVersion": "outrigger.dev/v1", "kind": "Saga", "metadata": {"name": "order"}, "scopes": ["shop"],
        "spec": {
            "announce": {"pubsub": "bus", "topic": topic},
            "steps": [{"name": "tell", "publish": {"pubsub": "bus", "topic": topic}, "retry": {"maxInterval": "1s"}}],
        },
    });
    let node = start
        .resource("embedded.yaml", &component("embedded", "state.outrigger", "v1", &outbox))
        .resource("external.yaml", &component("external", "state.postgresql", "v1", &external))
        .resource("table.yaml", &component("table", "bindings.postgresql", "v1", &table))
        .resource("saga.yaml", &saga.to_string())
        .launch()?;
    eventually("the API", || node.get("/v1.0/healthz/outbound").ok().filter(|it| it.status == 204));
    for store in ["embedded", "external"] {
        let save = json!({"operation": "upsert", "request": {"key": "order", "value": store}});
        post(&node, &format!("/v1.0/state/{store}/transaction"), &json!({"operations": [save]}))?;
    }
    eventually("a row", || postgres.sql(&database, "insert into outbox (data) values ('1')").ok());
    post(&node, &format!("/v1.0/publish/bus/{topic}?metadata.deliverAfter=1s"), &json!("delayed"))?;
    post(&node, "/v1.0/workflows/dapr/order/start?instanceID=one", &json!({}))?;
    Ok(node)
}

/// The next start of an app that has subscribed and stopped. It will listen on `port`.
fn restart(data: &Folder, topic: &str, port: u16) -> Result<Start> {
    let bus = bus(&[])?;
    let start =
        |port| Start::sidecar("shop").data(data.path()).app_port(port).resource("bus.yaml", &bus);
    let app = App::subscriber("bus", &[topic])?;
    let mut node = start(app.port).ready()?;
    eventually("the subscription", || node.log().find(SUBSCRIBED));
    post(&node, &format!("/v1.0/publish/bus/{topic}?metadata.deliverAfter=1s"), &json!("first"))?;
    drop(app.wait_for(&format!("/on/{topic}"), 1));
    node.stop()?;
    Ok(start(port))
}

/// Another app, which has subscribed to `topic`.
fn billing(topic: &str) -> Result<(App, Node)> {
    let app = App::subscriber("bus", &[topic])?;
    let node =
        Start::sidecar("billing").app_port(app.port).resource("bus.yaml", &bus(&[])?).ready()?;
    eventually("the subscription", || node.log().find(SUBSCRIBED));
    Ok((app, node))
}

#[test]
fn an_app_that_has_never_subscribed_is_not_waited_for() -> Result<()> {
    let (app, _billing) = billing("job")?;
    let start = Start::sidecar("shop").app_port(ports::free()).resource("bus.yaml", &bus(&[])?);
    let node = store_events(start, "job")?;
    drop(app.wait_for("/on/job", STORED_EVENTS + SAGA_EVENTS));
    assert!(!node.log().contains(GAVE_UP), "{}", node.log());
    Ok(())
}

#[test]
fn stored_events_wait_until_their_own_app_has_subscribed() -> Result<()> {
    let port = ports::free();
    let data = Folder::new("restart")?;
    let node = store_events(restart(&data, "own", port)?, "own")?;
    until_shown(&node, "/v1.0-alpha1/problems", "awaiting-subscribers");
    let app = App::start_on(port, |incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&subscriptions("bus", &["own"])),
        "/on/own" => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    drop(app.wait_for("/on/own", STORED_EVENTS + SAGA_EVENTS));
    assert!(!node.log().contains(GAVE_UP), "{}", node.log());
    Ok(())
}

#[test]
fn a_step_does_not_wait_for_its_app_while_another_instance_is_ready() -> Result<()> {
    let data = Folder::new("restart")?;
    let starting = restart(&data, "beside", ports::free())?;
    let node = store_events(starting, "beside")?;
    until_shown(&node, HISTORY, STEP_WAITS);
    let app = App::subscriber("bus", &["beside"])?;
    let other = Start::sidecar("shop").data(data.path()).app_port(app.port);
    let _other = other.resource("bus.yaml", &bus(&[])?).ready()?;
    // Some of these run on each instance.
    for id in 0..10 {
        post(&node, &format!("/v1.0/workflows/dapr/order/start?instanceID={id}"), &json!({}))?;
        until_shown(&node, &format!("/v1.0/workflows/dapr/{id}"), "COMPLETED");
    }
    assert!(!node.log().contains(GAVE_UP), "{}", node.log());
    Ok(())
}

#[test]
fn stored_events_and_steps_wait_for_other_apps_until_the_setting_is_removed() -> Result<()> {
    let waiting = bus(&[("waitForSubscribers", "1h")])?;
    let node = store_events(Start::sidecar("shop").resource("bus.yaml", &waiting), "other")?;
    until_shown(&node, HISTORY, STEP_WAITS);
    let (app, _billing) = billing("other")?;
    node.home.write("resources/bus.yaml", &bus(&[])?)?;
    drop(app.wait_for("/on/other", STORED_EVENTS + SAGA_EVENTS));
    Ok(())
}

#[test]
#[ignore = "slow: the wait lasts a minute"]
fn an_app_that_never_starts_keeps_its_events_from_others_only_for_a_while() -> Result<()> {
    let data = Folder::new("restart")?;
    let start = restart(&data, "never", ports::free())?;
    let (app, _billing) = billing("never")?;
    let node = store_events(start, "never")?;
    wait::within(wait::SOON * 5, "the end of the wait", || node.log().find(GAVE_UP));
    drop(app.wait_for("/on/never", STORED_EVENTS + SAGA_EVENTS));
    Ok(())
}
