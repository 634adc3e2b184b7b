//! The error of a publish that a [topic's limit](crate::topic_limits) has refused.

use super::codes;
use outrigger_server::errors::{Effect, Fault};
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Whether `fault` is that of a full topic. Unlike other client errors, it says nothing against the event, which is to be sent again.
#[must_use]
pub fn is_topic_full(fault: &Fault) -> bool {
    fault.code() == codes::TOPIC_FULL.code
}

pub(super) fn fault(pubsub: &str, topic: &str, why: &str) -> Fault {
    let message = format!("could not publish to topic {topic} in pubsub {pubsub}: {why}");
    Fault::new(&codes::TOPIC_FULL, message)
        .about("pubsub", pubsub, true)
        .with("topic", topic)
        .with_effect(Effect::Nothing)
        .retry_after(RETRY_AFTER)
}
