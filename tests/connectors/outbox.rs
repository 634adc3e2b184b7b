//! The outbox of state stores, with the stores and brokers of other systems.

use anyhow::{Result, ensure};
use outrigger_tests::{
    App, Node, Start,
    components::component,
    servers::{Nats, Postgres, Redis},
    wait,
};
use serde_json::{Value, json};

fn store(kind: &str, address: &[(&str, &str)], topic: &str) -> String {
    let outbox = [("outboxPublishPubsub", "pubsub"), ("outboxPublishTopic", topic)];
    component("db", kind, "v1", &[address, &outbox].concat())
}

fn commit(node: &Node, value: &Value) -> Result<()> {
    let metadata = json!({"partitionKey": "account", "contentType": "application/json"});
    let request = json!({"key": "account", "value": value, "metadata": metadata});
    let response = node.post(
        "/v1.0/state/db/transaction",
        &json!({"operations": [{"operation": "upsert", "request": request}]}),
    )?;
    ensure!(response.status == 204, "{}", response.text());
    Ok(())
}

#[test]
fn two_instances_publish_the_events_of_a_key_in_commit_order() -> Result<()> {
    const EVENTS: usize = 60;
    let (_, url) = Postgres::shared()?.database()?;
    for store in [
        store("state.postgresql", &[("connectionString", &url)], "changes"),
        store("state.redis", &[("redisHost", &Redis::shared()?.address())], "changes"),
    ] {
        let app = App::subscriber("pubsub", &["changes"])?;
        let reader = Start::sidecar("reader").app_port(app.port).ready()?;
        let start = || {
            let pubsub = component("pubsub", "pubsub.outrigger", "v1", &[]);
            Start::sidecar("in-commit-order")
                .resource("db.yaml", &store)
                .resource("pubsub.yaml", &pubsub)
                .data(&reader.data)
                .ready()
        };
        let instances = [start()?, start()?];
        for number in 0..EVENTS {
            commit(&instances[number % 2], &json!({ "number": number }))?;
        }
        let events = app.wait_for("/on/changes", EVENTS);
        let numbers = Value::from_iter(events.iter().map(|event| event["data"]["number"].clone()));
        assert_eq!(numbers, Value::from_iter(0..EVENTS));
    }
    Ok(())
}

#[test]
#[ignore = "a refused event is offered again for 20 seconds"]
fn a_refused_event_becomes_a_dead_letter_that_can_be_edited() -> Result<()> {
    let nats = Nats::shared()?;
    let limited = json!({"name": "limited", "subjects": ["limited.>"], "max_msg_size": 2_000});
    nats.ask("STREAM.CREATE.limited", &limited.to_string())?;
    let pubsub = component("pubsub", "pubsub.jetstream", "v1", &[("natsURL", &nats.address())]);
    let redis = Redis::shared()?.address();
    for (kind, address) in
        [("state.outrigger", &[][..]), ("state.redis", &[("redisHost", &*redis)])]
    {
        let topic = format!("limited.{kind}");
        let app = App::subscriber("pubsub", &[&topic])?;
        let start = Start::sidecar("refused").app_port(app.port).resource("pubsub.yaml", &pubsub);
        let node = start.resource("db.yaml", &store(kind, address, &topic)).ready()?;
        commit(&node, &json!({"text": "x".repeat(5_000)}))?;
        commit(&node, &json!({"text": "behind"}))?;
        let letters = "/v1.0-alpha1/dead-letters/pubsub/outrigger-refused";
        let letter = wait::within(wait::SOON * 2, "the dead letter", || {
            node.get(letters).ok()?.json()["deadLetters"].get(0).cloned()
        });
        let route = format!("/on/{topic}");
        assert_eq!(app.wait_for(&route, 1)[0]["data"]["text"], "behind");
        let edited = json!({"ids": [letter["id"]], "data": {"text": "shorter"}});
        assert_eq!(node.post(&format!("{letters}/redrive"), &edited)?.json()["redriven"], 1);
        assert_eq!(app.wait_for(&route, 2)[1]["data"]["text"], "shorter");
    }
    Ok(())
}
