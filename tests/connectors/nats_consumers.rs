//! The settings of JetStream consumers.

use crate::{
    component::{due, world},
    nats::connector_with,
    pubsub::{Recorder, message, open},
};
use outrigger_events::{SubscribeOptions, Verdict};
use outrigger_kernel::World;
use outrigger_resilience::{Backoff, Retry};
use outrigger_tests::{servers::Nats, wait::Stopwatch};
use std::{sync::Arc, time::Duration};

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

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_paces_the_reader() {
    // 100 ms for each event.
    let broker = connector_with(&[("natsURL", &address("paced")), ("rateLimit", "80000")]);
    broker.publish("paced.a", vec![message(&"x".repeat(1_000)); 5], due()).await.unwrap();
    let (reader, began) = (broker.read("paced.a", "g", "m").await.unwrap(), world().mono());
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
