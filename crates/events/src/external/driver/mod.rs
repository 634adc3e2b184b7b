//! The driver: the task that reads from an external broker, delivers to one subscription's consumer, and settles the
//! messages.
//!
//! One task per subscription, which owns all it decides on. It is the embedded broker's dispatcher without a log: the system
//! shares messages out among the members of the group, and failed ones wait in memory. When the reader fails, another one is
//! made after a pause that grows to [`PAUSES`]`.1`; what the consumer holds meanwhile goes on.

mod deliveries;

use super::{
    ExternalBroker, Reader, Receipt, Received,
    messages::{Item, Messages},
};
use crate::{
    Broker,
    dispatch::{
        Running,
        consumers::{Consumers, Order, Orders, Subscriber},
        elapsed, finished,
    },
    error::SubscribeError,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Mono, TaskHandle, World, within};
use outrigger_resilience::Backoff;
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The first and the longest pause before another reader is made.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// How long a system may take for anything but the next message.
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);
/// How long a paused subscription stays in its group.
const STAYS: Duration = Duration::from_secs(10);
/// How long the system may take to be told what was not handled, at the end.
const GIVEN_BACK_WITHIN: Duration = Duration::from_secs(2);
/// Most messages in memory, and most bytes of them, give or take one read.
const HELD_MAX: (usize, usize) = (10_000, 32 * 1024 * 1024);
/// Most messages asked for at once.
const READ_MAX: usize = 1_000;

type Settled = (Vec<Arc<str>>, Result<(), String>);
/// A message that was given up, after so many attempts; and whether its dead letter was published.
type DeadLettered = (Item, Result<(), String>);

/// Messages that the consumer holds.
struct Delivered {
    items: Vec<Item>,
    /// Gone once it was stopped.
    task: Option<TaskHandle>,
}

/// What a driver is started with.
pub(super) struct Start {
    pub(super) broker: Arc<dyn ExternalBroker>,
    pub(super) world: Arc<dyn World>,
    pub(super) subscriber: Arc<Subscriber>,
    /// Where copies of dead letters are kept.
    pub(super) copies: Option<Arc<Broker>>,
    pub(super) member: String,
    pub(super) reader: Arc<dyn Reader>,
    /// For the ends of deliveries.
    pub(super) orders: Orders,
}

pub(super) struct Driver {
    broker: Arc<dyn ExternalBroker>,
    world: Arc<dyn World>,
    subscriber: Arc<Subscriber>,
    copies: Option<Arc<Broker>>,
    member: String,
    topic: Arc<str>,
    orders: Orders,
    inbox: mpsc::UnboundedReceiver<Order>,
    consumers: Consumers,
    messages: Messages,
    in_flight: HashMap<u64, Delivered>,
    /// How many messages are in there.
    in_flight_count: usize,
    deliveries: u64,
    reader: Option<Arc<dyn Reader>>,
    reading: Running<Result<Vec<Received>, String>>,
    settling: Running<Settled>,
    keeping: Running<Result<(), String>>,
    /// When the next heartbeat for messages in flight is due.
    keep_at: Option<Mono>,
    connecting: Running<Result<Arc<dyn Reader>, SubscribeError>>,
    connect_at: Mono,
    /// How many readers failed since one has answered.
    failures: u32,
    dead_lettering: FuturesUnordered<BoxFuture<'static, DeadLettered>>,
    /// Since when nothing may be handed out.
    idle_since: Option<Mono>,
    timer: Option<(Mono, BoxFuture<'static, ()>)>,
}

impl Driver {
    pub(super) fn new(start: Start, inbox: mpsc::UnboundedReceiver<Order>) -> Self {
        let Start { broker, world, subscriber, copies, member, reader, orders } = start;
        let mut consumers = Consumers::default();
        consumers.join(Arc::clone(&subscriber));
        let keep_at = reader.lease().map(|lease| world.mono().plus(lease));
        Self {
            topic: subscriber.options.topic.as_str().into(),
            connect_at: world.mono(),
            broker,
            world,
            subscriber,
            copies,
            member,
            orders,
            inbox,
            consumers,
            messages: Messages::default(),
            in_flight: HashMap::new(),
            in_flight_count: 0,
            deliveries: 0,
            reader: Some(reader),
            reading: None,
            settling: None,
            keeping: None,
            keep_at,
            connecting: None,
            failures: 0,
            dead_lettering: FuturesUnordered::new(),
            idle_since: None,
            timer: None,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            while let Ok(order) = self.inbox.try_recv() {
                self.obey(order);
            }
            let now = self.world.mono();
            self.messages.wake(now);
            self.hand_out();
            self.start_settling();
            if self.is_done() {
                break;
            }
            self.rest_or_read(now);
            self.start_keeping(now);
            self.set_timer(now);
            tokio::select! {
                biased;
                (ids, answer) = finished(&mut self.settling) => match answer {
                    Ok(()) => self.messages.settled(&ids),
                    Err(error) => self.lost(&error),
                },
                Some(order) = self.inbox.recv() => self.obey(order),
                Some(buried) = self.dead_lettering.next() => self.on_buried(buried),
                answer = finished(&mut self.keeping) => {
                    if let Err(error) = answer {
                        self.lost(&error);
                    }
                }
                answer = finished(&mut self.connecting) => self.on_connected(answer),
                answer = finished(&mut self.reading) => self.on_read(answer),
                () = elapsed(&mut self.timer) => self.timer = None,
            }
        }
        self.end().await;
    }

    fn obey(&mut self, order: Order) {
        match order {
            Order::Pause { subscriber, paused } => self.consumers.pause(&subscriber, paused),
            Order::Leave { subscriber, reply } => self.consumers.leave(&subscriber, reply, 1),
            Order::TakeBack { .. } | Order::TakeBackAll => {
                for delivered in self.in_flight.values_mut() {
                    delivered.task.take().into_iter().for_each(TaskHandle::abort);
                }
            }
            Order::Ended { delivery, outcome } => self.judge(delivery, outcome),
            // It is read where it matters, which is next.
            Order::HoldUpTo { .. } => {}
            // These are for a dispatcher of several subscriptions.
            Order::Join { .. } | Order::Close { .. } => {}
        }
    }

    /// Whether the subscription has left and nothing more can come of what it did.
    fn is_done(&self) -> bool {
        let under_way = !self.in_flight.is_empty() || !self.dead_lettering.is_empty();
        if !self.consumers.is_leaving(&self.subscriber) || under_way || self.settling.is_some() {
            return false;
        }
        true
    }

    // Reading.

    /// Reads on, connects anew, or leaves the group for as long as nothing may be handed out.
    fn rest_or_read(&mut self, now: Mono) {
        if !self.consumers.any_active() {
            let since = *self.idle_since.get_or_insert(now);
            if since.plus(STAYS) <= now && self.in_flight.is_empty() && self.settling.is_none() {
                self.leave_for_now();
            }
            return;
        }
        self.idle_since = None;
        if self.reading.is_some() || self.connecting.is_some() {
            return;
        }
        let Some(reader) = &self.reader else {
            if self.connect_at <= now {
                self.connecting = Some(self.connect());
            }
            return;
        };
        let (messages, bytes) = self.messages.held();
        if messages >= HELD_MAX.0 || bytes >= HELD_MAX.1 {
            return;
        }
        // Half as many again as the consumer holds: enough to keep it busy, and little that others could have had.
        let most = self.subscriber.most();
        let ahead = self.in_flight_count + self.messages.available();
        let room = (most + most / 2).saturating_sub(ahead).min(READ_MAX);
        if room > 0 {
            let reader = Arc::clone(reader);
            self.reading = Some(Box::pin(async move { reader.next(room).await }));
        }
    }

    fn on_read(&mut self, answer: Result<Vec<Received>, String>) {
        match answer {
            Ok(messages) => {
                self.failures = 0;
                let now = self.world.mono();
                messages.into_iter().for_each(|message| self.messages.read(message, now));
            }
            Err(error) => self.lost(&error),
        }
    }

    fn connect(&self) -> BoxFuture<'static, Result<Arc<dyn Reader>, SubscribeError>> {
        let (broker, subscriber) = (Arc::clone(&self.broker), Arc::clone(&self.subscriber));
        let (world, member) = (Arc::clone(&self.world), self.member.clone());
        Box::pin(async move {
            let options = &subscriber.options;
            let reading = broker.read(&options.topic, &options.group, &member);
            let deadline = Deadline::after(&*world, ANSWERED_WITHIN);
            let answer = within(&*world, deadline, reading).await;
            answer.unwrap_or_else(|elapsed| Err(SubscribeError::External(elapsed.to_string())))
        })
    }

    fn on_connected(&mut self, answer: Result<Arc<dyn Reader>, SubscribeError>) {
        match answer {
            Ok(reader) => {
                tracing::info!(topic = %self.topic, group = self.group(), "reading again");
                self.keep_at = reader.lease().map(|lease| self.world.mono().plus(lease));
                self.reader = Some(reader);
            }
            Err(error) => self.pause_after(&error.to_string()),
        }
    }

    /// The reader failed.
    fn lost(&mut self, error: &str) {
        self.drop_reader();
        self.pause_after(error);
    }

    fn pause_after(&mut self, error: &str) {
        self.failures = self.failures.saturating_add(1);
        if self.failures == 1 {
            tracing::warn!(topic = %self.topic, group = self.group(), error, "not reading; trying again until it works");
        } else {
            tracing::debug!(topic = %self.topic, group = self.group(), error, "still not reading");
        }
        let pause = Backoff::exponential(PAUSES.0, PAUSES.1);
        let pause = pause.delay(self.failures, self.world.random()).min(PAUSES.1);
        self.connect_at = self.world.mono().plus(pause);
    }

    fn drop_reader(&mut self) {
        (self.reader, self.reading, self.settling, self.keeping) = (None, None, None, None);
        self.keep_at = None;
        self.messages.lost();
    }

    /// Lets the others of the group have what this subscription would keep waiting.
    fn leave_for_now(&mut self) {
        let Some(reader) = self.reader.take() else { return };
        let (receipts, world) = (self.messages.receipts(), Arc::clone(&self.world));
        self.drop_reader();
        let giving = give_back(reader, receipts, Arc::clone(&world));
        drop(world.spawn("events give back", Box::pin(giving)));
    }

    /// Leaves the group, and then tells the subscriber.
    async fn end(mut self) {
        self.reading = None;
        let settled = self.messages.is_settled(self.reader.is_some() && self.failures == 0);
        let receipts = self.messages.receipts();
        if let Some(reader) = self.reader.take() {
            give_back(reader, receipts, Arc::clone(&self.world)).await;
        }
        // What it has judged and the system does not know is read again. Then the end of its queue is the answer.
        self.consumers.remove_left(u64::from(settled));
    }

    // Telling the system.

    fn start_settling(&mut self) {
        let Some(reader) = self.reader.as_ref().filter(|_| self.settling.is_none()) else { return };
        let done = self.messages.take_done();
        if done.is_empty() {
            return;
        }
        let (reader, world) = (Arc::clone(reader), Arc::clone(&self.world));
        self.settling = Some(Box::pin(async move {
            let (ids, receipts) = done.into_iter().unzip();
            (ids, answered(&*world, reader.settle(receipts)).await)
        }));
    }

    fn start_keeping(&mut self, now: Mono) {
        let Some(reader) = self.reader.as_ref().filter(|_| self.keeping.is_none()) else { return };
        if self.keep_at.is_none_or(|at| at > now) {
            return;
        }
        self.keep_at = reader.lease().map(|lease| now.plus(lease));
        let receipts = self.messages.receipts();
        if !receipts.is_empty() {
            let (reader, world) = (Arc::clone(reader), Arc::clone(&self.world));
            self.keeping =
                Some(Box::pin(async move { answered(&*world, reader.keep(receipts)).await }));
        }
    }

    fn set_timer(&mut self, now: Mono) {
        let stock = self.stock();
        let batch = self.consumers.batch_due(stock).filter(|_| stock.messages > 0);
        let connect = Some(self.connect_at).filter(|_| self.idle_since.is_none());
        let connect = connect.filter(|_| self.reader.is_none() && self.connecting.is_none());
        let rest = self.idle_since.map(|since| since.plus(STAYS)).filter(|at| *at > now);
        let keep = self.keep_at.filter(|_| self.keeping.is_none());
        let due = [self.messages.next_due(), batch, connect, rest, keep];
        let due = due.into_iter().flatten().min();
        if self.timer.as_ref().map(|(at, _)| *at) != due {
            self.timer = due.map(|at| (at, self.world.sleep(at.since(now))));
        }
    }

    fn group(&self) -> &str {
        &self.subscriber.options.group
    }
}

impl Drop for Driver {
    /// However it ends, what is being handled is taken back.
    fn drop(&mut self) {
        for task in self.in_flight.drain().filter_map(|(_, delivered)| delivered.task) {
            task.abort();
        }
    }
}

async fn give_back(reader: Arc<dyn Reader>, receipts: Vec<Receipt>, world: Arc<dyn World>) {
    let deadline = Deadline::after(&*world, GIVEN_BACK_WITHIN);
    // The system redelivers those that are not reported to it.
    let _heard = within(&*world, deadline, reader.give_back(receipts)).await;
}

async fn answered(
    world: &dyn World,
    work: BoxFuture<'_, Result<(), String>>,
) -> Result<(), String> {
    let deadline = Deadline::after(world, ANSWERED_WITHIN);
    within(world, deadline, work).await.unwrap_or_else(|elapsed| Err(elapsed.to_string()))
}
