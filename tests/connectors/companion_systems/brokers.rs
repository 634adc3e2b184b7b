//! What is particular to single brokers.

use super::sidecar;
use anyhow::Result;
use outrigger_tests::{App, servers::System, wait};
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
