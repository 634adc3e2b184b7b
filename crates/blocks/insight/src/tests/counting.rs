//! Observations become counts in the store, within bounds.

use super::{edge, space, store};
use crate::{
    api::own_spans,
    counts::{add_latency, push_without_ids},
    history::{self, FINEST, HOURS, MINUTES, Resolution},
    messages::SpanQuery,
    naming::TARGETS_MAX,
    recorder::Recorder,
    slo::status::Slos,
    tables::{Counts, Edge},
};
use outrigger_kernel::{Deadline, StorageName, TaskHandle, TraceContext};
use outrigger_keyspace::{Level, Space};
use outrigger_server::observation::{EdgeKind, Observation, Observer, Outcome};
use serde_json::json;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

fn process(space: &Space) -> (Arc<Recorder>, Arc<dyn Observer>, TaskHandle) {
    let recorder = Recorder::new(space.clone(), 1 << 20);
    let running = Arc::clone(&recorder);
    let task = space.world().spawn("recorder", Box::pin(async move { running.run(|| 2).await }));
    (Arc::clone(&recorder), recorder.observer(StorageName::from_text("shop")), task)
}

fn call<'a>(target: &'a str, path: &'a str) -> Observation<'a> {
    let call =
        Observation::new(EdgeKind::Call, ("", target), Duration::from_millis(4), Outcome::Ok);
    Observation { method: "GET", operation: path, ..call }
}

async fn stored(space: &Space, step: Resolution) -> Vec<Edge> {
    let snapshot = space.snapshot(Level::Local).await.unwrap();
    let mut edges = Vec::new();
    history::read(&*snapshot, step, (0, u64::MAX), |_, _, edge| edges.push(edge.clone()))
        .await
        .unwrap();
    edges
}

async fn total(space: &Space, step: Resolution) -> u64 {
    stored(space, step).await.iter().map(|edge| edge.counts.total()).sum()
}

#[tokio::test(start_paused = true)]
async fn instances_add_up_and_a_crash_loses_only_the_last_interval() {
    let space = space();
    let (_, first, crashing) = process(&space);
    let (_, second, _task) = process(&space);
    for _ in 0..1_000 {
        first.observe(&call("till", "/orders/7"));
        second.observe(&call("till", "orders/1234567890123456789"));
        space.world().sleep(Duration::from_millis(100)).await;
    }

    crashing.abort();
    space.world().sleep(Duration::from_secs(10)).await;
    for step in [FINEST, MINUTES, HOURS] {
        assert!((1_975..=2_000).contains(&total(&space, step).await), "{step:?}");
    }
    assert!(stored(&space, HOURS).await.iter().all(|edge| edge.operation == "GET /orders/{id}"));

    let revision = async || space.snapshot(Level::Local).await.unwrap().revision();
    let before = revision().await;
    space.world().sleep(Duration::from_secs(3_600)).await;
    assert_eq!(revision().await, before, "an idle runtime writes nothing");
    let counted = total(&space, HOURS).await;
    second.observe(&call("till", "/"));
    space.world().sleep(Duration::from_secs(3)).await;
    assert_eq!(total(&space, HOURS).await, counted + 1);
}

#[tokio::test(start_paused = true)]
async fn a_pattern_does_not_hide_the_path_of_an_slo() {
    let space = space();
    let spec = json!({ "calls": { "app": "till", "operation": "/orders/pay" }, "target": "99%" });
    let spec = serde_json::from_value(spec).unwrap();
    let due = Duration::from_secs(1);
    Slos::new(space.clone())
        .put("pay", &spec, Deadline::after(&**space.world(), due))
        .await
        .unwrap();

    let (_, observer, _task) = process(&space);
    for path in ["orders/mine", "orders/pay"] {
        observer.observe(&Observation { path: Some(path), ..call("till", "/orders/{name}") });
        space.world().sleep(Duration::from_secs(5)).await;
    }
    observer.observe(&Observation { path: Some("edi/850"), ..call("till", "/edi/850") });
    space.world().sleep(Duration::from_secs(5)).await;
    let names: Vec<_> = stored(&space, HOURS).await.into_iter().map(|it| it.operation).collect();
    assert_eq!(names, ["GET /orders/{name}", "GET /orders/pay", "GET /edi/850"]);
}

#[tokio::test(start_paused = true)]
async fn names_beyond_the_limits_count_as_other() {
    let space = space();
    let (recorder, observer, _task) = process(&space);
    for round in ["a", "b"] {
        for number in 0..1_000 {
            observer.observe(&call(&format!("app{round}{number}"), &"/long".repeat(1_000)));
        }
        recorder.flush().await;
    }
    let edges = stored(&space, HOURS).await;
    assert_eq!((edges.len(), total(&space, HOURS).await), (TARGETS_MAX + 1, 2_000));
    assert!(edges.iter().all(|edge| edge.operation.len() < 210));
}

#[tokio::test(start_paused = true)]
async fn the_edges_of_an_slo_keep_their_names_beyond_the_limits() {
    let space = space();
    let slos = Slos::new(space.clone());
    for (name, calls) in [
        ("charge", json!({"app": "pay", "operation": "/charge"})),
        ("mail", json!({"app": "mail"})),
    ] {
        let spec = serde_json::from_value(json!({"calls": calls, "target": "99%"})).unwrap();
        slos.put(name, &spec, Deadline::after(&**space.world(), Duration::from_secs(1)))
            .await
            .unwrap();
    }

    let (recorder, observer, _task) = process(&space);
    observer.observe(&call("till", "/"));
    space.world().sleep(Duration::from_secs(5)).await;
    (0..1_000).for_each(|number| observer.observe(&call(&format!("app{number}"), "/")));
    for (target, path) in [("pay", "/refund"), ("pay", "/charge"), ("mail", "/a"), ("mail", "/b")] {
        observer.observe(&call(target, path));
    }
    recorder.flush().await;
    let evaluated = slos.evaluate(None).await.unwrap();
    assert_eq!(evaluated.iter().map(|it| it.status.total).collect::<Vec<_>>(), [1, 2]);
    assert!(stored(&space, HOURS).await.len() <= TARGETS_MAX + 3);
}

#[tokio::test(start_paused = true)]
async fn forty_days_stay_within_age_and_room() {
    for (room, hours) in [(64 << 20, 744..=746), (100_000, 10..=200)] {
        let space = space();
        for _ in 0..40 * 24 {
            store(
                &space,
                (0..10)
                    .map(|n| edge(EdgeKind::Call, "till", &format!("GET /{n}"), 100, 1))
                    .collect(),
            )
            .await;
            history::trim(&space, room).await.unwrap();
            space.world().sleep(Duration::from_secs(3_600)).await;
        }

        let snapshot = space.snapshot(Level::Local).await.unwrap();
        let kept = history::intervals(&*snapshot, HOURS).await.unwrap();
        assert!(hours.contains(&kept.len()), "{} hours in {room} bytes", kept.len());
        assert!(kept.iter().map(|it| it.bytes).sum::<u64>() <= room / 2);
        assert_eq!(stored(&space, HOURS).await.len(), kept.len() * 10, "rows go with their sizes");
        assert_eq!(stored(&space, FINEST).await.len(), 10);
    }
}

#[tokio::test(start_paused = true)]
async fn under_load_processes_keep_the_same_traces_and_all_of_them_afterwards() {
    let space = space();
    let all = [process(&space), process(&space)];
    let observe = |trace_id, outcome| {
        let trace = Some(TraceContext { trace_id, span_id: 1, sampled: false });
        all.iter().for_each(|(_, observer, _)| {
            observer.observe(&Observation { trace, outcome, ..call("till", "/") })
        });
    };
    (1..50_000).for_each(|id| observe(id, Outcome::Ok));
    observe(1 << 100, Outcome::Failed(&"500"));
    space.world().sleep(Duration::from_secs(10)).await;
    observe(1 << 101, Outcome::Ok);

    let [first, second] = all.each_ref().map(|(it, ..)| {
        it.spans.select(|_| true).into_iter().map(|span| span.trace_id).collect::<BTreeSet<_>>()
    });
    assert!((400..3_000).contains(&first.len()) && first == second, "{}", first.len());
    assert!([100, 101].iter().all(|shift| first.contains(&format!("{:032x}", 1_u128 << shift))));
}

#[tokio::test(start_paused = true)]
async fn a_sample_keeps_a_chatty_trace_behind_ordinary_ones() {
    let space = space();
    let (recorder, observer, _task) = process(&space);
    for trace_id in [1; 12].into_iter().chain(2..20) {
        let trace = Some(TraceContext { trace_id, span_id: 1, sampled: false });
        observer.observe(&Observation { trace, ..call("till", "/") });
        space.world().sleep(Duration::from_millis(10)).await;
    }
    let query = SpanQuery { sample: Some(true).into(), ..SpanQuery::default() };
    let sample = own_spans::own(&recorder, &query).unwrap();
    let ids = sample.iter().map(|span| u128::from_str_radix(&span.trace_id, 16).unwrap());
    assert_eq!(ids.collect::<BTreeSet<_>>(), [1, 17, 18, 19].into());
}

#[tokio::test(start_paused = true)]
async fn an_app_is_involved_in_the_calls_that_it_makes_and_serves() {
    let (recorder, observer, _task) = process(&space());
    let trace = Some(TraceContext { trace_id: 1, span_id: 1, sampled: false });
    observer.observe(&Observation { trace, ..call("till", "/") });
    for (app, count) in [("shop", 1), ("till", 1), ("other", 0)] {
        let query = SpanQuery { involving: Some(app.to_owned()).into(), ..SpanQuery::default() };
        assert_eq!(own_spans::own(&recorder, &query).unwrap().len(), count, "{app}");
    }
}

#[tokio::test(start_paused = true)]
async fn calls_that_find_no_app_count_for_the_one_that_their_id_named_last() {
    let space = space();
    let hours_later = async |hours: u64, calls: &[Observation<'_>]| {
        space.world().sleep(Duration::from_secs(hours * 3_600)).await;
        let (recorder, observer, _task) = process(&space);
        calls.iter().for_each(|call| observer.observe(call));
        recorder.flush().await;
    };

    let found = |target| Observation { target, ..call("", "/") };
    let missing = |id| {
        let mut missing = Observation { outcome: Outcome::Failed(&"no app"), ..call(id, "/") };
        missing.call.is_namespace_guessed = true;
        missing
    };
    hours_later(0, &[("a", "till"), ("a", "cart"), ("", "cart")].map(found)).await;

    // The second time is beyond the hours that are searched for the first calls.
    for _ in 0..2 {
        hours_later(20, &["till", "typo"].map(missing)).await;
        hours_later(0, &[missing("cart")]).await;
    }
    let failed = stored(&space, HOURS).await.into_iter().filter(|it| it.counts.has_trouble());
    assert_eq!(
        failed.map(|it| it.target).collect::<Vec<_>>(),
        ["a/till", "typo", "cart", "a/till", "typo", "cart"]
    );
}

#[tokio::test(start_paused = true)]
async fn the_name_of_a_grpc_method_is_no_id() {
    let space = space();
    let name = "/shop.Orders/ParseIso8583";
    let (recorder, observer, _task) = process(&space);
    observer.observe(&Observation { method: "", ..call("till", name) });
    recorder.flush().await;
    assert_eq!(stored(&space, HOURS).await[0].operation, name);
}

#[test]
fn ids_are_no_part_of_an_operation() {
    for (path, name) in [
        ("/orders/17/items/", "/orders/{id}/items/"),
        ("/v2/oauth2/feed", "/v2/oauth2/feed"),
        ("/users/550e8400-e29b-41d4-a716-446655440000/cart", "/users/{id}/cart"),
        ("/convertBase64ToPng2025/Order1234567", "/convertBase64ToPng2025/{id}"),
        ("/iso20022payments/customer12345", "/iso20022payments/{id}"),
        ("remind-order-17", "remind-order-{id}"),
        ("remind:17:ann", "remind:{id}"),
        ("/orders/17:cancel/101.json/app.v2.js", "/orders/{id}:cancel/{id}.json/app.v2.js"),
        ("/charges/ch_3MmlLrLkdIwHu7ix0snN0B15", "/charges/ch_{id}"),
        ("/shop.v1beta1.Orders2024/Get", "/shop.v1beta1.Orders2024/Get"),
        ("/gr%C3%B6%C3%9Fe/%E8%AE%A2%E5%8D%95", "/gr%C3%B6%C3%9Fe/%E8%AE%A2%E5%8D%95"),
        ("/caf\u{e9}/1", "/caf\u{e9}/{id}"),
    ] {
        let mut out = String::new();
        push_without_ids(&mut out, path, path.starts_with('/'));
        assert_eq!(out, name);
    }
}

#[test]
fn percentiles_lie_in_their_bucket_and_below_the_longest() {
    let mut counts = Counts { longest_us: 620_000, ..Counts::default() };
    assert_eq!(counts.percentile_ms(0.5), None);
    add_latency(&mut counts.ok, 4_000, 98);
    add_latency(&mut counts.failed, 620_000, 2);
    assert_eq!((counts.percentile_ms(0.49), counts.percentile_ms(0.99)), (Some(4.0), Some(560.0)));
}

#[test]
fn no_percentile_is_below_the_shortest_latency() {
    let mut sum = Counts::default();
    for latency_us in [4_900_000, 4_800_000] {
        let mut one = Counts { longest_us: latency_us, ..Counts::default() };
        one.note_shortest(latency_us);
        add_latency(&mut one.ok, latency_us, 1);
        sum.merge(&one);
        sum.merge(&Counts::default());
    }
    assert_eq!(sum.percentile_ms(0.5), Some(4_850.0));
}
