//! Deleting a stream. One commit ends it with an event that tells its projections; then its events are erased, a page at a time.

use crate::{
    append::{Appended, DELETED, NewEvent},
    stream::{StoredHead, Stream, StreamError},
    tables::{BATCHES, IDS, SNAPSHOTS},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{KeyRange, Write};

/// About how many events one commit erases.
const ERASED_AT_ONCE: u64 = 2_000;

impl Stream {
    /// Ends the stream as deleted by the app `source`, if it is at the `expected` version. Returns its last event; `None` if it does
    /// not exist. [`Stream::erase`] must follow.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn end(
        &self,
        source: &str,
        expected: Option<u64>,
        deadline: Deadline,
    ) -> Result<Option<Appended>, StreamError> {
        loop {
            let view = self.view().await?;
            let StoredHead { head, revision } = self.head(&*view).await?;
            if head.is_deleted && revision.is_none() {
                return Ok(None);
            } else if head.is_deleted {
                let position = self.span(&*view, head.version).await?.stamp(head.version);
                return Ok(Some(Appended { version: head.version, position }));
            } else if expected.is_some_and(|expected| expected != head.version) {
                return Err(StreamError::Version(head.version));
            } else if revision.is_none() {
                return Ok(None);
            }

            let (broker, topic, _) = self.names.clone();
            let id = outrigger_server::fresh_id(&**self.broker.space().world());
            let attributes = [
                ("id", id),
                ("source", source.to_owned()),
                ("pubsubname", broker),
                ("topic", topic),
                ("tracestate", String::new()),
            ];

            let metadata = attributes.map(|(name, text)| (name.to_owned(), text)).into();
            let mut append = self.append_after(
                StoredHead { head, revision },
                &[NewEvent { kind: DELETED.to_owned(), metadata, ..NewEvent::default() }],
            );
            append.deleting(
                [IDS.range(&self.names), SNAPSHOTS.range(&self.names)]
                    .map(|range| Write::DeleteRange { range }),
            );
            if let Some(appended) = append.commit(deadline).await? {
                return Ok(Some(appended));
            }
        }
    }

    /// Erases the events before `last`, which [`Stream::end`] has returned. If it is cut off, the next call goes on.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn erase(&self, last: Appended) -> Result<(), StreamError> {
        loop {
            let mut spans = self.spans(&*self.view().await?, 0, 500).await?;
            let end = spans.first().map_or(0, |span| span.first + ERASED_AT_ONCE).min(last.version);
            spans.retain(|span| span.first < end);

            let Some(through) = spans.last().map(|span| span.last) else {
                return Ok(self
                    .broker
                    .erase_failed(self.topic(), self.name(), last.position)
                    .await?);
            };

            let stamps = spans
                .iter()
                .flat_map(|span| (span.first..=span.last).map(|version| span.stamp(version)));
            let mut writes = self.broker.plan_erasure(self.topic(), stamps);
            let range = KeyRange::new(
                BATCHES.start_with(&self.names),
                BATCHES.start_with(&self.key_with(through + 1)),
            );
            writes.push(Write::DeleteRange { range });
            self.broker.space().write_making_room(writes).await?;
        }
    }
}
