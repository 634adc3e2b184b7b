//! MQTT's sessions: the broker stops one that has too many unacknowledged events.

use super::{post, sidecar};
use anyhow::Result;
use outrigger_tests::{App, Node, Reply, app::subscriptions, eventually, servers::System, wait};
use serde_json::{Value, json};
use std::time::Duration;

/// Mosquitto allows 20.
const MORE_THAN_IN_FLIGHT: usize = 30;
const REPORTED_WITHIN: Duration = Duration::from_secs(120);
const SESSION_PER_TOPIC: (&str, &str) = ("sessionPerTopic", "true");

/// An app that has subscribed to `topics`, and fails the events of `failing`.
fn start(server: &System, topics: &[&str], entries: &[(&str, &str)]) -> Result<(App, Node)> {
    start_with_triggers(server, topics, entries, &[])
}

/// The same, with the saga `ship` if there are `triggers`. It calls `/on/ship`.
fn start_with_triggers(
    server: &System,
    topics: &[&str],
    entries: &[(&str, &str)],
    triggers: &[&str],
) -> Result<(App, Node)> {
    let list = subscriptions("pubsub", topics);
    let app = App::start(move |incoming| match incoming.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        "/on/failing" => Reply::verdict("RETRY"),
        path if path.starts_with("/on/") => Reply::verdict("SUCCESS"),
        _ => Reply::status(404),
    })?;
    let mut files = vec![server.component("pubsub", "pubsub.mqtt3", entries)];
    files.extend((!triggers.is_empty()).then(|| saga(triggers)));
    let node = sidecar(&files)?.app_port(app.port).ready()?;
    eventually("the subscriptions", || {
        (node.log().matches(r#""msg":"subscribed""#).count() >= topics.len()).then_some(())
    });
    Ok((app, node))
}

fn saga(topics: &[&str]) -> String {
    let triggers =
        Vec::from_iter(topics.iter().map(|topic| json!({"pubsub": "pubsub", "topic": topic})));
    let saga = json!({
        "apiVersion": "outrigger.dev/v1", "kind": "Saga", "metadata": {"name": "ship"}, "scopes": ["shop"],
        "spec": {"triggers": triggers, "steps": [{"name": "ship", "call": {"app": "shop", "path": "/on/ship"}}]},
    });
    saga.to_string()
}

/// Returns the status.
fn delete_group(node: &Node, topic: &str, group: &str) -> Result<u16> {
    let path = format!("/v1.0-alpha1/topics/pubsub/{topic}/groups/{group}");
    Ok(node.send("DELETE", &path, &[], b"")?.status)
}

fn publish(node: &Node, topic: &str, count: usize) -> Result<()> {
    for number in 0..count {
        post(node, &format!("/v1.0/publish/pubsub/{topic}"), &json!(number))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_removed_topic_that_stops_the_shared_session_is_reported_and_can_be_discarded() -> Result<()> {
    let server = System::mosquitto()?;
    start(&server, &["old"], &[])?.1.stop()?;
    let (_app, mut node) = start(&server, &["new"], &[])?;
    publish(&node, "old", MORE_THAN_IN_FLIGHT)?;
    publish(&node, "new", 1)?;
    wait::within(REPORTED_WITHIN, "the problem", || {
        node.get("/v1.0-alpha1/problems").ok()?.text().contains("discardTopics").then_some(())
    });
    node.stop()?;
    let (app, _node) = start(&server, &["new"], &[("discardTopics", "old")])?;
    drop(app.wait_for("/on/new", 1));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn topics_with_their_own_sessions_hold_up_no_other_and_keep_their_events() -> Result<()> {
    let server = System::mosquitto()?;
    start(&server, &["removed"], &[SESSION_PER_TOPIC])?.1.stop()?;
    let (app, mut node) = start(&server, &["failing", "healthy"], &[SESSION_PER_TOPIC])?;
    for topic in ["removed", "failing", "healthy"] {
        publish(&node, topic, MORE_THAN_IN_FLIGHT)?;
    }
    drop(app.wait_for("/on/healthy", MORE_THAN_IN_FLIGHT));
    node.stop()?;
    let (app, _node) = start(&server, &["removed"], &[SESSION_PER_TOPIC])?;
    drop(app.wait_for("/on/removed", MORE_THAN_IN_FLIGHT));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_topic_moves_to_its_own_session_with_each_event_once() -> Result<()> {
    let server = System::mosquitto()?;
    start(&server, &["orders"], &[])?.1.stop()?;
    let (_app, publisher) = start(&server, &[], &[("consumerID", "publisher")])?;
    publish(&publisher, "orders", MORE_THAN_IN_FLIGHT)?;
    let (app, mut node) = start(&server, &["orders"], &[SESSION_PER_TOPIC])?;
    drop(app.wait_for("/on/orders", MORE_THAN_IN_FLIGHT));
    publish(&publisher, "orders", MORE_THAN_IN_FLIGHT)?;
    drop(app.wait_for("/on/orders", 2 * MORE_THAN_IN_FLIGHT));
    node.stop()?;
    assert_eq!(app.bodies("/on/orders").len(), 2 * MORE_THAN_IN_FLIGHT);
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_reload_keeps_the_session_and_can_end_the_wait_for_subscribers() -> Result<()> {
    let server = System::mosquitto()?;
    let (app, node) = start(&server, &["orders"], &[("waitForSubscribers", "1h")])?;
    publish(&node, "orders?metadata.deliverAfter=1s", 1)?;
    let changed = server.component("pubsub", "pubsub.mqtt3", &[("qos", "2")]);
    let mut optional: Value = serde_json::from_str(&changed)?;
    optional["spec"]["ignoreErrors"] = true.into();
    node.home.write("resources/components.yaml", &optional.to_string())?;
    eventually("the refusal", || node.log().find("restart to apply a change"));
    publish(&node, "orders", 1)?;
    drop(app.wait_for("/on/orders", 1));
    node.home
        .write("resources/components.yaml", &server.component("pubsub", "pubsub.mqtt3", &[]))?;
    drop(app.wait_for("/on/orders", 2));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn deleting_the_group_of_a_removed_trigger_frees_the_others_and_spares_the_app() -> Result<()> {
    let server = System::mosquitto()?;
    start_with_triggers(&server, &[], &[], &["old", "new"])?.1.stop()?;
    let (app, node) = start_with_triggers(&server, &["old"], &[], &["new"])?;
    publish(&node, "old", MORE_THAN_IN_FLIGHT)?;
    publish(&node, "new", 1)?;
    assert_eq!(delete_group(&node, "new", "shop--ship")?, 409);
    assert_eq!(delete_group(&node, "unread", "shop")?, 400);
    assert_eq!(delete_group(&node, "unread", "shop--saga-replies")?, 400);
    // Asking for an unknown group leaves no session.
    for (group, status) in
        [("shop", 409), ("billing", 400), ("shop--typo", 404), ("shop--typo", 404)]
    {
        assert_eq!(delete_group(&node, "old", group)?, status, "{group}");
    }
    assert!(app.bodies("/on/ship").is_empty());
    assert_eq!(delete_group(&node, "old", "shop--ship")?, 204);
    drop(app.wait_for("/on/ship", 1));
    publish(&node, "old", 1)?;
    drop(app.wait_for("/on/old", MORE_THAN_IN_FLIGHT + 1));
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_trigger_that_is_named_like_the_replies_counts_as_subscribed() -> Result<()> {
    let server = System::mosquitto()?;
    let named =
        saga(&["new"]).replace(r#""topic":"new""#, r#""topic":"new","name":"saga-replies""#);
    let node = sidecar(&[server.component("pubsub", "pubsub.mqtt3", &[]), named])?.ready()?;
    eventually("the answer of the broker", || {
        (delete_group(&node, "old", "shop--removed").ok()? == 404).then_some(())
    });
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_removed_saga_whose_groups_were_deleted_returns_without_old_events() -> Result<()> {
    const TOPICS: [&str; 2] = ["one", "two"];
    // In a shared session, the events of the second topic stand in the way of the first deletion.
    for (entries, first_status) in [(&[][..], 409), (&[SESSION_PER_TOPIC], 204)] {
        let server = System::mosquitto()?;
        start_with_triggers(&server, &[], entries, &TOPICS)?.1.stop()?;
        let (_app, mut node) = start(&server, &[], entries)?;
        TOPICS.repeat(MORE_THAN_IN_FLIGHT).iter().try_for_each(|it| publish(&node, it, 1))?;
        assert_eq!(delete_group(&node, "one", "shop--ship")?, first_status);
        assert_eq!(delete_group(&node, "two", "shop--ship")?, 204);
        TOPICS.iter().try_for_each(|it| publish(&node, it, 1))?;
        node.stop()?;
        let (app, mut node) = start_with_triggers(&server, &[], entries, &TOPICS)?;
        for topic in TOPICS {
            post(&node, &format!("/v1.0/publish/pubsub/{topic}"), &json!("new"))?;
        }
        drop(app.wait_for("/on/ship", TOPICS.len()));
        node.stop()?;
        assert_eq!(app.bodies("/on/ship"), ["new", "new"]);
    }
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn the_group_of_a_trigger_that_cannot_subscribe_keeps_its_events() -> Result<()> {
    let server = System::mosquitto()?;
    start_with_triggers(&server, &[], &[], &["orders"])?.1.stop()?;
    let forbidden = [("subscriptionScopes", "shop=other")];
    let (_app, mut node) = start_with_triggers(&server, &[], &forbidden, &["orders"])?;
    publish(&node, "orders", 1)?;
    assert_eq!(delete_group(&node, "orders", "shop--ship")?, 409);
    node.stop()?;
    let (app, _node) = start_with_triggers(&server, &[], &[], &["orders"])?;
    drop(app.wait_for("/on/ship", 1));
    Ok(())
}
