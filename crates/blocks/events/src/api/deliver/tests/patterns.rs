//! Several handlers for one topic, and topic patterns.

use super::{
    Fixture, Subscriptions, TIMEOUT, event,
    http_server::HttpServer,
    serving::{not_served, wants},
    streams::{next, open, opening},
};
use crate::{DeadLetterAction, Filter, KeepHandled, NewMessage, api::deliver::StreamOpening};
use outrigger_calls::AppProtocol;
use outrigger_kernel::Deadline;
use std::time::Duration;

async fn started(fixture: &Fixture, server: &HttpServer) -> Subscriptions {
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
    subscriptions
}

/// The path and the id of the next `count` events, sorted.
async fn calls(fixture: &Fixture, server: &mut HttpServer, count: usize) -> Vec<String> {
    let mut calls = Vec::new();
    for _ in 0..count {
        let call = server.call(fixture).await;
        calls.push(format!("{} {}", call.path, call.event_id()));
    }
    calls.sort();
    calls
}

#[tokio::test]
async fn a_dead_letter_reaches_no_pattern_and_returns_only_to_its_handler() {
    const LIST: &str = r#"[
        {"pubsubname":"broker","topic":"orders.*","route":"/invoice","metadata":{"consumerID":"invoice"}},
        {"pubsubname":"broker","topic":"orders.*","route":"/mail","metadata":{"consumerID":"mail"},
         "deadLetterTopic":"orders.dead"},
        {"pubsubname":"broker","topic":"orders.dead","route":"/dead"}]"#;
    let fixture = Fixture::with(|component| component.max_in_flight = 1);
    let mut server = HttpServer::start(&fixture, |call| match &*call.path {
        "/dapr/subscribe" => (200, LIST.to_owned()),
        "/mail" => (404, String::new()),
        _ => (200, String::new()),
    })
    .await;
    // The dead letter has to stay in its topic for the redrive.
    fixture.embedded().keep_handled(KeepHandled { time: TIMEOUT, ..Default::default() });
    let subscriptions = started(&fixture, &server).await;

    fixture.publish("orders.eu", [event("1", "x")]).await;
    assert_eq!(calls(&fixture, &mut server, 3).await, ["/dead 1", "/invoice 1", "/mail 1"]);

    // One at a time, so the dead letter would come before this event.
    fixture.publish("orders.dead", [event("2", "x")]).await;
    assert_eq!(calls(&fixture, &mut server, 2).await, ["/dead 2", "/invoice 2"]);

    let redrive =
        DeadLetterAction::Redrive { delay: Duration::ZERO, pause: Duration::ZERO, data: None };
    let all = Filter::default();
    fixture.embedded().settle_dead_letters("orders.dead", &all, 10, &redrive).await.unwrap();
    assert_eq!(calls(&fixture, &mut server, 2).await, ["/dead 1", "/mail 1"]);
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(server.is_quiet());
}

#[tokio::test]
async fn a_pattern_reads_old_and_new_topics_within_its_scopes_beside_other_subscriptions() {
    let fixture =
        Fixture::with(|component| component.scopes.protected = ["orders.secret".to_owned()].into());
    let mut server = HttpServer::start(
        &fixture,
        wants(
            r#"[{"pubsubname":"broker","topic":"orders.*","route":"/all"},
            {"pubsubname":"broker","topic":"orders.eu","route":"/eu"}]"#,
        ),
    )
    .await;
    for topic in ["orders.secret", "orders.eu.paid", "orders.old"] {
        fixture.publish(topic, [event(topic, "x")]).await;
    }

    let subscriptions = started(&fixture, &server).await;
    assert_eq!(not_served(&subscriptions), []);
    assert_eq!(server.call(&fixture).await.json()["topic"], "orders.old");

    fixture.publish("orders.eu", [event("1", "x")]).await;
    fixture.publish("orders.new", [event("2", "x")]).await;
    assert_eq!(calls(&fixture, &mut server, 3).await, ["/all 1", "/all 2", "/eu 1"]);
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    assert!(server.is_quiet());
}

#[tokio::test]
async fn subscriptions_that_cannot_get_events_say_why() {
    let fixture = Fixture::with(|component| component.scopes.allowed = ["t".to_owned()].into());
    let server = HttpServer::start(
        &fixture,
        wants(
            r#"[{"pubsubname":"broker","topic":"t","route":"/first","metadata":{"consumerID":"app"}},
            {"pubsubname":"broker","topic":"t","route":"/second"},
            {"pubsubname":"broker","topic":"forbidden.*","route":"/f"},
            {"pubsubname":"broker","topic":"nowhere.*"}]"#,
        ),
    )
    .await;

    let subscriptions = started(&fixture, &server).await;
    let refused = not_served(&subscriptions);
    let reasons = ["the same consumer group", "may not subscribe to any topic", "leads nowhere"];
    assert_eq!((refused.len(), subscriptions.refusals().len()), (3, 3), "{refused:?}");
    for ((topic, reason), expected) in refused.iter().zip(reasons) {
        assert!(reason.contains(expected), "{topic}: {reason}");
    }
}

#[tokio::test]
async fn streams_have_patterns_and_consumer_ids_too() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let handler = |name: &str| StreamOpening {
        metadata: [("consumerID".to_owned(), name.to_owned())].into(),
        ..opening("orders.eu")
    };
    let (mut all, all_judge) = open(&fixture, &subscriptions, opening("orders.>")).await;
    let (mut invoice, invoice_judge) = open(&fixture, &subscriptions, handler("invoice")).await;
    let (mut silent, _silent_judge) = open(&fixture, &subscriptions, handler("silent")).await;

    // An event of a key comes only when the one before it is settled, which the silent handler must not prevent.
    for (topic, id) in [("orders.eu", "1"), ("orders.eu", "2"), ("orders.us.paid", "3")] {
        let data = event(id, "x").into();
        let message = NewMessage { data, key: "k".to_owned(), ..Default::default() };
        let deadline = Deadline::after(&*fixture.world, TIMEOUT);
        fixture.embedded().publish(topic, vec![message], deadline).await.unwrap();

        let received = next(&fixture, &mut all).await;
        assert_eq!((&*received.topic, &*received.id), (topic, id));
        assert!(all_judge.settle(id, 0));
    }
    assert_eq!(next(&fixture, &mut silent).await.id, "1");
    for id in ["1", "2"] {
        assert_eq!(next(&fixture, &mut invoice).await.id, id);
        assert!(invoice_judge.settle(id, 0));
    }
}
