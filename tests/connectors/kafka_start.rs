//! Records of Kafka are not skipped because their reader, or its schema registry, is not ready for them.

use crate::{
    component::due,
    kafka::{SLOW_BROKER, broker, message, server},
};
use anyhow::Result;
use outrigger_events::ExternalBroker;
use outrigger_tests::{App, Reply, Start, components::component, servers::kafka::Listener, wait};
use serde_json::json;

#[tokio::test]
async fn a_new_group_has_its_position_once_its_instance_is_ready() -> Result<()> {
    server().topic("positioned", 2).await?;
    let brokers = server().addresses(Listener::Open);
    let entries = [
        ("brokers", &*brokers),
        ("sessionTimeout", "6s"),
        ("heartbeatInterval", "1s"),
        SLOW_BROKER,
    ];
    let bus = component("bus", "pubsub.kafka", "v1", &entries);
    let reads = [
        ("topics", "positioned"),
        ("consumerGroup", "positioned-binding"),
        ("route", "/on/binding"),
    ];
    let binding = component("in", "bindings.kafka", "v1", &[&entries[..], &reads].concat());
    let app = App::subscriber("bus", &["positioned"])?;
    let start = || {
        Start::sidecar("positioned")
            .app_port(app.port)
            .resource("bus.yaml", &bus)
            .resource("in.yaml", &binding)
            .ready()
    };
    start()?.kill()?;
    let event = json!({"specversion": "1.0", "id": "1", "source": "s", "type": "t", "data": 7});
    broker(&entries[..1])
        .unwrap()
        .publish("positioned", vec![message(event.to_string(), &[])], due())
        .await?;
    let _node = start()?;
    assert_eq!(app.wait_for("/on/positioned", 1)[0]["data"], 7);
    wait::eventually("the binding", || app.bodies("/on/binding").contains(&event).then_some(()));
    Ok(())
}

#[tokio::test]
#[ignore = "a schema counts as unknown only after 30 seconds"]
async fn a_binding_waits_for_the_schema_of_a_record() -> Result<()> {
    server().topic("undecoded", 1).await?;
    let registry = Start::sidecar("registry").ready()?;
    let url = format!("http://127.0.0.1:{}/v1.0-alpha1/schema-registry", registry.ports.http);
    let brokers = server().addresses(Listener::Open);
    let entries = [
        ("brokers", &*brokers),
        ("topics", "undecoded"),
        ("initialOffset", "oldest"),
        ("schemaRegistryURL", &url),
        ("valueSchemaType", "Avro"),
    ];
    // The long 27 under the schema with the id 1.
    let record = message(&b"\0\0\0\0\x01\x36"[..], &[]);
    broker(&entries[..1]).unwrap().publish("undecoded", vec![record], due()).await?;
    let app = App::start(|_| Reply::status(200))?;
    let binding = component("in", "bindings.kafka", "v1", &entries);
    let node =
        Start::sidecar("undecoded").app_port(app.port).resource("in.yaml", &binding).ready()?;
    wait::within(wait::SOON * 3, "the stall", || {
        node.log().contains("holds up its partition").then_some(())
    });
    registry.post(
        "/v1.0-alpha1/schema-registry/subjects/undecoded-value/versions",
        &json!({"schema": r#""long""#}),
    )?;
    wait::within(wait::SOON * 3, "the record", || {
        app.bodies("/in").contains(&json!(27)).then_some(())
    });
    Ok(())
}
