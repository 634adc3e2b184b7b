//! Setups from before these types were served keep starting, and keep their data.
//!
//! `OUTRIGGER_OLD_BIN` can name such a release, which then writes the data.

use super::{double::Double, ensure_refused, has, saves, store};
use crate::pluggable::program::Program;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    Folder, Start, components::component, eventually, http::Connection, orders::outrigger, ports,
};
use serde_json::json;
use std::{net::TcpListener, path::Path, time::Duration};

fn earlier(start: Start) -> Start {
    match std::env::var_os("OUTRIGGER_OLD_BIN") {
        Some(binary) => start.binary(Path::new(&binary)),
        None => start,
    }
}

#[test]
fn the_embedded_store_keeps_standing_in() -> Result<()> {
    let double = Double::new()?;
    let server = TcpListener::bind("127.0.0.1:0")?;
    let listening = server.local_addr()?.port();
    for (folder, port, mode) in [
        ("resources", ports::free(), "auto"),
        (".dapr/components", listening, "auto"),
        ("resources", listening, "embedded"),
    ] {
        let home = Folder::new("stand-in")?;
        let host = format!("127.0.0.1:{port}");
        let bus = component("bus", "pubsub.rabbitmq", "v1", &[("host", &format!("amqp://{host}"))]);
        home.write(&format!("{folder}/a.yaml"), &store("store", &[("host", &host)]))?;
        home.write(&format!("{folder}/b.yaml"), &bus)?;
        // Components of these names were once in a Redis.
        home.write("data/served-outside.txt", "store\nbus\n")?;
        let start = || {
            let start = double.runtime().environment("HOME", home.path()).data(&home.join("data"));
            start
                .flag("--components", mode)
                .flag("--resources-path", &home.join(folder).to_string_lossy())
        };
        let mut old = earlier(start()).ready()?;
        assert!(saves(&old, "a"));
        old.stop()?;
        let new = start().ready()?;
        assert!(has(&new, "a"));
        ensure!(
            new.log().contains("(pubsub.rabbitmq) is served from the embedded"),
            "{}",
            new.log()
        );
    }
    assert!(double.starts().is_empty());
    Ok(())
}

/// A runtime that chooses as `outrigger run` does. Like a new node, it knows only what is in the store.
fn new_node(double: &Double, document: &str) -> Result<Start> {
    double.folder.write("data/served-outside.txt", "")?;
    let start = double.runtime().data(&double.folder.join("data"));
    Ok(start.flag("--components", "auto").resource("c.yaml", document))
}

#[test]
fn embedded_data_is_left_behind_only_on_request() -> Result<()> {
    let double = Double::new()?;
    let server = TcpListener::bind(("127.0.0.1", ports::free()))?;
    let host = server.local_addr()?.to_string();
    let url = format!("amqp://{host}");
    let start = |entries: &[(&str, &str)]| {
        new_node(&double, &store("store", &[&[("host", &*host)], entries].concat()))
    };
    let bus = |entries: &[(&str, &str)]| {
        component("bus", "pubsub.rabbitmq", "v1", &[&[("host", &*url)], entries].concat())
    };
    // This entry leaves data without a record, as earlier releases did.
    let stays = [("embedded", "true")];
    let mut old = earlier(start(&stays)?.resource("b.yaml", &bus(&stays))).ready()?;
    assert!(saves(&old, "a"));
    assert_eq!(old.post("/v1.0/publish/bus/orders", &json!(1))?.status, 204);
    old.stop()?;

    let mut upgraded = start(&[])?.resource("b.yaml", &bus(&[])).ready()?;
    assert!(has(&upgraded, "a"));
    assert_eq!(upgraded.post("/v1.0/publish/bus/orders", &json!(2))?.status, 204);
    upgraded.stop()?;

    assert!(saves(&start(&[("embedded", "false")])?.ready()?, "b"));
    drop(server);
    let joined = start(&[])?.ready()?;
    assert!(has(&joined, "b") && !has(&joined, "a"));
    Ok(())
}

#[test]
fn instances_agree_on_a_stand_in_that_is_still_empty() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let document = store("store", &[("host", &host)]);
    let first = new_node(&double, &document)?.ready()?;
    let _server = TcpListener::bind(&*host)?;
    let second = new_node(&double, &document)?.ready()?;
    assert!(saves(&second, "a") && has(&first, "a"));
    let real = double.runtime().data(&double.folder.join("data")).resource("c.yaml", &document);
    ensure_refused(real, "state copy embedded:store store")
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
fn a_store_that_was_written_to_after_its_copy_moves_only_after_another() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let unmoved = store("store", &[("host", &host)]);
    let moved = store("store", &[("host", &host), ("embedded", "false")]);
    double.folder.write("resources/c.yaml", &unmoved)?;
    let folder = double.folder.path().display();
    let copy = format!(
        "state copy embedded:store store --app-id shop --data-dir {folder}/data --resources-path {folder}/resources"
    );
    let variables = [("OUTRIGGER_COMPONENTS_PROGRAM", double.path().display().to_string())];
    let mut missed = new_node(&double, &unmoved)?.ready()?;
    assert!(saves(&missed, "a"));
    outrigger(&copy, &variables)?;
    assert!(saves(&missed, "b"));
    missed.kill()?;

    // The first start has recorded the move, so the second would follow it.
    for document in [&moved, &unmoved] {
        ensure_refused(new_node(&double, document)?, "has changed since it was copied")?;
    }
    outrigger(&copy, &variables)?;
    assert!(has(&new_node(&double, &moved)?.ready()?, "b"));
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
    Ok(())
}

#[test]
fn a_new_node_does_not_replace_a_redis_with_an_empty_store() -> Result<()> {
    let double = Double::new()?;
    let host = format!("127.0.0.1:{}", ports::free());
    let document = component("store", "state.redis", "v1", &[("redisHost", &host)]);
    let upgraded = new_node(&double, &document)?;
    double.folder.write("data/served-outside.txt", "store\n")?;
    upgraded.ready()?.stop()?;
    assert!(!saves(&new_node(&double, &document)?.ready()?, "a"));
    Ok(())
}

#[test]
fn a_server_that_was_in_use_is_not_replaced_while_it_is_down() -> Result<()> {
    let double = Double::new()?;
    let server = TcpListener::bind(("127.0.0.1", ports::free()))?;
    let document = store("store", &[("host", &server.local_addr()?.to_string())]);
    let data = double.folder.join("data");
    let start =
        || double.runtime().data(&data).flag("--components", "auto").resource("c.yaml", &document);
    assert!(saves(&start().ready()?, "a"));
    drop(server);
    assert!(has(&start().ready()?, "a"));
    Ok(())
}

#[test]
fn a_users_own_socket_wins_even_while_its_program_is_down() -> Result<()> {
    let double = Double::new()?;
    let own = Program::start(&double.folder.join("mongodb.sock"))?;
    let rabbit = Program::start(&double.folder.join("rabbitmq.sock"))?;
    let bus = component("bus", "pubsub.rabbitmq", "v1", &[]);
    let start =
        || double.runtime().resource("a.yaml", &store("store", &[])).resource("b.yaml", &bus);
    assert!(saves(&earlier(start()).ready()?, "a"));
    let data = double.folder.join("data");
    assert!(has(&start().data(&data).ready()?, "a"));
    assert_eq!(rabbit.count("PubSub bus consumerID=shop"), 2);
    drop(own);
    ensure_refused(start(), "mongodb.sock")?;
    std::fs::remove_file(double.folder.join("mongodb.sock"))?;
    ensure_refused(start().data(&data), "socket of its pluggable component is missing")?;
    assert!(double.starts().is_empty());
    Ok(())
}

#[test]
fn a_binding_is_left_out_until_it_can_be_served() -> Result<()> {
    let double = Double::new()?;
    double.set_installed(false)?;
    let mail = component("mail", "bindings.smtp", "v1", &[]);
    let required = mail.replace(r#""type""#, r#""ignoreErrors":false,"type""#);
    ensure_refused(double.runtime().resource("c.yaml", &required), "--components-program")?;
    let incomplete = component("queue", "bindings.rabbitmq", "v1", &[]);
    let start = || double.runtime().resource("a.yaml", &mail).resource("b.yaml", &incomplete);
    earlier(start()).ready()?;
    let node = start().ready()?;
    let ring = || node.post("/v1.0/bindings/mail", &json!({"operation": "ring"}));
    ensure!(ring()?.text().contains("cargo xtask components"), "{:?}", ring());
    double.set_installed(true)?;
    eventually("the binding", || ring().ok().filter(|it| it.status == 200));
    Ok(())
}

#[test]
fn only_a_credential_that_was_never_read_may_stay_empty() -> Result<()> {
    let double = Double::new()?;
    let data = double.folder.join("data");
    let start_with = |setting: &str, secret: &str| {
        let entry = json!({"name": setting, "secretKeyRef": {"name": secret, "key": "inner"}});
        let user = json!({
            "apiVersion": "dapr.io/v1alpha1", "kind": "Component", "metadata": {"name": "store"}, "auth": {"secretStore": "safe"},
            "spec": {"type": "state.sqlite", "version": "v1", "metadata": [entry]},
        });
        let safe = component("safe", "secretstores.azure.keyvault", "v1", &[]);
        double.runtime().data(&data).resource("a.yaml", &safe).resource("b.yaml", &user.to_string())
    };
    for setting in ["keyPrefix", "partitionKey"] {
        ensure_refused(start_with(setting, "denied"), "the secret denied of safe cannot be read")?;
    }
    let start = |secret: &str| start_with("connectionString", secret);
    assert!(saves(&earlier(start("denied")).ready()?, "a"));
    assert!(has(&start("denied").ready()?, "a"));
    start("login").ready()?;
    double.set_installed(false)?;
    ensure_refused(start("login"), "the secret login of safe cannot be read")
}
