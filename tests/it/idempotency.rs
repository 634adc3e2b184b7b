//! Idempotency keys on real processes: of calls, and of the app's own requests.

use anyhow::{Context, Result};
use outrigger_tests::{
    App, Folder, Node, Reply, Start, eventually,
    http::{self, Connection, Response},
    wait,
};
use serde_json::json;
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    thread::Builder,
};

const CHARGE: &str = "/v1.0/invoke/pay/method/charge";
const HELD: &str = "/v1.0/invoke/pay/method/held";
const SAVE: &[u8] = br#"[{"key": "k", "value": 1}]"#;

/// An app that numbers its answers. `/held` takes until the flag is set.
fn app() -> Result<(App, Arc<AtomicBool>)> {
    let count = AtomicU32::new(0);
    let released = Arc::new(AtomicBool::new(false));
    let is_released = Arc::clone(&released);
    let app = App::start(move |incoming| {
        match &*incoming.path {
            "/charge" => {}
            "/held" => {
                wait::poll(wait::SOON * 4, || is_released.load(Ordering::Acquire).then_some(()))
                    .unwrap_or_default()
            }
            "/broken" => return Reply::status(500),
            "/busy" => return Reply::status(409).with("retry-after", "1"),
            "/large" => return Reply::status(201).body(vec![b'x'; (1 << 20) + 1]),
            _ => return Reply::status(404),
        }
        Reply::json(&json!(count.fetch_add(1, Ordering::Relaxed))).with("x-receipt", "7")
    })?;
    Ok((app, released))
}

fn pay(app: &App, data: &Folder) -> Start {
    Start::sidecar("pay")
        .app_port(app.port)
        .switch("--idempotency-keys")
        .components()
        .data(data.path())
}

fn keyed(node: &Node, path: &str, key: &str, body: &[u8]) -> Result<Response> {
    node.send("POST", path, &[("idempotency-key", key), ("content-type", "application/json")], body)
}

/// Sends a request without waiting for its response.
fn begin(node: &Node, path: &str) -> Result<Connection> {
    let mut connection = Connection::open(node.ports.http)?;
    let head = format!(
        "POST {path} HTTP/1.1\r\nhost: a\r\nidempotency-key: k\r\ncontent-length: 0\r\n\r\n"
    );
    connection.raw(head.as_bytes())?;
    Ok(connection)
}

#[test]
fn of_a_thousand_equal_requests_over_three_runtimes_one_reaches_the_app() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let nodes = [pay(&app, &data).ready()?, pay(&app, &data).ready()?, pay(&app, &data).ready()?];
    let sent =
        (0..1_000).map(|number| begin(&nodes[number % 3], CHARGE)).collect::<Result<Vec<_>>>()?;
    let mut firsts = 0;
    for mut connection in sent {
        let answer = connection.response(false)?;
        match answer.status {
            200 => assert_eq!(answer.text(), "0"),
            _ => assert_eq!((answer.status, &*answer.code()), (409, "ERR_IDEMPOTENCY_IN_PROGRESS")),
        }
        firsts +=
            usize::from(answer.status == 200 && answer.header("idempotent-replayed").is_none());
    }
    assert_eq!((firsts, app.bodies("/charge").len()), (1, 1));
    Ok(())
}

#[test]
fn a_response_is_kept_for_its_caller_and_request_and_outlasts_a_crash() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let mut node = pay(&app, &data).ready()?;
    let shop = Start::sidecar("shop").data(data.path()).ready()?;
    assert_eq!(keyed(&shop, CHARGE, "k", b"1")?.text(), "0");
    assert_eq!(keyed(&node, CHARGE, "k", b"1")?.text(), "1", "another caller");
    node.kill()?;
    let node = pay(&app, &data).ready()?;
    let again = keyed(&node, CHARGE, "\"k\"", b"1")?;
    let headers = ["x-receipt", "idempotent-replayed"].map(|name| again.header(name));
    assert_eq!((&*again.text(), headers), ("1", [Some("7"), Some("true")]));
    eventually("the other caller's response", || {
        keyed(&shop, CHARGE, "k", b"1").ok().filter(|it| it.text() == "0")
    });
    assert_eq!(
        [keyed(&shop, CHARGE, "k", b"2")?.status, keyed(&node, HELD, "k", b"1")?.status],
        [422; 2]
    );
    for (name, statuses, calls) in
        [("broken", [500, 500], 2), ("busy", [409, 409], 2), ("large", [201, 500], 1)]
    {
        let status = || {
            keyed(&node, &format!("/v1.0/invoke/pay/method/{name}"), name, b"").map(|it| it.status)
        };
        assert_eq!(
            ([status()?, status()?], app.bodies(&format!("/{name}")).len()),
            (statuses, calls)
        );
    }
    assert_eq!(app.bodies("/charge").len(), 2);
    Ok(())
}

#[test]
fn without_the_flag_a_key_is_only_passed_on() -> Result<()> {
    let (app, _) = app()?;
    let node = Start::sidecar("pay").app_port(app.port).ready()?;
    assert_eq!(
        [keyed(&node, CHARGE, "k", b"")?.text(), keyed(&node, CHARGE, "k", b"")?.text()],
        ["0", "1"]
    );
    assert_eq!(app.seen().last().context("no request")?.header("idempotency-key"), Some("k"));
    Ok(())
}

#[test]
fn a_caller_that_leaves_cancels_nothing() -> Result<()> {
    let (app, released) = app()?;
    let data = Folder::new("keys")?;
    let node = pay(&app, &data).ready()?;
    let first = begin(&node, HELD)?;
    drop((app.wait_for("/held", 1), first));
    assert_eq!(keyed(&node, HELD, "k", b"")?.status, 409);
    released.store(true, Ordering::Release);
    let answer = eventually("the response", || {
        keyed(&node, HELD, "k", b"").ok().filter(|it| it.status != 409)
    });
    assert_eq!((&*answer.text(), app.bodies("/held").len()), ("0", 1));
    Ok(())
}

#[test]
fn a_request_whose_runtime_is_killed_is_not_handled_again() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let mut node = pay(&app, &data).ready()?;
    let _first = begin(&node, HELD)?;
    drop(app.wait_for("/held", 1));
    node.kill()?;
    let node = pay(&app, &data).ready()?;
    let answer = wait::within(wait::SOON * 3, "the end of the claim", || {
        keyed(&node, HELD, "k", b"").ok().filter(|it| it.status != 409)
    });
    assert_eq!((&*answer.code(), app.bodies("/held").len()), ("ERR_IDEMPOTENCY_INTERRUPTED", 1));
    Ok(())
}

#[test]
fn the_apps_own_requests_are_done_once() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let node = pay(&app, &data).ready()?;
    let receive = || node.post("/v1.0-alpha1/topics/pubsub/t/receive", &json!({}));
    receive()?;
    for path in [
        "/v1.0/state/statestore",
        "/v1.0/state/memory",
        "/v1.0/publish/pubsub/t",
        "/v1.0/workflows/dapr/w/start",
    ] {
        let port = node.ports.http;
        let send = move || http::send(port, "POST", path, &[("idempotency-key", path)], SAVE);
        let threads = (0..8).map(|_| Builder::new().spawn(send)).collect::<Result<Vec<_>, _>>()?;
        let answers = threads.into_iter().map(|it| it.join().ok().context("a panic")?);
        let mut answers = answers.collect::<Result<Vec<_>>>()?;
        answers.retain(|it| it.status != 409);
        let first = answers.iter().filter(|it| it.header("idempotent-replayed").is_none());
        assert_eq!(first.count(), 1, "{path}: {answers:?}");
        assert!(
            answers.iter().all(|it| it.status < 300 && it.text() == answers[0].text()),
            "{answers:?}"
        );
        assert_eq!(keyed(&node, path, path, b"[]")?.status, 422, "{path}");
    }
    node.post("/v1.0/state/statestore", &json!([{"key": "k", "value": 2}]))?;
    keyed(&node, "/v1.0/state/statestore", "/v1.0/state/statestore", SAVE)?;
    assert_eq!(node.get("/v1.0/state/statestore/k")?.text(), "2");
    let received = receive()?.json();
    assert_eq!(received["events"].as_array().map(Vec::len), Some(1), "{received}");
    Ok(())
}

#[test]
fn a_key_adds_two_flushes_to_a_call_and_none_to_a_commit() -> Result<()> {
    const REQUESTS: u32 = 100;
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let node = pay(&app, &data).ready()?;
    let flushes = || {
        let text = http::send(node.ports.metrics, "GET", "/metrics", &[], b"")?.text();
        let line = text.lines().find(|it| it.starts_with("outrigger_store_flushes_total"));
        anyhow::Ok(line.and_then(|it| it.rsplit(' ').next()).context("no flushes")?.parse::<f64>()?)
    };
    let paths = [
        (CHARGE, 2.0),
        ("/v1.0/state/statestore", 0.0),
        ("/v1.0/publish/pubsub/t", 0.0),
        ("/v1.0/workflows/dapr/w/start", 0.0),
    ];
    for (path, expected) in paths {
        let each = |has_key: bool| {
            let before = flushes()?;
            for number in 0..REQUESTS {
                let key = if has_key { format!("{path}{number}") } else { String::new() };
                assert!(keyed(&node, path, &key, SAVE)?.status < 300);
            }
            anyhow::Ok((flushes()? - before) / f64::from(REQUESTS))
        };
        // Rounding leaves out the few flushes of background work.
        let added = each(true)? - each(false)?;
        assert!((added - expected).abs() < 0.5, "{path}: {added}");
    }
    Ok(())
}

#[test]
fn a_policy_retries_until_the_first_attempt_has_its_response() -> Result<()> {
    let policy = "{apiVersion: dapr.io/v1alpha1, kind: Resiliency, metadata: {name: r}, spec: {policies: {timeouts: {t: 100ms}, retries: {r: {policy: constant, duration: 10ms, maxRetries: 500}}}, targets: {apps: {pay: {timeout: t, retry: r}}}}}";
    let (app, released) = app()?;
    let data = Folder::new("keys")?;
    let node = pay(&app, &data).resource("policy.yaml", policy).ready()?;
    let mut first = begin(&node, HELD)?;
    eventually("a retry", || {
        let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"").ok()?.text();
        metrics.lines().any(|it| it.contains("in-progress") && !it.ends_with(" 0")).then_some(())
    });
    released.store(true, Ordering::Release);
    assert_eq!((&*first.response(false)?.text(), app.bodies("/held").len()), ("0", 1));
    Ok(())
}

#[test]
fn a_compensation_waits_for_its_step_whatever_its_path() -> Result<()> {
    let settings = "{apiVersion: dapr.io/v1alpha1, kind: Configuration, metadata: {name: pay}, spec: {idempotency: {paths: [/Held]}}}";
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let file = data.write("settings.yaml", settings)?;
    let node = Start::sidecar("pay")
        .app_port(app.port)
        .flag("--config", &file.to_string_lossy())
        .ready()?;
    let _step = begin(&node, HELD)?;
    drop(app.wait_for("/held", 1));
    let headers = [("idempotency-key", "undo"), ("outrigger-compensates", "k")];
    assert_eq!(node.send("POST", CHARGE, &headers, b"")?.status, 409);
    assert_eq!(keyed(&node, CHARGE, "k", b"")?.status, 200, "a path that is not checked");
    Ok(())
}

#[test]
fn a_call_that_is_still_queued_at_a_stop_leaves_its_key_free() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let start = pay(&app, &data).flag("--app-max-concurrency", "1");
    let mut node = start.flag("--dapr-graceful-shutdown-seconds", "1").ready()?;
    let mut first = Connection::open(node.ports.http)?;
    first.raw(format!("GET {HELD} HTTP/1.1\r\nhost: a\r\n\r\n").as_bytes())?;
    drop(app.wait_for("/held", 1));
    let mut queued = [begin(&node, CHARGE)?, begin(&node, CHARGE)?];
    eventually("the claim", || {
        let metrics = http::send(node.ports.metrics, "GET", "/metrics", &[], b"").ok()?.text();
        metrics.lines().any(|it| it.contains("in-progress") && !it.ends_with(" 0")).then_some(())
    });
    node.stop()?;
    assert!(queued.iter_mut().all(|it| !it.response(false).is_ok_and(|it| it.status == 200)));
    assert_eq!(keyed(&pay(&app, &data).ready()?, CHARGE, "k", b"")?.text(), "0");
    Ok(())
}

#[test]
fn a_retry_in_another_spelling_and_one_of_an_actor_are_replayed() -> Result<()> {
    let app = App::start(|it| match &*it.path {
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        "/dapr/subscribe" => Reply::status(404),
        _ => Reply::json(&json!("done")),
    })?;
    let data = Folder::new("keys")?;
    let host = pay(&app, &data).ready()?;
    let caller = Start::sidecar("web").components().data(data.path()).ready()?;
    for (path, handler) in
        [(CHARGE, "/charge"), ("/v1.0/actors/Cart/7/method/add", "/actors/Cart/7/method/add")]
    {
        assert_eq!(keyed(&caller, path, "k", br#"{"a":20,"b":1}"#)?.json(), "done");
        let retry = keyed(&caller, path, "k", br#"{"b": 1, "a": 20.0}"#)?;
        assert_eq!(
            (retry.json(), retry.header("idempotent-replayed")),
            (json!("done"), Some("true"))
        );
        assert_eq!(
            keyed(&caller, path, "k", br#"{"a":21,"b":1}"#)?.code(),
            "ERR_IDEMPOTENCY_MISMATCH"
        );
        assert_eq!(app.bodies(handler).len(), 1);
        keyed(&host, path, "k", br#"{"a":20,"b":1}"#)?;
        assert_eq!(app.bodies(handler).len(), 2, "another caller has keys of its own");
    }
    Ok(())
}

#[test]
fn a_handler_cannot_commit_after_its_compensation() -> Result<()> {
    let (app, _) = app()?;
    let data = Folder::new("keys")?;
    let node = pay(&app, &data).ready()?;
    let commit = |key: &str| {
        let call = app
            .seen()
            .into_iter()
            .find(|it| it.header("idempotency-key") == Some(key))
            .context("no call")?;
        let operations = json!([{"operation": "upsert", "request": {"key": key, "value": 1}}]);
        let transaction = json!({"operations": operations, "metadata": {"inboxId": call.header("outrigger-inbox-id")}});
        node.post("/v1.0/state/statestore/transaction", &transaction)
    };
    for key in ["open", "undone"] {
        keyed(&node, "/v1.0/invoke/pay/method/broken", key, b"")?;
    }
    node.send(
        "POST",
        CHARGE,
        &[("idempotency-key", "refund"), ("outrigger-compensates", "undone")],
        b"",
    )?;
    assert_eq!([commit("open")?.status, commit("undone")?.status], [204, 410]);
    assert!(commit("open")?.header("outrigger-already-done").is_some());
    Ok(())
}
