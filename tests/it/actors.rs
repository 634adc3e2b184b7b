//! Actors from the request to the app: the wire, the commands, a rolling restart, and a host that is frozen.

use crate::commands::stdout_of;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{App, Folder, Node, Reply, Start, eventually, http, ports, tools, wait};
use serde_json::{Value, json};
use std::{
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// A host of the type `Cart`. Its method `add` takes as many milliseconds as its body says, and counts in the store.
pub(crate) fn host(start: Start, data: &Path) -> Result<(Node, App)> {
    let runtime = Arc::new(OnceLock::new());
    let port = Arc::clone(&runtime);
    let app = App::start(move |incoming| {
        let add = |actor: &str| {
            let state = |method, rest: &str, body: &[u8]| {
                http::send(*port.wait(), method, &format!("/v1.0{actor}/state{rest}"), &[], body)
                    .ok()
            };
            let count = state("GET", "/count", b"")?.json().as_u64().unwrap_or(0) + 1;
            thread::sleep(Duration::from_millis(incoming.json().as_u64().unwrap_or(0)));
            let change =
                json!([{"operation": "upsert", "request": {"key": "count", "value": count}}]);
            (state("PUT", "", change.to_string().as_bytes())?.status == 204)
                .then(|| Reply::json(&json!(count)))
        };
        match incoming.path.rsplit_once("/method/") {
            Some((actor, "add")) => add(actor).unwrap_or(Reply::status(500)),
            Some((_, "fail" | "remind/fail")) => Reply::status(503).body("closed"),
            Some((_, "throw")) => {
                Reply::status(200).with("x-daprerrorresponseheader", "1").body("thrown")
            }
            _ if incoming.path == "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
            _ => Reply::status(if incoming.path.starts_with("/actors/") { 200 } else { 404 })
                .with("x-from", "app"),
        }
    })?;
    let node = start.app_port(app.port).data(data).ready()?;
    runtime.get_or_init(|| node.ports.http);
    Ok((node, app))
}

fn add(node: &Node, id: &str, millis: u64) -> Result<u64> {
    let added = node.post(&format!("/v1.0/actors/Cart/{id}/method/add"), &json!(millis))?;
    added.json().as_u64().ok_or_else(|| anyhow::anyhow!("{added:?}: {}", added.text()))
}

#[test]
fn calls_and_state_are_as_the_sdks_expect() -> Result<()> {
    let data = Folder::new("actors")?;
    let (shop, app) = host(Start::sidecar("shop"), data.path())?;
    let policy = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {name: r}\nspec:\n  policies: {retries: {twice: {duration: 1ms, maxRetries: 2}}}\n  \
        targets: {actors: {Cart: {retry: twice}}}";
    let caller = Start::sidecar("caller")
        .data(data.path())
        .resource("policy.yaml", policy)
        .components()
        .ready()?;
    let actor = |rest: &str| format!("/v1.0/actors/Cart/caf%C3%A9%201/{rest}");
    let called = caller.send("GET", &actor("method/look?at=1"), &[("x-user", "ada")], b"")?;
    let seen = app.seen().pop().expect("it was called");
    ensure!(
        called.header("x-from") == Some("app") && seen.header("x-user") == Some("ada"),
        "{called:?} {seen:?}"
    );
    assert_eq!(
        (&*seen.method, &*seen.path),
        ("PUT", "/actors/Cart/caf%C3%A9%201/method/look?at=1")
    );
    let failed = caller.post(&actor("method/fail"), &Value::Null)?.json();
    assert_eq!(
        failed["message"],
        "error invoke actor method: rpc error: code = Internal desc = error invoke actor method: error from actor service: (503) closed"
    );
    assert_eq!(
        shop.post(&actor("method/fail"), &Value::Null)?.json()["message"],
        "error invoke actor method: error from actor service: (503) closed"
    );
    assert_eq!(app.bodies("/actors/Cart/caf%C3%A9%201/method/fail").len(), 4);
    ensure!(
        caller
            .post(&actor("method/throw"), &Value::Null)?
            .header("x-daprerrorresponseheader")
            .is_some()
    );

    let change = json!([{"operation": "upsert", "request": {"key": "a||b", "value": 1234567890123456789_u64, "metadata": {"ttlInSeconds": 99}}}]);
    ensure!(shop.post(&actor("state"), &change)?.status == 204);
    let read = shop.get(&actor("state/a%7C%7Cb"))?;
    ensure!(
        read.text() == "1234567890123456789" && read.header("metadata.ttlexpiretime").is_some(),
        "{read:?}"
    );
    for (node, path, body, code) in [
        (&shop, "Cart/other/state", &change, "ERR_ACTOR_INSTANCE_MISSING"),
        (&caller, "Cart/1/reminders/r", &json!({}), "ERR_ACTOR_REMINDER_NON_HOSTED"),
        (&shop, "Cart/1/reminders/r", &json!({"period": "R0/PT1S"}), "ERR_ACTOR_REMINDER_CREATE"),
        (&shop, "Cart/a%2Fb/method/add", &json!(0), "ERR_BAD_REQUEST"),
        (
            &shop,
            "dapr.internal.default.shop.workflow/1/method/add",
            &json!(0),
            "ERR_ACTOR_TYPE_RESERVED",
        ),
    ] {
        assert_eq!(node.post(&format!("/v1.0/actors/{path}"), body)?.code(), code);
    }
    Ok(())
}

#[test]
fn a_response_that_ends_early_counts_only_if_it_is_whole_json() -> Result<()> {
    let app = App::start(|it| match it.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        "/actors/Cart/7/method/echo" => Reply::status(200)
            .with("content-type", it.header("content-type").unwrap_or_default())
            .with("content-length", "999")
            .body(&*it.body),
        "/actors/Cart/8/method/remind/r" => Reply::status(200).with("content-length", "5"),
        _ => Reply::status(404),
    })?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    for (media_type, body, is_whole) in [
        ("application/json; charset=utf-8", r#""ok""#, true),
        ("application/json", r#"{"cents": 12}"#, true),
        ("application/json", r#"{"cents": 12"#, false),
        ("application/json", "12", false),
        ("application/json", "", false),
        ("text/plain", "true", false),
    ] {
        let headers = [("content-type", media_type)];
        let got = node.send("PUT", "/v1.0/actors/Cart/7/method/echo", &headers, body.as_bytes())?;
        let is_unknown = got.status == 500 && got.text().contains("the method may have run");
        assert!(if is_whole { got.text() == body } else { is_unknown }, "{body}: {}", got.text());
    }
    let reminder = "/v1.0/actors/Cart/8/reminders/r";
    node.post(reminder, &json!({}))?;
    eventually("its end", || node.get(reminder).ok().filter(|it| it.status == 404));
    assert_eq!(app.bodies("/actors/Cart/8/method/remind/r").len(), 1);
    Ok(())
}

#[test]
fn a_sharded_store_with_another_prefix_serves_the_app_but_not_its_actors() -> Result<()> {
    let settings = [("shards", "embedded:a"), ("actorStateStore", "true"), ("keyPrefix", "name")];
    let store = outrigger_tests::components::component("orders", "state.sharded", "v1", &settings);
    let node = Start::sidecar("shop").resource("store.yaml", &store).ready()?;
    assert_eq!(node.get("/v1.0/state/orders/k")?.status, 204);
    let refused = node.get("/v1.0/actors/Cart/7/state/count")?;
    ensure!(refused.text().contains("actors cannot use orders"), "{}", refused.text());
    Ok(())
}

#[test]
fn an_app_that_restarts_unseen_is_asked_for_its_types() -> Result<()> {
    let name = Arc::new(std::sync::Mutex::new("Old"));
    let named = Arc::clone(&name);
    let app = App::start(move |it| match it.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": [*named.lock().unwrap()]})),
        path => Reply::status(if path.starts_with("/actors/New/") { 200 } else { 404 }),
    })?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    *name.lock().unwrap() = "New";
    node.post("/v1.0/actors/Old/7/reminders/r", &json!({"dueTime": "0s"}))?;
    eventually("the new type", || {
        node.post("/v1.0/actors/New/7/method/m", &json!(1)).ok().filter(|it| it.status == 200)
    });
    Ok(())
}

#[test]
fn an_app_whose_first_list_of_types_is_cut_is_asked_again() -> Result<()> {
    let was_asked = AtomicBool::new(false);
    let app = App::start(move |it| match it.path.as_str() {
        "/dapr/config" if !was_asked.swap(true, Ordering::Relaxed) => {
            Reply::status(200).with("content-length", "99").body("{")
        }
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        path => Reply::status(if path.starts_with("/actors/") { 200 } else { 404 }),
    })?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    assert_eq!(node.post("/v1.0/actors/Cart/7/method/m", &json!(1))?.status, 200);
    Ok(())
}

#[test]
fn an_app_that_fails_during_a_long_start_hosts_its_actors_afterwards() -> Result<()> {
    // After so many failures, the runtime takes the app to have no types.
    const FAILURES: usize = 7;
    let requests = AtomicUsize::new(0);
    let app = App::start(move |it| match it.path.as_str() {
        "/dapr/config" if requests.fetch_add(1, Ordering::Relaxed) < FAILURES => Reply::status(503),
        "/dapr/config" => Reply::json(&json!({"entities": ["Cart"]})),
        path => Reply::status(if path.starts_with("/actors/") { 200 } else { 404 }),
    })?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    wait::within(wait::SOON * 6, "the actor is hosted", || {
        let called = node.post("/v1.0/actors/Cart/7/method/m", &json!(1)).ok()?;
        (called.status == 200).then_some(())
    });
    assert!(node.log().contains("hosts no actors until it does"), "{}", node.log());
    Ok(())
}

#[test]
fn the_request_for_types_names_the_app() -> Result<()> {
    let app = App::start(|it| match it.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": [it.header("dapr-app-id")]})),
        path => Reply::status(if path.starts_with("/actors/") { 200 } else { 404 }),
    })?;
    let node = Start::sidecar("shop").app_port(app.port).ready()?;
    assert_eq!(node.post("/v1.0/actors/shop/7/method/m", &json!(1))?.status, 200);
    Ok(())
}

#[test]
fn an_actor_is_deactivated_after_a_save_that_cannot_be_read() -> Result<()> {
    let data = Folder::new("actors")?;
    let (shop, app) = host(Start::sidecar("shop"), data.path())?;
    add(&shop, "7", 0)?;
    assert_eq!(shop.send("PUT", "/v1.0/actors/Cart/7/state", &[], b"[{")?.status, 400);
    add(&shop, "7", 0)?;
    assert!(app.seen().iter().any(|it| it.method == "DELETE"));
    Ok(())
}

#[test]
fn a_fence_guards_the_save_of_an_actor() -> Result<()> {
    let data = Folder::new("actors")?;
    let (shop, _app) = host(Start::sidecar("shop"), data.path())?;
    let lock = json!({"resourceId": "job", "lockOwner": "me", "expiryInSeconds": 600});
    let held = shop.post("/v1.0-alpha1/lock/lockstore", &lock)?.json()["fencingToken"].to_string();
    let path = "/v1.0/actors/Cart/7/state";
    let change = br#"[{"operation": "upsert", "request": {"key": "a", "value": 1}}]"#;
    for (token, status) in [("999999999", 412), (&*held, 204)] {
        let fence = format!("lockstore/job;token={token}");
        add(&shop, "7", 0)?;
        assert_eq!(shop.send("PUT", path, &[("if-fence", &fence)], change)?.status, status);
        // A refused save deactivates the actor.
        add(&shop, "7", 0)?;
        let with_query = format!("{path}?metadata.ifFence={fence}");
        assert_eq!(shop.send("PUT", &with_query, &[], change)?.status, status);
        add(&shop, "7", 0)?;
        assert_eq!(shop.get(&format!("{path}/a"))?.text() == "1", status == 204);
    }
    Ok(())
}

#[test]
fn a_key_keeps_its_slashes() -> Result<()> {
    let data = Folder::new("actors")?;
    let (shop, _app) = host(Start::sidecar("shop"), data.path())?;
    let keys = ["a/b", "a//b", "a/b/", "/a/b"];
    add(&shop, "7", 0)?;
    let changes =
        keys.map(|key| json!({"operation": "upsert", "request": {"key": key, "value": key}}));
    shop.post("/v1.0/actors/Cart/7/state", &json!(changes))?;
    for key in keys {
        assert_eq!(shop.get(&format!("/v1.0/actors/Cart/7/state/{key}"))?.json(), key);
    }
    Ok(())
}

#[test]
fn reminders_and_timers_fire_and_operators_see_them() -> Result<()> {
    let data = Folder::new("actors")?;
    let (shop, app) = host(Start::sidecar("shop"), data.path())?;
    let caller = Start::sidecar("caller").data(data.path()).ready()?;
    add(&caller, "caf%C3%A9%201", 0)?;

    shop.post(
        "/v1.0/actors/Cart/7/reminders/fail",
        &json!({"period": "1h", "data": {"n": 1}, "failurePolicy": {"drop": {}}}),
    )?;
    caller.post(
        "/v1.0/actors/Cart/7/timers/tick",
        &json!({"dueTime": "0s", "period": "R2/PT0.1S", "callback": "go", "data": null}),
    )?;
    assert_eq!(
        app.wait_for("/actors/Cart/7/method/remind/fail", 1),
        [json!({"data": {"n": 1}, "dueTime": "", "period": ""})]
    );
    assert_eq!(
        app.wait_for("/actors/Cart/7/method/timer/tick", 2)[1],
        json!({"data": null, "callback": "go", "dueTime": "0s", "period": "R2/PT0.1S"})
    );
    assert_eq!(
        shop.get("/v1.0/actors/Cart/7/reminders/fail")?.json(),
        json!({"actorID": "7", "actorType": "Cart", "data": {"n": 1}, "period": "@every 1h0m0s"})
    );
    assert_eq!(
        shop.get("/v1.0/metadata")?.json()["actorRuntime"]["activeActors"],
        json!([{"type": "Cart", "count": 2}])
    );

    assert_eq!(stdout_of(&caller, &["actor", "call", "Cart", "7", "add"])?.trim(), "1");
    for (node, words, expected) in [
        (&caller, &["list"][..], "shop"),
        (&caller, &["list", "Cart"], "caf\u{e9} 1"),
        (&shop, &["state", "Cart", "7"], "count"),
        (&shop, &["reminders", "Cart"], "(503) closed"),
    ] {
        let printed = stdout_of(node, &[&["actor"], words].concat())?;
        ensure!(printed.contains(expected), "{printed}");
    }
    let metrics = http::send(shop.ports.metrics, "GET", "/metrics", &[], b"")?.text();
    ensure!(metrics.contains(r#"dapr_runtime_actor_timers_fired_total{app_id="shop",actor_type="Cart",success="true"} 2"#), "{metrics}");
    ensure!(
        caller
            .get("/v1.0-alpha1/problems")?
            .text()
            .contains("the reminder fail of the actor Cart/7")
    );
    Ok(())
}

#[test]
fn a_rolling_restart_fails_no_call_and_repeats_none() -> Result<()> {
    let data = Folder::new("actors")?;
    let caller = Start::sidecar("caller").data(data.path()).ready()?;
    let start =
        || host(Start::sidecar("shop").flag("--dapr-graceful-shutdown-seconds", "30"), data.path());
    let mut hosts = vec![start()?, start()?, start()?];
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        // Some turns take longer than a handover waits.
        let load = |id: u64| {
            for count in (1..).take_while(|_| !is_done.load(Ordering::Relaxed)) {
                let added = add(&caller, &id.to_string(), if id < 6 { 1_500 } else { 100 })?;
                ensure!(added == count, "{id} has {added} after {count} calls");
            }
            Ok(())
        };
        let clients: Vec<_> = (0..12).map(|id| scope.spawn(move || load(id))).collect();
        let mut roll = || {
            for _ in 0..3 {
                let (mut old, app) = hosts.remove(0);
                // By chance, a host may have none of the clients' actors. A panic here would leave the clients running.
                let limit = wait::WaitLimit::of(wait::SOON);
                let is_idle = || app.seen().iter().all(|it| !it.path.ends_with("/add"));
                for number in (0..).take_while(|_| is_idle()) {
                    ensure!(!limit.is_over(), "the old host gets no call");
                    add(&caller, &format!("other-{number}"), 0)?;
                }
                ensure!(old.stop()?.success());
                hosts.push(start()?);
            }
            Ok(())
        };
        let rolled = roll();
        is_done.store(true, Ordering::Relaxed);
        clients.into_iter().try_for_each(|it| it.join().expect("it does not panic")).and(rolled)
    })
}

#[test]
fn a_frozen_host_in_javascript_loses_no_increment() -> Result<()> {
    let data = Folder::new("actors")?;
    let (node, modules) = tools::node()?;
    let caller = Start::sidecar("caller").data(data.path()).ready()?;
    let app = tools::root().join("tests/apps/javascript/actor_app.js");
    let start = || {
        Start::run("counters", &[node.as_os_str(), app.as_os_str()])
            .app_port(ports::free())
            .data(data.path())
            .environment("NODE_PATH", &modules)
            .ready()
    };
    let call = |method: &str| {
        anyhow::Ok(
            caller.post(&format!("/v1.0/actors/Counter/1/method/{method}"), &json!([]))?.json(),
        )
    };
    let first = start()?;
    let before = call("add")?;
    assert_eq!(before["count"], 1, "{before}");
    first.signal(Signal::SIGSTOP)?;
    let mut second = start()?;
    let hosts = || caller.get("/v1.0-alpha1/actors").ok().map(|it| it.json()["hosts"].clone());
    eventually("the takeover", || {
        hosts().filter(|it| it[0]["slots"] == 64 && it[0]["active"] == 0)
    });
    assert_eq!(call("add")?["count"], 2);
    call("schedule")?;
    eventually("the reminder and the timer", || {
        second.get("/v1.0/actors/Counter/1/state/count").ok().filter(|it| it.text() == "4")
    });
    first.signal(Signal::SIGCONT)?;
    second.stop()?;
    // The first app has 1 in its cache.
    assert_eq!(call("add")?, json!({"count": 5, "pid": before["pid"]}));
    Ok(())
}

#[test]
fn a_reload_keeps_the_store_resets_actors_and_costs_a_reminder_no_retries() -> Result<()> {
    let store = |name, settings: &[_]| {
        outrigger_tests::components::component(name, "state.in-memory", "v1", settings)
    };
    let data = Folder::new("actors")?;
    let (shop, app) =
        host(Start::sidecar("shop").resource("a.yaml", &store("statestore", &[])), data.path())?;
    let reload = |file: &str, text: &str, logged: &str| {
        shop.home.write(&format!("resources/{file}"), text).unwrap();
        eventually(logged, || shop.log().contains(logged).then_some(()));
    };
    reload(
        "b.yaml",
        &store("other", &[("actorStateStore", "true")]),
        "actors keep the state store statestore",
    );
    assert_eq!(add(&shop, "7", 0)?, 1);

    reload("a.yaml", "# gone", "actors have no state until");
    shop.post(
        "/v1.0/actors/Cart/8/reminders/fail",
        &json!({"failurePolicy": {"constant": {"interval": "1ms", "maxRetries": 2}}}),
    )?;
    let fired = "/actors/Cart/8/method/remind/fail";
    drop(app.wait_for(fired, 1));
    assert_eq!(wait::poll(Duration::from_secs(1), || app.bodies(fired).get(1).cloned()), None);
    shop.home.write("resources/a.yaml", &store("statestore", &[("keyPrefix", "none")]))?;
    drop(app.wait_for(fired, 3));
    add(&shop, "7", 0)?;
    assert!(app.seen().iter().any(|it| it.method == "DELETE" && it.path == "/actors/Cart/7"));
    Ok(())
}

#[test]
fn an_instance_hosts_nothing_until_it_has_a_store_and_warns_if_that_is_another() -> Result<()> {
    let data = Folder::new("actors")?;
    let component = outrigger_tests::components::component;
    let (mut first, _app) = host(Start::sidecar("shop"), data.path())?;
    add(&first, "7", 0)?;
    let bare =
        Start::sidecar("shop").resource("a.yaml", &component("bus", "pubsub.in-memory", "v1", &[]));
    let (second, app) = host(bare, data.path())?;
    (0..20).try_for_each(|id| add(&second, &id.to_string(), 0).map(drop))?;
    assert!(app.seen().iter().all(|it| !it.path.starts_with("/actors/")));
    second
        .home
        .write("resources/b.yaml", &component("statestore", "state.in-memory", "v1", &[]))?;
    first.stop()?;
    add(&second, "7", 0)?;
    eventually("the warning", || {
        second.log().contains("has used another state store").then_some(())
    });
    Ok(())
}

#[test]
fn commands_reach_the_actor_in_the_namespace_of_their_environment() -> Result<()> {
    let data = Folder::new("actors")?;
    let running = Folder::new("running")?;
    let start = |namespace| {
        let start = Start::sidecar("shop").environment("OUTRIGGER_RUN_DIR", running.path());
        host(start.environment("NAMESPACE", namespace), data.path())
    };
    let (default, _app) = start("default")?;
    let _other = start("shop-eu")?;
    add(&default, "7", 0)?;
    let named = &["--app-id", "shop"][..];
    for (namespace, flags, count, is_noted) in [
        ("shop-eu", named, "1", false),
        ("", named, "2", true),
        ("shop-eu", &[], "2", false),
        ("default", &[], "3", false),
    ] {
        let mut command = std::process::Command::new(tools::binary()?);
        command.args(["actor", "call", "Cart", "7", "add"]).args(flags);
        let done = command
            .env("OUTRIGGER_RUN_DIR", running.path())
            .env("NAMESPACE", namespace)
            .output()?;
        let [printed, noted] = [&done.stdout, &done.stderr].map(|it| String::from_utf8_lossy(it));
        assert_eq!((printed.trim(), noted.contains("using default/shop")), (count, is_noted));
    }
    Ok(())
}

#[test]
fn nested_calls_and_decisions_pass_the_concurrency_limit() -> Result<()> {
    let runtime = Arc::new(OnceLock::new());
    let port = Arc::clone(&runtime);
    let app = App::start(move |it| {
        let call = |path, header| {
            http::send(*port.wait(), "POST", path, &[header], b"").map_or(500, |it| it.status)
        };
        match it.path.as_str() {
            "/dapr/config" => {
                Reply::json(&json!({"entities": ["Cart"], "reentrancy": {"enabled": true}}))
            }
            "/first" => Reply::status(call("/v1.0/actors/Cart/1/method/m", ("accept", "*/*"))),
            "/actors/Cart/1/method/m" => Reply::status(call(
                "/v1.0/actors/Cart/2/method/m",
                ("dapr-reentrancy-id", it.header("dapr-reentrancy-id").unwrap_or_default()),
            )),
            "/actors/Cart/2/method/m" => Reply::status(call(
                "/v1.0/invoke/shop/method/commit",
                ("outrigger-transaction-phase", "commit"),
            )),
            _ => Reply::status(200),
        }
    })?;
    let node =
        Start::sidecar("shop").app_port(app.port).flag("--app-max-concurrency", "2").ready()?;
    runtime.get_or_init(|| node.ports.http);
    assert_eq!(node.post("/v1.0/invoke/shop/method/first", &json!(1))?.status, 200);
    Ok(())
}
