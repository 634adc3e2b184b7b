//! Topic patterns on MQTT, where the broker matches them.

use super::{post, sidecar};
use anyhow::Result;
use outrigger_tests::{App, Node, Reply, eventually, servers::System};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Mosquitto stops a session at 20 unacknowledged events.
const MORE_THAN_IN_FLIGHT: usize = 30;

fn subscription(topic: &str, route: &str) -> Value {
    json!({"pubsubname": "pubsub", "topic": topic, "route": route})
}

/// An app whose `subscriptions` are open. It drops the events at `/drop`.
fn start(
    server: &System,
    subscriptions: &[Value],
    entries: &[(&str, &str)],
) -> Result<(App, Node)> {
    let list = json!(subscriptions);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        "/drop" => Reply::verdict("DROP"),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let files = [server.component("pubsub", "pubsub.mqtt3", entries)];
    let node = sidecar(&files)?.app_port(app.port).ready()?;
    eventually("the subscriptions", || {
        (node.log().matches(r#""msg":"subscribed""#).count() >= subscriptions.len()).then_some(())
    });
    Ok((app, node))
}

/// A runtime without scopes.
fn publisher(server: &System) -> Result<Node> {
    sidecar(&[server.component("pubsub", "pubsub.mqtt3", &[("consumerID", "publisher")])])?.ready()
}

/// Publishes without an envelope, as a device does.
fn publish_raw(node: &Node, topic: &str, data: &Value) -> Result<()> {
    post(node, &format!("/v1.0/publish/pubsub/{topic}?metadata.rawPayload=true"), data).map(drop)
}

fn topics_of(events: &[Value]) -> BTreeSet<&str> {
    events.iter().filter_map(|event| event["topic"].as_str()).collect()
}

#[test]
#[ignore = "needs the companion"]
fn a_pattern_gets_the_real_topics_and_forbidden_events_hold_up_nothing() -> Result<()> {
    let server = System::mosquitto()?;
    let publisher = publisher(&server)?;
    let mut raw = subscription("sensors/+/heat", "/heat");
    raw["metadata"] = json!({"rawPayload": "true"});
    let shared = subscription("$share/shop/orders/#", "/orders");
    let (app, mut node) =
        start(&server, &[raw, shared], &[("protectedTopics", "sensors/vault/heat")])?;

    for number in 0..MORE_THAN_IN_FLIGHT {
        publish_raw(&publisher, "sensors/vault/heat", &json!(number))?;
    }
    for topic in ["sensors/1/light", "sensors/1/heat", "sensors/2/heat"] {
        publish_raw(&publisher, topic, &json!(21))?;
    }
    publish_raw(&publisher, "orders/eu/paid", &json!({"specversion": "1.0", "id": "1"}))?;

    assert_eq!(app.wait_for("/orders", 1)[0]["topic"], "orders/eu/paid");
    drop(app.wait_for("/heat", 2));
    node.stop()?;
    assert_eq!(topics_of(&app.bodies("/heat")), ["sensors/1/heat", "sensors/2/heat"].into());
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn overlapping_subscriptions_each_get_what_was_published_while_the_app_was_down() -> Result<()> {
    for session_per_topic in ["false", "true"] {
        let server = System::mosquitto()?;
        let publisher = publisher(&server)?;
        let entries = [("sessionPerTopic", session_per_topic)];
        let subscriptions = [subscription("orders/#", "/all"), subscription("orders/eu", "/eu")];
        start(&server, &subscriptions, &entries)?.1.stop()?;
        for number in 0..MORE_THAN_IN_FLIGHT {
            post(&publisher, "/v1.0/publish/pubsub/orders/eu", &json!(number))?;
        }

        let (app, mut node) = start(&server, &subscriptions, &entries)?;
        for path in ["/all", "/eu"] {
            drop(app.wait_for(path, MORE_THAN_IN_FLIGHT));
        }
        node.stop()?;
        for path in ["/all", "/eu"] {
            let mut numbers =
                Vec::from_iter(app.bodies(path).iter().filter_map(|event| event["data"].as_u64()));
            numbers.sort_unstable();
            assert_eq!(numbers, Vec::from_iter((0..).take(MORE_THAN_IN_FLIGHT)), "{path}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_dead_letter_names_the_real_topic_where_the_scopes_name_the_pattern() -> Result<()> {
    let server = System::mosquitto()?;
    let mut failing = subscription("orders/+", "/drop");
    failing["deadLetterTopic"] = json!("dead");
    let (_app, node) = start(&server, &[failing], &[("subscriptionScopes", "shop=orders/+,dead")])?;

    post(&node, "/v1.0/publish/pubsub/orders/eu", &json!(7))?;
    let letter = eventually("the dead letter", || {
        let listed = node.get("/v1.0-alpha1/dead-letters/pubsub/dead").ok()?.json();
        listed["deadLetters"].get(0).cloned()
    });
    assert_eq!(letter["topic"], "orders/eu", "{letter}");
    Ok(())
}
