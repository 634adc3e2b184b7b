//! Room in a [topic with a limit](crate::topic_limits) for the events that another block commits.

use super::operation::Topic;
use crate::{Admission, AnyBroker, NewMessage, PublishError, metrics, topic_limits::Patience};
use outrigger_kernel::Deadline;
use outrigger_keyspace::Space;
use outrigger_server::errors::Fault;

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
        if matches!(admitted, Err(PublishError::TopicFull(_))) {
            metrics::topic_full(&self.host.metrics, &self.component.name, &self.name);
        }
        admitted.map_err(|error| self.not_published(&error))
    }
}
