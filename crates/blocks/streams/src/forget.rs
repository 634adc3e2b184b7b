//! Erasing the name of a deleted stream, which is in its head, its index and its last event. A hash keeps the name from being used again.

use crate::{
    append::Appended,
    stream::{StoredHead, Stream, StreamError},
    tables::{BATCHES, HEADS},
};
use outrigger_events::Handling;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Record, Stamp, StoreFault, Write};

/// The result of [`Stream::forget`].
pub(crate) enum Forgetting {
    /// The name is erased, or the stream has never existed.
    Done,
    /// The stream is not deleted.
    NotDeleted,
    /// This projection still needs the name, to delete its own data of the stream.
    Awaited(String),
}

impl Stream {
    /// Erases the name, if the stream is deleted and every projection has handled that.
    pub(crate) async fn forget(&self) -> Result<Forgetting, StreamError> {
        let view = self.view().await?;
        let StoredHead { head, revision } = self.head(&*view).await?;
        if revision.is_none() {
            return Ok(Forgetting::Done);
        }
        if !head.is_deleted {
            return Ok(Forgetting::NotDeleted);
        }

        let position = self.span(&*view, head.version).await?.stamp(head.version);
        drop(view);
        if let Some(group) = self.group_behind(position).await? {
            return Ok(Forgetting::Awaited(group));
        }
        // The deletion may have been cut off, and without the index nobody could find its events.
        self.erase(Appended { version: head.version, position }).await?;

        // The head of a deleted stream never changes, so this needs no condition.
        let mut writes = self.broker.plan_erasure(self.topic(), std::iter::once(position));
        writes.extend([
            Write::DeleteRange { range: BATCHES.range(&self.names) },
            Write::Delete { key: HEADS.key(&self.names) },
            Write::Put { key: self.forgotten_key(), value: ().encode_record(), expires_at: None },
        ]);
        self.broker.space().write_making_room(writes).await?;
        Ok(Forgetting::Done)
    }

    /// A consumer group of the topic that has not handled the event at `position`.
    async fn group_behind(&self, position: Stamp) -> Result<Option<String>, StoreFault> {
        let stats = self.broker.topic_stats(self.topic()).await;
        let stats = stats.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
        let now = Deadline(self.broker.space().world().mono());
        for group in stats.into_iter().flat_map(|topic| topic.groups).map(|stats| stats.group) {
            match self.broker.wait_for_group((self.topic(), &group), position, now).await? {
                Handling::Behind | Handling::Failing => return Ok(Some(group)),
                Handling::Done | Handling::NoGroup => {}
            }
        }
        Ok(None)
    }
}
