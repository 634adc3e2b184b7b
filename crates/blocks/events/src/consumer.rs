//! What a consumer of a group receives ([`Delivery`]) and returns ([`Verdict`]), whichever broker has the topic.

use crate::tables::{Message, id};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::Stamp;
use std::{collections::BTreeMap, sync::Arc};

/// One attempt at delivering one message to one consumer of a group.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The message's id: in the embedded broker, the stamp in hexadecimal. The same at every attempt.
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
    /// Since when it waits for the group: its publishing, or the group's registration or replay if that is later.
    pub due_at: Wall,
    /// When its time to live ends. A consumer that has not begun by then releases it.
    pub expires_at: Option<Wall>,
    /// 1 for the first attempt. An attempt interrupted by a stop or a crash is not counted.
    pub attempt: u32,
    /// When the dispatcher stops waiting for the verdict and assumes [`Verdict::Retry`].
    pub deadline: Deadline,
}

impl Delivery {
    /// An attempt at the message `stored` of `topic`, for a group that was registered or last replayed at `reads_since`.
    pub(crate) fn of(
        stored: Message,
        topic: &Arc<str>,
        stamp: Stamp,
        attempt: u32,
        reads_since: Wall,
        deadline: Deadline,
    ) -> Self {
        Self {
            id: id(stamp),
            expires_at: stored.expires_at_ms.map(Wall),
            topic: Arc::clone(topic),
            stamp,
            data: stored.data,
            content_type: stored.content_type,
            metadata: stored.metadata,
            published_at: Wall(stored.published_at_ms),
            due_at: Wall(stored.published_at_ms).max(reads_since),
            attempt,
            deadline,
        }
    }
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

/// Asks that the deliveries to a consumer start in the order in which they were dispatched. None waits for another's verdict.
#[derive(Debug, Default)]
pub struct StartOrder(pub(crate) ());

/// Handles messages.
pub trait Consumer: Send + Sync + 'static {
    /// Handles `batch` and returns a verdict for each message, in order. The batch has one message unless the
    /// subscription asked for batches. A missing verdict, a panic and a timeout count as [`Verdict::Retry`]; at the
    /// deadline the future is dropped.
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>>;

    /// For a consumer that sends all messages down one connection, where their order shows. Without it, concurrent
    /// deliveries start in any order.
    fn start_order(&self) -> Option<&StartOrder> {
        None
    }

    /// Is offered a message of its group that has expired undelivered. Returns whether it has recorded that.
    fn record_expired(&self, _data: &Bytes) -> bool {
        false
    }

    /// Whether it may have the messages of `topic`, which its topic filter has matched. Others are settled without a delivery.
    fn may_receive(&self, _topic: &str) -> bool {
        true
    }

    /// Whether its messages start sagas or workflows.
    fn is_trigger(&self) -> bool {
        false
    }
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

/// The deliveries that a consumer brings from its last dispatcher: running, or ended but perhaps not committed.
#[derive(Clone, Debug)]
pub(crate) struct Offer {
    /// When the group was registered or last replayed, according to that dispatcher.
    pub(crate) reads_since: Wall,
    /// Each message and the number of its attempt.
    pub(crate) attempts: Vec<(Stamp, u32)>,
}

/// A consumer whose deliveries outlive its dispatcher.
pub(crate) trait Survivor: Send + Sync + 'static {
    /// A random number, which stays the same from one connection or dispatcher to the next.
    fn id(&self) -> u64;

    /// Its process, unless that is this one.
    fn process(&self) -> Option<&str>;

    /// `None` at its first dispatcher. With an offer it joins paused, since it has yet to repeat its last commands.
    fn offer(&self) -> Option<Offer>;

    /// Returns the verdicts to come on the messages `stamps`, and cancels its other deliveries. Each dispatcher calls this
    /// once, before its first delivery.
    fn adopt(&self, reads_since: Wall, stamps: Vec<Stamp>) -> Vec<BoxFuture<'static, Verdict>>;

    /// Says that the deliveries of these messages are over: they are requeued, or their verdicts are committed.
    fn forget(&self, stamps: Vec<Stamp>);
}
