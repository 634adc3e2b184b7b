//! The delivery state machine, which every broker and every receiver share. It does no input or output.
//!
//! ```text
//!   Source                        Machine                           Consumer
//!   embedded topic (dispatch) --+  which consumer is next, batches  +-- HTTP or gRPC app, stream
//!                               +- expiry, suspects of a crash -----+-- pull
//!   other broker (external)   --+  retry or dead letter (fate.rs)   +-- trigger, saga reply
//! ```
//!
//! A [`Source`] hands out messages in the order that it can keep, and stores what has become of them. A [`Consumer`](crate::Consumer) answers with
//! verdicts. The task of a source asks the machine for [the next delivery](Machine::next_delivery), gives that to its [`Runner`], and
//! [reports its outcome](Machine::finish).
//!
//! | a rule about | belongs in |
//! |---|---|
//! | whether a message is retried, when, and when it is given up | `fate.rs` |
//! | which consumer gets it, and how large a batch is | `consumers.rs` |
//! | whether it is delivered at all, as after its expiry | `Machine::open` in this file |
//! | messages that may have crashed their consumer | `suspects.rs` |
//! | the timeout of a delivery, and panics | `runner.rs` |
//! | the content of an event, or the meaning of the app's response | `api/deliver/` |
//!
//! A rule that a subscription can configure gets a field in [`SubscribeOptions`](crate::SubscribeOptions). `member/wire.rs` carries
//! those to a dispatcher in another process.

mod command;
mod consumers;
mod fate;
mod handle;
mod numbered;
mod outcome;
mod runner;
mod source;
mod subscriber;
mod suspects;

pub(crate) use command::{Command, CommandSender, commands};
pub(crate) use consumers::{BULK_BYTES_MAX, Consumers, NextMessage, ReadyMessages};
pub(crate) use fate::{CRASHES_MAX, History, Retry};
pub(crate) use handle::SETTLING_MAX;
pub use handle::SubscriptionHandle;
pub(crate) use outcome::Outcome;
pub(crate) use runner::{Runner, outcome_of, take_ended};
pub(crate) use source::{Source, SourceMessage, Undeliverable};
pub(crate) use subscriber::Subscriber;

use crate::{consumer::Delivery, dead_letter::Cause};
use fate::{Fate, Fates};
use numbered::Numbered;
use outrigger_kernel::{Deadline, Mono, World};
use runner::Started;
use std::sync::Arc;
use suspects::Suspects;

/// Why an event that has expired was not delivered.
pub(crate) const EXPIRED: &str = "its time to live ran out";

/// What [`Machine::next_delivery`] has come to.
pub(crate) enum Next {
    Deliver(Started),
    /// It has taken only messages that are not to be delivered now. There may be others.
    AskAgain,
    /// No message is ready, or no consumer has room.
    Wait,
}

/// A delivery that has ended.
pub(crate) struct FinishedDelivery<Id> {
    pub(crate) subscriber: Arc<Subscriber>,
    /// The messages whose attempts count.
    pub(crate) judged: Vec<Id>,
    /// The others.
    pub(crate) released: Vec<Id>,
}

/// The consumers of one group, and their deliveries in flight.
pub(crate) struct Machine<M: SourceMessage> {
    pub(crate) consumers: Consumers,
    /// For the jitter of pauses.
    world: Arc<dyn World>,
    /// By the number of the delivery.
    in_flight: Numbered<InFlight<M>>,
    messages_in_flight: usize,
    bytes_in_flight: usize,
    next_number: u64,
    suspects: Suspects<M>,
}

struct InFlight<M> {
    subscriber: Arc<Subscriber>,
    messages: Vec<M>,
    bytes: usize,
}

impl<M: SourceMessage> Machine<M> {
    pub(crate) fn new(world: Arc<dyn World>) -> Self {
        Self {
            consumers: Consumers::default(),
            world,
            in_flight: Numbered::new(),
            messages_in_flight: 0,
            bytes_in_flight: 0,
            next_number: 0,
            suspects: Suspects::default(),
        }
    }

    pub(crate) fn messages_in_flight(&self) -> usize {
        self.messages_in_flight
    }

    pub(crate) fn bytes_in_flight(&self) -> usize {
        self.bytes_in_flight
    }

    /// The messages of a delivery in flight.
    pub(crate) fn messages_of(&self, number: u64) -> &[M] {
        self.in_flight.get(number).map_or(&[], |delivery| &delivery.messages)
    }

    pub(crate) fn messages_of_mut(&mut self, number: u64) -> &mut [M] {
        self.in_flight.get_mut(number).map_or(&mut [], |delivery| &mut delivery.messages)
    }

    /// The number that the next delivery gets.
    pub(crate) fn next_number(&self) -> u64 {
        self.next_number
    }

    /// The messages in flight whose deliveries began before the delivery `number`.
    pub(crate) fn messages_before(&self, number: u64) -> impl Iterator<Item = &M> {
        let earlier = self.in_flight.iter().take_while(move |(other, _)| *other < number);
        earlier.flat_map(|(_, delivery)| &delivery.messages)
    }

    /// The numbers of the deliveries in flight to the consumers that `is_meant` selects.
    pub(crate) fn deliveries_to(&self, is_meant: impl Fn(&Arc<Subscriber>) -> bool) -> Vec<u64> {
        let meant = self.in_flight.iter().filter(|(_, delivery)| is_meant(&delivery.subscriber));
        meant.map(|(number, _)| number).collect()
    }

    /// When [`Machine::next_delivery`] may find something to do although nothing has happened.
    pub(crate) fn next_due(&self, ready: ReadyMessages) -> Option<Mono> {
        let batch = if ready.messages > 0 { self.consumers.batch_due(ready) } else { None };
        batch.into_iter().chain(self.suspects.wait_ends_at()).min()
    }

    /// Forms a delivery for the consumer whose turn it is. It ends with the message that takes all deliveries to `bytes_max`.
    pub(crate) fn next_delivery(
        &mut self,
        source: &mut impl Source<Message = M>,
        now: Mono,
        bytes_max: usize,
    ) -> Next {
        self.suspects.end_wait(now);
        self.release_suspects(source);
        let Some((subscriber, messages_max)) = self.consumers.pick(source.ready(), now) else {
            return Next::Wait;
        };
        let deadline = Deadline::after(&*self.world, subscriber.delivery_timeout);
        let mut room = bytes_max.saturating_sub(self.bytes_in_flight).max(1);
        let mut messages = Vec::with_capacity(messages_max);
        let mut batch = Vec::with_capacity(messages_max);
        let mut batch_bytes = 0;
        while messages.len() < messages_max
            && room > 0
            && let Some(message) = source.take(messages.last())
        {
            let is_suspect = self.suspects.crashes_of(&message) > 0;
            if is_suspect && (!messages.is_empty() || self.suspects.has_one_in_flight()) {
                self.suspects.hold_back(message);
                break;
            }

            let bytes = message.bytes();
            room = room.saturating_sub(bytes);
            match self.open(source, &message, deadline) {
                Ok(delivery) => {
                    batch.push(delivery);
                    batch_bytes += bytes;
                    messages.push(message);
                    if is_suspect {
                        self.suspects.started(self.next_number, now);
                        break;
                    }
                }
                Err(why) => self.refuse(source, &subscriber, message, why),
            }
        }

        self.release_suspects(source);
        if messages.is_empty() {
            return Next::AskAgain;
        }

        let number = self.begin_sized(Arc::clone(&subscriber), messages, batch_bytes);
        let consumer = Arc::clone(&subscriber.consumer);
        Next::Deliver(Started { number, subscriber, consumer, batch, deadline })
    }

    fn open(
        &self,
        source: &mut impl Source<Message = M>,
        message: &M,
        deadline: Deadline,
    ) -> Result<Delivery, Undeliverable> {
        let delivery = source.open(message, deadline)?;
        if delivery.expires_at.is_some_and(|at| source.is_past(at)) {
            self.consumers.record_expired(&delivery.data);
            return Err(Undeliverable { cause: Cause::Expired, reason: EXPIRED.to_owned() });
        }
        Ok(delivery)
    }

    fn refuse(
        &mut self,
        source: &mut impl Source<Message = M>,
        subscriber: &Subscriber,
        message: M,
        why: Undeliverable,
    ) {
        let fates = self.fates(source, subscriber);
        let fate = fates.give_up(message.history(), why.cause, why.reason, || self.world.random());
        let again = self.carry_out(source, subscriber, message, fate);
        source.put_back(Vec::from_iter(again));
    }

    /// Counts `messages` as in flight to `subscriber`, and returns the number of their delivery.
    pub(crate) fn begin(&mut self, subscriber: Arc<Subscriber>, messages: Vec<M>) -> u64 {
        let bytes = messages.iter().map(M::bytes).sum();
        self.begin_sized(subscriber, messages, bytes)
    }

    fn begin_sized(&mut self, subscriber: Arc<Subscriber>, messages: Vec<M>, bytes: usize) -> u64 {
        let number = self.next_number;
        self.next_number += 1;
        self.consumers.handed(&subscriber, messages.len());
        self.messages_in_flight += messages.len();
        self.bytes_in_flight += bytes;
        self.in_flight.insert(number, InFlight { subscriber, messages, bytes });
        number
    }

    /// Ends the delivery `number`, and tells `source` what becomes of each of its messages.
    pub(crate) fn finish(
        &mut self,
        source: &mut impl Source<Message = M>,
        number: u64,
        outcome: Outcome,
    ) -> Option<FinishedDelivery<M::Id>> {
        let InFlight { subscriber, messages, bytes } = self.in_flight.remove(number)?;
        let count = messages.len();
        self.messages_in_flight -= count;
        self.bytes_in_flight -= bytes;
        self.suspects.ended(number);

        let mut fates = self.fates(source, &subscriber);
        let mut judged = Vec::new();
        let mut released = Vec::new();
        let mut again = Vec::new();
        for (message, verdict) in messages.into_iter().zip(outcome.verdicts(count)) {
            let history =
                History { crashes: self.suspects.crashes_of(&message), ..message.history() };
            let fate = fates.decide(history, verdict, || self.world.random());
            let ids = if fate == Fate::Released { &mut released } else { &mut judged };
            ids.push(message.id());
            again.extend(self.carry_out(source, &subscriber, message, fate));
        }

        source.put_back(again);
        self.release_suspects(source);
        self.consumers.returned(&subscriber, count, released.len(), source.verdict_count());
        Some(FinishedDelivery { subscriber, judged, released })
    }

    fn fates<'a>(&self, source: &impl Source, subscriber: &'a Subscriber) -> Fates<'a> {
        let fates = Fates::new(&subscriber.options, self.consumers.is_leaving(subscriber));
        if source.holds_streams() { fates.of_streams() } else { fates }
    }

    /// Settles or gives up `message`, or else returns it for [`Source::put_back`].
    fn carry_out(
        &mut self,
        source: &mut impl Source<Message = M>,
        subscriber: &Subscriber,
        message: M,
        fate: Fate,
    ) -> Option<(M, Option<Retry>)> {
        match fate {
            Fate::Handled => {
                self.suspects.clear(&message);
                source.settle(message);
                None
            }
            Fate::GivenUp { cause, reason } => {
                self.suspects.clear(&message);
                source.give_up(subscriber, message, cause, &reason);
                None
            }
            Fate::Released => Some((message, None)),
            Fate::Retried(retry) => {
                if retry.has_crashed {
                    self.suspects.crashed(&message);
                }
                Some((message, Some(retry)))
            }
        }
    }

    fn release_suspects(&mut self, source: &mut impl Source<Message = M>) {
        let waiting = self.suspects.release();
        if !waiting.is_empty() {
            source.put_back(waiting.into_iter().map(|message| (message, None)).collect());
        }
    }
}
