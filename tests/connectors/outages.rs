//! Outages of real servers behind the binary: each is shown and logged once, and so is its end.

use crate::postgres_node::component;
use anyhow::{Result, ensure};
use nix::sys::signal::Signal;
use outrigger_tests::{
    Folder, Node, Start, eventually, ports,
    servers::{Kafka, Nats, Postgres, Redis, kafka::Listener},
};
use serde_json::{Value, json};

/// The names of what `node` lists as unavailable.
fn unavailable(node: &Node) -> Option<Vec<Value>> {
    let answer = node.get("/v1.0/healthz?components=true").ok()?;
    match answer.status {
        204 => Some(Vec::new()),
        503 => {
            Some(answer.json()["outages"].as_array()?.iter().map(|it| it["name"].clone()).collect())
        }
        _ => None,
    }
}

fn until_unavailable(node: &Node, names: &[&str]) {
    eventually(&format!("{names:?} are away"), || {
        unavailable(node).filter(|unavailable| unavailable == names)
    });
}

fn logs_once(node: &Node, what: &str) -> Result<()> {
    let log = eventually("the end is logged", || {
        Some(node.log()).filter(|log| log.contains(&format!("{what} is back after")))
    });
    for line in ["is away: ", "is back after"] {
        ensure!(log.matches(&format!("{what} {line}")).count() == 1, "{log}");
    }
    Ok(())
}

#[test]
fn servers_that_stop_and_return_are_noticed_without_traffic() -> Result<()> {
    let mut redis = Redis::start(&[])?;
    let mut nats = Nats::start(&[])?;
    let v1 = |name, kind, entry| component(name, kind, &[entry]).replace("\"v2\"", "\"v1\"");
    let redis_at = redis.address();
    let nats_at = nats.address();
    let node = Start::sidecar("shop")
        .resource("a.yaml", &v1("carts", "state.redis", ("redisHost", &redis_at)))
        .resource("b.yaml", &v1("events", "pubsub.jetstream", ("natsURL", &nats_at)))
        .ready()?;
    until_unavailable(&node, &[]);
    redis.kill();
    nats.kill();
    until_unavailable(&node, &["carts", "events"]);
    ensure!(node.get("/v1.0/healthz")?.status == 204);
    redis.restart()?;
    nats.restart()?;
    until_unavailable(&node, &[]);
    logs_once(&node, "the component carts")?;
    logs_once(&node, "the component events")
}

#[test]
fn a_read_only_server_is_an_outage_of_the_components_that_write() -> Result<()> {
    let redis = Redis::start(&[])?;
    let postgres = Postgres::shared()?;
    let address = redis.address();
    let (database, url) = postgres.database()?;
    let mut start = Start::sidecar("shop");
    for (name, kind, entry) in [
        ("carts", "state.redis", ("redisHost", &*address)),
        ("settings", "configuration.redis", ("redisHost", &*address)),
        ("orders", "state.postgresql", ("url", &*url)),
        ("reports", "bindings.postgresql", ("url", &*url)),
    ] {
        start = start.resource(&format!("{name}.yaml"), &component(name, kind, &[entry]));
    }
    let node = start.ready()?;
    ensure!(node.post("/v1.0/state/orders", &json!([{ "key": "a", "value": 1 }]))?.status == 204);
    let read_only = |value| {
        postgres.sql(
            "postgres",
            &format!("alter database {database} set default_transaction_read_only = {value}"),
        )
    };
    redis.cli(&["REPLICAOF", "127.0.0.1", &ports::free().to_string()])?;
    read_only("on")?;
    postgres.sql(
        "postgres",
        &format!(
            "select pg_terminate_backend(pid) from pg_stat_activity where datname = '{database}'"
        ),
    )?;
    eventually("both are away, although they can be read", || {
        node.get("/v1.0/state/carts/a").and(node.get("/v1.0/state/orders/a")).ok()?;
        unavailable(&node).filter(|unavailable| *unavailable == ["carts", "orders"])
    });
    let told = node.get("/v1.0/healthz?components=true")?.text();
    ensure!(told.matches("is a read-only replica").count() >= 2, "{told}");
    redis.cli(&["REPLICAOF", "NO", "ONE"])?;
    // Only a new connection has this setting, as only a new one reaches the new primary behind a name.
    read_only("off")?;
    until_unavailable(&node, &[]);
    logs_once(&node, "the component carts")?;
    logs_once(&node, "the component orders")
}

#[test]
fn a_runtime_goes_on_while_the_holder_of_its_store_is_frozen() -> Result<()> {
    let redis = Redis::shared()?;
    let data = Folder::new("outages")?;
    let v1 = |name, kind, entries| component(name, kind, entries).replace("\"v2\"", "\"v1\"");
    let settings = v1("settings", "configuration.outrigger", &[]);
    let start = |id| Start::sidecar(id).resource("a.yaml", &settings).data(data.path());
    let holder = start("holder").ready()?;
    let change = json!({ "changes": [{ "key": "limit", "value": "10" }] });
    ensure!(holder.post("/v1.0-alpha1/configuration/settings", &change)?.status == 200);
    let address = redis.address();
    let entries = [("redisHost", &*address)];
    let node = start("shop").resource("b.yaml", &v1("events", "pubsub.redis", &entries)).ready()?;
    until_unavailable(&node, &[]);

    holder.signal(Signal::SIGSTOP)?;
    until_unavailable(&node, &["store"]);
    let read = node.get("/v1.0/configuration/settings?key=limit")?;
    ensure!(read.json()["limit"]["value"] == "10", "{read:?}");
    let flags = node.post("/ofrep/v1/evaluate/flags", &json!({ "context": {} }))?;
    ensure!(flags.status == 200, "{flags:?}");
    let published = node.post("/v1.0/publish/events/outages?metadata.partitionKey=k", &json!(1))?;
    ensure!(published.status == 204, "{published:?}");
    holder.signal(Signal::SIGCONT)?;
    until_unavailable(&node, &[]);
    logs_once(&node, "the store")
}

#[test]
fn kafka_and_bindings_are_pinged() -> Result<()> {
    let brokers = Kafka::shared()?.addresses(Listener::Open);
    let url = Postgres::shared()?.database()?.1;
    let nobody = format!("127.0.0.1:{}", ports::free());
    let mut start = Start::sidecar("shop").flag("--components", "real");
    for (name, kind, entries) in [
        ("kafka", "pubsub.kafka", &[("brokers", &*brokers), ("authType", "none")][..]),
        ("kafka-gone", "pubsub.kafka", &[("brokers", &*nobody), ("authType", "none")]),
        ("sql", "bindings.postgresql", &[("connectionString", &*url)]),
        ("web-gone", "bindings.http", &[("url", &*format!("http://{nobody}"))]),
    ] {
        let text = component(name, kind, entries).replace("\"v2\"", "\"v1\"");
        start = start.resource(&format!("{name}.yaml"), &text);
    }
    let node = start.ready()?;
    eventually("both are logged", || {
        (node.log().matches("-gone is away: ").count() == 2).then_some(())
    });
    until_unavailable(&node, &["kafka-gone", "web-gone"]);
    Ok(())
}

#[test]
fn a_service_behind_a_proxy_is_not_probed_directly() -> Result<()> {
    let nobody = format!("http://127.0.0.1:{}", ports::free());
    let mut start = Start::sidecar("shop").environment("HTTP_PROXY", &nobody);
    for (name, url) in [("far", "http://shop.test"), ("near", &*nobody)] {
        let text = component(name, "bindings.http", &[("url", url)]).replace("\"v2\"", "\"v1\"");
        start = start.resource(&format!("{name}.yaml"), &text);
    }
    until_unavailable(&start.ready()?, &["near"]);
    Ok(())
}
