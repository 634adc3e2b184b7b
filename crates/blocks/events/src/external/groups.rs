//! Deleting a consumer group at an operator's request, for a broker that has no tools of its own for that.

use super::External;
use crate::publish::check_name;

/// Why an operator's deletion of a group has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeleteGroupError {
    /// The broker's own tools are for that.
    #[error("this broker's groups are deleted with its own tools")]
    Unsupported,
    /// The app cannot have a group or a topic of that name.
    #[error("{0}")]
    Invalid(String),
    /// The group has a consumer.
    #[error("the group still reads the topic; remove its subscription or trigger first")]
    InUse,
    /// The events do not say which subscription they came through.
    #[error(
        "a pattern also deletes the events of the topics under it that are not read right now, such as those of a closed stream; use --force if the app needs none of them"
    )]
    UnforcedPattern,
    /// A part of the work may be done, and the request can be repeated.
    #[error("{0}")]
    Failed(String),
}

impl External {
    pub(crate) async fn delete_group(
        &self,
        topic: &str,
        group: &str,
        is_forced: bool,
    ) -> Result<(), DeleteGroupError> {
        check_name("topic", topic)
            .and(check_name("group", group))
            .map_err(|why| DeleteGroupError::Invalid(why.to_string()))?;
        // The connector does not know of a subscription that has left its group while the app is down.
        let own = self.held.select(|held| {
            let options = &held.subscriber.options;
            (options.topic == topic && options.group == group).then_some(())
        });
        if !own.is_empty() {
            return Err(DeleteGroupError::InUse);
        }
        self.broker.delete_group(topic, group, is_forced).await
    }
}
