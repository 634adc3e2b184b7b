//! The consumers of one group, and which of them gets the next delivery.
//!
//! The choice is round-robin with credit-based flow control: a consumer that has reached its in-flight limit is skipped,
//! so a slow consumer gets fewer messages without being measured. Pure: the time is an argument.

use super::subscriber::{Subscriber, as_count};
use crate::subscription::{AppVersion, Left};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::Stamp;
use outrigger_resilience::{rollout::Split, sticky_key};
use std::sync::Arc;
use tokio::sync::oneshot;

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
    leaving: Option<Departure>,
    /// The messages of its verdicts that are not committed yet, by the number of the verdict.
    uncommitted: Vec<(u64, Stamp)>,
}

#[derive(Default)]
struct Departure {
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

/// What decides which version of an app a message is for.
#[derive(Clone, Copy)]
pub(crate) struct NextMessage<'a> {
    pub(crate) stamp: Stamp,
    pub(crate) key: Option<&'a str>,
    /// How many attempts have failed.
    pub(crate) failed: u32,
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
        let is_passed_on =
            |entry: &Entry| self.passes_on_leaving && entry.subscriber.process().is_some();
        self.entries.iter().any(|entry| entry.leaving.is_some() && !is_passed_on(entry))
    }

    /// The entries that the same consumer as `subscriber` has from its earlier connections.
    pub(crate) fn earlier_of(&self, subscriber: &Arc<Subscriber>) -> Vec<Arc<Subscriber>> {
        let id = |other: &Subscriber| other.survivor.as_ref().map(|survivor| survivor.id());
        let subscribers = self.entries.iter().map(|entry| &entry.subscriber);
        subscribers
            .filter(|other| id(other) == id(subscriber) && !Arc::ptr_eq(other, subscriber))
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
        next: Option<NextMessage<'_>>,
    ) {
        self.entries.iter_mut().for_each(|entry| entry.is_passed_over = false);
        if self.entries.len() <= 1 {
            return;
        }

        let mut subscribers = self.entries.iter().map(|entry| &entry.subscriber);
        let split = subscribers.find_map(|subscriber| {
            Some((split_of(&subscriber.options.instance_of.address)?, Arc::clone(subscriber)))
        });
        let Some(((split, first), next)) = split.zip(next) else { return };

        // Other apps may share the group, and have no rank.
        let rank = |entry: &Entry, is_for_new| {
            let AppVersion { address, version } = &entry.subscriber.options.instance_of;
            (*address == first.options.instance_of.address).then(|| split.rank(version, is_for_new))
        };
        let Stamp { revision, index } = next.stamp;
        let hash = next
            .key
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

#[cfg(test)]
mod tests {
    use super::{Consumers, ReadyMessages, Subscriber};
    use crate::{
        consumer::{Consumer, Delivery, Verdict},
        subscription::{Batch, Left, SubscribeOptions},
    };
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
