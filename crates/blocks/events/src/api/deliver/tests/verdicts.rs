//! From responses of real servers to verdicts, without a broker in between.

use super::{Fixture, event, http_server::HttpServer, retry, word};
use crate::{Consumer, Verdict};
use outrigger_kernel::{Deadline, World};
use outrigger_resilience::{BreakerSettings, Trip};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

#[tokio::test]
async fn responses_of_an_http_app() {
    let fixture = Fixture::new();
    let table = [
        (200, "", "done"),
        (204, "", "done"),
        (200, "<html>", "done"),
        (201, r#"{"status":"SUCCESS"}"#, "done"),
        (200, r#"{"status":""}"#, "done"),
        (200, r#"{"status":"RETRY"}"#, "again"),
        (200, r#"{"status":"DROP"}"#, "given up"),
        (200, r#"{"status":"MAYBE"}"#, "again"),
        (404, "", "given up"),
        (429, "", "again"),
        (500, r#"{"status":"SUCCESS"}"#, "again"),
    ];

    let answer = move |call: &super::http_server::Call| {
        let place: usize = call.event_id().parse().unwrap();
        (table[place].0, table[place].1.to_owned())
    };
    let server = HttpServer::start(&fixture, answer).await;
    let app = fixture.http_app("/orders", server.port);
    for (place, (status, body, expected)) in table.into_iter().enumerate() {
        let delivery = fixture.delivery(0, event(&place.to_string(), "order"));
        let verdicts = fixture.soon(app.deliver(vec![delivery])).await;
        assert_eq!(verdicts.iter().map(word).collect::<Vec<_>>(), [expected], "{status} {body}");
    }

    let text = fixture.metrics.text();
    for (outcome, times) in [("success", 5), ("retry", 4), ("drop", 2)] {
        let line = format!(
            "dapr_component_pubsub_ingress_count{{app_id=\"app\",namespace=\"\",component=\"broker\",process_status=\"{outcome}\",status=\"{outcome}\",topic=\"orders\"}} {times}\n"
        );
        assert!(text.contains(&line), "{line}{text}");
    }
}

#[tokio::test]
async fn statuses_outside_the_policy_are_not_retried() {
    let fixture = Fixture::with(|component| component.inbound.retry = Some(retry(3, "500-599")));
    let answer =
        |call: &super::http_server::Call| (call.event_id().parse().unwrap(), String::new());
    let server = HttpServer::start(&fixture, answer).await;
    let app = fixture.http_app("/orders", server.port);
    for (status, expected) in [("503", "again"), ("400", "given up")] {
        let verdicts = app.deliver(vec![fixture.delivery(0, event(status, "order"))]).await;
        assert_eq!(word(&verdicts[0]), expected, "{status}");
    }
}

#[tokio::test]
async fn nothing_but_events_reaches_the_app() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |_| (200, String::new())).await;
    let app = fixture.http_app("/orders", server.port);
    for weird in ["", "text", "7", "[{}]", "{\"id\":", "\u{0}"] {
        let verdicts = app.deliver(vec![fixture.delivery(0, weird.to_owned())]).await;
        assert_eq!(word(&verdicts[0]), "given up", "{weird}");
    }
    assert!(server.is_quiet());
    let odd = r#"{"data":null,"id":7,"traceparent":["x"],"tracestate":{},"extra":1e999}"#;
    assert_eq!(app.deliver(vec![fixture.delivery(0, odd.to_owned())]).await, [Verdict::Ack]);
    assert_eq!(server.call(&fixture).await.content, odd);
}

#[tokio::test]
async fn request_body_and_headers() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |_| (200, String::new())).await;
    let app = fixture.http_app("orders?x=1", server.port);
    let mut delivery = fixture.delivery(0, event("1", "order"));
    delivery.metadata.insert("dead-letter.reason".to_owned(), "too bad".to_owned());
    delivery.metadata.insert("content-type".to_owned(), "text/evil".to_owned());
    app.deliver(vec![delivery]).await;

    let call = server.call(&fixture).await;
    assert_eq!(
        (call.path.as_str(), call.content.as_ref()),
        ("/orders", event("1", "order").as_bytes())
    );
    assert_eq!(call.header("content-type"), "application/cloudevents+json");
    assert_eq!(call.header("dead-letter.reason"), "too bad");
    assert_eq!((call.header("pubsubname"), call.header("tracestate")), ("broker", "a=b"));

    let parent = call.header("traceparent");
    assert!(parent.starts_with(&super::PARENT[..36]) && parent != super::PARENT, "{parent}");
    let spans = fixture.spans.0.lock();
    let span = spans.first().unwrap();
    assert_eq!((&*span.name, span.context.to_string().as_str()), ("pubsub/orders", parent));
    assert_eq!(span.parent, Some(0x00f0_67aa_0ba9_02b7));
}

#[tokio::test]
async fn a_bulk_leaves_a_span_in_the_trace_of_its_event() {
    let fixture = Fixture::new();
    let server = HttpServer::start(&fixture, |_| (500, String::new())).await;
    let mut app = fixture.http_app("/o", server.port);
    app.context.bulk = true;
    app.deliver(vec![fixture.delivery(0, event("1", "order"))]).await;
    let spans = fixture.spans.0.lock();
    let span = spans.iter().find(|span| span.parent == Some(0x00f0_67aa_0ba9_02b7)).unwrap();
    assert!(format!("{:?}", span.status).contains("500"), "{span:?}");
}

#[tokio::test]
async fn an_unreachable_app_costs_no_attempt() {
    let fixture = Fixture::new();
    let port = super::http_server::free_port().await;
    let app = Arc::new(fixture.http_app("/o", port));
    let waiting = {
        let app = app.clone();
        let delivery = fixture.delivery(0, event("1", "order"));
        async move { app.deliver(vec![delivery]).await }
    };
    let mut waiting = Box::pin(waiting);

    // It has been refused at least once by the time this is over.
    let pause = fixture.world.sleep(Duration::from_millis(100));
    tokio::select! {
        verdicts = &mut waiting => panic!("{verdicts:?}"),
        () = pause => {}
    }
    let _server = HttpServer::start_on(&fixture, port, |_| (200, String::new())).await;
    assert_eq!(fixture.soon(waiting).await, [Verdict::Ack]);
}

#[tokio::test]
async fn the_breaker_opens_after_repeated_failures() {
    const PAUSE: Duration = Duration::from_millis(300);
    let fixture = Fixture::with(|component| {
        component.inbound.breaker = Some(BreakerSettings {
            timeout: PAUSE,
            trip: Trip::ConsecutiveFailures(1),
            ..BreakerSettings::default()
        });
    });

    let asked = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&asked);
    let answer = move |_: &super::http_server::Call| {
        let status = if count.fetch_add(1, Ordering::SeqCst) < 2 { 500 } else { 200 };
        (status, String::new())
    };
    let server = HttpServer::start(&fixture, answer).await;
    let app = fixture.http_app("/o", server.port);
    let one = || vec![fixture.delivery(0, event("1", "order"))];
    for _ in 0..2 {
        assert_eq!(word(&fixture.soon(app.deliver(one())).await[0]), "again");
    }
    let opened = fixture.world.mono();

    // A delivery with a near deadline fails without a request to the app.
    let mut hasty = one();
    hasty[0].deadline = Deadline::after(&*fixture.world, PAUSE / 6);
    let verdicts = fixture.soon(app.deliver(hasty)).await;
    assert!(
        matches!(&verdicts[..], [Verdict::Retry { reason }] if reason.contains("circuit breaker")),
        "{verdicts:?}"
    );
    assert_eq!(asked.load(Ordering::SeqCst), 2);

    // The others are sent once the breaker admits them: one probe first, the rest after it succeeded.
    let verdicts =
        fixture.soon(async { tokio::join!(app.deliver(one()), app.deliver(one())) }).await;
    assert_eq!((word(&verdicts.0[0]), word(&verdicts.1[0])), ("done", "done"));
    assert!(fixture.world.mono().since(opened) >= PAUSE - PAUSE / 10);

    let text = fixture.metrics.text();
    let line = |metric: &str, state: &str, count: usize| {
        let line = format!(
            "dapr_resiliency_{metric}{{app_id=\"app\",namespace=\"\",flow_direction=\"inbound\",name=\"rules\",policy=\"circuitbreaker\",status=\"{state}\",target=\"Pubsub_broker\"}} {count}\n"
        );
        assert!(text.contains(&line), "{line}{text}");
    };
    line("activations_total", "open", 1);
    line("activations_total", "closed", 1);
    line("cb_state", "closed", 1);
    line("cb_state", "open", 0);
    assert_eq!(asked.load(Ordering::SeqCst), 4);
}

#[tokio::test]
async fn waiting_for_an_app_ends_with_the_deadline_or_the_subscription() {
    let fixture = Fixture::new();
    let port = super::http_server::free_port().await;
    let app = fixture.http_app("/o", port);
    let mut delivery = fixture.delivery(0, event("1", "order"));
    delivery.deadline = Deadline::after(&*fixture.world, Duration::from_millis(300));
    let verdicts = fixture.soon(app.deliver(vec![delivery])).await;
    assert!(
        matches!(&verdicts[..], [Verdict::Retry { reason }] if reason.contains("connect")),
        "{verdicts:?}"
    );

    app.context.leaving.cancel();
    let verdicts = app.deliver(vec![fixture.delivery(0, event("1", "order"))]).await;
    assert_eq!(word(&verdicts[0]), "not tried");
}

#[tokio::test]
async fn a_timeout_is_counted() {
    let fixture = Fixture::new();
    let mut server = HttpServer::start(&fixture, |_| (200, String::new())).await;
    server.permits.forget_permits(usize::MAX);
    let app = fixture.http_app("/o", server.port);
    let mut delivery = fixture.delivery(0, event("1", "order"));
    delivery.deadline = Deadline::after(&*fixture.world, Duration::from_millis(200));
    let due = app.context.due(delivery.deadline);
    assert!(due < delivery.deadline, "what the dispatcher gives up on is not counted");
    let verdicts = fixture.soon(app.deliver(vec![delivery])).await;
    assert_eq!(word(&verdicts[0]), "again");
    server.call(&fixture).await;
    assert!(fixture.metrics.text().contains("process_status=\"retry\""));
}
