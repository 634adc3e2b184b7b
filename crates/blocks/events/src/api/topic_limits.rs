//! What apps see of [topic limits](crate::topic_limits): room for the events of a transaction, and the error of a full topic.

use super::{codes, operation::Topic};
use crate::{Admission, AnyBroker, NewMessage, metrics, topic_limits::Patience};
use outrigger_kernel::Deadline;
use outrigger_keyspace::Space;
use outrigger_server::errors::{Effect, Fault};
use std::time::Duration;

const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Whether `fault` is that of a full topic. Unlike other client errors, it says nothing against the event, which is to be sent again.
#[must_use]
pub fn is_topic_full(fault: &Fault) -> bool {
    fault.code() == codes::TOPIC_FULL.code
}

impl Topic<'_> {
    /// Waits for room for `messages`, if a commit in `space` is to [publish](Topic::plan) them directly and the topic has a limit.
    ///
    /// # Errors
    /// When the topic stays full.
    pub async fn admit(
        &self,
        messages: &[NewMessage],
        space: Option<&Space>,
        deadline: Deadline,
    ) -> Result<Option<Admission>, Fault> {
        let AnyBroker::Embedded(broker) = &self.component.broker else { return Ok(None) };
        let limits = &broker.publisher.limits;
        if !limits.may_apply_to(&self.name) || !space.is_some_and(|space| broker.is_in(space)) {
            return Ok(None);
        }
        let admitted =
            Box::pin(limits.admit(&self.name, messages, Patience::Waits, deadline)).await;
        admitted
            .map_err(|error| self.not_published(&error))
            .inspect_err(|fault| self.count_if_full(fault))
    }

    /// The error of a publish that a limit has refused, for this reason.
    pub(super) fn full(&self, why: &str) -> Fault {
        let topic = &*self.name;
        let pubsub = &self.component.name;
        let message = format!("could not publish to topic {topic} in pubsub {pubsub}: {why}");
        let fault = self.fault(&codes::TOPIC_FULL, message).with("topic", topic);
        fault.with_effect(Effect::Nothing).retry_after(RETRY_AFTER)
    }

    pub(super) fn count_if_full(&self, fault: &Fault) {
        if is_topic_full(fault) {
            metrics::topic_full(&self.host.metrics, &self.component.name, &self.name);
        }
    }
}
