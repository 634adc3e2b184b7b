//! PostgreSQL behind the binary: the outbox, moving state, and a server restart.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    App, Start, eventually,
    servers::Postgres,
    tools,
    wait::{SOON, Stopwatch},
};
use serde_json::{Value, json};
use std::{process::Command, time::Duration};

pub(crate) fn component(name: &str, kind: &str, entries: &[(&str, &str)]) -> String {
    outrigger_tests::components::component(name, kind, "v2", entries)
}

#[test]
fn an_outbox_is_published_once_and_in_order() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let entries = [("url", &*url), ("outboxTable", "outbox"), ("outboxPubsub", "pubsub")];
    let outbox = component("db", "bindings.postgresql", &entries);
    let pubsub = component("pubsub", "pubsub.outrigger", &[]);
    let app = App::subscriber("pubsub", &["paid"])?;
    let start = || {
        let start = Start::sidecar("shop").app_port(app.port);
        start.resource("outbox.yaml", &outbox).resource("pubsub.yaml", &pubsub)
    };
    let mut first = start().ready()?;
    // Another runtime of the same app, which has the same data and the same outbox.
    let second = start().data(&first.data).ready()?;
    eventually("the outbox is there", || server.sql(&database, "select id from outbox").ok());
    let write = |from: u32, to: u32| {
        let data = "json_build_object('n', n)";
        let rows = format!("select 'paid', {data} from generate_series({from}, {to}) n");
        server.sql(&database, &format!("insert into outbox (topic, data) {rows}"))
    };
    let started = Stopwatch::start();
    write(1, 1)?;
    drop(app.wait_for("/on/paid", 1));
    ensure!(started.elapsed() < Duration::from_secs(9), "it waited for a poll");
    write(2, 300)?;
    server
        .sql(&database, "begin; insert into outbox (topic, data) values ('paid', '0'); rollback")?;
    let empty =
        || server.sql(&database, "select count(*) from outbox").ok().filter(|count| count == "0");
    eventually("all is published", empty);
    // When one runtime stops, the other takes over its work.
    first.stop()?;
    write(301, 310)?;
    let events = app.wait_for("/on/paid", 310);
    let mut numbers: Vec<i64> =
        events.iter().filter_map(|event| event["data"]["n"].as_i64()).collect();
    numbers.sort_unstable();
    ensure!(numbers == (1..=310).collect::<Vec<_>>(), "{numbers:?}");
    second.assert_no_panic();
    Ok(())
}

#[test]
fn an_outbox_needs_no_app_and_passes_over_a_refused_row() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let entries = [
        ("url", &*url),
        ("outboxTable", "outbox"),
        ("outboxPubsub", "pubsub"),
        ("direction", "output"),
    ];
    let node = Start::sidecar("shop")
        .resource("outbox.yaml", &component("db", "bindings.postgresql", &entries))
        .resource("state.yaml", &component("state", "state.postgresql", &entries[..2]))
        .resource("pubsub.yaml", &component("pubsub", "pubsub.outrigger", &[]))
        .ready()?;
    let left = || server.sql(&database, "select string_agg(id::text, ' ' order by id) from outbox");
    eventually("the outbox is there", || left().ok());
    let rows = r#"insert into outbox (topic, data, metadata) values
        ('t', '{bad', '{"partitionKey": "a"}'), ('t', '2', '{"partitionKey": "a"}'), ('t', '3', '{"partitionKey": "b"}')"#;
    server.sql(&database, rows)?;
    eventually("only the key a waits", || left().ok().filter(|ids| ids == "1 2"));
    for line in ["the row with id 1 in", "outboxTable of the component state has no effect"] {
        eventually(line, || node.log().contains(line).then_some(()));
    }
    Ok(())
}

#[test]
fn an_empty_outbox_notices_that_its_server_is_read_only() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let table = "create table outbox (id bigint, pubsub text, topic text, data text, content_type text, metadata jsonb)";
    server.sql(&database, table)?;
    server.sql(
        &database,
        &format!("alter database {database} set default_transaction_read_only = on"),
    )?;
    let outbox =
        component("db", "bindings.postgresql", &[("url", &*url), ("outboxTable", "outbox")]);
    let node = Start::sidecar("shop").resource("outbox.yaml", &outbox).ready()?;
    let is_told = |line: &str| line.contains("is stalled") && line.contains("read-only");
    eventually("the stall is logged", || node.log().lines().any(is_told).then_some(()));
    Ok(())
}

#[test]
fn state_moves_between_stores() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let node = Start::sidecar("shop")
        .resource("old.yaml", &component("old", "state.outrigger", &[]))
        .resource("new.yaml", &component("new", "state.postgresql", &[("connectionString", &url)]))
        .ready()?;
    let items = (0..500).map(|n| json!({ "key": format!("k{n}"), "value": { "n": n } }));
    let mut items: Vec<Value> = items.collect();
    items[7]["metadata"] = json!({ "ttlInSeconds": "600" });
    ensure!(node.post("/v1.0/state/old", &Value::Array(items))?.status == 204);
    let copy = |words: &[&str]| -> Result<Value> {
        let mut command = Command::new(tools::binary()?);
        command.args(["state", "copy", "--json", "--resources-path"]);
        command.arg(node.home.join("resources")).arg("--data-dir").arg(&node.data).args(words);
        let output = command.output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{stderr}");
        serde_json::from_slice(&output.stdout).context("no JSON")
    };
    let counts =
        |copied: Value| [&copied["read"], &copied["written"], &copied["same"]].map(Value::as_u64);
    let some = |counts: [u64; 3]| counts.map(Some);
    ensure!(counts(copy(&["old", "new", "--dry-run"])?) == some([500, 500, 0]));
    ensure!(server.sql(&database, "select count(*) from state")? == "0");
    ensure!(counts(copy(&["old", "new"])?) == some([500, 500, 0]));
    let moved = node.get("/v1.0/state/new/k7")?;
    ensure!(moved.json() == json!({ "n": 7 }), "{moved:?}");
    ensure!(moved.header("metadata.ttlexpiretime").is_some(), "{moved:?}");
    // The next run copies only the keys that the app has changed meanwhile.
    node.post("/v1.0/state/old", &json!([{ "key": "k1", "value": "changed" }]))?;
    ensure!(counts(copy(&["old", "new"])?) == some([500, 1, 499]));
    // And back, into the embedded store under another name.
    ensure!(counts(copy(&["new", "embedded:back"])?) == some([500, 500, 0]));
    ensure!(copy(&["old", "nowhere"]).is_err_and(|error| error.to_string().contains("new, old")));
    Ok(())
}

#[test]
fn the_runtime_recovers_after_a_server_restart() -> Result<()> {
    let mut server = Postgres::start()?;
    let (database, url) = server.database()?;
    let store = component("state", "state.postgresql", &[("connectionString", &url)]);
    let node = Start::sidecar("shop").resource("state.yaml", &store).ready()?;
    let save = |n: usize| {
        let answer =
            node.post("/v1.0/state/state", &json!([{ "key": format!("k{n}"), "value": n }]));
        answer.is_ok_and(|answer| answer.status == 204)
    };
    let mut acknowledged: Vec<usize> = (0..200).filter(|n| save(*n)).collect();
    ensure!(acknowledged.len() == 200);
    let probe = || node.get("/v1.0/healthz?components=true");
    ensure!(probe()?.status == 204);
    server.kill();
    // The processes of its connections outlive the server for a moment.
    let unavailable = eventually("a failed probe", || {
        probe().ok().filter(|unavailable| unavailable.status != 204)
    });
    ensure!(unavailable.status == 503 && unavailable.text().contains("state"), "{unavailable:?}");
    ensure!(node.get("/v1.0/healthz")?.status == 204);
    let failed = Stopwatch::start();
    ensure!(!save(200), "it was saved nowhere");
    ensure!(failed.elapsed() < SOON, "the failure took {:?}", failed.elapsed());
    server.restart()?;
    eventually("the store works again", || save(201).then_some(()));
    acknowledged.push(201);
    ensure!(probe()?.status == 204);
    let kept = server.sql(&database, "select count(*) from state")?;
    ensure!(kept == acknowledged.len().to_string(), "{kept} of {}", acknowledged.len());
    node.assert_no_panic();
    Ok(())
}

#[test]
fn the_table_of_a_state_store_exists_before_its_first_request() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, url) = server.database()?;
    let store = component("state", "state.postgresql", &[("connectionString", &url)]);
    let _node = Start::sidecar("shop").resource("state.yaml", &store).ready()?;
    assert_eq!(server.sql(&database, "select count(*) from state")?, "0");
    Ok(())
}

#[test]
fn a_password_that_the_component_lacks_comes_from_the_environment() -> Result<()> {
    let server = Postgres::shared()?;
    let (database, _) = server.database()?;
    server.sql(&database, &format!("create role of_{database} login password 's3cret'"))?;
    let url = format!("postgres://of_{database}@127.0.0.1:{}/{database}", server.port);
    let binding = component("sql", "bindings.postgresql", &[("url", &url)]);
    let node = Start::sidecar("shop")
        .resource("a.yaml", &binding)
        .environment("PGPASSWORD", "s3cret")
        .ready()?;
    let query = json!({ "operation": "query", "metadata": { "sql": "SELECT 1" } });
    assert_eq!(node.post("/v1.0/bindings/sql", &query)?.json(), json!([[1]]));
    Ok(())
}
