//! The conformance suites of state stores and brokers. They write the companion's tables in `docs/reference/connectors.md`.

use crate::{
    component::{self, world},
    pubsub::{self, Fixture, Recorder},
    state,
};
use anyhow::{Context, Error, Result, bail};
use outrigger_connectors::{
    ConnectorContext,
    pluggable::{Sockets, companion::Launch},
};
use outrigger_events::{AnyBroker, External, SubscribeOptions};
use outrigger_kernel::World;
use outrigger_keyspace::{Space, memory::Memory};
use outrigger_resources::{Body, Issue, Settings};
use outrigger_state::AnyStore;
use outrigger_tests::{components, servers::System, table::Table, tools, wait::SOON};
use std::{path::Path, time::Duration};

/// A poll of SQS outlives its subscription by up to two seconds, and hides the event that it takes.
const LAST_POLL: Duration = Duration::from_secs(3);

/// Initialises a component in the companion, and passes it to the function `open` of its block.
async fn open<T>(
    sockets: &Sockets,
    (kind, version): (&str, &str),
    entries: &[(&str, &str)],
    open: fn(&str, &Settings<'_>, &ConnectorContext) -> Result<Option<T>, Issue>,
) -> Result<T> {
    let file = components::component("tried", kind, version, entries);
    let (mut found, _) = outrigger_resources::parse(Path::new("tried.yaml"), file.as_bytes());
    let Body::Component(mut declared) = found.remove(0).body else { bail!("no component: {file}") };
    declared.init_timeout = SOON;
    let variables = [("AWS_EC2_METADATA_DISABLED".to_owned(), "true".to_owned())];
    let launch = Launch::new(Some(tools::companion()?), variables, Path::new("."));
    let values = entries.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect();
    let link = sockets.companion_link(&launch, &declared, values);
    link.open().await.map_err(Error::msg)?;
    let opened = component::component(kind, entries, |settings, context| {
        open(kind, settings, &ConnectorContext { plugged: Some(link), ..context.clone() })
    });
    opened.unwrap().context("the type is not served")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the companion"]
async fn state_stores() -> Result<()> {
    let mut table = Table::of("State through the companion");
    for (system, kind, server) in [
        ("MariaDB", ("state.mysql", "v1"), System::mariadb()?),
        ("MongoDB", ("state.mongodb", "v1"), System::mongodb()?),
        ("DynamoDB (moto)", ("state.aws.dynamodb", "v1"), System::moto()?),
        ("Blob Storage (Azurite)", ("state.azure.blobstorage", "v2"), System::azurite("blob")?),
        ("Table Storage (Azurite)", ("state.azure.tablestorage", "v1"), System::azurite("table")?),
    ] {
        let sockets = Sockets::new(None, world());
        let store =
            open(&sockets, kind, &server.entries_with(&[]), outrigger_connectors::state::open)
                .await?;
        let store = AnyStore::External(store);
        for (what, case) in state::CASES {
            table.note(system, what, case(&store).await);
        }
        sockets.close(SOON).await;
    }
    table.check();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the companion"]
async fn brokers() -> Result<()> {
    let mut table = Table::of("Publish and subscribe through the companion");
    for (system, kind, server) in [
        ("MQTT (Mosquitto)", "pubsub.mqtt3", System::mosquitto()?),
        ("SNS and SQS (moto)", "pubsub.aws.snssqs", System::moto()?),
    ] {
        let sockets = Sockets::new(None, world());
        let entries =
            server.entries_with(&[("consumerID", "app"), ("messageVisibilityTimeout", "30")]);
        let broker =
            open(&sockets, (kind, "v1"), &entries, outrigger_connectors::pubsub::open).await?;
        let space = Space::new(Memory::new(world()), world());
        let broker =
            AnyBroker::External(External::new(broker, world(), "").with_store(space, "tried"));
        for (number, (what, case)) in pubsub::CASES.iter().enumerate() {
            let topic = format!("t{number}");
            // These brokers keep no events for a group that comes later.
            for (suffix, group) in [("", "g"), (".dead", "letters")] {
                let options =
                    SubscribeOptions::new(format!("{topic}{suffix}"), format!("{topic}-{group}"));
                let subscription = broker.subscribe(options, Recorder::acks(0)).await?;
                assert!(subscription.stop(SOON).await.settled);
            }
            world().sleep(LAST_POLL).await;
            table.note(system, what, case(&Fixture { broker: broker.clone(), topic }).await);
        }
        sockets.close(SOON).await;
    }
    table.check();
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs the companion"]
async fn a_changed_mqtt_component_does_not_take_the_session_in_use() -> Result<()> {
    let server = System::mosquitto()?;
    let sockets = Sockets::new(None, world());
    let connect = async |id: &'static str, qos: &'static str| {
        let entries = server.entries_with(&[("consumerID", id), ("qos", qos)]);
        open(&sockets, ("pubsub.mqtt3", "v1"), &entries, outrigger_connectors::pubsub::open).await
    };
    let _running = connect("app", "1").await?;
    let refusal = connect("app", "2").await.err().context("it connects")?;
    assert!(refusal.to_string().contains("restart to apply"), "{refusal}");
    let _unchanged = connect("app", "1").await?;
    let _other = connect("other", "2").await?;
    sockets.close(SOON).await;
    Ok(())
}
