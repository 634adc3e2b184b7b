//! Deleting a consumer group at an operator's request, for a broker that has no tools of its own for that.

use super::{any::External, held::HeldState};
use crate::{
    connector::DeleteGroupError,
    names::{REPLY_GROUP, check_name},
};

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
            let index = read.iter().position(|other| *other == topic);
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
        let in_use = self.held.select(|held| {
            let options = &held.subscriber.options;
            Some(options.topic == topic && options.group == group)
        });
        if in_use.contains(&true) {
            return Err(DeleteGroupError::InUse);
        }
        self.broker.delete_group(topic, group).await
    }
}

/// This is also true of a trigger that is named like them. It looks like the replies of the same app in another namespace.
fn reads_replies(group: &str) -> bool {
    group.rsplit_once("--").is_some_and(|(_, last)| last == REPLY_GROUP)
}
