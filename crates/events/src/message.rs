//! Messages to publish, deliveries, verdicts (ack, retry, drop), and the [`Consumer`] trait.

use crate::tables::Message;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::Stamp;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewMessage {
    /// The bytes that consumers get: an envelope (see [`crate::envelope`]) or a raw payload.
    pub data: Bytes,
    /// The media type of `data`.
    pub content_type: String,
    /// Passed to consumers unchanged.
    pub metadata: BTreeMap<String, String>,
    /// When the message expires. It is then dead-lettered if the subscription has a dead-letter topic, and dropped
    /// otherwise.
    pub expires_at: Option<Wall>,
    /// The ordering key: each group handles messages of one key one after the other, in topic order. Empty for none.
    pub key: String,
    /// Whether the message is a tombstone for its key; see [`KeepHandled::newest_of`](crate::KeepHandled).
    pub removes: bool,
    /// Whether it is delivered before waiting messages that are not urgent. Ignored if it has a key.
    pub urgent: bool,
    /// The id by which the topic detects a duplicate.
    pub once: Option<Once>,
    /// Delays the message: it is appended to its topic at this time.
    pub not_before: Option<Wall>,
}

/// A message id for deduplication: a topic accepts one message per id within a time window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// The id.
    pub id: String,
    /// How long the id is remembered.
    pub within: Duration,
}

/// One attempt at delivering one message to one consumer of a group.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message's id within its topic: the stamp in hexadecimal. The same at every attempt.
    pub id: String,
    /// The topic it was published to.
    pub topic: Arc<str>,
    /// Its position in the topic.
    pub stamp: Stamp,
    /// The published bytes.
    pub data: Bytes,
    /// The media type of `data`.
    pub content_type: String,
    /// The publisher's metadata; in a dead-letter topic also the [`crate::dead_letter`] notes.
    pub metadata: BTreeMap<String, String>,
    /// When it was published, by the publisher's wall clock.
    pub published_at: Wall,
    /// 1 for the first attempt. An attempt interrupted by a stop or a crash is not counted.
    pub attempt: u32,
    /// When the dispatcher stops waiting for the verdict and assumes [`Verdict::Retry`].
    pub deadline: Deadline,
}

impl Delivery {
    /// An attempt at the message `stored` of `topic`.
    pub(crate) fn of(
        stored: Message,
        topic: &Arc<str>,
        stamp: Stamp,
        attempt: u32,
        deadline: Deadline,
    ) -> Self {
        Self {
            id: id(stamp),
            topic: Arc::clone(topic),
            stamp,
            data: stored.data,
            content_type: stored.content_type,
            metadata: stored.metadata,
            published_at: Wall(stored.published_at_ms),
            attempt,
            deadline,
        }
    }
}

/// The public id of a message.
pub(crate) fn id(stamp: Stamp) -> String {
    format!("{:016x}{:04x}", stamp.revision, stamp.index)
}

/// The inverse of [`id`].
pub(crate) fn parse_id(id: &str) -> Option<Stamp> {
    let (revision, index) = id.split_at_checked(16).filter(|(_, index)| index.len() == 4)?;
    let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let revision = u64::from_str_radix(revision, 16).ok().filter(|_| is_hex)?;
    Some(Stamp { revision, index: u16::from_str_radix(index, 16).ok()? })
}

/// A consumer's result for one delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Handled: never delivered to this group again.
    Ack,
    /// Failed: redelivered after the subscription's backoff, until its retries are exhausted.
    Retry {
        /// Why, for logs and the dead letter.
        reason: String,
    },
    /// Failed because the consumer crashed. Like [`Verdict::Retry`], but such messages are redelivered one at a time,
    /// and after repeated crashes a message goes to the dead-letter topic, if there is one, even with retries left.
    Crash {
        /// The observed failure.
        reason: String,
    },
    /// Not attempted: available to other consumers at once, and not counted as an attempt.
    Release,
    /// Rejected: sent to the dead-letter topic if there is one, dropped with a warning otherwise.
    Drop {
        /// Why, for logs and the dead letter.
        reason: String,
    },
}

impl Verdict {
    /// Whether this is a failed attempt that may be retried.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Retry { .. } | Self::Crash { .. })
    }

    /// Why the message was not handled, if the verdict has a reason.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Ack | Self::Release => None,
            Self::Retry { reason } | Self::Crash { reason } | Self::Drop { reason } => Some(reason),
        }
    }

    /// [`Verdict::Retry`] for `reason`.
    #[must_use]
    pub fn retry(reason: impl Into<String>) -> Self {
        Self::Retry { reason: reason.into() }
    }

    /// [`Verdict::Drop`] for `reason`.
    #[must_use]
    pub fn drop(reason: impl Into<String>) -> Self {
        Self::Drop { reason: reason.into() }
    }
}

/// Handles messages.
pub trait Consumer: Send + Sync + 'static {
    /// Handles `batch` and returns a verdict for each message, in order. The batch has one message unless the
    /// subscription asked for batches. A missing verdict, a panic and a timeout count as [`Verdict::Retry`]; at the
    /// deadline the future is dropped.
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>>;
}

/// Delivers `batch` up to the message that could not be prepared, given as its index and verdict. Later messages are released,
/// so that none overtakes it within its key.
pub async fn deliver_until<F: Future<Output = Vec<Verdict>>>(
    mut batch: Vec<Delivery>,
    failure: Option<(usize, Verdict)>,
    deliver: impl FnOnce(Vec<Delivery>) -> F,
) -> Vec<Verdict> {
    let Some((index, verdict)) = failure else { return deliver(batch).await };
    let count = batch.len();
    batch.truncate(index);
    let mut verdicts = if batch.is_empty() { Vec::new() } else { deliver(batch).await };
    verdicts.resize(index, Verdict::retry("the consumer gave no verdict"));
    verdicts.push(verdict);
    verdicts.resize(count, Verdict::Release);
    verdicts
}
