//! Topic patterns, and several handlers, on the brokers of other systems.

use super::sources::Source;
use anyhow::Result;
use outrigger_tests::{
    App, Node, Reply, Start,
    orders::{post, until_shown},
    servers::Kafka,
    wait,
};
use serde_json::json;
use tokio::runtime::Builder;

/// An app with two handlers for the topics that begin with `prefix`, and its runtime.
fn start(source: Source, prefix: &str) -> Result<(App, Node)> {
    let handler = |name: &str| {
        json!({
            "pubsubname": "pubsub",
            "topic": format!("{prefix}.*"),
            "route": format!("/on/{name}"),
            "metadata": {"consumerID": format!("{prefix}-{name}")},
        })
    };
    let listed = json!([handler("invoice"), handler("mail")]);
    let app = App::start(move |incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&listed),
        _ => Reply::verdict("SUCCESS"),
    })?;

    let groups = format!("{prefix}-invoice, {prefix}-mail");
    let topics = source.create_topics(prefix)?;
    let component = source.component(&topics, &[("allowedConsumerIDs", &groups)])?;
    let start = Start::sidecar("shop").app_port(app.port).flag("--components", "real");
    let node = start.resource("pubsub.yaml", &component).launch()?;
    until_shown(&node, "/v1.0/metadata", "/on/mail");
    Ok((app, node))
}

fn both_handlers_get_the_first_event_of_a_new_topic(source: Source) -> Result<()> {
    let (app, node) = start(source, "patterned")?;
    if source == Source::Kafka {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(Kafka::shared()?.topic("patterned.late", 1))?;
    }
    post(&node, "/v1.0/publish/pubsub/patterned.late", &json!(7))?;
    for path in ["/on/invoice", "/on/mail"] {
        let event = wait::within(wait::SOON * 4, path, || app.bodies(path).pop());
        assert_eq!((&event["topic"], &event["data"]), (&json!("patterned.late"), &json!(7)));
    }
    Ok(())
}

#[test]
fn on_nats() -> Result<()> {
    both_handlers_get_the_first_event_of_a_new_topic(Source::Nats)
}

#[test]
#[ignore = "a long form: NATS stands for the brokers that list their topics"]
fn on_kafka() -> Result<()> {
    both_handlers_get_the_first_event_of_a_new_topic(Source::Kafka)
}

#[test]
fn on_redis_a_second_handler_waits_until_the_component_allows_its_group() -> Result<()> {
    let source = Source::Redis;
    let topics = source.create_topics("handlers")?;
    let listed = json!([
        {"pubsubname": "pubsub", "topic": topics.events, "route": "/on/invoice"},
        {
            "pubsubname": "pubsub",
            "topic": topics.events,
            "route": "/on/mail",
            "metadata": {"consumerID": "mail"},
        },
    ]);
    let app = App::start(move |incoming| match &*incoming.path {
        "/dapr/subscribe" => Reply::json(&listed),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let launch = |entries: &[(&str, &str)]| -> Result<Node> {
        let start = Start::sidecar("shop").app_port(app.port).flag("--components", "real");
        start.resource("pubsub.yaml", &source.component(&topics, entries)?).launch()
    };

    let node = launch(&[])?;
    until_shown(&node, "/v1.0-alpha1/problems", "add mail to allowedConsumerIDs");
    post(&node, &format!("/v1.0/publish/pubsub/{}", topics.events), &json!(7))?;
    wait::within(wait::SOON, "the first handler", || app.bodies("/on/invoice").pop());
    assert!(app.bodies("/on/mail").is_empty());
    drop(node);

    // A new group of Redis begins with the oldest event.
    let _node = launch(&[("allowedConsumerIDs", "mail")])?;
    wait::within(wait::SOON, "the second handler", || app.bodies("/on/mail").pop());
    Ok(())
}

#[test]
fn redis_refuses_a_pattern_with_the_reason() -> Result<()> {
    let (_app, node) = start(Source::Redis, "unpatterned")?;
    until_shown(&node, "/v1.0-alpha1/problems", "cannot serve a pattern");
    Ok(())
}

#[test]
fn rabbitmq_refuses_a_pattern_and_names_routing_keys() -> Result<()> {
    let (_app, node) = start(Source::RabbitMq, "exchanges")?;
    until_shown(&node, "/v1.0-alpha1/problems", "into the subscription's routingKey");
    Ok(())
}
