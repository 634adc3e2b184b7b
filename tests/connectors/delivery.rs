//! Every behaviour of delivery, for every source of events and every receiver, on real processes.
//!
//! A new receiver is one more row of [`receivers::ALL`], and a new behaviour one more of [`behaviours::ALL`]. Where a combination
//! is not supported, the behaviour checks that it is refused with its reason.

mod behaviours;
mod grpc;
mod handler;
mod patterns;
mod receivers;
mod rig;
mod sources;

use anyhow::{Context, Result};
use rig::Rig;
use sources::Source;
use std::thread;

/// Runs the behaviours in their order, and the receivers at the same time.
fn run_all(source: Source) {
    let run = |receiver| -> Result<()> {
        let mut rig = Rig::start(source, receiver)?;
        for (name, behaviour) in behaviours::ALL {
            behaviour(&mut rig).with_context(|| format!("{name}\n{}", rig.report()))?;
        }
        Ok(())
    };
    let failures: Vec<String> = thread::scope(|scope| {
        let running = receivers::ALL.iter().map(|it| (it.name, scope.spawn(move || run(it))));
        let ended =
            Vec::from_iter(running).into_iter().map(|(name, it)| (name, it.join().unwrap()));
        ended.filter_map(|(name, result)| Some(format!("{name}: {:#}", result.err()?))).collect()
    });
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn from_an_embedded_topic() {
    run_all(Source::Embedded);
}

#[test]
fn from_a_topic_of_streams() {
    run_all(Source::Streams);
}

#[test]
fn from_redis() {
    run_all(Source::Redis);
}

#[test]
#[ignore = "a long form: Redis stands for the brokers of other systems"]
fn from_nats() {
    run_all(Source::Nats);
}

#[test]
#[ignore = "a long form: Redis stands for the brokers of other systems"]
fn from_kafka() {
    run_all(Source::Kafka);
}

#[test]
#[ignore = "a long form: Redis stands for the brokers of other systems"]
fn from_rabbitmq() {
    run_all(Source::RabbitMq);
}

#[test]
fn a_receipt_outlives_a_reload_of_its_component() -> Result<()> {
    use outrigger_tests::{Start, eventually};
    use serde_json::json;
    let topics = Source::Redis.create_topics("reloaded")?;
    let node = Start::sidecar("shop")
        .resource("pubsub.yaml", &Source::Redis.component(&topics, &[])?)
        .ready()?;
    let post = |action: &str, body| {
        node.post(&format!("/v1.0-alpha1/topics/pubsub/{}/{action}", topics.events), &body)
            .unwrap()
            .json()
    };
    node.post(&format!("/v1.0/publish/pubsub/{}", topics.events), &json!(1))?;
    let event = eventually("the event", || post("receive", json!({}))["events"].get(0).cloned());
    node.home.write(
        "resources/pubsub.yaml",
        &Source::Redis.component(&topics, &[("allowedTopics", &topics.events)])?,
    )?;
    eventually("the reload", || {
        node.post("/v1.0/publish/pubsub/reloaded.other", &json!(1))
            .ok()
            .filter(|it| it.status == 403)
    });
    assert_eq!(
        post("settle", json!({"receipts": [event["receipt"]], "status": "SUCCESS"}))["done"],
        1
    );
    Ok(())
}
