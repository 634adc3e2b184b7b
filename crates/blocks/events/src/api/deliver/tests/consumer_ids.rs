//! When the `consumerID` of a subscription takes effect.

use super::{
    Fixture, Subscriptions, TIMEOUT, event,
    http_server::HttpServer,
    serving::{not_served, wants},
    streams::{next, open, opening},
};
use crate::{KeepHandled, api::deliver::StreamOpening};
use outrigger_calls::AppProtocol;

const PLAIN: &str = r#"[{"pubsubname":"broker","topic":"t","route":"/invoice"}]"#;
const NAMED: &str = r#"[
    {"pubsubname":"broker","topic":"t","route":"/invoice","metadata":{"consumerID":"invoice"}}]"#;
const BOTH_NAMED: &str = r#"[
    {"pubsubname":"broker","topic":"t","route":"/invoice","metadata":{"consumerID":"invoice"}},
    {"pubsubname":"broker","topic":"t","route":"/mail","metadata":{"consumerID":"mail"}}]"#;

async fn start(fixture: &Fixture, list: &'static str) -> (Subscriptions, HttpServer) {
    let server = HttpServer::start(fixture, wants(list)).await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
    (subscriptions, server)
}

/// The app's group has handled the event `old`, which the topic keeps. The event `waiting` is its backlog.
async fn leave_backlog(fixture: &Fixture) {
    fixture.embedded().keep_handled(KeepHandled { time: TIMEOUT * 100, ..Default::default() });
    let (subscriptions, mut server) = start(fixture, PLAIN).await;
    fixture.publish("t", [event("old", "x")]).await;
    assert_eq!(server.call(fixture).await.event_id(), "old");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    fixture.publish("t", [event("waiting", "x")]).await;
}

async fn groups(fixture: &Fixture) -> Vec<String> {
    let stats = fixture.embedded().topic_stats("t").await.unwrap().unwrap();
    Vec::from_iter(stats.groups.into_iter().map(|stats| stats.group))
}

#[tokio::test]
async fn the_only_handler_stays_in_the_group_that_has_its_backlog() {
    let fixture = Fixture::new();
    leave_backlog(&fixture).await;

    let (subscriptions, mut server) = start(&fixture, NAMED).await;
    assert_eq!(server.call(&fixture).await.event_id(), "waiting");
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(server.is_quiet());
    assert_eq!(groups(&fixture).await, ["app"]);
}

#[tokio::test]
async fn so_does_a_stream() {
    let fixture = Fixture::new();
    leave_backlog(&fixture).await;

    let subscriptions = Subscriptions::new(fixture.target(None));
    let metadata = [("consumerID".to_owned(), "invoice".to_owned())].into();
    let named = StreamOpening { metadata, ..opening("t") };
    let (mut events, _judge) = open(&fixture, &subscriptions, named).await;
    assert_eq!(next(&fixture, &mut events).await.id, "waiting");
    assert_eq!(groups(&fixture).await, ["app"]);
}

#[tokio::test]
async fn so_does_a_pattern() {
    const BEFORE: &str = r#"[{"pubsubname":"broker","topic":"*","route":"/all"}]"#;
    const AFTER: &str =
        r#"[{"pubsubname":"broker","topic":"*","route":"/all","metadata":{"consumerID":"all"}}]"#;
    let fixture = Fixture::new();
    fixture.publish("t", [event("1", "x")]).await;

    for list in [BEFORE, AFTER] {
        let (subscriptions, _server) = start(&fixture, list).await;
        assert_eq!(not_served(&subscriptions), []);
        fixture.soon(subscriptions.stop(TIMEOUT)).await;
    }
    assert_eq!(groups(&fixture).await, ["app--*"]);
}

#[tokio::test]
async fn handlers_that_cannot_be_given_that_group_are_refused() {
    const REQUIRING: &str = r#"[{"pubsubname":"broker","topic":"t","route":"/invoice",
        "metadata":{"consumerID":"invoice","requireConsumerID":"true"}}]"#;
    let fixture = Fixture::new();
    leave_backlog(&fixture).await;

    for (list, count) in [(BOTH_NAMED, 2), (REQUIRING, 1)] {
        let (subscriptions, _server) = start(&fixture, list).await;
        let refused = not_served(&subscriptions);
        assert_eq!((refused.len(), subscriptions.refusals().len()), (count, count), "{refused:?}");
        assert!(refused.iter().all(|(_, why)| why.contains("allowedConsumerIDs")), "{refused:?}");
        fixture.soon(subscriptions.stop(TIMEOUT)).await;
    }
    assert_eq!(groups(&fixture).await, ["app"]);
}

#[tokio::test]
async fn the_component_can_allow_a_new_group() {
    let fixture =
        Fixture::with(|component| component.allowed_consumer_ids = ["mail".to_owned()].into());
    leave_backlog(&fixture).await;

    let (subscriptions, _server) = start(&fixture, BOTH_NAMED).await;
    assert_eq!(not_served(&subscriptions), []);
    assert_eq!(groups(&fixture).await, ["app", "mail"]);
}

#[tokio::test]
async fn a_second_handler_keeps_its_group_when_the_first_is_removed() {
    const SECOND_ADDED: &str = r#"[{"pubsubname":"broker","topic":"t","route":"/first"},
        {"pubsubname":"broker","topic":"t","route":"/invoice","metadata":{"consumerID":"invoice"}}]"#;
    let fixture = Fixture::new();
    leave_backlog(&fixture).await;

    for list in [SECOND_ADDED, NAMED] {
        let (subscriptions, _server) = start(&fixture, list).await;
        assert_eq!(not_served(&subscriptions), []);
        let stats = fixture.embedded().topic_stats("t").await.unwrap().unwrap();
        let own = stats.groups.iter().find(|stats| stats.group == "invoice").unwrap();
        assert_eq!(own.dispatch.consumers, 1);
        fixture.soon(subscriptions.stop(TIMEOUT)).await;
    }
}
