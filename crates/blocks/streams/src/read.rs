//! Reading a stream, a page at a time: all of it, from a snapshot on, or as it was at a version or a time.

use crate::{
    stream::{StoredHead, Stream, StreamError},
    tables::{Head, Snapshot},
};
use outrigger_events::Delivery;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Snapshot as View, StoreFault};

/// A page ends with the event that takes it past this size.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// How many events the first fetch asks for.
const FETCH_MIN: usize = 4;
/// The most events of one fetch.
const FETCH_MAX: usize = 64;

/// Which part of a stream is read.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// The first version. Without it, the read begins with the snapshot of `schema` if there is one, and else at 1.
    pub from: Option<u64>,
    /// The schema of the snapshot.
    pub schema: String,
    /// The last version.
    pub to: Option<u64>,
    /// The time of the last event.
    pub as_of: Option<Wall>,
    /// The most events.
    pub limit: usize,
}

/// A page of a stream.
#[derive(Debug)]
pub struct History {
    /// The state before the events.
    pub snapshot: Option<Snapshot>,
    /// The events, in their order.
    pub events: Vec<Delivery>,
    /// The version that a reader has come to with these.
    pub version: u64,
    /// Whether more of the wanted events follow.
    pub has_more: bool,
    /// The end of the stream.
    pub head: Head,
}

impl Stream {
    /// Reads from one snapshot of the store. A stream that does not exist is empty.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn read(&self, wanted: &Wanted) -> Result<History, StreamError> {
        let view = &*self.view().await?;
        let StoredHead { head, .. } = self.head(view).await?;
        if head.is_deleted {
            return Err(StreamError::Deleted);
        }
        let mut last = head.version.min(wanted.to.unwrap_or(u64::MAX));
        if let Some(time) = wanted.as_of {
            last = self.version_at(view, time, last).await?;
        }

        let snapshot =
            if wanted.from.is_none() { self.snapshot(view, &wanted.schema).await? } else { None };
        let snapshot = snapshot.filter(|snapshot| snapshot.version <= last);
        let before = wanted
            .from
            .map(|from| from.saturating_sub(1))
            .or(snapshot.as_ref().map(|snapshot| snapshot.version));
        let before = before.unwrap_or(0).min(last);
        let count = wanted.limit.min(usize::try_from(last - before).unwrap_or(usize::MAX));
        let spans = self.spans(view, before + 1, count).await?;
        let stamps = spans.iter().flat_map(|span| {
            (span.first.max(before + 1)..=span.last).map(|version| span.stamp(version))
        });
        let stamps: Vec<_> = stamps.take(count).collect();
        let mut events = Vec::new();
        let mut bytes = 0;
        while events.len() < stamps.len() && bytes < PAGE_BYTES_MAX {
            let end = stamps.len().min(events.len() + events.len().clamp(FETCH_MIN, FETCH_MAX));
            let read =
                self.broker.read_kept(view, self.topic(), &stamps[events.len()..end]).await?;
            events.extend(read.into_iter().take_while(|event| {
                let has_room = bytes < PAGE_BYTES_MAX;
                bytes += event.data.len();
                has_room
            }));
        }
        let version = before + events.len() as u64;
        Ok(History { snapshot, events, version, has_more: version < last, head })
    }

    /// The last version up to `most` that was appended at `time` or before.
    async fn version_at(
        &self,
        view: &dyn View,
        time: Wall,
        mut most: u64,
    ) -> Result<u64, StoreFault> {
        let mut least = 0;
        while least < most {
            let span = self.span(view, most.midpoint(least + 1)).await?;
            if span.time_ms <= time.0 {
                least = span.last.min(most);
            } else {
                most = span.first - 1;
            }
        }
        Ok(least)
    }
}
