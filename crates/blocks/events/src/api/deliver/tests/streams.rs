//! Streams that an app opens.

use super::{
    Fixture, Subscriptions, TIMEOUT, components, declared, event, http_server::HttpServer, route,
};
use crate::{
    Verdict,
    api::deliver::{
        StreamOpening, StreamRefused,
        stream_ends::{Events, Verdicts},
    },
};
use futures_util::{FutureExt, StreamExt};
use outrigger_calls::AppProtocol;
use outrigger_proto::runtime::v1 as pb;
use std::{sync::Arc, time::Duration};

pub(super) fn opening(topic: &str) -> StreamOpening {
    StreamOpening { topic: topic.to_owned(), ..StreamOpening::default() }
}

pub(super) async fn open(
    fixture: &Fixture,
    subscriptions: &Subscriptions,
    opening: StreamOpening,
) -> (Events, Verdicts) {
    let opened = subscriptions.open_stream(Arc::clone(&fixture.component), opening);
    fixture.soon(opened).await.unwrap()
}

pub(super) async fn next(fixture: &Fixture, events: &mut Events) -> pb::TopicEventRequest {
    prost::Message::decode(fixture.soon(events.next()).await.unwrap()).unwrap()
}

#[tokio::test]
async fn events_come_and_verdicts_settle_them() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let wish = StreamOpening { dead_letter_topic: Some("dead".to_owned()), ..opening("orders") };
    let (mut events, judge) = open(&fixture, &subscriptions, wish).await;
    let (mut dead, dead_judge) = open(&fixture, &subscriptions, opening("dead")).await;
    let listed = subscriptions.list();
    assert_eq!(listed.len(), 2);
    assert_eq!(listed[0].r#type(), pb::PubsubSubscriptionType::Streaming);

    fixture.publish("orders", [event("1", "x")]).await;
    let first = next(&fixture, &mut events).await;
    assert_eq!(
        (first.id.as_str(), first.path.as_str(), first.pubsub_name.as_str()),
        ("1", "/", "broker")
    );
    assert_eq!(first.data, r#"{"n":12345678901234567890}"#);
    assert!(judge.settle("1", 1));
    assert!(!judge.settle("1", 0) && !judge.settle("unknown", 0));
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert!(judge.settle("1", 2));
    assert_eq!(next(&fixture, &mut dead).await.id, "1");
    assert!(dead_judge.settle("1", 0));

    fixture.publish("orders", [event("2", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "2");
    assert!(judge.settle("2", 0));
}

#[tokio::test]
async fn the_first_events_of_a_window_go_out_before_the_others_are_prepared() {
    const WINDOW: usize = 64;
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, _judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let window = (0..WINDOW).map(|number| event(&number.to_string(), "x"));
    let publishing = fixture.publish("orders", window);
    let first_batch = async {
        events.next().await;
        1 + std::iter::from_fn(|| events.next().now_or_never()).count()
    };
    let (_, first_batch) = fixture.soon(async { tokio::join!(publishing, first_batch) }).await;
    assert!(first_batch <= WINDOW / 2, "{first_batch}");

    // The others follow in order, and without any verdict.
    for number in first_batch..WINDOW {
        assert_eq!(next(&fixture, &mut events).await.id, number.to_string());
    }
}

#[tokio::test]
async fn events_of_an_ended_stream_are_redelivered_uncounted() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(super::retry(0, "")));
    let subscriptions = Subscriptions::new(fixture.target(None));
    fixture.publish("orders", [event("1", "x")]).await;

    // If one of these counted as an attempt, there would be no further one.
    for half in 0..4 {
        let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
        assert_eq!(next(&fixture, &mut events).await.id, "1");
        // Either half may go first.
        if half % 2 == 0 {
            drop(events);
            fixture.soon(judge.while_sending(std::future::pending())).await;
            drop(judge);
        } else {
            drop(judge);
            assert!(fixture.soon(events.next()).await.is_none());
        }
    }

    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert!(judge.settle("1", 0));
}

#[tokio::test]
async fn verdicts_that_have_arrived_count_although_the_sending_side_ends_first() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    fixture.publish("orders", ["handled", "open"].map(|id| event(id, "x"))).await;
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    assert_eq!(next(&fixture, &mut events).await.id, "handled");
    assert_eq!(next(&fixture, &mut events).await.id, "open");

    drop(events);
    let reading = async {
        assert!(judge.settle("handled", 0));
        std::future::pending::<()>().await;
    };
    fixture.soon(judge.while_sending(reading)).await;
    drop(judge);

    let (mut events, _judge) = open(&fixture, &subscriptions, opening("orders")).await;
    assert_eq!(next(&fixture, &mut events).await.id, "open");
}

#[tokio::test]
async fn only_the_event_that_keeps_ending_its_stream_becomes_a_dead_letter() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut dead, _dead_judge) = open(&fixture, &subscriptions, opening("dead")).await;
    fixture.publish("orders", ["poison", "a", "b"].map(|id| event(id, "x"))).await;

    let wish = || StreamOpening { dead_letter_topic: Some("dead".to_owned()), ..opening("orders") };
    let mut handled = std::collections::BTreeSet::new();
    let mut crashes = 0;
    let app = async {
        loop {
            let (mut events, judge) = open(&fixture, &subscriptions, wish()).await;
            let decode =
                |bytes| -> pb::TopicEventRequest { prost::Message::decode(bytes).unwrap() };
            while let Some(event) =
                events.next().await.map(decode).filter(|event| event.id != "poison")
            {
                judge.settle(&event.id, 0);
                handled.insert(event.id);
            }
            crashes += 1;
        }
    };

    tokio::select! {
        () = app => {}
        letter = next(&fixture, &mut dead) => assert_eq!(letter.id, "poison"),
    }
    assert_eq!((crashes, handled.len()), (5, 2));
}

#[tokio::test]
async fn an_event_that_the_route_has_not_attempted_is_not_settled_by_a_stream() {
    let fixture = Fixture::new();
    let listeners = crate::api::deliver::listeners::Listeners::new(4);
    struct Unavailable;
    impl crate::Consumer for Unavailable {
        fn deliver(
            &self,
            _: Vec<crate::Delivery>,
        ) -> outrigger_kernel::BoxFuture<'_, Vec<Verdict>> {
            Box::pin(async { vec![Verdict::Release] })
        }
    }

    let world = fixture.target(None).world;
    let batch = vec![fixture.delivery(1, event("1", "x"))];
    assert_eq!(
        listeners.judge(&*world, Some(Arc::new(Unavailable)), batch).await,
        [Verdict::Release]
    );
}

#[tokio::test]
async fn each_stream_of_a_topic_gets_all() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(super::retry(9, "")));
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut first, first_judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let (mut second, second_judge) = open(&fixture, &subscriptions, opening("orders")).await;
    assert_eq!(subscriptions.list().len(), 1);
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut first).await.id, "1");
    assert_eq!(next(&fixture, &mut second).await.id, "1");

    // Only the stream that asked for a retry gets the event again.
    assert!(first_judge.settle("1", 0) && second_judge.settle("1", 1));
    assert_eq!(next(&fixture, &mut second).await.id, "1");
    assert!(second_judge.settle("1", 0));
    fixture.publish("orders", [event("2", "x")]).await;
    assert_eq!(next(&fixture, &mut second).await.id, "2");
    assert_eq!(next(&fixture, &mut first).await.id, "2");

    // An event whose stream has ended without a verdict stays, and holds up no other.
    assert!(second_judge.settle("2", 0));
    drop((first, first_judge));
    fixture.publish("orders", [event("3", "x")]).await;
    assert_eq!(next(&fixture, &mut second).await.id, "3");
    assert!(second_judge.settle("3", 0));
    fixture.soon(subscriptions.stop(TIMEOUT)).await;
    let stats = fixture.embedded().stats().await.unwrap();
    assert_eq!(stats[0].groups[0].lag, 1);
}

#[tokio::test]
async fn a_route_and_the_streams_of_its_topic_get_all() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |call| {
        (if call.path == "/dapr/subscribe" { 404 } else { 200 }, String::new())
    })
    .await;
    let subscriptions = fixture.subscriptions(AppProtocol::Http, server.port);
    let (mut early, early_judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let files = declared(&[("orders", &route("/orders"))]);
    fixture.soon(subscriptions.start(files, fixture.components(), None)).await;

    let (mut late, late_judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let ids: Vec<String> = (0..20).map(|number| number.to_string()).collect();
    for id in &ids {
        fixture.publish("orders", [event(id, "x")]).await;
        assert_eq!(server.call(&fixture).await.event_id(), *id);
        for (events, judge) in [(&mut early, &early_judge), (&mut late, &late_judge)] {
            assert_eq!(next(&fixture, events).await.id, *id);
            assert!(judge.settle(id, 0));
        }
    }

    // Without the route the streams go on.
    fixture.soon(subscriptions.reconcile(Vec::new(), fixture.components())).await;
    fixture.publish("orders", [event("last", "x")]).await;
    assert_eq!(next(&fixture, &mut early).await.id, "last");
    assert!(server.is_quiet());
}

#[tokio::test]
async fn the_successor_of_a_slow_stream_gets_what_that_has_not_answered() {
    let fixture = Fixture::with(|component| component.max_in_flight = 4);
    let subscriptions = Subscriptions::new(fixture.target(None));
    let slow = open(&fixture, &subscriptions, opening("orders")).await;
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let ids = ["0", "1", "2", "3"];
    for id in ids {
        fixture.publish("orders", [event(id, "x")]).await;
        assert_eq!(next(&fixture, &mut events).await.id, id);
        assert!(judge.settle(id, 0));
    }
    drop(slow);

    let (mut successor, successor_judge) = open(&fixture, &subscriptions, opening("orders")).await;
    for _ in ids {
        next(&fixture, &mut successor).await;
    }
    assert!(ids.iter().all(|id| successor_judge.settle(id, 0)));
    fixture.publish("orders", [event("new", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "new");
}

#[tokio::test]
async fn a_verdict_cannot_be_taken_for_that_of_another_event_with_the_same_id() {
    let fixture = Fixture::with(|component| component.max_in_flight = 4);
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    fixture
        .publish("orders", [event("a", "first"), event("a", "second"), event("b", "third")])
        .await;
    assert_eq!(next(&fixture, &mut events).await.r#type, "first");
    assert_eq!(next(&fixture, &mut events).await.r#type, "third");
    assert!(judge.settle("a", 0));
    assert_eq!(next(&fixture, &mut events).await.r#type, "second");
}

#[tokio::test]
async fn a_slow_stream_has_its_event_delivered_again() {
    let fixture = Fixture::with(|component| {
        component.inbound.timeout = Some(Duration::from_millis(100));
    });
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert!(judge.settle("1", 0));
}

#[tokio::test]
async fn invalid_events_never_reach_a_stream() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    let bad_data = r#"{"id":"x","data_base64":"%%%"}"#.to_owned();
    fixture.publish("orders", ["junk".to_owned(), "7".to_owned(), bad_data, "{}".to_owned()]).await;
    let event = next(&fixture, &mut events).await;
    assert!(!event.id.is_empty(), "an event without an id gets one to be settled by");
    assert!(judge.settle(&event.id, 0));
}

#[tokio::test]
async fn stopping_lets_streams_finish() {
    let fixture = Fixture::new();
    let subscriptions = Arc::new(Subscriptions::new(fixture.target(None)));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");

    let mut stopping = {
        let subscriptions = subscriptions.clone();
        Box::pin(async move { subscriptions.stop(TIMEOUT).await })
    };
    tokio::select! {
        biased;
        () = &mut stopping => panic!("an event is under way"),
        () = std::future::ready(()) => {}
    }
    assert!(judge.settle("1", 0));

    fixture.soon(stopping).await;
    assert!(fixture.soon(events.next()).await.is_none());
    let refused =
        subscriptions.open_stream(Arc::clone(&fixture.component), opening("orders")).await;
    assert_eq!(refused.err(), Some(StreamRefused::Stopping));
}

#[tokio::test]
async fn streams_end_when_their_component_is_removed() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    fixture.soon(subscriptions.start(Vec::new(), fixture.components(), None)).await;
    let (mut events, _judge) = open(&fixture, &subscriptions, opening("orders")).await;
    fixture.soon(subscriptions.reconcile(Vec::new(), fixture.components())).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert!(_judge.settle("1", 0));
    let other = fixture.changed(|component| component.consumer_group = "another".to_owned());
    fixture.soon(subscriptions.reconcile(Vec::new(), components(&other))).await;
    assert!(fixture.soon(events.next()).await.is_none());
}

#[tokio::test]
async fn a_stream_outlasts_its_dispatcher() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    // The dispatcher ends when it finds its group gone.
    fixture.embedded().forget("orders", "app").await.unwrap();
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    assert!(judge.settle("1", 0));
    fixture.publish("orders", [event("2", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "2");
}

#[tokio::test]
async fn a_stream_moves_to_the_new_broker_of_its_component() {
    let fixture = Fixture::new();
    let mut new = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    for id in ["1", "2"] {
        subscriptions.update_streams(&new.components());
        new.publish("orders", [event(id, "x")]).await;
        assert_eq!(next(&fixture, &mut events).await.id, id);
        assert!(judge.settle(id, 0));
        new = Fixture::new();
    }
}

#[tokio::test]
async fn refusals() {
    let fixture =
        Fixture::with(|component| component.scopes.protected = ["secret".to_owned()].into());
    let subscriptions = Subscriptions::new(fixture.target(None));
    let refuse = async |opening: StreamOpening| {
        let opened = subscriptions.open_stream(Arc::clone(&fixture.component), opening).await;
        opened.map(drop).unwrap_err()
    };
    assert_eq!(refuse(opening("")).await, StreamRefused::NoTopic);
    assert!(matches!(refuse(opening("secret")).await, StreamRefused::Forbidden { .. }));
    assert!(matches!(refuse(opening("orders/#/paid")).await, StreamRefused::Invalid(_)));

    let loops = StreamOpening { dead_letter_topic: Some("orders".to_owned()), ..opening("orders") };
    assert!(matches!(refuse(loops).await, StreamRefused::Broker(_)));
    assert!(subscriptions.list().is_empty());
}

#[tokio::test]
async fn streams_that_are_ended_finish_their_events_and_get_no_more() {
    let fixture = Fixture::new();
    let subscriptions = Subscriptions::new(fixture.target(None));
    let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
    fixture.publish("orders", [event("1", "x")]).await;
    assert_eq!(next(&fixture, &mut events).await.id, "1");
    subscriptions.end_streams(Duration::from_secs(600));
    let another = subscriptions.open_stream(Arc::clone(&fixture.component), opening("orders"));
    assert_eq!(another.await.err(), Some(StreamRefused::Stopping));
    fixture.publish("orders", [event("2", "x")]).await;
    assert!(judge.settle("1", 0));
    assert!(fixture.soon(events.next()).await.is_none());
}

#[tokio::test]
async fn the_id_of_an_event_that_has_timed_out_waits_for_its_verdict_or_ends_the_stream() {
    for is_answered in [true, false] {
        let fixture =
            Fixture::with(|component| component.inbound.timeout = Some(Duration::from_millis(500)));
        let subscriptions = Subscriptions::new(fixture.target(None));
        let (mut events, judge) = open(&fixture, &subscriptions, opening("orders")).await;
        fixture.publish("orders", [event("1", "x")]).await;
        next(&fixture, &mut events).await;
        next(&fixture, &mut events).await;
        assert!(judge.settle("1", 0));

        fixture
            .publish("orders", [event("1", "x").replace("shop", "other"), event("2", "x")])
            .await;
        assert_eq!(next(&fixture, &mut events).await.id, "2");
        assert!(judge.settle("2", 0));
        if is_answered {
            assert!(!judge.settle("1", 0));
        }
        assert_eq!(fixture.soon(events.next()).await.is_some(), is_answered);
    }
}
