//! Consumers: what they receive ([`Delivery`]) and return ([`Verdict`]), and which consumer of a group is next.
//!
//! The choice is round-robin with credit-based flow control: a consumer that has reached its in-flight limit is skipped,
//! so a slow consumer gets fewer messages without being measured. Pure: the time is an argument.

use crate::{
    dispatch::adoption::Survivor,
    ledger::Pending,
    limits::WINDOW_MAX,
    subscription::{Left, SubscribeOptions},
    tables::{Message, TopicKeys, id},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall};
use outrigger_keyspace::Stamp;
use outrigger_resilience::{rollout::Split, sticky_key};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Upper bound of a consumer's in-flight limit: each message stays in memory until its verdict.
const CONSUMER_IN_FLIGHT_MAX: u32 = 10_000;
// Two batches of the largest size fit the window.
const _: () = assert!(2 * CONSUMER_IN_FLIGHT_MAX as usize <= WINDOW_MAX);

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

/// A consumer and its options, clamped to the limits.
pub(crate) struct Subscriber {
    pub(crate) consumer: Arc<dyn Consumer>,
    /// The same consumer, if its deliveries outlive the dispatcher.
    pub(crate) survivor: Option<Arc<dyn Survivor>>,
    pub(crate) options: SubscribeOptions,
    pub(crate) delivery_timeout: Duration,
    /// Its current in-flight limit.
    in_flight_limit: AtomicU32,
    /// Where dead letters go: the topic of [`SubscribeOptions::dead_letter_topic`].
    pub(crate) dead_letters: Option<TopicKeys>,
    /// Cancelled when the subscription ends.
    pub(crate) ended: CancellationToken,
}

impl Subscriber {
    pub(crate) fn new(
        broker: &str,
        mut options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        survivor: Option<Arc<dyn Survivor>>,
        delivery_timeout: Duration,
    ) -> Arc<Self> {
        let mut min = 1;
        if let Some(batch) = &mut options.batch {
            batch.max_messages = batch.max_messages.clamp(1, CONSUMER_IN_FLIGHT_MAX);
            min = batch.max_messages;
        }
        options.max_in_flight = options.max_in_flight.clamp(min, CONSUMER_IN_FLIGHT_MAX);
        let dead_letters = options.dead_letter_topic.as_ref();
        Arc::new(Self {
            consumer,
            survivor,
            delivery_timeout: options.delivery_timeout.unwrap_or(delivery_timeout),
            in_flight_limit: AtomicU32::new(options.max_in_flight),
            dead_letters: dead_letters.map(|topic| TopicKeys::new(broker, topic)),
            options,
            ended: CancellationToken::new(),
        })
    }

    /// Its process, if that is another one, in which its deliveries outlive the dispatcher.
    pub(crate) fn process(&self) -> Option<&str> {
        self.survivor.as_ref()?.process()
    }

    /// See [`Survivor::forget`].
    pub(crate) fn forget(&self, stamps: Vec<Stamp>) {
        if let Some(survivor) = self.survivor.as_ref().filter(|_| !stamps.is_empty()) {
            survivor.forget(stamps);
        }
    }

    /// Its current in-flight limit.
    pub(crate) fn in_flight_limit(&self) -> usize {
        as_count(self.in_flight_limit.load(Ordering::Relaxed))
    }

    /// Sets the in-flight limit. The caller must then send a command, to wake the dispatcher.
    pub(crate) fn set_in_flight_limit(&self, messages: u32) {
        self.in_flight_limit.store(messages.min(CONSUMER_IN_FLIGHT_MAX), Ordering::Relaxed);
    }
}

/// The consumers of one group.
#[derive(Default)]
pub(crate) struct Consumers {
    entries: Vec<Entry>,
    /// The index of the consumer whose turn is next.
    next: usize,
    passes_on_leaving: bool,
}

struct Entry {
    subscriber: Arc<Subscriber>,
    in_flight: usize,
    paused: bool,
    /// Whether the next message is for another version.
    is_passed_over: bool,
    leaving: Option<Leaving>,
    /// The messages of its verdicts that are not committed yet, by the number of the verdict.
    uncommitted: Vec<(u64, Stamp)>,
}

#[derive(Default)]
struct Leaving {
    replies: Vec<oneshot::Sender<Left>>,
    abandoned: usize,
    /// The verdict that must be committed before the consumer gets its reply; known once it has nothing in flight.
    last_verdict: Option<u64>,
}

/// The events of one bulk request, unless a single one is larger. Apps refuse requests over 4 MiB by default.
pub(crate) const BULK_BYTES_MAX: usize = 3 << 20;

/// The messages that are ready for delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyMessages {
    /// How many there are.
    pub(crate) messages: usize,
    /// About how many bytes they take.
    pub(crate) bytes: usize,
    /// Since when the oldest waits.
    pub(crate) since: Option<Mono>,
}

impl Consumers {
    pub(crate) fn join(&mut self, subscriber: Arc<Subscriber>) {
        let leaving = None;
        let uncommitted = Vec::new();
        self.entries.push(Entry {
            subscriber,
            in_flight: 0,
            paused: false,
            is_passed_over: false,
            leaving,
            uncommitted,
        });
    }

    pub(crate) fn pause(&mut self, subscriber: &Arc<Subscriber>, paused: bool) {
        if let Some(entry) = self.entry(subscriber) {
            entry.paused = paused;
        }
    }

    /// Stops new deliveries to `subscriber`. `verdict_count` is the number of the last verdict so far.
    pub(crate) fn leave(
        &mut self,
        subscriber: &Arc<Subscriber>,
        reply: Option<oneshot::Sender<Left>>,
        verdict_count: u64,
    ) {
        // If it has left already, dropping `reply` notifies the caller.
        if let Some(entry) = self.entry(subscriber) {
            entry.leave(reply, verdict_count);
        }
    }

    /// Makes all consumers leave, except those that move on to the next dispatcher.
    pub(crate) fn leave_all(&mut self, verdict_count: u64) {
        let ending = self.entries.iter_mut().filter(|entry| entry.subscriber.process().is_none());
        ending.for_each(|entry| entry.leave(None, verdict_count));
    }

    /// Stops waiting for the leaving consumers that can finish at the next dispatcher.
    pub(crate) fn pass_on_leaving(&mut self) {
        self.passes_on_leaving = true;
    }

    /// Whether a closing dispatcher has to wait for a consumer.
    pub(crate) fn any_awaited(&self) -> bool {
        let is_passed_on = |it: &Entry| self.passes_on_leaving && it.subscriber.process().is_some();
        self.entries.iter().any(|entry| entry.leaving.is_some() && !is_passed_on(entry))
    }

    /// The entries that the same consumer as `subscriber` has from its earlier connections.
    pub(crate) fn earlier_of(&self, subscriber: &Arc<Subscriber>) -> Vec<Arc<Subscriber>> {
        let id = |one: &Subscriber| one.survivor.as_ref().map(|survivor| survivor.id());
        let all = self.entries.iter().map(|entry| &entry.subscriber);
        all.filter(|one| id(one) == id(subscriber) && !Arc::ptr_eq(one, subscriber))
            .cloned()
            .collect()
    }

    /// The [process](Subscriber::process) of each consumer that has one.
    pub(crate) fn processes(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().filter_map(|entry| entry.subscriber.process())
    }

    /// Notes that the verdicts of `subscriber` on these messages are committed with the verdict number `verdict_count`.
    pub(crate) fn judged(
        &mut self,
        subscriber: &Arc<Subscriber>,
        stamps: Vec<Stamp>,
        verdict_count: u64,
    ) {
        if let Some(entry) = self.entry(subscriber) {
            entry.uncommitted.extend(stamps.into_iter().map(|stamp| (verdict_count, stamp)));
        }
    }

    /// Lets the consumers forget their verdicts up to the number `saved`.
    pub(crate) fn committed(&mut self, saved: u64) {
        for Entry { subscriber, uncommitted, .. } in &mut self.entries {
            let count = uncommitted.partition_point(|(number, _)| *number <= saved);
            subscriber.forget(uncommitted.drain(..count).map(|(_, stamp)| stamp).collect());
        }
    }

    pub(crate) fn is_leaving(&self, subscriber: &Subscriber) -> bool {
        let entry = self
            .entries
            .iter()
            .find(|entry| std::ptr::eq(&raw const *entry.subscriber, subscriber));
        entry.is_none_or(|entry| entry.leaving.is_some())
    }

    /// Lets one consumer record a message that has expired undelivered.
    pub(crate) fn record_expired(&self, data: &Bytes) {
        self.entries.iter().any(|entry| entry.subscriber.consumer.record_expired(data));
    }

    /// Whether any consumer is leaving.
    pub(crate) fn any_leaving(&self) -> bool {
        self.entries.iter().any(|entry| entry.leaving.is_some())
    }

    /// Passes over the consumers of the versions that the `next` message is not for, if their app has a split.
    pub(crate) fn divide(
        &mut self,
        split_of: impl Fn(&str) -> Option<Arc<Split>>,
        next: Option<&Pending>,
    ) {
        self.entries.iter_mut().for_each(|entry| entry.is_passed_over = false);
        let is_shared = self.entries.len() > 1;
        let mut apps = self.entries.iter().filter(|_| is_shared).map(|entry| &entry.subscriber);
        let split =
            apps.find_map(|it| Some((split_of(&it.options.instance_of.0)?, Arc::clone(it))));
        let Some(((split, first), next)) = split.zip(next) else { return };
        // Other apps may share the group, and have no rank.
        let rank = |entry: &Entry, is_for_new| {
            let (app, version) = &entry.subscriber.options.instance_of;
            (*app == first.options.instance_of.0).then(|| split.rank(version, is_for_new))
        };
        let Stamp { revision, index } = next.stamp;
        let hash = next
            .key
            .as_ref()
            .map_or(revision.rotate_left(16) ^ u64::from(index), |key| sticky_key(key.as_bytes()));
        // A new version that has only a part of the messages must not hold up the rest.
        let has_room = split.share >= 1.0
            || self.entries.iter().any(|entry| rank(entry, true) == Some(0) && entry.credit() > 0);
        // Every second attempt is for the old version. The new one may be the fix for what that keeps failing.
        let is_for_new = next.failed % 2 == 0 && split.is_for_new(hash) && has_room;
        let best = self
            .entries
            .iter()
            // One that pulls counts between its requests too.
            .filter(|entry| entry.leaving.is_none() && !entry.paused)
            .filter_map(|entry| rank(entry, is_for_new))
            .min();
        self.entries
            .iter_mut()
            .for_each(|entry| entry.is_passed_over = rank(entry, is_for_new) > best);
    }

    /// Chooses the consumer of the next delivery, and the most messages that it may get.
    pub(crate) fn pick(
        &mut self,
        ready: ReadyMessages,
        now: Mono,
    ) -> Option<(Arc<Subscriber>, usize)> {
        let count = self.entries.len();
        for step in 0..count {
            let index = (self.next + step) % count;
            let entry = &self.entries[index];
            if let Some(messages) = entry.share(ready, now) {
                self.next = (index + 1) % count;
                return Some((Arc::clone(&entry.subscriber), messages));
            }
        }
        None
    }

    /// When the first batch has waited long enough for more messages.
    pub(crate) fn batch_due(&self, ready: ReadyMessages) -> Option<Mono> {
        let since = ready.since?;
        let open = self.entries.iter().filter(|entry| entry.credit() > 0);
        let batches = open.filter_map(|entry| entry.subscriber.options.batch);
        batches.map(|batch| since.plus(batch.max_wait)).min()
    }

    /// Whether any consumer is neither paused nor leaving, and has an in-flight limit above zero.
    pub(crate) fn any_active(&self) -> bool {
        self.entries.iter().any(Entry::is_active)
    }

    /// Whether any consumer has credit for another message.
    pub(crate) fn any_open(&self) -> bool {
        self.entries.iter().any(|entry| entry.credit() > 0)
    }

    /// The most messages that one delivery may have.
    pub(crate) fn largest_batch(&self) -> usize {
        let batches = self.entries.iter().filter_map(|entry| entry.subscriber.options.batch);
        batches.map(|batch| as_count(batch.max_messages)).max().unwrap_or(1)
    }

    /// Counts `messages` as in flight to `subscriber`.
    pub(crate) fn handed(&mut self, subscriber: &Arc<Subscriber>, messages: usize) {
        if let Some(entry) = self.entry(subscriber) {
            entry.in_flight += messages;
        }
    }

    /// Counts `messages` of `subscriber` as finished, `abandoned` of them without an attempt being counted.
    pub(crate) fn returned(
        &mut self,
        subscriber: &Arc<Subscriber>,
        messages: usize,
        abandoned: usize,
        verdict_count: u64,
    ) {
        let Some(entry) = self.entry(subscriber) else { return };
        entry.in_flight -= messages;
        let empty = entry.in_flight == 0;
        if let Some(leaving) = &mut entry.leaving {
            leaving.abandoned += abandoned;
            if empty {
                leaving.last_verdict = Some(verdict_count);
            }
        }
    }

    /// Removes leaving consumers whose deliveries have ended and whose verdicts are committed. `saved` is the last
    /// committed verdict.
    pub(crate) fn remove_left(&mut self, saved: u64) {
        let gone = |entry: &mut Entry| {
            let leaving = entry.leaving.as_ref();
            leaving.and_then(|leaving| leaving.last_verdict).is_some_and(|last| last <= saved)
        };
        for entry in self.entries.extract_if(.., gone) {
            entry.subscriber.ended.cancel();
            let Some(leaving) = entry.leaving else { continue };
            let left = Left { abandoned: leaving.abandoned, settled: true };
            for reply in leaving.replies {
                // The caller may have stopped waiting.
                let _: Result<(), Left> = reply.send(left);
            }
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    fn entry(&mut self, subscriber: &Arc<Subscriber>) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| Arc::ptr_eq(&entry.subscriber, subscriber))
    }
}

impl Drop for Consumers {
    /// Notifies the consumers, however the dispatcher ended.
    fn drop(&mut self) {
        self.entries.iter().for_each(|entry| entry.subscriber.ended.cancel());
    }
}

impl Entry {
    fn leave(&mut self, reply: Option<oneshot::Sender<Left>>, verdict_count: u64) {
        let leaving = self.leaving.get_or_insert_default();
        leaving.replies.extend(reply);
        if self.in_flight == 0 {
            leaving.last_verdict.get_or_insert(verdict_count);
        }
    }

    fn is_active(&self) -> bool {
        self.leaving.is_none() && !self.paused && self.subscriber.in_flight_limit() > 0
    }

    fn credit(&self) -> usize {
        if !self.is_active() || self.is_passed_over {
            return 0;
        }
        self.subscriber.in_flight_limit().saturating_sub(self.in_flight)
    }

    /// How many of the ready messages this consumer gets now.
    fn share(&self, ready: ReadyMessages, now: Mono) -> Option<usize> {
        let credit = self.credit();
        let since = ready.since?;
        if credit == 0 || ready.messages == 0 {
            return None;
        }
        let Some(batch) = self.subscriber.options.batch else { return Some(1) };
        let full = as_count(batch.max_messages).min(credit);
        let is_full = ready.messages >= full || ready.bytes >= BULK_BYTES_MAX;
        let due = is_full || since.plus(batch.max_wait) <= now;
        due.then_some(full.min(ready.messages))
    }
}

fn as_count(messages: u32) -> usize {
    usize::try_from(messages).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Consumer, Consumers, Delivery, ReadyMessages, Subscriber, Verdict};
    use crate::subscription::{Batch, Left, SubscribeOptions};
    use outrigger_kernel::{BoxFuture, Mono};
    use std::{sync::Arc, time::Duration};
    use tokio::sync::oneshot;

    struct Idle;

    impl Consumer for Idle {
        fn deliver(&self, _: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
            Box::pin(async { vec![] })
        }
    }

    fn subscriber(max_in_flight: u32, batch: Option<Batch>) -> Arc<Subscriber> {
        let options = SubscribeOptions { max_in_flight, batch, ..SubscribeOptions::new("t", "g") };
        Subscriber::new("b", options, Arc::new(Idle), None, Duration::from_secs(1))
    }

    fn ready(messages: usize, since_ms: u64) -> ReadyMessages {
        ReadyMessages { messages, bytes: 0, since: Some(Mono(since_ms * 1_000_000)) }
    }

    #[test]
    fn consumers_take_turns_within_their_credit() {
        let one = subscriber(3, None);
        let two = subscriber(1, None);
        let mut consumers = Consumers::default();
        consumers.join(Arc::clone(&one));
        consumers.join(Arc::clone(&two));
        let mut served = Vec::new();
        while let Some((picked, 1)) = consumers.pick(ready(9, 0), Mono(0)) {
            consumers.handed(&picked, 1);
            served.push(if Arc::ptr_eq(&picked, &one) { 1 } else { 2 });
        }
        assert_eq!(served, [1, 2, 1, 1]);
        consumers.pause(&one, true);
        consumers.returned(&one, 1, 0, 0);
        assert!(consumers.pick(ready(9, 0), Mono(0)).is_none());
        consumers.pause(&one, false);
        assert!(consumers.pick(ready(9, 0), Mono(0)).is_some());
        assert!(
            consumers.pick(ReadyMessages { messages: 0, bytes: 0, since: None }, Mono(0)).is_none()
        );
    }

    #[test]
    fn a_batch_is_full_or_has_waited() {
        let batch = Batch { max_messages: 10, max_wait: Duration::from_millis(50) };
        let mut consumers = Consumers::default();
        consumers.join(subscriber(1, Some(batch)));
        let at = |ms: u64| Mono(ms * 1_000_000);
        assert!(consumers.pick(ready(9, 100), at(149)).is_none());
        let large = ReadyMessages { bytes: 4 << 20, ..ready(9, 100) };
        assert_eq!(consumers.pick(large, at(100)).unwrap().1, 9, "full by its bytes");
        assert_eq!(consumers.batch_due(ready(9, 100)), Some(at(150)));
        assert_eq!(consumers.pick(ready(9, 100), at(150)).unwrap().1, 9);
        let (picked, messages) = consumers.pick(ready(25, 100), at(100)).unwrap();
        assert_eq!(messages, 10);
        consumers.handed(&picked, messages);
        assert!(consumers.pick(ready(25, 100), at(100)).is_none());
        assert_eq!(consumers.batch_due(ready(25, 100)), None, "no timer for one without credit");
    }

    #[test]
    fn leaving_waits_for_what_is_held_and_for_the_commit() {
        let one = subscriber(5, None);
        let mut consumers = Consumers::default();
        consumers.join(Arc::clone(&one));
        consumers.handed(&one, 2);
        let (reply, mut left) = oneshot::channel();
        consumers.leave(&one, Some(reply), 0);
        assert!(consumers.pick(ready(9, 0), Mono(0)).is_none());
        consumers.returned(&one, 1, 0, 7);
        consumers.remove_left(7);
        assert!(left.try_recv().is_err());
        consumers.returned(&one, 1, 1, 8);
        consumers.remove_left(7);
        assert!(left.try_recv().is_err());
        consumers.remove_left(8);
        assert_eq!(left.try_recv(), Ok(Left { abandoned: 1, settled: true }));
        assert_eq!(consumers.len(), 0);
    }
}
