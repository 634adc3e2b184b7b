//! Round-robin choice among the consumers of one group, with credit-based flow control. Pure: the time is an argument.
//!
//! A consumer that holds as many messages as it asked for is skipped, so a slow one gets less without being measured.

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

/// Most messages one consumer may hold, whatever it asks for: each is kept in memory until judged.
const HELD_MAX: u32 = 10_000;
// Two batches of the largest size fit the window.
const _: () = assert!(2 * HELD_MAX as usize <= WINDOW_MAX);

/// A consumer and what it asked for, within the bounds.
pub(crate) struct Subscriber {
    pub(crate) consumer: Arc<dyn Consumer>,
    pub(crate) options: SubscribeOptions,
    pub(crate) delivery_timeout: Duration,
    /// Most messages it holds now.
    most: AtomicU32,
    /// Where dead letters go: the topic of [`SubscribeOptions::dead_letter_topic`].
    pub(crate) dead_letters: Option<TopicKeys>,
    /// Cancelled once it is handed nothing more.
    pub(crate) ended: CancellationToken,
}

impl Subscriber {
    pub(crate) fn new(
        broker: &str,
        mut options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        delivery_timeout: Duration,
    ) -> Arc<Self> {
        let mut least = 1;
        if let Some(batch) = &mut options.batch {
            batch.max_messages = batch.max_messages.clamp(1, HELD_MAX);
            least = batch.max_messages;
        }
        options.max_in_flight = options.max_in_flight.clamp(least, HELD_MAX);
        let dead_letters = options.dead_letter_topic.as_ref();
        Arc::new(Self {
            consumer,
            delivery_timeout: options.delivery_timeout.unwrap_or(delivery_timeout),
            most: AtomicU32::new(options.max_in_flight),
            dead_letters: dead_letters.map(|topic| TopicKeys::new(broker, topic)),
            options,
            ended: CancellationToken::new(),
        })
    }

    /// Most messages it holds unjudged.
    pub(crate) fn most(&self) -> usize {
        as_count(self.most.load(Ordering::Relaxed))
    }

    /// An order has to follow, which has the dispatcher look.
    pub(crate) fn hold_up_to(&self, messages: u32) {
        self.most.store(messages.min(HELD_MAX), Ordering::Relaxed);
    }
}

/// What a dispatcher is told.
pub(crate) enum Order {
    /// Hand messages to this one. Answered once the group is durably registered.
    Join { subscriber: Arc<Subscriber>, reply: oneshot::Sender<Result<(), SubscribeError>> },
    /// Hand nothing new to it for the time being, or go on.
    Pause { subscriber: Arc<Subscriber>, paused: bool },
    /// One of them holds up to so many messages now.
    HoldUpTo { messages: u32 },
    /// Hand nothing new to it. Answered once it holds nothing and its verdicts are committed.
    Leave { subscriber: Arc<Subscriber>, reply: Option<oneshot::Sender<Left>> },
    /// Take back what it still holds.
    TakeBack { subscriber: Arc<Subscriber> },
    /// All leave. Answered (by dropping `done`) once the dispatcher is gone.
    Close { done: oneshot::Sender<()> },
    /// Take back whatever is still held.
    TakeBackAll,
    /// This delivery has ended.
    Ended { delivery: u64, outcome: Outcome },
}

/// How a delivery ended.
pub(crate) enum Outcome {
    /// The consumer answered.
    Judged(Vec<Verdict>),
    /// The consumer panicked, or stayed silent for too long; all messages are to be tried again.
    Failed(String),
    /// The dispatcher itself cut the delivery short, so it does not count.
    Cut,
}

/// The way to a dispatcher. Not bounded by a capacity but by what is sent: one end per delivery, whose number the credits
/// of consumers bound, and a few orders per subscription. So no sender ever waits.
pub(crate) type Orders = mpsc::UnboundedSender<Order>;

#[expect(clippy::disallowed_methods, reason = "bounded by what is sent, see `Orders`")]
pub(crate) fn orders() -> (Orders, mpsc::UnboundedReceiver<Order>) {
    mpsc::unbounded_channel()
}

/// The consumers of one group.
#[derive(Default)]
pub(crate) struct Consumers {
    entries: Vec<Entry>,
    /// Which of them is asked first.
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
    /// The verdict that has to be durable before the consumer is told that it has left; known once it holds nothing.
    last_verdict: Option<u64>,
}

/// What there is to hand out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stock {
    /// How many messages wait.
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

    /// Hands nothing more to `subscriber`. `judged` is the number of the last verdict so far.
    pub(crate) fn leave(
        &mut self,
        subscriber: &Arc<Subscriber>,
        reply: Option<oneshot::Sender<Left>>,
        judged: u64,
    ) {
        // For one that has left before, the reply is dropped, which tells it.
        if let Some(entry) = self.entry(subscriber) {
            entry.leave(reply, judged);
        }
    }

    pub(crate) fn leave_all(&mut self, judged: u64) {
        self.entries.iter_mut().for_each(|entry| entry.leave(None, judged));
    }

    pub(crate) fn is_leaving(&self, subscriber: &Arc<Subscriber>) -> bool {
        let entry = self.entries.iter().find(|entry| Arc::ptr_eq(&entry.subscriber, subscriber));
        entry.is_none_or(|entry| entry.leaving.is_some())
    }

    /// Whether any consumer waits until it has left.
    pub(crate) fn any_leaving(&self) -> bool {
        self.entries.iter().any(|entry| entry.leaving.is_some())
    }

    /// Which consumer gets the next delivery out of `stock`, and how many messages at most.
    pub(crate) fn pick(&mut self, stock: Stock, now: Mono) -> Option<(Arc<Subscriber>, usize)> {
        let count = self.entries.len();
        for step in 0..count {
            let index = (self.next + step) % count;
            let entry = &self.entries[index];
            if let Some(messages) = entry.share(stock, now) {
                self.next = (index + 1) % count;
                return Some((Arc::clone(&entry.subscriber), messages));
            }
        }
        None
    }

    /// When the first batch has waited long enough for more messages.
    pub(crate) fn batch_due(&self, stock: Stock) -> Option<Mono> {
        let since = stock.since?;
        let open = self.entries.iter().filter(|entry| entry.credit() > 0);
        let batches = open.filter_map(|entry| entry.subscriber.options.batch);
        batches.map(|batch| since.plus(batch.max_wait)).min()
    }

    /// Whether any consumer could be handed something.
    pub(crate) fn any_active(&self) -> bool {
        self.entries.iter().any(Entry::is_active)
    }

    /// Whether any consumer has room for another message.
    pub(crate) fn any_open(&self) -> bool {
        self.entries.iter().any(|entry| entry.credit() > 0)
    }

    /// The most messages that one delivery may have.
    pub(crate) fn largest_batch(&self) -> usize {
        let batches = self.entries.iter().filter_map(|entry| entry.subscriber.options.batch);
        batches.map(|batch| as_count(batch.max_messages)).max().unwrap_or(1)
    }

    /// `subscriber` was handed `messages`.
    pub(crate) fn handed(&mut self, subscriber: &Arc<Subscriber>, messages: usize) {
        if let Some(entry) = self.entry(subscriber) {
            entry.in_flight += messages;
        }
    }

    /// `subscriber` holds `messages` less, `abandoned` of them because they were taken back.
    pub(crate) fn returned(
        &mut self,
        subscriber: &Arc<Subscriber>,
        messages: usize,
        abandoned: usize,
        judged: u64,
    ) {
        let Some(entry) = self.entry(subscriber) else { return };
        entry.in_flight -= messages;
        let empty = entry.in_flight == 0;
        if let Some(leaving) = &mut entry.leaving {
            leaving.abandoned += abandoned;
            if empty {
                leaving.last_verdict = Some(judged);
            }
        }
    }

    /// Removes those that leave, hold nothing, and have nothing left to be committed; all verdicts up to `saved` are.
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
    /// Whatever ended the dispatcher, its consumers are told.
    fn drop(&mut self) {
        self.entries.iter().for_each(|entry| entry.subscriber.ended.cancel());
    }
}

impl Entry {
    fn leave(&mut self, reply: Option<oneshot::Sender<Left>>, judged: u64) {
        let leaving = self.leaving.get_or_insert_default();
        leaving.replies.extend(reply);
        if self.in_flight == 0 {
            leaving.last_verdict.get_or_insert(judged);
        }
    }

    fn is_active(&self) -> bool {
        self.leaving.is_none() && !self.paused && self.subscriber.most() > 0
    }

    fn credit(&self) -> usize {
        if !self.is_active() {
            return 0;
        }
        self.subscriber.most().saturating_sub(self.in_flight)
    }

    /// How many messages of `stock` it is to be handed now.
    fn share(&self, stock: Stock, now: Mono) -> Option<usize> {
        let credit = self.credit();
        let since = stock.since?;
        if credit == 0 || stock.messages == 0 {
            return None;
        }
        let Some(batch) = self.subscriber.options.batch else { return Some(1) };
        let full = as_count(batch.max_messages).min(credit);
        let due = stock.messages >= full || since.plus(batch.max_wait) <= now;
        due.then_some(full.min(stock.messages))
    }
}

fn as_count(messages: u32) -> usize {
    usize::try_from(messages).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Consumers, Stock, Subscriber};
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

    fn stock(messages: usize, since_ms: u64) -> Stock {
        Stock { messages, since: Some(Mono(since_ms * 1_000_000)) }
    }

    #[test]
    fn consumers_take_turns_within_their_credit() {
        let (one, two) = (subscriber(3, None), subscriber(1, None));
        let mut consumers = Consumers::default();
        consumers.join(Arc::clone(&one));
        consumers.join(Arc::clone(&two));
        let mut served = Vec::new();
        while let Some((picked, 1)) = consumers.pick(stock(9, 0), Mono(0)) {
            consumers.handed(&picked, 1);
            served.push(if Arc::ptr_eq(&picked, &one) { 1 } else { 2 });
        }
        assert_eq!(served, [1, 2, 1, 1]);
        consumers.pause(&one, true);
        consumers.returned(&one, 1, 0, 0);
        assert!(consumers.pick(stock(9, 0), Mono(0)).is_none());
        consumers.pause(&one, false);
        assert!(consumers.pick(stock(9, 0), Mono(0)).is_some());
        assert!(consumers.pick(Stock { messages: 0, since: None }, Mono(0)).is_none());
    }

    #[test]
    fn a_batch_is_full_or_has_waited() {
        let batch = Batch { max_messages: 10, max_wait: Duration::from_millis(50) };
        let mut consumers = Consumers::default();
        consumers.join(subscriber(1, Some(batch)));
        let at = |ms: u64| Mono(ms * 1_000_000);
        assert!(consumers.pick(stock(9, 100), at(149)).is_none());
        assert_eq!(consumers.batch_due(stock(9, 100)), Some(at(150)));
        assert_eq!(consumers.pick(stock(9, 100), at(150)).unwrap().1, 9);
        let (picked, messages) = consumers.pick(stock(25, 100), at(100)).unwrap();
        assert_eq!(messages, 10);
        consumers.handed(&picked, messages);
        assert!(consumers.pick(stock(25, 100), at(100)).is_none());
        assert_eq!(consumers.batch_due(stock(25, 100)), None, "no timer for one without credit");
    }

    #[test]
    fn leaving_waits_for_what_is_held_and_for_the_commit() {
        let one = subscriber(5, None);
        let mut consumers = Consumers::default();
        consumers.join(Arc::clone(&one));
        consumers.handed(&one, 2);
        let (reply, mut left) = oneshot::channel();
        consumers.leave(&one, Some(reply), 0);
        assert!(consumers.pick(stock(9, 0), Mono(0)).is_none());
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
