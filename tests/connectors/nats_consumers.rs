//! The settings of JetStream consumers.

use crate::{
    component::{due, world},
    nats::connector_with,
    pubsub::{Recorder, message, open},
};
use outrigger_events::{Receipt, Received, SubscribeOptions, Verdict};
use outrigger_kernel::World;
use outrigger_resilience::{Backoff, Retry};
use outrigger_tests::{eventually, servers::Nats, wait::Stopwatch};
use serde_json::json;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

fn address(stream: &str) -> String {
    let server = Nats::shared().unwrap();
    server.make_stream(stream).unwrap();
    server.address()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_is_tried_max_deliver_times_with_the_consumers_pauses() {
    let url = address("limited");
    for (topic, pause) in
        [("limited.a", ("ackWait", "500ms")), ("limited.b", ("backOff", "500ms,1s,2s,3s"))]
    {
        let broker = open(
            "pubsub.jetstream",
            &[("natsURL", &url), ("maxDeliver", "2"), ("maxAckPending", "1"), pause],
        );
        let recorder =
            Recorder::new(
                0,
                |one| if one.data == "bad" { Verdict::retry("no") } else { Verdict::Ack },
            );
        let backoff = Backoff::Constant { delay: Duration::from_millis(1) };
        let retry = Retry { backoff, max_retries: None, ..Retry::default() };
        let options = SubscribeOptions { retry, ..SubscribeOptions::new(topic, "g") };
        let _handle = broker.subscribe(options, Arc::clone(&recorder) as _).await.unwrap();
        let began = Stopwatch::start();
        broker.publish(topic, vec![message("bad"), message("good")], due()).await.unwrap();
        assert_eq!(recorder.received(3).await.unwrap(), ["bad", "bad", "good"]);
        assert!(began.elapsed() >= Duration::from_millis(500));
    }
}

fn attempts_max(messages: &[Received]) -> Vec<Option<u32>> {
    messages.iter().map(|one| one.redelivery.as_ref()?.attempts_max).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delivery_without_a_verdict_uses_up_no_attempt() {
    let url = address("spared");
    let server = Nats::shared().unwrap();
    // The first consumer is created by the runtime, and the others exist with a limit.
    for (name, named) in [("a", "1"), ("b", "1"), ("c", "")] {
        let topic = format!("spared.{name}");
        if name != "a" {
            let config = json!({
                "durable_name": name, "filter_subject": topic, "ack_policy": "explicit", "max_deliver": 1,
            });
            let request = json!({ "stream_name": "spared", "config": config }).to_string();
            server.ask(&format!("CONSUMER.DURABLE.CREATE.spared.{name}"), &request).unwrap();
        }
        let entries = [("durableName", name), ("maxDeliver", named), ("ackWait", "200ms")];
        let broker = connector_with(&[&[("natsURL", &*url)][..], &entries].concat());
        broker.publish(&topic, vec![message("x")], due()).await.unwrap();
        // A graceful stop, a crash, and the next start.
        for is_graceful in [true, false, true] {
            let reader = broker.read(&topic, "app", "m").await.unwrap();
            let read = reader.next(1).await.unwrap();
            assert_eq!(attempts_max(&read), [Some(1)], "{name}");
            if is_graceful {
                reader.give_back(vec![read[0].receipt]).await;
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backlog_of_a_push_consumer_is_not_delivered_twice() {
    let url = address("flood");
    let server = Nats::shared().unwrap();
    let config = json!({
        "durable_name": "own", "filter_subject": "flood.a", "ack_policy": "explicit", "ack_wait": 3_000_000_000_u64,
        "deliver_subject": "inbox-of-flood",
    });
    let request = json!({ "stream_name": "flood", "config": config }).to_string();
    server.ask("CONSUMER.DURABLE.CREATE.flood.own", &request).unwrap();
    let broker = connector_with(&[("natsURL", &url), ("durableName", "own")]);
    broker.publish("flood.a", vec![message("x"); 3], due()).await.unwrap();
    let reader = broker.read("flood.a", "app", "m").await.unwrap();
    let held = reader.next(1).await.unwrap()[0].receipt;
    for _ in 0..20 {
        reader.keep(vec![held]).await.unwrap();
        world().sleep(Duration::from_millis(200)).await;
    }
    let info = server.ask("CONSUMER.INFO.flood.own", "").unwrap();
    assert_eq!(info["delivered"]["consumer_seq"], 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_consumer_keeps_its_limit_on_deliveries() {
    let url = address("pushed");
    let server = Nats::shared().unwrap();
    let config = json!({
        "durable_name": "own", "filter_subject": "pushed.a", "ack_policy": "explicit", "max_deliver": 1,
        "deliver_subject": "inbox-of-pushed",
    });
    let request = json!({ "stream_name": "pushed", "config": config }).to_string();
    server.ask("CONSUMER.DURABLE.CREATE.pushed.own", &request).unwrap();
    let broker = connector_with(&[("natsURL", &url), ("durableName", "own"), ("maxDeliver", "1")]);
    let reader = broker.read("pushed.a", "app", "m").await.unwrap();
    broker.publish("pushed.a", vec![message("x")], due()).await.unwrap();
    assert!(reader.next(1).await.unwrap()[0].redelivery.as_ref().unwrap().is_last);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_consumer_resumes_at_its_oldest_unacknowledged_event() {
    let url = address("resumed");
    let server = Nats::shared().unwrap();
    let broker = connector_with(&[("natsURL", &url), ("deliverPolicy", "new")]);
    broker.publish("resumed.a", vec![message("older than the group")], due()).await.unwrap();
    let reader = broker.read("resumed.a", "g", "m").await.unwrap();
    broker.publish("resumed.a", ["1", "2", "3", "4"].map(message).into(), due()).await.unwrap();
    let first = reader.next(1).await.unwrap().remove(0);
    reader.settle(vec![first.receipt]).await.unwrap();
    // The reader looks at the group's progress once a second.
    world().sleep(Duration::from_millis(1_050)).await;
    while reader.next(1).await.unwrap().is_empty() {}
    server.ask("CONSUMER.DELETE.resumed.resumed=2Ea@g", "").unwrap();
    let reader = broker.read("resumed.a", "g", "m").await.unwrap();
    assert_eq!(reader.next(1).await.unwrap()[0].data, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_in_flight_is_acknowledged_after_its_reader_was_replaced() {
    let mut server = Nats::start(&[]).unwrap();
    server.make_stream("held").unwrap();
    let entries =
        [("natsURL", &*server.address()), ("ackWait", "10m"), ("concurrency", "parallel")];
    let broker = open("pubsub.jetstream", &entries);
    let is_held = Arc::new(AtomicBool::new(true));
    let recorder = Recorder::holding(0, &is_held);
    let options = SubscribeOptions { max_in_flight: 2, ..SubscribeOptions::new("held.a", "g") };
    let _handle = broker.subscribe(options, Arc::clone(&recorder) as _).await.unwrap();
    broker.publish("held.a", vec![message("1")], due()).await.unwrap();
    recorder.received(1).await.unwrap();
    // The server stores what it has delivered a moment later.
    world().sleep(Duration::from_millis(500)).await;
    server.kill();
    server.restart().unwrap();
    while broker.publish("held.a", vec![message("2")], due()).await.is_err() {}
    recorder.received(2).await.unwrap();
    is_held.store(false, Ordering::Relaxed);
    eventually("both acknowledgements", || {
        let info = server.ask("CONSUMER.INFO.held.held=2Ea@g", "").ok()?;
        (info["ack_floor"]["stream_seq"] == 2).then_some(())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_settles_no_other_message_with_its_number() {
    let url = address("renewed");
    let server = Nats::shared().unwrap();
    let broker = connector_with(&[("natsURL", &url)]);
    let read = async || {
        broker.publish("renewed.a", vec![message("x")], due()).await.unwrap();
        let reader = broker.read("renewed.a", "g", "m").await.unwrap();
        (reader.next(1).await.unwrap()[0].receipt, reader)
    };
    let (old, _) = read().await;
    // The same number at another time, as after a restore.
    let reader = broker.read("renewed.a", "g", "m").await.unwrap();
    reader.settle(vec![Receipt { group: old.group - 1, ..old }]).await.unwrap();
    let pending =
        || server.ask("CONSUMER.INFO.renewed.renewed=2Ea@g", "").unwrap()["num_ack_pending"].take();
    assert_eq!(pending(), 1);
    server.ask("STREAM.DELETE.renewed", "").unwrap();
    server.make_stream("renewed").unwrap();
    read().await.1.settle(vec![old]).await.unwrap();
    assert_eq!(pending(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_paces_the_reader() {
    // 100 ms for each event.
    let broker = connector_with(&[("natsURL", &address("paced")), ("rateLimit", "80000")]);
    broker.publish("paced.a", vec![message(&"x".repeat(1_000)); 5], due()).await.unwrap();
    let reader = broker.read("paced.a", "g", "m").await.unwrap();
    let began = world().mono();
    let mut count = 0;
    while count < 5 {
        count += reader.next(10).await.unwrap().len();
    }
    assert!(world().mono().since(began) >= Duration::from_millis(390));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_goes_on_when_a_setting_cannot_be_changed() {
    let url = address("changed");
    for policy in ["all", "new"] {
        let broker = connector_with(&[("natsURL", &url), ("deliverPolicy", policy)]);
        broker.read("changed.a", "g", "m").await.unwrap();
    }
}

/// A subscription takes a message with a known id for one that it has handled.
#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_is_created_again_repeats_no_id() {
    let mut ids = Vec::new();
    for _ in 0..2 {
        let broker = connector_with(&[("natsURL", &address("again"))]);
        broker.publish("again.a", vec![message("x")], due()).await.unwrap();
        let reader = broker.read("again.a", "g", "m").await.unwrap();
        ids.push(reader.next(1).await.unwrap().remove(0).id);
        Nats::shared().unwrap().ask("STREAM.DELETE.again", "").unwrap();
    }
    assert_ne!(ids[0], ids[1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_keeps_what_the_component_does_not_name() {
    let url = address("tuned");
    let server = Nats::shared().unwrap();
    let mut config = json!({
        "durable_name": "own", "filter_subject": "tuned.a", "ack_policy": "explicit", "deliver_policy": "new",
        "description": "by hand", "max_ack_pending": 1, "max_deliver": 7, "ack_wait": 120_000_000_000_u64,
        "max_batch": 2, "max_expires": 1_000_000_000, "mem_storage": true,
    });
    let request = json!({ "stream_name": "tuned", "config": config }).to_string();
    server.ask("CONSUMER.DURABLE.CREATE.tuned.own", &request).unwrap();
    let broker =
        connector_with(&[("natsURL", &url), ("durableName", "own"), ("maxAckPending", "5")]);
    let reader = broker.read("tuned.a", "app", "m").await.unwrap();
    config["max_ack_pending"] = 5.into();
    // The runtime applies this limit.
    config["max_deliver"] = (-1).into();
    let found = server.ask("CONSUMER.INFO.tuned.own", "").unwrap();
    for (name, value) in config.as_object().unwrap() {
        assert_eq!(&found["config"][name], value, "{name}");
    }
    broker.publish("tuned.a", vec![message("x")], due()).await.unwrap();
    assert_eq!(attempts_max(&reader.next(64).await.unwrap()), [Some(7)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_with_priority_groups_is_refused() {
    let url = address("ranked");
    let server = Nats::shared().unwrap();
    let config = json!({
        "durable_name": "own", "filter_subject": "ranked.a", "ack_policy": "explicit",
        "priority_groups": ["first"], "priority_policy": "overflow",
    });
    let request = json!({ "stream_name": "ranked", "config": config }).to_string();
    server.ask("CONSUMER.DURABLE.CREATE.ranked.own", &request).unwrap();
    let broker = connector_with(&[("natsURL", &url), ("durableName", "own")]);
    let refused = broker.read("ranked.a", "app", "m").await.err().unwrap().to_string();
    assert!(refused.contains("priority groups"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscription_follows_its_subject_to_another_stream() {
    let url = address("left");
    let server = Nats::shared().unwrap();
    let broker = open("pubsub.jetstream", &[("natsURL", &url), ("deliverPolicy", "new")]);
    let recorder = Recorder::new(0, |_| Verdict::Ack);
    let options = SubscribeOptions::new("left.a", "g");
    let _handle = broker.subscribe(options, Arc::clone(&recorder) as _).await.unwrap();
    broker.publish("left.a", vec![message("before")], due()).await.unwrap();
    server.ask("STREAM.UPDATE.left", r#"{"name": "left", "subjects": ["left.b"]}"#).unwrap();
    server.ask("STREAM.CREATE.entered", r#"{"name": "entered", "subjects": ["left.a"]}"#).unwrap();
    broker.publish("left.a", vec![message("after")], due()).await.unwrap();
    assert_eq!(recorder.received(2).await.unwrap(), ["before", "after"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_has_waited_for_its_stream_skips_nothing() {
    let server = Nats::shared().unwrap();
    for policy in ["new", "last"] {
        let stream = format!("late{policy}");
        let topic = format!("late{policy}.a");
        let broker = connector_with(&[("natsURL", &server.address()), ("deliverPolicy", policy)]);
        assert!(broker.read(&topic, "g", "m").await.is_err());
        server.make_stream(&stream).unwrap();
        broker.publish(&topic, vec![message("x"), message("y")], due()).await.unwrap();
        broker.read(&topic, "g", "m").await.unwrap();
        let info = server.ask(&format!("CONSUMER.INFO.{stream}.{stream}=2Ea@g"), "").unwrap();
        assert_eq!(info["num_pending"], 2, "{policy}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_of_a_stream_that_is_created_again_is_new() {
    let url = address("anew");
    let server = Nats::shared().unwrap();
    let broker = connector_with(&[("natsURL", &url), ("deliverPolicy", "new")]);
    let pending_after_read = async || {
        broker.publish("anew.a", vec![message("x")], due()).await.unwrap();
        broker.read("anew.a", "g", "m").await.unwrap();
        server.ask("CONSUMER.INFO.anew.anew=2Ea@g", "").unwrap()["num_pending"].clone()
    };
    assert_eq!(pending_after_read().await, 0);
    server.ask("CONSUMER.DELETE.anew.anew=2Ea@g", "").unwrap();
    assert_eq!(pending_after_read().await, 1, "the stream is the same");
    server.ask("STREAM.DELETE.anew", "").unwrap();
    server.make_stream("anew").unwrap();
    assert_eq!(pending_after_read().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn headers_of_nats_are_passed_on_and_markers_are_not() {
    let broker = connector_with(&[("natsURL", &address("marked"))]);
    let with = |data, name: &str| {
        let metadata = [(name.to_owned(), "MaxAge".to_owned())].into();
        outrigger_events::NewMessage { metadata, ..message(data) }
    };
    let messages = vec![with("", "Nats-Marker-Reason"), with("x", "Nats-Msg-Id")];
    broker.publish("marked.a", messages, due()).await.unwrap();
    let reader = broker.read("marked.a", "app", "m").await.unwrap();
    let mut read = Vec::new();
    while read.is_empty() {
        read = reader.next(2).await.unwrap();
    }
    assert_eq!((&*read[0].data, &*read[0].metadata["Nats-Msg-Id"]), (&b"x"[..], "MaxAge"));
}
