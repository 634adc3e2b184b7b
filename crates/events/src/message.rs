//! Messages to publish, deliveries, verdicts (ack, retry, drop), and the [`Consumer`] trait.

use crate::tables::Message;
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::Stamp;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewMessage {
    /// What consumers get, byte for byte: an envelope (see [`crate::envelope`]) or a raw payload.
    pub data: Bytes,
    /// What `data` is.
    pub content_type: String,
    /// Handed to consumers as it is.
    pub metadata: BTreeMap<String, String>,
    /// From when on the message is never delivered: it is dead-lettered where the subscription names a dead-letter
    /// topic, and dropped otherwise.
    pub expires_at: Option<Wall>,
    /// Messages of one key are handled one after the other by each group, in the order of the topic; empty for one that
    /// waits for no other.
    pub key: String,
    /// Whether it says that there is nothing of its key any more; see [`KeepHandled::newest_of`](crate::KeepHandled).
    pub removes: bool,
    /// Whether it overtakes all that waits in a group and is not urgent. One with a key does not.
    pub urgent: bool,
    /// By which the topic recognises it, if it is published again.
    pub once: Option<Once>,
    /// Until when it waits before it goes into its topic.
    pub not_before: Option<Wall>,
}

/// The id of a message, of which a topic takes one within a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// The id.
    pub id: String,
    /// For how long it is remembered.
    pub within: Duration,
}

/// One attempt at delivering one message to one consumer of a group.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message's name within its topic: the stamp in hexadecimal. The same at every attempt.
    pub id: String,
    /// The topic it was published to.
    pub topic: Arc<str>,
    /// Its place in the order of the topic.
    pub stamp: Stamp,
    /// What was published.
    pub data: Bytes,
    /// What `data` is.
    pub content_type: String,
    /// What the publisher attached; for a message in a dead-letter topic also the [`crate::dead_letter`] notes.
    pub metadata: BTreeMap<String, String>,
    /// When it was published, by the publisher's wall clock.
    pub published_at: Wall,
    /// 1 for the first attempt. Counts judged attempts: one cut short by a stop or a crash is not counted.
    pub attempt: u32,
    /// When the dispatcher stops waiting for the verdict and takes it for [`Verdict::Retry`].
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

/// What a message is called outside.
pub(crate) fn id(stamp: Stamp) -> String {
    format!("{:016x}{:04x}", stamp.revision, stamp.index)
}

/// The stamp of a message that is called `id` outside.
pub(crate) fn parse_id(id: &str) -> Option<Stamp> {
    let (revision, index) = id.split_at_checked(16).filter(|(_, index)| index.len() == 4)?;
    let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
    let revision = u64::from_str_radix(revision, 16).ok().filter(|_| is_hex)?;
    Some(Stamp { revision, index: u16::from_str_radix(index, 16).ok()? })
}

/// What became of a delivery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Done; never again to this group.
    Ack,
    /// Not done; again after the subscription's backoff, until its retries are used up.
    Retry {
        /// Why, for logs and the dead letter.
        reason: String,
    },
    /// Not done, because the consumer died at it. As [`Verdict::Retry`]; but such messages are handed out one at a time, and one
    /// that does it again and again is given up, if there is a dead-letter topic, however many retries it has left.
    Crash {
        /// What was seen of it.
        reason: String,
    },
    /// Not tried: others may have it at once, and it counts as no attempt.
    Release,
    /// Never to be done: to the dead-letter topic where there is one, dropped with a warning otherwise.
    Drop {
        /// Why, for logs and the dead letter.
        reason: String,
    },
}

impl Verdict {
    /// Whether it was a failed attempt, after which there may be another.
    #[must_use]
    pub fn is_failure(&self) -> bool {
        matches!(self, Self::Retry { .. } | Self::Crash { .. })
    }

    /// What it says of a message that was not handled.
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
    /// Handles `batch` and judges each of its messages, in order. The batch has one message unless the subscription
    /// asked for batches. Missing verdicts count as [`Verdict::Retry`], and so do a panic and the passing of the
    /// deadline, at which the future is dropped.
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
