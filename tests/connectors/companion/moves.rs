//! Moving a component from the embedded store to its external system, with the mistakes that an operator can make.

use super::{double::Double, ensure_refused, has, saves, store, upgrades::new_node};
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    App, Node, Reply, Start, app::subscriptions, components::component, eventually,
    http::Connection, orders::outrigger, ports,
};
use serde_json::{Value, json};
use std::time::Duration;

const COUNTER: &str = "/v1.0-alpha1/counters/store/visits";

/// A runtime of `app` that chooses as `outrigger run` does, and keeps what its folder remembers.
fn app_node(app: &str, double: &Double, document: &str) -> Start {
    Start::sidecar(app)
        .environment("OUTRIGGER_COMPONENTS_PROGRAM", double.path())
        .environment("DAPR_COMPONENTS_SOCKETS_FOLDER", double.folder.path())
        .data(&double.folder.join("data"))
        .flag("--components", "auto")
        .resource("c.yaml", document)
}

/// Copies the embedded data of the store in `document` to its external system.
fn copy(double: &Double, document: &str, flags: &str) -> Result<Value> {
    copy_for("shop", double, document, flags)
}

fn copy_for(app: &str, double: &Double, document: &str, flags: &str) -> Result<Value> {
    copy_to(double, app, double, document, flags)
}

/// Copies from the data folder of `double` to the external system of `database`.
fn copy_to(
    database: &Double,
    app: &str,
    double: &Double,
    document: &str,
    flags: &str,
) -> Result<Value> {
    double.folder.write("resources/c.yaml", document)?;
    let folder = double.folder.path().display();
    let line = format!(
        "state copy embedded:store store --app-id {app} --data-dir {folder}/data --resources-path {folder}/resources {flags}"
    );
    outrigger(&line, &[("OUTRIGGER_COMPONENTS_PROGRAM", database.path().display().to_string())])
}

fn app_with_cars() -> Result<App> {
    App::start(|request| match request.path.as_str() {
        "/dapr/config" => Reply::json(&json!({"entities": ["Car"]})),
        _ => Reply::status(200),
    })
}

fn wake_car(node: &Node) {
    eventually("the actor", || {
        let woken = node.post("/v1.0/actors/Car/7/method/wake", &Value::Null);
        woken.ok().filter(|it| it.status == 200)
    });
}

fn save_car(node: &Node, owner: &str) -> Result<()> {
    wake_car(node);
    let change = json!([{"operation": "upsert", "request": {"key": "owner", "value": owner}}]);
    assert_eq!(node.post("/v1.0/actors/Car/7/state", &change)?.status, 204);
    Ok(())
}

#[test]
fn a_store_moves_only_while_no_instance_runs() -> Result<()> {
    const REFUSAL: &str = "while an app of that store is running";
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let mut running = new_node(&double, &store("store", &[("host", &host)]))?.ready()?;
    assert!(saves(&running, "a"));
    running.home.write("resources/c.yaml", &moved)?;
    eventually("the refusal", || running.log().contains(REFUSAL).then_some(()));
    ensure!(running.log().contains("--app-id idle"), "{}", running.log());
    ensure_refused(new_node(&double, &moved)?, REFUSAL)?;
    assert!(has(&running, "a"));
    running.stop()?;

    ensure_refused(new_node(&double, &moved)?.switch("--strict-resources"), "no copy of its data")?;
    let mut first = new_node(&double, &moved)?.launch()?;
    let second = new_node(&double, &moved)?.ready()?;
    first.wait_ready()?;
    assert!(saves(&first, "b") && has(&second, "b") && !has(&second, "a"));
    Ok(())
}

#[test]
fn a_store_does_not_move_while_the_holder_of_the_folder_is_paused() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let holder = new_node(&double, &store("store", &[("host", &host)]))?.ready()?;
    holder.signal(Signal::SIGSTOP)?;
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    ensure_refused(new_node(&double, &moved)?, "OUTR-0006")
}

#[test]
fn an_instance_that_was_paused_during_a_move_accepts_nothing_and_ends() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let unmoved = store("store", &[("host", &host)]);
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let bus = component("bus", "pubsub.rabbitmq", "v1", &[("host", &format!("amqp://{host}"))]);
    let mut holder = new_node(&double, &unmoved)?.ready()?;
    let mut paused = new_node(&double, &unmoved)?.resource("b.yaml", &bus).ready()?;
    assert!(saves(&paused, "a"));
    paused.signal(Signal::SIGSTOP)?;
    holder.stop()?;
    let first = new_node(&double, &moved)?.ready()?;
    assert!(saves(&first, "b"));
    // These requests wait in the kernel, so they race the runtime's own discovery of the move.
    let mut waiting = Vec::new();
    for (request, body) in [
        ("POST /v1.0/state/store", r#"[{"key": "c", "value": 1}]"#),
        ("DELETE /v1.0/state/store/a", ""),
        ("GET /v1.0/state/store/b", ""),
        ("POST /v1.0/publish/bus/orders", "1"),
    ] {
        let mut connection = Connection::open(paused.ports.http)?;
        let head = format!("Host: localhost\r\nContent-Length: {}", body.len());
        connection.raw(format!("{request} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())?;
        waiting.push((request, connection));
    }
    paused.signal(Signal::SIGCONT)?;
    for (request, mut connection) in waiting {
        let status = connection.response(false).map(|response| response.status).ok();
        assert!(status.is_none_or(|status| status >= 500), "{request}: {status:?}");
    }
    assert_eq!(paused.wait(Duration::from_secs(60))?.code(), Some(74));
    ensure!(paused.log().contains("store has moved to its external system"), "{}", paused.log());
    assert!(has(&new_node(&double, &unmoved)?.ready()?, "b"));
    let left =
        new_node(&double, &store("store", &[("host", &host), ("embedded", "true")]))?.ready()?;
    assert!(has(&left, "a") && !has(&left, "c"));
    Ok(())
}

#[test]
fn a_store_that_has_changed_since_its_copy_moves_only_after_another() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let unmoved = store("store", &[("host", &host)]);
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let mut missed = new_node(&double, &unmoved)?.ready()?;
    assert!(saves(&missed, "kept") && saves(&missed, "gone"));
    assert_eq!(missed.post(COUNTER, &json!({"add": 7}))?.status, 204);
    copy(&double, &unmoved, "")?;
    assert!(saves(&missed, "new"));
    for path in ["/v1.0/state/store/gone", COUNTER] {
        assert_eq!(missed.send("DELETE", path, &[], b"")?.status, 204);
    }
    missed.kill()?;

    ensure_refused(new_node(&double, &moved)?, "the deletion of")?;
    assert_eq!(copy(&double, &unmoved, "")?["extra"], 2);
    assert_eq!(copy(&double, &unmoved, "--prune --dry-run")?["deleted"], 2);
    ensure_refused(new_node(&double, &moved)?, "embedded:store store --app-id shop --prune")?;
    // A refusal leaves the embedded store in use.
    let mut again = new_node(&double, &unmoved)?.ready()?;
    assert!(!has(&again, "gone"));
    again.stop()?;
    assert_eq!(copy(&double, &unmoved, "--prune")?["deleted"], 2);
    let node = new_node(&double, &moved)?.ready()?;
    assert!(has(&node, "kept") && has(&node, "new") && !has(&node, "gone"));
    assert_eq!(node.get(COUNTER)?.json()["value"], 0);
    Ok(())
}

#[test]
fn a_deleted_key_stays_deleted_if_the_address_is_spelled_differently() -> Result<()> {
    let double = Double::new()?;
    let port = ports::free();
    let document = |host: &str, more: &[(&str, &str)]| {
        store("store", &[&[("host", &*format!("{host}:{port}"))], more].concat())
    };
    let mut node = new_node(&double, &document("127.0.0.1", &[]))?.ready()?;
    assert!(saves(&node, "gone"));
    copy(&double, &document("127.0.0.1", &[]), "")?;
    assert_eq!(node.send("DELETE", "/v1.0/state/store/gone", &[], b"")?.status, 204);
    node.stop()?;

    let moved = document("localhost", &[("embedded", "false")]);
    ensure_refused(new_node(&double, &moved)?, "the deletion of")?;
    let mut node = new_node(&double, &document("localhost", &[]))?.ready()?;
    assert!(saves(&node, "kept"));
    node.stop()?;
    assert_eq!(copy(&double, &moved, "")?["extra"], 1);
    ensure_refused(new_node(&double, &moved)?, "the deletion of")?;
    assert_eq!(copy(&double, &moved, "--prune")?["deleted"], 1);
    let node = new_node(&double, &moved)?.ready()?;
    assert!(has(&node, "kept") && !has(&node, "gone"));
    Ok(())
}

#[test]
fn the_deletion_of_the_last_key_is_copied() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let mut node = new_node(&double, &store("store", &[("host", &host)]))?.ready()?;
    assert!(saves(&node, "gone"));
    copy(&double, &moved, "")?;
    assert_eq!(node.send("DELETE", "/v1.0/state/store/gone", &[], b"")?.status, 204);
    node.stop()?;
    assert_eq!(copy(&double, &moved, "--prune")?["deleted"], 1);
    assert!(!has(&new_node(&double, &moved)?.ready()?, "gone"));
    Ok(())
}

#[test]
fn each_app_needs_a_new_copy_once_the_database_was_emptied() -> Result<()> {
    let mut double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let apps = ["shop", "cars"];
    for app in apps {
        let mut node = app_node(app, &double, &store("store", &[("host", &host)])).ready()?;
        assert!(saves(&node, "a"));
        node.stop()?;
    }
    copy(&double, &moved, "")?;
    double.empty()?;

    for (app, cause) in apps.into_iter().zip(["have been emptied", "cars||a"]) {
        ensure_refused(app_node(app, &double, &moved), cause)?;
        assert_eq!(copy_for(app, &double, &moved, "--only-app")?["written"], 1);
        assert!(has(&app_node(app, &double, &moved).ready()?, "a"));
    }
    Ok(())
}

#[test]
fn a_copy_to_another_spelling_of_the_address_undoes_no_write_after_the_move() -> Result<()> {
    let double = Double::new()?;
    let port = ports::free();
    let document = |host: &str, more: &[(&str, &str)]| {
        store("store", &[&[("host", &*format!("{host}:{port}"))], more].concat())
    };
    let mut node = new_node(&double, &document("127.0.0.1", &[]))?.ready()?;
    assert!(saves(&node, "gone"));
    node.stop()?;
    copy(&double, &document("127.0.0.1", &[]), "")?;

    let moved = document("localhost", &[("embedded", "false")]);
    let node = new_node(&double, &moved)?.ready()?;
    assert!(has(&node, "gone"));
    assert_eq!(node.send("DELETE", "/v1.0/state/store/gone", &[], b"")?.status, 204);
    assert!(copy(&double, &moved, "").unwrap_err().to_string().contains("were deleted since"));
    assert!(!has(&node, "gone"));
    Ok(())
}

#[test]
fn a_copy_after_the_move_neither_undoes_writes_nor_holds_up_another_app() -> Result<()> {
    let mut double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let unmoved = store("store", &[("host", &host), ("keyPrefix", "both")]);
    let moved = store("store", &[("host", &host), ("keyPrefix", "both"), ("embedded", "false")]);
    for app in ["shop", "cars"] {
        let mut node = app_node(app, &double, &unmoved).ready()?;
        assert!(saves(&node, app));
        node.stop()?;
    }
    copy(&double, &moved, "")?;
    let mut shop = app_node("shop", &double, &moved).ready()?;
    assert_eq!(shop.send("DELETE", "/v1.0/state/store/shop", &[], b"")?.status, 204);
    shop.stop()?;
    let refusal = copy_for("cars", &double, &moved, "").unwrap_err().to_string();
    assert!(refusal.contains("were deleted since"), "{refusal}");
    let refusal = copy_to(&Double::new()?, "cars", &double, &moved, "").unwrap_err().to_string();
    assert!(refusal.contains("shop has moved to store"), "{refusal}");
    let mut cars = app_node("cars", &double, &moved).ready()?;
    assert!(has(&cars, "cars") && !has(&cars, "shop"));
    cars.stop()?;

    double.empty()?;
    assert!(copy(&double, &moved, "").unwrap_err().to_string().contains("has moved to store"));
    assert_eq!(copy(&double, &moved, "--keep-existing")?["written"], 2);
    Ok(())
}

#[test]
fn an_app_that_has_moved_is_protected_from_a_copy_for_its_twin_in_another_namespace() -> Result<()>
{
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    let start = |document: &str| app_node("shop", &double, document).environment("NAMESPACE", "eu");
    assert!(saves(&start(&store("store", &[("host", &host)])).ready()?, "a"));
    copy(&double, &moved, "--namespace eu")?;
    start(&moved).ready()?;
    // To a database without the mark, so that there is no journal.
    let copied = copy_to(&Double::new()?, "shop", &double, &moved, "--namespace us");
    let refusal = copied.unwrap_err().to_string();
    assert!(refusal.contains("eu/shop has moved to store"), "{refusal}");
    Ok(())
}

#[test]
fn the_actors_of_two_namespaces_move_only_to_keys_of_their_own() -> Result<()> {
    let double = Double::new()?;
    let app = app_with_cars()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let document = |more: &[(&str, &str)]| {
        let usual = [("host", &*host), ("actorStateStore", "true"), ("keyPrefix", "namespace")];
        store("store", &[&usual, more].concat())
    };
    let start = |namespace: &str, document: &str| {
        app_node("shop", &double, document).environment("NAMESPACE", namespace).app_port(app.port)
    };
    for namespace in ["eu", "us"] {
        let mut node = start(namespace, &document(&[])).ready()?;
        save_car(&node, namespace)?;
        node.stop()?;
    }
    copy(&double, &document(&[]), "--namespace eu")?;
    let refusal = copy(&double, &document(&[]), "--namespace us").unwrap_err().to_string();
    assert!(refusal.contains("those of eu/shop under the same keys"), "{refusal}");

    let moved = document(&[("namespaceScoped", "true"), ("embedded", "false")]);
    copy(&double, &moved, "--namespace us")?;
    ensure_refused(start("eu", &moved), "which they no longer use")?;
    copy(&double, &moved, "--namespace eu")?;
    for namespace in ["eu", "us"] {
        let node = start(namespace, &moved).ready()?;
        wake_car(&node);
        assert_eq!(node.get("/v1.0/actors/Car/7/state/owner")?.json(), namespace);
    }
    Ok(())
}

#[test]
fn apps_with_different_encryption_keys_move_one_by_one() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let document = |key: &str, more: &[(&str, &str)]| {
        let mut entries = [&[("host", &*host)], more].concat();
        if !key.is_empty() {
            entries.push(("primaryEncryptionKey", key));
        }
        store("store", &entries)
    };
    let apps = [("shop", "a1".repeat(16)), ("cars", "b2".repeat(16)), ("plain", String::new())];
    for (app, key) in &apps {
        let mut node = app_node(app, &double, &document(key, &[])).ready()?;
        assert!(saves(&node, app));
        assert_eq!(node.post(COUNTER, &json!({"add": 7}))?.status, 204);
        node.stop()?;
    }
    let moved = |key: &str| document(key, &[("embedded", "false")]);
    let of_shop = moved(&apps[0].1);
    let refusal = copy_for("plain", &double, &moved(""), "").unwrap_err().to_string();
    assert!(refusal.contains("--only-app"), "{refusal}");
    for (app, key) in &apps {
        ensure_refused(app_node("shop", &double, &of_shop), "has not been copied")?;
        // A run with a key takes only its own app in any case.
        let flags = if key.is_empty() { "--only-app" } else { "" };
        assert_eq!(copy_for(app, &double, &moved(key), flags)?["read"], 2);
    }
    for (app, key) in &apps {
        let node = app_node(app, &double, &moved(key)).ready()?;
        assert_eq!(node.get(&format!("/v1.0/state/store/{app}"))?.json(), *app);
        assert_eq!(node.get(COUNTER)?.json()["value"], 7);
    }
    Ok(())
}

#[test]
fn delayed_events_move_with_their_app_whatever_their_source_is() -> Result<()> {
    let double = Double::new()?;
    let url = format!("tcp://127.0.0.1:{}", ports::free());
    let bus = |more: &[(&str, &str)]| {
        component("bus", "pubsub.mqtt3", "v1", &[&[("url", &*url)], more].concat())
    };
    let list = subscriptions("bus", &["orders"]);
    let app = App::start(move |request| match request.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let mut subscriber = app_node("shop", &double, &bus(&[])).app_port(app.port).ready()?;
    eventually("the subscription", || subscriber.log().find(r#""msg":"subscribed""#));
    subscriber.stop()?;
    let mut publisher = app_node("cars", &double, &bus(&[])).ready()?;
    for source in ["/garage", "shop"] {
        let query = format!("metadata.deliverAfter=8s&metadata.cloudevent.source={source}");
        let path = format!("/v1.0/publish/bus/orders?{query}");
        assert_eq!(publisher.post(&path, &json!(1))?.status, 204);
    }
    publisher.kill()?;

    const REFUSAL: &str = "with the value embedded:bus";
    let moved = bus(&[("embedded", "false")]);
    ensure_refused(app_node("cars", &double, &moved), REFUSAL)?;
    let subscriber = app_node("shop", &double, &moved).app_port(app.port).ready()?;
    eventually("the subscription", || subscriber.log().find(r#""msg":"subscribed""#));
    ensure!(subscriber.log().contains("delayed events of cars"), "{}", subscriber.log());
    ensure_refused(app_node("cars", &double, &moved), REFUSAL)?;
    let adopting = bus(&[("embedded", "false"), ("adopts", "embedded:bus")]);
    let _publisher = app_node("cars", &double, &adopting).ready()?;
    drop(app.wait_for("/on/orders", 2));
    Ok(())
}

#[test]
fn a_failed_copy_stops_a_move_to_another_host_unless_that_is_allowed() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    // Only the double reads this address.
    let moved = store("store", &[("host", "db.invalid:27017"), ("embedded", "false")]);
    let mut node = new_node(&double, &store("store", &[("host", &host)]))?.ready()?;
    let with_lifetime = format!("{COUNTER}?metadata.ttlInSeconds=600");
    assert_eq!(node.post(&with_lifetime, &json!({"add": 1}))?.status, 204);
    node.stop()?;
    assert!(copy(&double, &moved, "").unwrap_err().to_string().contains("has a lifetime"));

    // Unlike a new node, these remember that the embedded store has stood in.
    let start = || double.runtime().data(&double.folder.join("data")).resource("c.yaml", &moved);
    ensure_refused(start(), "has not been copied")?;
    assert!(saves(&start().switch("--allow-leftovers").ready()?, "a"));
    assert!(has(&start().ready()?, "a"));
    Ok(())
}

#[test]
fn each_app_needs_a_copy_to_its_own_database() -> Result<()> {
    let double = Double::new()?;
    let of_cars = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let unmoved = store("store", &[("host", &host)]);
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    for app in ["shop", "cars"] {
        let mut node = app_node(app, &double, &unmoved).ready()?;
        assert!(saves(&node, "a"));
        node.stop()?;
    }
    copy(&double, &unmoved, "")?;
    let _shop = app_node("shop", &double, &moved).ready()?;
    let cars = |document: &str| {
        app_node("cars", &double, document)
            .environment("OUTRIGGER_COMPONENTS_PROGRAM", of_cars.path())
    };
    // Without the entry, it follows the record that the other app has made.
    ensure_refused(cars(&unmoved), "embedded:store store --app-id cars")?;
    copy_to(&of_cars, "cars", &double, &unmoved, "")?;
    assert!(has(&cars(&moved).ready()?, "a"));
    Ok(())
}

#[test]
fn no_app_moves_before_the_actors_of_all_are_copied() -> Result<()> {
    let app = app_with_cars()?;
    let other = Double::new()?;
    for has_own_database in [false, true] {
        let double = Double::new()?;
        let host = format!("127.0.0.1:{}", ports::free());
        let of_cars = store("store", &[("host", &host), ("actorStateStore", "true")]);
        let mut cars = app_node("cars", &double, &of_cars).app_port(app.port).ready()?;
        save_car(&cars, "ada")?;
        cars.stop()?;

        let moved = store("store", &[("host", &host), ("embedded", "false")]);
        copy(&double, &moved, "")?;
        ensure_refused(app_node("shop", &double, &moved), "embedded:store store --app-id cars")?;
        copy_to(if has_own_database { &other } else { &double }, "cars", &double, &of_cars, "")?;
        app_node("shop", &double, &moved).ready()?;
    }
    Ok(())
}

#[test]
fn a_broker_moves_only_once_its_events_are_handled() -> Result<()> {
    let double = Double::new()?;
    let url = format!("tcp://127.0.0.1:{}", ports::free());
    let bus = |more: &[(&str, &str)]| {
        component("bus", "pubsub.mqtt3", "v1", &[&[("url", &*url)], more].concat())
    };
    let moved = bus(&[("embedded", "false")]);
    let list = subscriptions("bus", &["orders"]);
    let app = App::start(move |request| match request.path.as_str() {
        "/dapr/subscribe" => Reply::json(&list),
        _ => Reply::verdict("SUCCESS"),
    })?;
    let subscriber = || new_node(&double, &bus(&[]))?.app_port(app.port).ready();
    let mut first = subscriber()?;
    eventually("the subscription", || first.log().find(r#""msg":"subscribed""#));
    first.stop()?;
    let mut publisher = new_node(&double, &bus(&[]))?.ready()?;
    for topic in ["orders", "unread"] {
        assert_eq!(publisher.post(&format!("/v1.0/publish/bus/{topic}"), &json!(1))?.status, 204);
    }
    publisher.stop()?;
    ensure_refused(
        new_node(&double, &moved)?,
        "the group shop has not handled all events of orders",
    )?;

    let mut second = subscriber()?;
    drop(app.wait_for("/on/orders", 1));
    second.stop()?;
    const UNREAD: &str = "the topic unread has events";
    ensure_refused(new_node(&double, &moved)?.switch("--strict-resources"), UNREAD)?;
    let node = new_node(&double, &moved)?.ready()?;
    ensure!(node.log().contains(UNREAD), "{}", node.log());
    Ok(())
}

#[test]
fn an_idle_instance_of_an_isolated_namespace_ends_after_a_move() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let start = |entries: &[(&str, &str)]| {
        let document = store("store", &[&[("host", &*host)], entries].concat());
        anyhow::Ok(new_node(&double, &document)?.environment("NAMESPACE", "eu"))
    };
    let holder = new_node(&double, "")?.ready()?;
    outrigger(&format!("namespace create eu --data-dir {}", holder.data.display()), &[])?;
    let mut paused = start(&[])?.ready()?;
    assert!(saves(&paused, "a"));
    paused.signal(Signal::SIGSTOP)?;
    let _first = start(&[("embedded", "false")])?.ready()?;
    paused.signal(Signal::SIGCONT)?;
    assert_eq!(paused.wait(Duration::from_secs(60))?.code(), Some(74));
    ensure!(paused.log().contains("store has moved to its external system"), "{}", paused.log());
    Ok(())
}
