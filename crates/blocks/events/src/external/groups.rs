//! Deleting a consumer group at an operator's request, for a broker that has no tools of its own for that.

use super::{External, held::HeldState};
use crate::{REPLY_GROUP, publish::check_name};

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
    /// The broker does not know the group.
    #[error(
        "the broker has no such group; a trigger's group ends with its saga's first name, and then with its own name if it has one"
    )]
    NotFound,
    /// The group has a consumer.
    #[error("the group still reads the topic")]
    InUse,
    /// A trigger of this topic exists, but has no consumer at present.
    #[error(
        "a saga or workflow has not subscribed to {0} yet, and may want these events; try again once it has"
    )]
    NotSubscribed(String),
    /// The group gets no new events, but other events stand in the way of its old ones.
    #[error("{0}")]
    Blocked(String),
    /// A part of the work may be done, and the request can be repeated.
    #[error("{0}")]
    Failed(String),
}

impl External {
    /// Fails while a trigger is not being read, because its waiting events would look abandoned. `declared` has the topic of
    /// each trigger.
    pub(crate) fn check_triggers(&self, declared: Vec<String>) -> Result<(), DeleteGroupError> {
        let mut read = self.held.select(|held| {
            let subscriber = &held.subscriber;
            let is_reading =
                matches!(&held.state, HeldState::Reading(reader) if reader.strong_count() > 0);
            (is_reading && subscriber.consumer.is_trigger())
                .then(|| subscriber.options.topic.clone())
        });
        for topic in declared {
            let index = read.iter().position(|it| *it == topic);
            read.swap_remove(index.ok_or(DeleteGroupError::NotSubscribed(topic))?);
        }
        Ok(())
    }

    pub(crate) async fn delete_group(
        &self,
        topic: &str,
        group: &str,
    ) -> Result<(), DeleteGroupError> {
        check_name("topic", topic)
            .and(check_name("group", group))
            .map_err(|why| DeleteGroupError::Invalid(why.to_string()))?;
        // Running instances of a saga's earlier version may await replies on a topic that no file names any more.
        if reads_replies(group) {
            return Err(DeleteGroupError::Invalid(format!(
                "{group} reads replies that running sagas may await; only the groups of triggers can be deleted"
            )));
        }
        // The connector does not know of a subscriber that is paused or reconnecting.
        let own = self.held.select(|held| {
            let options = &held.subscriber.options;
            (options.topic == topic && options.group == group).then_some(())
        });
        if !own.is_empty() {
            return Err(DeleteGroupError::InUse);
        }
        self.broker.delete_group(topic, group).await
    }
}

/// This is also true of a trigger that is named like them. It looks like the replies of the same app in another namespace.
fn reads_replies(group: &str) -> bool {
    group.rsplit_once("--").is_some_and(|(_, last)| last == REPLY_GROUP)
}
