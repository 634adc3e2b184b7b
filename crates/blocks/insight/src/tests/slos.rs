//! Definitions, burn rates and alerts.

use super::{edge, space, store};
use crate::{
    messages::slos::{SloSpec, SloStatus},
    naming::{Naming, merge_edges},
    objective::{Objective, Tally},
    slo::{alerts, status::Slos},
};
use outrigger_kernel::{Deadline, StorageName};
use outrigger_keyspace::Space;
use outrigger_server::observation::EdgeKind;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::time::Duration;

fn spec(more: Value) -> SloSpec {
    let mut spec = json!({ "calls": { "app": "till" }, "target": "99.9%" });
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    serde_json::from_value(spec).unwrap()
}

async fn slos(space: &Space) -> Slos {
    let slos = Slos::new(space.clone());
    let deadline = Deadline::after(&**space.world(), Duration::from_secs(5));
    assert!(
        slos.put("pay", &spec(json!({ "webhook": "http://hooks.test/secret" })), deadline)
            .await
            .unwrap()
    );
    slos
}

async fn minutes(space: &Space, count: u32, ok: u64, failed: u64) {
    for _ in 0..count {
        store(space, vec![edge(EdgeKind::Call, "till", "POST /pay", ok, failed)]).await;
        space.world().sleep(Duration::from_secs(60)).await;
    }
}

async fn status(slos: &Slos) -> SloStatus {
    slos.evaluate(None).await.unwrap().remove(0).status
}

async fn severity(slos: &Slos) -> String {
    status(slos).await.alert.map(|alert| alert.severity).unwrap_or_default()
}

#[tokio::test(start_paused = true)]
async fn a_fast_burn_pages_and_ends_with_its_short_window() {
    let space = space();
    minutes(&space, 7 * 60, 1_000, 0).await;
    let slos = slos(&space).await;
    let healthy = status(&slos).await;
    assert_eq!(
        (healthy.total, healthy.budget_remaining),
        (420_000, Some(1.0)),
        "a new SLO has its history"
    );
    assert_eq!(healthy.webhook.as_deref(), Some("http://hooks.test"));

    // At 10 %, the 1.44 % of an hour are exceeded in the ninth minute.
    minutes(&space, 8, 900, 100).await;
    assert_eq!(severity(&slos).await, "ticket");
    minutes(&space, 1, 900, 100).await;
    assert_eq!(severity(&slos).await, "page");
    minutes(&space, 5, 1_000, 0).await;
    assert_eq!(severity(&slos).await, "ticket");
    minutes(&space, 6 * 60, 1_000, 0).await;
    assert_eq!((severity(&slos).await, status(&slos).await.bad), (String::new(), 900));
}

#[tokio::test(start_paused = true)]
async fn no_traffic_is_no_data_and_few_failures_do_not_alert() {
    let space = space();
    let slos = slos(&space).await;
    assert_eq!(status(&slos).await.budget_remaining, None);
    for failures in 1..=5 {
        // All in one minute, whose rows keep their size.
        store(&space, vec![edge(EdgeKind::Call, "till", "POST /pay", 0, 1)]).await;
        assert_eq!(severity(&slos).await, if failures < 5 { "" } else { "page" });
    }
}

#[tokio::test(start_paused = true)]
async fn each_change_reaches_a_webhook_that_was_unavailable_once_and_in_order() {
    let space = space();
    let slos = slos(&space).await;
    let posted = Mutex::new(Vec::new());
    let round = async |is_up: bool| {
        let post = |_, json: String| -> outrigger_kernel::BoxFuture<'static, _> {
            let body: Value = serde_json::from_str(&json).unwrap();
            posted.lock().extend(is_up.then(|| body["status"].clone()));
            let refused = alerts::PostError::Refused(http::StatusCode::INTERNAL_SERVER_ERROR);
            Box::pin(async move { if is_up { Ok(()) } else { Err(refused) } })
        };
        alerts::notify(&slos, slos.evaluate(None).await.unwrap(), &post).await;
    };
    minutes(&space, 1, 0, 10).await;
    round(false).await;
    let failing = status(&slos).await;
    assert!(failing.webhook_failure.is_some() && failing.alert.unwrap().since.is_some());

    space.world().sleep(Duration::from_secs(7 * 3_600)).await;
    for is_up in [false, true, true] {
        round(is_up).await;
    }
    assert_eq!(*posted.lock(), ["firing", "resolved"]);
    assert_eq!(status(&slos).await.webhook_failure, None);
}

#[tokio::test(start_paused = true)]
async fn an_alert_ends_for_the_app_for_which_it_began() {
    let space = space();
    let slos = slos(&space).await;
    let apps = Mutex::new(Vec::new());
    let post: alerts::Post<'_> = &|_, json| {
        let json: Value = serde_json::from_str(&json).unwrap();
        apps.lock().push(format!("{} {}", json["app"], json["status"]).replace('"', ""));
        Box::pin(async { Ok(()) })
    };
    store(&space, vec![edge(EdgeKind::Call, "mail", "POST /send", 0, 10)]).await;
    minutes(&space, 1, 0, 10).await;

    let name = status(&slos).await.name;
    for app in ["till", "mail", "other"] {
        let spec = spec(json!({ "calls": { "app": app }, "webhook": "http://hook.test/" }));
        slos.put(&name, &spec, Deadline::after(&**space.world(), Duration::from_secs(1)))
            .await
            .unwrap();
        alerts::notify(&slos, slos.evaluate(None).await.unwrap(), post).await;
    }
    assert_eq!(*apps.lock(), ["till firing", "till resolved", "mail firing", "mail resolved"]);
}

#[tokio::test(start_paused = true)]
async fn one_process_sends_alerts_until_it_vanishes() {
    let space = space();
    let slos = slos(&space).await;
    for (seconds, holder, has_it) in
        [(0, 1, true), (30, 2, false), (0, 1, true), (49, 2, false), (2, 2, true), (0, 1, false)]
    {
        space.world().sleep(Duration::from_secs(seconds)).await;
        assert_eq!(alerts::lease(&slos, holder).await.unwrap(), has_it);
    }
}

#[test]
fn slow_and_degraded_operations_are_bad_if_the_slo_says_so() {
    let mut calls = edge(EdgeKind::Call, "till", "POST /pay", 10, 1);
    calls.counts.degraded = vec![2];
    let tally = |more| {
        Objective::new("a", &spec(more)).unwrap().tally(&StorageName::from_text("shop"), &calls)
    };
    for (more, bad) in [
        (json!({}), 1),
        (json!({ "degraded": "bad" }), 3),
        (json!({ "latency": "3ms" }), 11),
        (json!({ "latency": "5ms" }), 1),
    ] {
        assert_eq!(tally(more), Some(Tally { total: 13, bad }));
    }

    for (operation, is_watched) in [("post pay", true), ("/pay", true), ("GET /pay", false)] {
        assert_eq!(
            tally(json!({ "calls": { "app": "till.default", "operation": operation } })).is_some(),
            is_watched
        );
    }
}

#[test]
fn an_operation_may_be_written_as_in_a_request_or_an_access_list() {
    let calls = edge(EdgeKind::Call, "till", "GET /k/a%20b", 1, 0);
    let watching = [
        "/k/a b",
        "GET /k/a b?x=1",
        "/k/*",
        "/**",
        "/k/:name",
        "/k/<int:id>",
        "/k/[id]",
        "/k/*b",
        "/k/a{rest}",
    ];

    let others = ["/*", "/k/*.pdf", "/k/x{rest}"].map(|operation| (operation, false));
    for (operation, is_watched) in watching.map(|it| (it, true)).into_iter().chain(others) {
        let spec = spec(json!({ "calls": { "app": "till", "operation": operation } }));
        let tally =
            Objective::new("a", &spec).unwrap().tally(&StorageName::from_text("shop"), &calls);
        assert_eq!(tally.is_some(), is_watched, "{operation}");
    }
}

#[test]
fn mistakes_name_their_field_and_the_remedy() {
    for (more, message) in [
        (json!({ "target": 0.999 }), "write 99.9%"),
        (json!({ "target": "100%" }), "below 100%"),
        (json!({ "latency": "250ms" }), "write 200ms or 300ms"),
        (json!({ "latency": 300 }), "write 300ms"),
        (json!({ "workflow": { "app": "a" } }), "exactly one"),
        (json!({ "webhook": "hooks.test" }), "webhook"),
    ] {
        let error = Objective::new("a", &spec(more)).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn deleting_an_slo_resolves_the_alert_that_was_posted() {
    let space = space();
    let slos = slos(&space).await;
    let posted = Mutex::new(Vec::new());
    let post: alerts::Post<'_> = &|_, json| {
        posted.lock().push(serde_json::from_str::<Value>(&json).unwrap()["status"].take());
        Box::pin(async { Ok(()) })
    };
    let only = async || slos.evaluate(None).await.unwrap().remove(0);
    alerts::resolve_deleted(only().await, space.now(), post).await;
    minutes(&space, 1, 0, 10).await;
    alerts::notify(&slos, vec![only().await], post).await;
    alerts::resolve_deleted(only().await, space.now(), post).await;
    assert_eq!(*posted.lock(), ["firing", "resolved"]);
}

#[tokio::test(start_paused = true)]
async fn a_new_webhook_is_told_of_an_alert_that_has_begun() {
    let space = space();
    let slos = slos(&space).await;
    let posted = Mutex::new(Vec::new());
    let post: alerts::Post<'_> = &|url, _| {
        let url = url.to_string();
        if url.contains("broken") {
            return Box::pin(async {
                Err(alerts::PostError::Refused(http::StatusCode::INTERNAL_SERVER_ERROR))
            });
        }
        posted.lock().push(url.contains("second"));
        Box::pin(async { Ok(()) })
    };
    minutes(&space, 1, 0, 10).await;

    let name = status(&slos).await.name;
    for hook in ["broken", "first", "first", "second", "second"] {
        let spec = spec(json!({ "webhook": format!("http://{hook}.test/") }));
        slos.put(&name, &spec, Deadline::after(&**space.world(), Duration::from_secs(1)))
            .await
            .unwrap();
        alerts::notify(&slos, slos.evaluate(None).await.unwrap(), post).await;
    }
    assert_eq!(*posted.lock(), [false, true]);
}

#[test]
fn a_placeholder_stands_for_any_segment_however_many_paths_there_are() {
    let calls = json!({ "calls": { "app": "till", "operation": "/users/{name}/cart" } });
    let objectives = [Objective::new("cart", &spec(calls)).unwrap()];
    let paths = (0..3_000).map(|user| format!("GET /users/u{user}/cart"));
    let paths = paths.chain(["GET /users/cart", "GET /users/a/cart/x"].map(String::from));
    let seen: Vec<_> = paths.map(|path| edge(EdgeKind::Call, "till", &path, 0, 1)).collect();
    let mut edges = Vec::new();
    merge_edges(
        &mut edges,
        &seen,
        Naming { app: &StorageName::from_text("shop"), objectives: &objectives },
    );

    let tally: Tally = edges
        .iter()
        .filter_map(|edge| objectives[0].tally(&StorageName::from_text("shop"), edge))
        .sum();
    assert_eq!(tally.bad, 3_000);
}

#[test]
fn the_history_of_a_new_slo_has_no_failures_without_their_successes() {
    let calls = json!({ "calls": { "app": "till", "operation": "/users/{name}" } });
    let objectives = [Objective::new("users", &spec(calls)).unwrap()];
    let users = |users: std::ops::Range<u32>, ok, failed| -> Vec<_> {
        users
            .map(|it| edge(EdgeKind::Call, "till", &format!("GET /users/u{it}"), ok, failed))
            .collect()
    };
    let mut edges = Vec::new();
    let mut add = |seen: Vec<_>, objectives| {
        merge_edges(&mut edges, &seen, Naming { app: &StorageName::from_text("shop"), objectives });
        let all: u64 = edges.iter().map(|edge| edge.counts.total()).sum();
        (edges.clone(), all)
    };
    let tally = |(edges, all): (Vec<_>, u64)| -> (Tally, u64) {
        (
            edges
                .iter()
                .filter_map(|edge| objectives[0].tally(&StorageName::from_text("shop"), edge))
                .sum(),
            all,
        )
    };
    add(users(0..1_000, 9, 0), &[]);
    assert_eq!(tally(add(users(0..1_000, 0, 1), &[])), (Tally { total: 2_000, bad: 200 }, 10_000));
    let later = tally(add(users(0..1_000, 9, 1), &objectives));
    assert_eq!(later, (Tally { total: 12_000, bad: 1_200 }, 20_000));
}

#[test]
fn a_path_may_be_written_as_callers_write_it() {
    for (written, counted) in [
        ("/2024/report", "GET /{id}/report"),
        ("/files/{rest...}", "GET /files/a/b"),
        ("/t/fail", "GET /t/fail/"),
        ("GET /t/fail/", "GET /t/fail"),
        ("get caf\u{e9}", "GET /caf%C3%A9"),
    ] {
        let calls = json!({ "calls": { "app": "till", "operation": written } });
        let objective = Objective::new("till", &spec(calls)).unwrap();
        assert!(objective.watches("shop", EdgeKind::Call, "till", counted), "{written}");
        assert!(!objective.watches("shop", EdgeKind::Call, "till", "GET /last/report"));
    }
}

#[test]
fn the_default_type_stands_for_events_without_their_own() {
    let events = json!({ "app": "shop", "type": outrigger_server::names::EVENT_TYPE });
    let objective = Objective::new("e", &spec(json!({ "calls": null, "events": events }))).unwrap();
    let watches = |name| objective.watches("shop", EdgeKind::Delivery, "bus/paid", name);
    assert_eq!(["", "paid"].map(watches), [true, false]);
}

#[tokio::test(start_paused = true)]
async fn apps_that_do_not_run_are_known_from_the_counts() {
    let space = space();
    let slos = slos(&space).await;
    let mut missed = edge(EdgeKind::Call, "tll", "POST /pay", 0, 1);
    missed.counts.unresolved = 1;
    store(&space, vec![edge(EdgeKind::Call, "till", "POST /pay", 1, 0), missed]).await;
    status(&slos).await;
    assert_eq!(Vec::from_iter(slos.counted_apps().await), ["shop", "till"]);
}
