//! Round-robin choice among the consumers of one group, with credit-based flow control. Pure: the time is an argument.
//!
//! A consumer that has reached its in-flight limit is skipped, so a slow consumer gets fewer messages without being
//! measured.

use crate::{
    error::SubscribeError,
    limits::WINDOW_MAX,
    message::{Consumer, Verdict},
    subscription::{Left, SubscribeOptions},
    tables::TopicKeys,
};
use outrigger_kernel::Mono;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

/// Upper bound of a consumer's in-flight limit: each message stays in memory until its verdict.
const CONSUMER_IN_FLIGHT_MAX: u32 = 10_000;
// Two batches of the largest size fit the window.
const _: () = assert!(2 * CONSUMER_IN_FLIGHT_MAX as usize <= WINDOW_MAX);

/// A consumer and its options, clamped to the limits.
pub(crate) struct Subscriber {
    pub(crate) consumer: Arc<dyn Consumer>,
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
            delivery_timeout: options.delivery_timeout.unwrap_or(delivery_timeout),
            in_flight_limit: AtomicU32::new(options.max_in_flight),
            dead_letters: dead_letters.map(|topic| TopicKeys::new(broker, topic)),
            options,
            ended: CancellationToken::new(),
        })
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

/// A command to a dispatcher.
pub(crate) enum Command {
    /// Adds a consumer. Answered once the group is durably registered.
    Join { subscriber: Arc<Subscriber>, reply: oneshot::Sender<Result<(), SubscribeError>> },
    /// Pauses or resumes deliveries to a consumer.
    Pause { subscriber: Arc<Subscriber>, paused: bool },
    /// The in-flight limit of a consumer has changed.
    SetInFlightLimit { messages: u32 },
    /// Stops new deliveries to a consumer. Answered once it has none in flight and its verdicts are committed.
    Leave { subscriber: Arc<Subscriber>, reply: Option<oneshot::Sender<Left>> },
    /// Cancels a consumer's deliveries in flight.
    TakeBack { subscriber: Arc<Subscriber> },
    /// All consumers leave. `done` is dropped when the dispatcher has ended.
    Close { done: oneshot::Sender<()> },
    /// Cancels all deliveries in flight.
    TakeBackAll,
    /// This delivery has ended.
    Ended { delivery: u64, outcome: Outcome },
}

/// How a delivery ended.
pub(crate) enum Outcome {
    /// The consumer returned verdicts.
    Verdicts(Vec<Verdict>),
    /// The consumer panicked or timed out; all messages are retried.
    Failed(String),
    /// The dispatcher cancelled the delivery, so it does not count as an attempt.
    Cancelled,
}

/// The sender of a dispatcher's commands. Senders never wait: the queue has no fixed capacity, but holds only one
/// command per delivery, which the consumers' credits limit, and a few per subscription.
pub(crate) type CommandSender = mpsc::UnboundedSender<Command>;

#[expect(clippy::disallowed_methods, reason = "bounded by what is sent, see `CommandSender`")]
pub(crate) fn commands() -> (CommandSender, mpsc::UnboundedReceiver<Command>) {
    mpsc::unbounded_channel()
}

/// The consumers of one group.
#[derive(Default)]
pub(crate) struct Consumers {
    entries: Vec<Entry>,
    /// The index of the consumer whose turn is next.
    next: usize,
}

struct Entry {
    subscriber: Arc<Subscriber>,
    in_flight: usize,
    paused: bool,
    leaving: Option<Leaving>,
}

#[derive(Default)]
struct Leaving {
    replies: Vec<oneshot::Sender<Left>>,
    abandoned: usize,
    /// The verdict that must be committed before the consumer gets its reply; known once it has nothing in flight.
    last_verdict: Option<u64>,
}

/// The messages that are ready for delivery.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadyMessages {
    /// How many there are.
    pub(crate) messages: usize,
    /// Since when the oldest waits.
    pub(crate) since: Option<Mono>,
}

impl Consumers {
    pub(crate) fn join(&mut self, subscriber: Arc<Subscriber>) {
        self.entries.push(Entry { subscriber, in_flight: 0, paused: false, leaving: None });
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

    pub(crate) fn leave_all(&mut self, verdict_count: u64) {
        self.entries.iter_mut().for_each(|entry| entry.leave(None, verdict_count));
    }

    pub(crate) fn is_leaving(&self, subscriber: &Arc<Subscriber>) -> bool {
        let entry = self.entries.iter().find(|entry| Arc::ptr_eq(&entry.subscriber, subscriber));
        entry.is_none_or(|entry| entry.leaving.is_some())
    }

    /// Whether any consumer is leaving.
    pub(crate) fn any_leaving(&self) -> bool {
        self.entries.iter().any(|entry| entry.leaving.is_some())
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
        if !self.is_active() {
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
        let due = ready.messages >= full || since.plus(batch.max_wait) <= now;
        due.then_some(full.min(ready.messages))
    }
}

fn as_count(messages: u32) -> usize {
    usize::try_from(messages).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Consumers, ReadyMessages, Subscriber};
    use crate::{
        message::{Consumer, Delivery, Verdict},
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
        Subscriber::new("b", options, Arc::new(Idle), Duration::from_secs(1))
    }

    fn ready(messages: usize, since_ms: u64) -> ReadyMessages {
        ReadyMessages { messages, since: Some(Mono(since_ms * 1_000_000)) }
    }

    #[test]
    fn consumers_take_turns_within_their_credit() {
        let (one, two) = (subscriber(3, None), subscriber(1, None));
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
        assert!(consumers.pick(ReadyMessages { messages: 0, since: None }, Mono(0)).is_none());
    }

    #[test]
    fn a_batch_is_full_or_has_waited() {
        let batch = Batch { max_messages: 10, max_wait: Duration::from_millis(50) };
        let mut consumers = Consumers::default();
        consumers.join(subscriber(1, Some(batch)));
        let at = |ms: u64| Mono(ms * 1_000_000);
        assert!(consumers.pick(ready(9, 100), at(149)).is_none());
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
