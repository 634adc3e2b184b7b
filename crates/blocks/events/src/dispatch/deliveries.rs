//! Starts the dispatcher's deliveries to consumers, and records their verdicts in the ledger.

use super::{Dispatcher, InFlight};
use crate::{
    claim_check::{Download, Downloader},
    consumers::{Consumer, Delivery, Subscriber, Verdict},
    dead_letter::{self, Cause, Provenance, clipped},
    error::SubscribeError,
    fate::{Fate, Fates, History},
    ledger::Pending,
    publish,
    start_order::{StartOrder, in_turn},
    subscription::Left,
    tables::{Attempts, Message, full_size, id},
};
use futures_util::FutureExt;
use outrigger_kernel::{Deadline, TaskHandle, World, logical, within};
use outrigger_keyspace::Record;
use std::{
    any::Any,
    panic::AssertUnwindSafe,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// The delay before a message is redelivered whose dead letter did not fit into the full store.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);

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
    /// All consumers leave, or move on to the next dispatcher. `done` is dropped when the dispatcher has ended.
    Close { done: oneshot::Sender<()> },
    /// After `Close`: cancels the deliveries that the next dispatcher cannot adopt.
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

impl Outcome {
    /// A verdict for each of `count` messages.
    pub(crate) fn verdicts(self, count: usize) -> Vec<Verdict> {
        match self {
            Self::Verdicts(mut verdicts) => {
                verdicts.resize_with(count, || Verdict::retry("the consumer gave no verdict"));
                verdicts
            }
            Self::Failed(reason) => vec![Verdict::retry(reason); count],
            Self::Cancelled => vec![Verdict::Release; count],
        }
    }
}

/// The sender of a dispatcher's commands. Senders never wait: the queue has no fixed capacity, but holds only one
/// command per delivery, which the consumers' credits limit, and a few per subscription.
pub(crate) type CommandSender = mpsc::UnboundedSender<Command>;

#[expect(clippy::disallowed_methods, reason = "bounded by what is sent, see `CommandSender`")]
pub(crate) fn commands() -> (CommandSender, mpsc::UnboundedReceiver<Command>) {
    mpsc::unbounded_channel()
}

impl Dispatcher {
    pub(super) fn handle_command(&mut self, command: Command) {
        match command {
            Command::Join { subscriber, reply } => {
                let answer = if self.closing.is_empty() {
                    self.consumers.join(Arc::clone(&subscriber));
                    self.take_offer(&subscriber);
                    Ok(())
                } else {
                    Err(SubscribeError::Closed)
                };
                // A subscriber that stopped waiting leaves when its handle is dropped.
                drop(reply.send(answer));
            }
            Command::Pause { subscriber, paused } => self.consumers.pause(&subscriber, paused),
            // The command only wakes the loop, which reads the new limit.
            Command::SetInFlightLimit { .. } => {}
            Command::Leave { subscriber, reply } => {
                self.consumers.leave(&subscriber, reply, self.ledger.verdict_count());
            }
            Command::TakeBack { subscriber } => {
                self.take_back(|one| Arc::ptr_eq(one, &subscriber));
            }
            Command::Close { done } => {
                self.closing.push(done);
                self.consumers.leave_all(self.ledger.verdict_count());
            }
            Command::TakeBackAll => {
                self.consumers.pass_on_leaving();
                self.take_back(|one| one.process().is_none());
            }
            Command::Ended { delivery, outcome } => self.apply_verdicts(delivery, outcome),
        }
    }

    /// Cancels deliveries; each still reports its end with a command.
    pub(super) fn take_back(&mut self, of: impl Fn(&Arc<Subscriber>) -> bool) {
        self.drop_offers(&of);
        for delivered in self.in_flight.values_mut().filter(|delivered| of(&delivered.subscriber)) {
            delivered.task.take().into_iter().for_each(TaskHandle::abort);
        }
    }

    /// Starts deliveries of ready messages to the consumers that have credit.
    pub(super) fn start_deliveries(&mut self) {
        while !self.is_blocked() {
            let (now, directory) = (self.now(), self.start.shared.directory.get());
            self.consumers.divide(|app| directory?.split(app), self.ledger.peek());
            let Some((subscriber, max_messages)) = self.consumers.pick(self.ready(), now) else {
                break;
            };
            let deadline = Deadline(now.plus(subscriber.delivery_timeout));
            let settings = &self.start.shared.settings;
            let room = settings.in_flight_bytes.saturating_sub(self.in_flight_size.1).max(1);
            let (mut messages, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
            let mut blobs = Vec::new();
            while messages.len() < max_messages
                && bytes < room
                && let Some(message) = self.ledger.take(messages.last())
            {
                if message.value.is_empty() {
                    // A dead letter that was redriven or discarded.
                    self.ledger.settle(&message);
                    continue;
                }
                if let Some(suspects) = &mut self.suspects
                    && !suspects.may_deliver(&message, messages.is_empty())
                {
                    suspects.hold_back(message);
                    continue;
                }
                bytes += full_size(&message.value);
                match self.open(&message, deadline) {
                    Ok((delivery, blob)) => {
                        blobs.extend(blob.map(|blob| (batch.len(), blob)));
                        let (suspects, number) = (self.suspects.as_mut(), self.deliveries + 1);
                        let alone =
                            suspects.is_some_and(|all| all.mark_in_flight(&message, number));
                        messages.push(message);
                        batch.push(delivery);
                        if alone {
                            break;
                        }
                    }
                    Err((cause, reason)) => self.give_up(&subscriber, message, cause, reason),
                }
            }
            if messages.is_empty() {
                continue;
            }
            add(&self.start.counters.delivered, messages.len());
            let mut consumer = Arc::clone(&subscriber.consumer);
            if !blobs.is_empty() {
                let shared = Arc::clone(&self.start.shared);
                consumer = Arc::new(Downloader { shared, consumer, blobs });
            }
            let (world, timeout) = (self.start.shared.space.world(), subscriber.delivery_timeout);
            let outcome = attempt(Arc::clone(world), consumer, timeout, deadline, batch);
            self.start_delivery(subscriber, messages, outcome);
            self.release_suspects();
        }
    }

    /// Counts `messages` as in flight until their `outcome`.
    pub(super) fn start_delivery(
        &mut self,
        subscriber: Arc<Subscriber>,
        messages: Vec<Pending>,
        outcome: impl Future<Output = Outcome> + Send + 'static,
    ) {
        self.consumers.handed(&subscriber, messages.len());
        self.in_flight_size.0 += messages.len();
        self.in_flight_size.1 += size(&messages);
        self.deliveries += 1;
        let (world, commands) = (self.start.shared.space.world(), self.start.commands.clone());
        let task = Some(spawn_delivery(&**world, commands, self.deliveries, outcome));
        self.in_flight.insert(self.deliveries, InFlight { subscriber, messages, task });
    }

    /// Decodes `message` for a consumer. Fails if it has expired or is damaged.
    fn open(
        &self,
        message: &Pending,
        deadline: Deadline,
    ) -> Result<(Delivery, Option<Download>), (Cause, &'static str)> {
        let Ok(mut stored) = Message::decode_record(message.value.clone()) else {
            return Err((Cause::Damaged, "its stored bytes are not a message"));
        };
        let world = &**self.start.shared.space.world();
        // By both clocks, since that of this host may be ahead.
        let is_over = |at| at <= world.wall().0 && at <= self.start.shared.space.now().0;
        if stored.expires_at_ms.is_some_and(is_over) {
            add(&self.start.counters.expired, 1);
            self.consumers.record_expired(&stored.data);
            return Err((Cause::Expired, "its time to live ran out"));
        }
        // Advance the logical clock, so that the consumer's actions are ordered after the publish.
        logical::observe(world, stored.stamp());
        let attempt = message.failed.saturating_add(1);
        if attempt > 1 {
            stored.metadata.remove(dead_letter::FIRST_FAILURE);
        }
        let was_given_up = stored.was_given_up();
        if was_given_up {
            stored.data = dead_letter::without_expiration(stored.data);
        }
        let blob = stored.blob.take().map(|blob| Download { blob, was_given_up });
        let (topic, stamp) = (&self.start.topic, message.stamp);
        Ok((Delivery::of(stored, topic, stamp, attempt, self.reads_since, deadline), blob))
    }

    fn apply_verdicts(&mut self, delivery: u64, outcome: Outcome) {
        let Some(InFlight { subscriber, messages, .. }) = self.in_flight.remove(&delivery) else {
            return;
        };
        if let Some(suspects) = &mut self.suspects {
            suspects.ended(delivery);
        }
        let count = messages.len();
        self.in_flight_size.0 -= count;
        self.in_flight_size.1 -= size(&messages);
        let mut fates = Fates::new(&subscriber.options, self.consumers.is_leaving(&subscriber));
        let mut taken_back = Vec::new();
        let mut judged = Vec::with_capacity(count);
        for (message, verdict) in messages.into_iter().zip(outcome.verdicts(count)) {
            let history = History {
                key: message.key.as_ref(),
                failed: message.failed,
                crashes: self.suspects.as_ref().map_or(0, |all| all.crashes_of(&message)),
                redelivery: None,
            };
            let fate = fates.decide(history, verdict, || self.start.shared.space.world().random());
            if fate != Fate::Released {
                judged.push(message.stamp);
            }
            match fate {
                Fate::Handled => {
                    add(&self.start.counters.acked, 1);
                    self.clear_suspect(&message);
                    self.ledger.settle(&message);
                }
                Fate::Released => taken_back.push(message),
                Fate::Retried { pause, reason, has_crashed } => {
                    if has_crashed {
                        self.suspects.get_or_insert_default().crashed(&message);
                    }
                    self.park(message, pause, &reason);
                }
                Fate::GivenUp { cause, reason } => {
                    self.give_up(&subscriber, message, cause, &reason)
                }
            }
        }
        let abandoned = taken_back.len();
        subscriber.forget(taken_back.iter().map(|message| message.stamp).collect());
        self.consumers.judged(&subscriber, judged, self.ledger.verdict_count());
        self.ledger.put_back(taken_back);
        self.release_suspects();
        self.consumers.returned(&subscriber, count, abandoned, self.ledger.verdict_count());
    }

    /// Requeues the suspected poison messages, unless one of them is in flight.
    fn release_suspects(&mut self) {
        if let Some(suspects) = &mut self.suspects {
            self.ledger.put_back(suspects.next());
        }
    }

    fn clear_suspect(&mut self, message: &Pending) {
        if let Some(suspects) = &mut self.suspects {
            suspects.clear(message);
        }
    }

    /// Records a failed attempt, and sets `message` aside for `pause`.
    fn park(&mut self, mut message: Pending, pause: Duration, reason: &str) {
        let failed = message.failed.saturating_add(1);
        add(&self.start.counters.retried, 1);
        let world = self.start.shared.space.world();
        let (mono, wall) = (world.mono(), world.wall());
        if failed == 1 {
            message.value = dead_letter::note_first_failure(&message.value, reason, wall);
        }
        let record = Attempts {
            failed,
            not_before_ms: wall.plus(pause).0,
            pause_ms: u64::try_from(pause.as_millis()).unwrap_or(u64::MAX),
            reason: clipped(reason).to_owned(),
            first_failed_ms: wall.0,
            message_bytes: 0,
            key: String::new(),
        };
        self.ledger.park(message, record, mono.plus(pause));
    }

    /// Dead-letters `message`, or drops it if there is no dead-letter topic.
    fn give_up(&mut self, subscriber: &Subscriber, message: Pending, cause: Cause, reason: &str) {
        self.clear_suspect(&message);
        let (topic, group) = (&self.start.topic, &self.start.group);
        let (id, counters) = (id(message.stamp), &self.start.counters);
        let attempts = cause.attempts(message.failed);
        let is_kept = subscriber.options.dead_letter_topic.as_ref();
        let is_kept = is_kept.is_some_and(|topic| self.start.shared.keeps(topic));
        let Some(keys) = subscriber.dead_letters.as_ref().filter(|_| is_kept) else {
            add(&counters.dropped, 1);
            let cause = cause.word();
            tracing::warn!(%topic, %group, id, cause, reason, attempts, "message dropped for good");
            self.ledger.settle(&message);
            return;
        };
        add(&counters.dead_lettered, 1);
        let world = self.start.shared.space.world();
        let provenance = Provenance { cause, reason, topic, group, id: &id, attempts };
        let value = dead_letter::write(&message.value, provenance, world.wall());
        let writes =
            vec![publish::append(keys, value), publish::count(keys, 1), publish::exists(keys)];
        let or_else = world.mono().plus(NO_ROOM_PAUSE);
        self.ledger.give_up(message, attempts, writes, or_else);
    }
}

fn add(counter: &AtomicU64, by: usize) {
    counter.fetch_add(u64::try_from(by).unwrap_or(u64::MAX), Ordering::Relaxed);
}

fn size(messages: &[Pending]) -> usize {
    messages.iter().map(|message| full_size(&message.value)).sum()
}

/// Spawns the task of delivery number `delivery`. It sends exactly one [`Command::Ended`], even if it is aborted before
/// it runs.
pub(crate) fn spawn_delivery(
    world: &dyn World,
    commands: CommandSender,
    delivery: u64,
    outcome: impl Future<Output = Outcome> + Send + 'static,
) -> TaskHandle {
    let mut end = EndGuard { commands, delivery, outcome: Outcome::Cancelled };
    world.spawn("events delivery", Box::pin(outcome.map(move |outcome| end.set(outcome))))
}

/// Gives `batch` to `consumer`, which has `timeout`, until `deadline`. The call decides the [`StartOrder`].
pub(crate) fn attempt(
    world: Arc<dyn World>,
    consumer: Arc<dyn Consumer>,
    timeout: Duration,
    deadline: Deadline,
    batch: Vec<Delivery>,
) -> impl Future<Output = Outcome> + Send + 'static {
    let turn = consumer.start_order().map(StartOrder::next);
    async move { in_turn(turn, outcome_of(&*world, &*consumer, timeout, deadline, batch)).await }
}

/// Runs one delivery.
pub(crate) async fn outcome_of(
    world: &dyn World,
    consumer: &dyn Consumer,
    timeout: Duration,
    deadline: Deadline,
    batch: Vec<Delivery>,
) -> Outcome {
    // Inside the block, so that a consumer that panics before it returns a future is caught as well.
    let work = AssertUnwindSafe(async { consumer.deliver(batch).await }).catch_unwind();
    match within(world, deadline, work).await {
        Ok(Ok(verdicts)) => Outcome::Verdicts(verdicts),
        Ok(Err(panic)) => {
            Outcome::Failed(format!("the consumer panicked: {}", panic_message(&*panic)))
        }
        Err(_) => Outcome::Failed(format!("no verdict within {timeout:?}")),
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref().copied()).unwrap_or("(no panic message)")
}

/// Reports the end of a delivery when dropped, so that every exit of the task does.
struct EndGuard {
    commands: CommandSender,
    delivery: u64,
    outcome: Outcome,
}

impl EndGuard {
    fn set(&mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for EndGuard {
    fn drop(&mut self) {
        let outcome = std::mem::replace(&mut self.outcome, Outcome::Cancelled);
        // If the dispatcher has ended, its messages are redelivered anyway.
        drop(self.commands.send(Command::Ended { delivery: self.delivery, outcome }));
    }
}
