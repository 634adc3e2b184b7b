//! What is particular to single brokers.

use super::{post, sidecar};
use anyhow::Result;
use outrigger_tests::{App, eventually, servers::System, wait};
use serde_json::json;

#[test]
#[ignore = "needs the companion"]
fn every_topic_may_send_to_the_queue_of_sqs() -> Result<()> {
    const TOPICS: [&str; 5] = ["topic1", "topic2", "topic3", "topic4", "topic5"];
    let moto = System::moto()?;
    let queue = moto.aws("sqs", "AmazonSQS.CreateQueue", &json!({"QueueName": "shop"}))?;
    let app = App::subscriber("pubsub", &TOPICS)?;
    let file = moto.component("pubsub", "pubsub.aws.snssqs", &[]);
    let _node = sidecar(&[file])?.app_port(app.port).ready()?;
    let request = json!({"QueueUrl": queue["QueueUrl"], "AttributeNames": ["Policy"]});
    wait::within(wait::SOON * 2, "a policy with all topics", || {
        let policy = moto.aws("sqs", "AmazonSQS.GetQueueAttributes", &request).ok()?.to_string();
        TOPICS.iter().all(|topic| policy.contains(topic)).then_some(())
    });
    Ok(())
}

#[test]
#[ignore = "needs the companion"]
fn a_discarded_topic_of_mqtt_holds_up_no_other() -> Result<()> {
    const MORE_THAN_IN_FLIGHT: usize = 30;
    let server = System::mosquitto()?;
    let start = |topics: &[&str], discarded: &str| -> Result<_> {
        let app = App::subscriber("pubsub", topics)?;
        let file = server.component("pubsub", "pubsub.mqtt3", &[("discardTopics", discarded)]);
        let node = sidecar(&[file])?.app_port(app.port).ready()?;
        for topic in topics {
            eventually("an event", || {
                post(&node, &format!("/v1.0/publish/pubsub/{topic}"), &json!({})).ok()?;
                app.bodies(&format!("/on/{topic}")).pop()
            });
        }
        Ok((app, node))
    };
    start(&["old"], "")?.1.stop()?;
    let (_app, mut publisher) = start(&[], "")?;
    for _ in 0..MORE_THAN_IN_FLIGHT {
        post(&publisher, "/v1.0/publish/pubsub/old", &json!({}))?;
    }
    publisher.stop()?;
    start(&["new"], "old").map(drop)
}
