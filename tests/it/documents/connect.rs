//! Types the pages of `docs/connect`, each with the real server that its example needs.

use super::read_text;
use anyhow::Result;
use outrigger_tests::{
    network,
    servers::{
        Cassandra, Kafka, Nats, Postgres, RabbitMq, Redis, Vault, kafka::Listener, systems::System,
    },
    tools,
};
use std::{fmt::Display, fs};

/// Follows a page in which usual values, such as the port of a server, are replaced by those of the test.
fn read_with(name: &str, values: &[(&str, impl Display)]) -> Result<()> {
    let page = tools::root().join("docs/connect").join(name);
    let mut text = fs::read_to_string(&page)?;
    for (usual, actual) in values {
        text = text.replace(usual, &actual.to_string());
    }
    read_text(&page, &text)
}

#[test]
fn redis() -> Result<()> {
    network::alone(|| {
        let server = Redis::start(&[])?;
        read_with("redis.md", &[("6379", server.port)])
    })
}

#[test]
fn postgresql() -> Result<()> {
    network::alone(|| {
        let server = Postgres::start()?;
        read_with("postgresql.md", &[("5432", server.port)])
    })
}

#[test]
fn nats() -> Result<()> {
    network::alone(|| {
        let server = Nats::start(&[])?;
        server.make_stream("shop")?;
        read_with("nats.md", &[("4222", server.port)])?;
        // The example would also work if the embedded broker had taken the server's place.
        assert_eq!(server.ask("STREAM.INFO.shop", "")?["state"]["messages"], 1);
        Ok(())
    })
}

#[test]
fn kafka() -> Result<()> {
    network::alone(|| {
        let server = Kafka::start(1)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(server.topic("orders", 1))?;
        let address: std::net::SocketAddr = server.addresses(Listener::Open).parse()?;
        read_with("kafka.md", &[("9092", address.port())])
    })
}

#[test]
fn rabbitmq() -> Result<()> {
    network::alone(|| {
        let server = RabbitMq::start("")?;
        read_with("rabbitmq.md", &[("5672", server.port)])?;
        server.ask("GET", "queues/%2F/billing-orders", &serde_json::Value::Null).map(drop)
    })
}

#[test]
fn vault() -> Result<()> {
    network::alone(|| {
        let server = Vault::start()?;
        let token = format!(": {}", Vault::TOKEN);
        read_with("vault.md", &[("8200", server.port.to_string()), (": root", token)])
    })
}

#[test]
fn cassandra() -> Result<()> {
    network::alone(|| {
        let server = Cassandra::start(1)?;
        let address = [("127.0.0.1", Cassandra::address(0)), ("9042", server.port.to_string())];
        read_with("cassandra.md", &address)
    })
}

#[test]
#[ignore = "it needs the companion: `cargo xtask test --long components`"]
fn other_systems() -> Result<()> {
    network::alone(|| {
        let server = System::mongod(&[])?;
        let start =
            format!("outrigger sidecar --components-program '{}'", tools::companion()?.display());
        let values = [("27017", server.port.to_string()), ("outrigger sidecar", start)];
        read_with("other-systems.md", &values)
    })
}
