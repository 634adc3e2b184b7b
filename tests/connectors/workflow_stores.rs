//! Workflows in several PostgreSQL databases: reaching their holders, and the refusal of wrong addresses.

pub(crate) mod shop;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    Folder, Node, Start,
    cluster::{Member, SECRET},
    eventually, http,
    servers::Postgres,
    tools,
};
use serde_json::json;
use shop::{
    FILE, complete_orders, component, reaches, refusal, reload, shop, start_orders, stores,
    stores_command, worker,
};
use std::process::{Command, Output};

const HOLDS: &str = "this runtime holds a store";
const LETS_GO: &str = "this runtime lets go of a store";

fn backlog(node: &Node) -> Option<u64> {
    http::send(node.ports.metrics, "GET", "/scale/shop", &[], b"").ok()?.json()["backlog"].as_u64()
}

/// How many stores `node` holds.
fn held(node: &Node) -> usize {
    let log = node.log();
    log.matches(HOLDS).count() - log.matches(LETS_GO).count()
}

fn plan(stores: &[(&str, &str)], data: &Folder) -> Result<Output> {
    let folder = Folder::new("plan")?;
    let file = folder.write(FILE, &component(stores))?;
    let mut command = Command::new(tools::binary()?);
    command.env_clear().env("HOME", folder.path()).args(["check", "--plan", "--app-id", "shop"]);
    Ok(command.arg("--resources-path").arg(file).arg("--data-dir").arg(data.path()).output()?)
}

#[test]
fn instances_move_into_stores_that_runtimes_of_several_hosts_hold() -> Result<()> {
    let server = Postgres::shared()?;
    let (_, url_a) = server.database()?;
    let (name_b, url_b) = server.database()?;
    let both = [("a", url_a.as_str()), ("b", url_b.as_str())];
    let member = Member::new()?;
    let with_secret = |start: Start| start.environment("OUTRIGGER_CLUSTER_SECRET", SECRET);
    let main = with_secret(member.place(Start::sidecar("node"))).ready()?;
    let host = |start: Start| {
        with_secret(start).flag("--store", &format!("outrigger://{}", member.address))
    };

    let mut north = host(shop(&[])).ready()?;
    let _north_worker = worker(&north)?;
    start_orders(&north, 0..12);
    reload(&north, &both)?;
    eventually("the reload", || (stores(&north)?.len() == 2).then_some(()));
    // It is refused until the worker has connected, and the search index is built.
    eventually("the stores", || stores_command(&north, "add --no-wait").ok());
    stores_command(&north, "add")?;

    // A runtime that comes later gets its share, and one of another app needs no address.
    let south = host(shop(&both)).ready()?;
    let _south_worker = worker(&south)?;
    eventually("a store for each", || (held(&north) == 1 && held(&south) == 1).then_some(()));
    for node in [&north, &south, &main] {
        reaches(node, 2);
    }
    complete_orders(&south, 0..6);

    // Each runtime reaches the other's store without the host of the main store.
    main.signal(Signal::SIGSTOP)?;
    for node in [&north, &south] {
        for number in 0..12 {
            let response = node.get(&format!("/v1.0/workflows/dapr/order-{number}"))?;
            ensure!(response.status == 200, "{}", response.text());
        }
    }
    main.signal(Signal::SIGCONT)?;

    start_orders(&south, 12..18);
    north.kill()?;
    complete_orders(&south, 6..15);
    assert_eq!(held(&south), 2);

    stores_command(&south, "drain b")?;
    complete_orders(&south, 15..18);
    let has_orders = "select count(*) from outrigger_entry where position('order-' in key) > 0";
    assert_eq!(server.sql(&name_b, has_orders)?, "0");
    reload(&south, &both[..1])?;
    eventually("a released database", || (held(&south) == 1).then_some(()));
    south.assert_no_panic();
    Ok(())
}

#[test]
fn wrong_addresses_are_refused_while_another_runtime_holds_the_stores() -> Result<()> {
    let server = Postgres::shared()?;
    let [url_a, url_b] = [server.database()?.1, server.database()?.1];
    let (empty_name, empty) = server.database()?;
    let both = [("a", url_a.as_str()), ("b", url_b.as_str())];
    let data = Folder::new("stores")?;
    let holder = shop(&both).data(data.path()).ready()?;
    stores_command(&holder, "add --no-wait")?;

    let absent = format!("{empty}_absent");
    let swapped = [("a", url_b.as_str()), ("b", url_a.as_str())];
    for (stores, cause) in [
        (&swapped[..], "its database is that of the store"),
        (&[both[0], ("b", empty.as_str())], "its database is empty"),
        (&[both[0], ("b", absent.as_str())], "does not exist"),
        (&both[..1], "has the entry stores.b"),
    ] {
        let log = refusal(shop(stores).data(data.path()))?;
        ensure!(log.contains("OUTR-0015") && log.contains(cause), "{log}");

        reload(&holder, stores)?;
        eventually(cause, || holder.log().contains(cause).then_some(()));
    }
    reaches(&holder, 2);
    ensure!(plan(&both, &data)?.status.success());
    let refused = String::from_utf8(plan(&swapped, &data)?.stderr)?;
    ensure!(refused.contains("its database is that of the store"), "{refused}");
    assert_eq!(server.sql(&empty_name, "select count(*) from pg_stat_user_tables")?, "0");

    let log = refusal(Start::sidecar("shop").data(data.path()))?;
    ensure!(log.contains("has the entry stores.a"), "{log}");
    let log = refusal(Start::sidecar("bank").resource(FILE, &component(&both)).data(data.path()))?;
    ensure!(log.contains("belongs to another app"), "{log}");
    let log = refusal(Start::sidecar("shop").flag("--store", &url_a))?;
    ensure!(log.contains("is the workflow store \"a\" of the app shop"), "{log}");
    let log = refusal(shop(&[("a", &empty)]).flag("--store", &empty))?;
    ensure!(log.contains("is the database of the main store"), "{log}");
    Ok(())
}

#[test]
fn a_store_outlasts_its_server_and_its_holders() -> Result<()> {
    let mut server = Postgres::start()?;
    let (_, url) = server.database()?;
    let data = Folder::new("stores")?;
    let start = || shop(&[("a", &url)]).data(data.path()).ready();
    let other_app = Start::sidecar("bank").data(data.path()).ready()?;
    let mut first = start()?;
    stores_command(&first, "add --no-wait")?;
    first.stop()?;

    // An autoscaler brings the app back, since nothing else reaches its stores.
    eventually("a backlog", || (backlog(&other_app)? == 1).then_some(()));

    // A server that is down does not stop a start, and those without the address learn why the store fails.
    server.kill();
    let second = start()?;
    let place = format!("127.0.0.1:{}", server.port);
    eventually("the cause", || {
        stores(&other_app)?[0]["failure"].as_str()?.contains(&place).then_some(())
    });
    server.restart()?;
    reaches(&other_app, 1);

    let mut third = start()?;
    reaches(&third, 1);
    second.signal(Signal::SIGSTOP)?;
    reaches(&third, 1);
    reaches(&other_app, 1);
    second.signal(Signal::SIGCONT)?;
    eventually("one holder", || (held(&second) == 0 && held(&third) == 1).then_some(()));

    // A runtime that has been replaced can hold the store again.
    third.stop()?;
    reaches(&second, 1);
    assert_eq!(held(&second), 1);
    Ok(())
}

#[test]
fn a_schedule_can_be_paused_while_the_store_of_its_instance_is_down() -> Result<()> {
    const SAGA: &str = "
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: report}
scopes: [shop]
spec:
  triggers: [{schedule: '@every 24h'}]
  steps: [{name: approve, wait: {signal: approval}}]
";
    let mut server = Postgres::start()?;
    let (_, url) = server.database()?;
    let node = shop(&[("a", &url)]).resource("report.yaml", SAGA).ready()?;
    stores_command(&node, "add")?;
    node.post("/v1.0-alpha1/schedules/report/run", &json!({}))?;
    eventually("the instance", || {
        let schedule = node.get("/v1.0-alpha1/schedules/report").ok()?.json();
        (schedule["lastInstance"]["runtimeStatus"] == "RUNNING").then_some(())
    });

    server.kill();
    let paused = node.post("/v1.0-alpha1/schedules/report/pause", &json!({}))?;
    ensure!(paused.status == 200, "{}", paused.text());
    assert_eq!(paused.json()["lastInstance"]["runtimeStatus"], "UNKNOWN");
    Ok(())
}

#[test]
fn the_holder_of_a_store_says_why_it_is_down() -> Result<()> {
    let mut server = Postgres::start()?;
    let (_, url) = server.database()?;
    let holder = shop(&[("a", &url)]).ready()?;
    stores_command(&holder, "add --no-wait")?;
    reaches(&holder, 1);

    server.kill();
    let place = format!("127.0.0.1:{}", server.port);
    eventually("the cause", || {
        stores(&holder)?[0]["failure"].as_str()?.contains(&place).then_some(())
    });
    server.restart()?;
    reaches(&holder, 1);
    Ok(())
}
