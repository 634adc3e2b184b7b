//! [`Stream`]: the handle of one stream, and its index.

use crate::tables::{BATCHES, FORGOTTEN, HEADS, Head};
use bytes::Bytes;
use outrigger_events::{Broker, PublishError, TopicLog};
use outrigger_keyspace::{KeyRange, Level, Snapshot, Stamp, StoreFault};
use outrigger_server::idempotency::digest;
use outrigger_work::{Limit, Scan};
use std::sync::Arc;

/// The longest name of a stream or a schema, and the longest id of an event.
pub(crate) const NAME_BYTES_MAX: usize = 255;

/// One stream, which need not exist yet. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Stream {
    pub(crate) broker: Arc<Broker>,
    /// Broker, topic and stream: the key of its head, with which the keys of its appends, ids and snapshots begin.
    pub(crate) names: (String, String, String),
}

/// Why an operation on a stream has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// The request is malformed, for this reason.
    #[error("{0}")]
    Invalid(String),
    /// The stream has this version, and not the expected one.
    #[error("it is at version {0}")]
    Version(u64),
    /// The stream has this id, but not for the same event of the same append.
    #[error("its version {1} has the id {0:?}, and this is no repeat of that append")]
    DuplicateId(String, u64),
    /// The append that ends at this version had the same idempotency key, and other events.
    #[error("its version {0} was appended with this Idempotency-Key, and other events")]
    KeyReused(u64),
    /// The stream is deleted.
    #[error("it is deleted")]
    Deleted,
    /// The topic does not take the events.
    #[error(transparent)]
    Publish(PublishError),
    /// The store has failed.
    #[error(transparent)]
    Store(StoreFault),
}

impl<T: Into<StoreFault>> From<T> for StreamError {
    fn from(fault: T) -> Self {
        let fault: StoreFault = fault.into();
        match TopicLog::refusal_in(&fault) {
            Some(why) => Self::Invalid(why.to_owned()),
            None => Self::Store(fault),
        }
    }
}

/// The head of a stream, as it was read.
pub(crate) struct StoredHead {
    pub(crate) head: Head,
    /// That of its row; `None` if it has none.
    pub(crate) revision: Option<u64>,
}

/// The events of one append.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Span {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) time_ms: u64,
    /// That of its commit.
    revision: u64,
}

impl Span {
    /// The stamp of its event `version` in the topic.
    pub(crate) fn stamp(self, version: u64) -> Stamp {
        Stamp {
            revision: self.revision,
            index: u16::try_from(version - self.first).unwrap_or(u16::MAX),
        }
    }
}

/// Refuses a text that is too long for a key, or would break a line of a log.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), StreamError> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        return Err(StreamError::Invalid(format!(
            "{what} has 1 to {NAME_BYTES_MAX} bytes, and no control character"
        )));
    }
    Ok(())
}

impl Stream {
    /// The stream `name` in `topic`.
    ///
    /// # Errors
    /// If one of these is no valid name.
    pub fn new(broker: &Arc<Broker>, topic: &str, name: &str) -> Result<Self, StreamError> {
        check_name("the name of a topic with streams", topic)?;
        check_name("the name of a stream", name)?;
        Ok(Self {
            broker: Arc::clone(broker),
            names: (broker.name().to_owned(), topic.to_owned(), name.to_owned()),
        })
    }

    /// Up to `limit` streams of `topic` whose names begin with `prefix` and come after `after`, and whether there are more.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn list(
        broker: &Broker,
        topic: &str,
        (prefix, after): (&str, &str),
        limit: usize,
    ) -> Result<(Vec<(String, Head)>, bool), StoreFault> {
        let key =
            |name: &str| HEADS.key(&(broker.name().to_owned(), topic.to_owned(), name.to_owned()));
        let mut range =
            HEADS.range(&(broker.name().to_owned(), topic.to_owned())).after(&key(after));
        range.start = range.start.max(key(prefix));

        let snapshot = broker.space().snapshot(Level::Linearizable).await?;
        // One more than the limit shows whether more follow.
        let rows = Scan::new(&*snapshot, &HEADS, range)
            .limit(Limit { rows: limit + 1, ..Limit::NONE })
            .rows()
            .await?;

        // The range goes on to the end of the topic.
        let mut heads = Vec::new();
        for row in rows {
            let (.., name) = row.key;
            if !name.starts_with(prefix) {
                break;
            }
            heads.push((name, row.value));
        }

        let has_more = heads.len() > limit;
        heads.truncate(limit);
        Ok((heads, has_more))
    }

    pub(crate) fn topic(&self) -> &str {
        let (_, topic, _) = &self.names;
        topic
    }

    pub(crate) fn name(&self) -> &str {
        let (.., name) = &self.names;
        name
    }

    /// The names of the stream, and then `last`.
    pub(crate) fn key_with<T>(&self, last: T) -> (String, String, String, T) {
        let (broker, topic, name) = self.names.clone();
        (broker, topic, name, last)
    }

    pub(crate) async fn view(&self) -> Result<Arc<dyn Snapshot>, StoreFault> {
        Ok(self.broker.space().snapshot(Level::Linearizable).await?)
    }

    /// A stream whose name is erased is deleted, and has no row.
    pub(crate) async fn head(&self, view: &dyn Snapshot) -> Result<StoredHead, StoreFault> {
        let Some(value) = view.get(&HEADS.key(&self.names)).await? else {
            let is_deleted = view.get(&self.forgotten_key()).await?.is_some();
            return Ok(StoredHead { head: Head { is_deleted, ..Head::default() }, revision: None });
        };
        Ok(StoredHead { head: HEADS.decode(value.bytes)?, revision: Some(value.revision) })
    }

    /// Up to `count` appends, from that of `version` on.
    pub(crate) async fn spans(
        &self,
        view: &dyn Snapshot,
        version: u64,
        count: usize,
    ) -> Result<Vec<Span>, StoreFault> {
        // An append is indexed by its last version, so the first row from `version` on is the one that has it.
        let range = KeyRange {
            start: BATCHES.start_with(&self.key_with(version)),
            ..BATCHES.range(&self.names)
        };
        let rows = Scan::new(view, &BATCHES, range)
            .limit(Limit { rows: count, ..Limit::NONE })
            .rows()
            .await?;

        let spans = rows.into_iter().map(|row| {
            let (.., last, stamp) = row.key;
            Span {
                first: last + 1 - u64::from(row.value.count),
                last,
                time_ms: row.value.time_ms,
                revision: stamp.revision,
            }
        });
        Ok(spans.collect())
    }

    /// The append of `version`, which exists.
    pub(crate) async fn span(&self, view: &dyn Snapshot, version: u64) -> Result<Span, StoreFault> {
        match self.spans(view, version, 1).await?.pop() {
            Some(span) if span.first <= version => Ok(span),
            _ => {
                Err(StoreFault::Damaged(format!("version {version} of the stream is not indexed")))
            }
        }
    }

    pub(crate) fn forgotten_key(&self) -> Bytes {
        let (broker, topic, name) = &self.names;
        FORGOTTEN.key(&(broker.clone(), topic.clone(), digest([name.as_bytes()])))
    }
}
