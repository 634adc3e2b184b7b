//! The driver: the task that reads from an external broker, delivers to one subscription's consumer, and settles the
//! messages.
//!
//! One task per subscription owns all its state. It is like the embedded broker's dispatcher without a log: the
//! external broker distributes messages among the group's members, and failed messages wait in memory. A failed reader
//! is replaced after a backoff that grows to a second; deliveries in flight continue meanwhile.

mod source;

use super::{
    held::{Held, HeldState},
    messages::{Item, Messages},
};
use crate::{
    connector::{ConnectorError, ExternalBroker, Reader, Receipt, Received},
    delivery::{Command, CommandSender, Machine, Next, Outcome, Runner, Source, Subscriber},
    error::SubscribeError,
    peers::{PAUSE_MAX, TICK},
    relay::{Copies, Outgoing},
    running::{Running, elapsed, finished},
    volume::Volume,
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall, World, within};
use outrigger_work::{LoopBackoff, Streak, Tracked, Tracker};
use source::{ALL_VERDICTS, ReaderSource};
use std::{collections::HashMap, sync::Arc, time::Duration};
use tokio::sync::mpsc;

/// The backoff before a new reader is opened. A deleted queue of RabbitMQ misses the events of the first pause.
const RECONNECT_BACKOFF: LoopBackoff =
    LoopBackoff::new(Duration::from_millis(50), Duration::from_secs(1));
/// The timeout of every request to the broker, except waiting for messages.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a paused subscription stays in its group: an app that only restarts causes no rebalance.
const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for releasing unhandled messages at the end.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);
/// After a pause of the process, how soon a reader knows whether its lanes have gone to others. No delivery starts until then.
const LOSS_NOTICED_WITHIN: Duration = Duration::from_secs(3);
/// Most messages, and most bytes, in memory; may be exceeded by one read.
const HELD_MESSAGES_MAX: usize = 10_000;
const HELD_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Most messages asked for at once.
const READ_MAX: usize = 1_000;

type Settled = (Vec<Arc<str>>, Result<(), ConnectorError>);

/// The inputs of a driver.
pub(super) struct DriverStart {
    pub(super) broker: Arc<dyn ExternalBroker>,
    pub(super) world: Arc<dyn World>,
    pub(super) subscriber: Arc<Subscriber>,
    /// Where copies of dead letters are kept.
    pub(super) copies: Option<Copies>,
    /// Where the dead letters wait that the broker does not take.
    pub(super) outgoing: Option<Arc<Outgoing>>,
    pub(super) held: Tracker<Held>,
    pub(super) member: String,
    pub(super) reader: Arc<dyn Reader>,
    /// For delivery tasks to report their end.
    pub(super) commands: CommandSender,
}

pub(super) struct Driver {
    source: ReaderSource,
    machine: Machine<Item>,
    runner: Runner,
    world: Arc<dyn World>,
    started_at: Wall,
    member: String,
    inbox: mpsc::UnboundedReceiver<Command>,
    /// The entries of first attempts in `held`, by the number of their delivery.
    listed_deliveries: HashMap<u64, Tracked<Held>>,
    /// The entry of the latest reader in `held`.
    listed_reader: Option<Tracked<Held>>,
    reading: Running<Result<Vec<Received>, ConnectorError>>,
    settling: Running<Settled>,
    heartbeat: Running<Result<(), ConnectorError>>,
    /// When the next heartbeat for messages in flight is due.
    heartbeat_at: Option<Mono>,
    connecting: Running<Result<Arc<dyn Reader>, SubscribeError>>,
    connect_at: Mono,
    /// Consecutive reader failures since the last successful read.
    failures: u32,
    /// Those failures, and their entry in `held`.
    unread: Option<(Streak, Tracked<Held>)>,
    /// Since when the consumer accepts no deliveries.
    idle_since: Option<Mono>,
    /// Whether a reader has failed that was not to leave its group, so that even a paused subscription reconnects.
    must_rejoin: bool,
    timer: Option<(Mono, BoxFuture<'static, ()>)>,
}

impl Driver {
    pub(super) fn new(start: DriverStart, inbox: mpsc::UnboundedReceiver<Command>) -> Self {
        let DriverStart {
            broker,
            world,
            subscriber,
            copies,
            outgoing,
            held,
            member,
            reader,
            commands,
        } = start;
        let mut machine = Machine::new(Arc::clone(&world));
        machine.consumers.join(Arc::clone(&subscriber));

        let source = ReaderSource {
            topic: subscriber.options.topic.as_str().into(),
            salt: world.random(),
            broker,
            world: Arc::clone(&world),
            subscriber,
            copies,
            outgoing,
            held,
            messages: Messages::default(),
            reader: None,
            dead_lettering: FuturesUnordered::new(),
        };

        let mut driver = Self {
            source,
            machine,
            runner: Runner::new(Arc::clone(&world), commands),
            connect_at: world.mono(),
            started_at: world.wall(),
            world,
            member,
            inbox,
            listed_deliveries: HashMap::new(),
            listed_reader: None,
            reading: None,
            settling: None,
            heartbeat: None,
            heartbeat_at: None,
            connecting: None,
            failures: 0,
            unread: None,
            idle_since: None,
            must_rejoin: false,
            timer: None,
        };
        driver.use_reader(reader);
        driver
    }

    pub(super) async fn run(mut self) {
        let mut tick = self.world.sleep(TICK);
        loop {
            while let Ok(command) = self.inbox.try_recv() {
                self.handle_command(command);
            }

            let now = self.world.mono();
            self.source.messages.wake(now);
            self.start_deliveries(now);
            self.start_settling();
            if self.is_done() {
                break;
            }
            self.read_or_leave(now);
            self.start_heartbeat(now);
            self.set_timer(now);

            let owns_lanes =
                self.source.reader.as_ref().is_some_and(|reader| reader.limits_lanes());
            let may_go_stale = owns_lanes && self.source.messages.held().count > 0;
            tokio::select! {
                biased;
                (ids, result) = finished(&mut self.settling) => match result {
                    Ok(()) => self.source.messages.settled(&ids),
                    Err(error) => self.lost(&error),
                },
                ended = self.runner.ordered_outcomes() => {
                    ended.into_iter().for_each(|(number, outcome)| self.finish(number, outcome));
                }
                Some(command) = self.inbox.recv() => self.handle_command(command),
                Some(dead_lettered) = self.source.dead_lettering.next() => self.source.on_dead_lettered(dead_lettered),
                result = finished(&mut self.heartbeat) => {
                    if let Err(error) = result {
                        self.lost(&error);
                    }
                }
                result = finished(&mut self.connecting) => self.on_connected(result),
                result = finished(&mut self.reading) => self.on_read(result),
                () = elapsed(&mut self.timer) => self.timer = None,
                () = &mut tick, if may_go_stale => tick = self.world.sleep(TICK),
            }
            if may_go_stale && self.world.mono().since(now) >= PAUSE_MAX {
                self.world.sleep(LOSS_NOTICED_WITHIN).await;
            }
        }
        self.end().await;
    }

    fn handle_command(&mut self, command: Command) {
        match command {
            Command::Pause { subscriber, paused } => {
                self.machine.consumers.pause(&subscriber, paused)
            }
            Command::Leave { subscriber, reply } => {
                self.machine.consumers.leave(&subscriber, reply, ALL_VERDICTS)
            }
            Command::TakeBack { .. } | Command::TakeBackAll => {
                self.runner.cancel(self.machine.deliveries_to(|_| true));
            }
            Command::Ended { delivery, outcome } => self.finish(delivery, outcome),
            // The command only wakes the loop, which reads the new limit.
            Command::SetInFlightLimit { .. } => {}
            // These are for a dispatcher of several subscriptions.
            Command::Join { .. } | Command::Close { .. } => {}
        }
    }

    fn start_deliveries(&mut self, now: Mono) {
        loop {
            // The bytes in flight are limited by what is read.
            let started = match self.machine.next_delivery(&mut self.source, now, usize::MAX) {
                Next::Deliver(started) => started,
                Next::AskAgain => continue,
                Next::Wait => return,
            };
            if let Some(item) =
                self.machine.messages_of(started.number).iter().find(|item| item.failed == 0)
            {
                // A message is not late for a subscription that did not exist yet.
                let published_at = item.message.published_at.unwrap_or_else(|| self.world.wall());
                let listed =
                    self.source.list(item, published_at.max(self.started_at), HeldState::InFlight);
                self.listed_deliveries.insert(started.number, listed);
            }
            self.runner.run(started);
        }
    }

    fn finish(&mut self, number: u64, outcome: Outcome) {
        self.runner.forget(number);
        self.listed_deliveries.remove(&number);
        self.machine.finish(&mut self.source, number, outcome);
    }

    /// Whether the subscription is leaving and has no work in progress.
    fn is_done(&self) -> bool {
        let under_way =
            self.machine.messages_in_flight() > 0 || !self.source.dead_lettering.is_empty();
        self.machine.consumers.is_leaving(&self.source.subscriber)
            && !under_way
            && self.settling.is_none()
    }

    // Reading.

    /// Starts a read or a reconnect, or leaves the group while the consumer accepts no deliveries.
    fn read_or_leave(&mut self, now: Mono) {
        if !self.machine.consumers.any_active() {
            let since = *self.idle_since.get_or_insert(now);
            if since.plus(IDLE_TIMEOUT) <= now
                && self.machine.messages_in_flight() == 0
                && self.source.dead_lettering.is_empty()
                && self.settling.is_none()
                && !self.source.messages.has_last_delivery()
                && self.source.reader.as_ref().is_some_and(|reader| reader.may_leave())
            {
                self.leave_for_now();
            }

            if self.must_rejoin && self.connecting.is_none() && self.connect_at <= now {
                self.connecting = Some(self.connect());
            }
            return;
        }

        self.idle_since = None;
        if self.reading.is_some() || self.connecting.is_some() {
            return;
        }
        let Some(reader) = &self.source.reader else {
            if self.connect_at <= now {
                self.connecting = Some(self.connect());
            }
            return;
        };

        let Volume { count: messages, bytes } = self.source.messages.held();
        if messages >= HELD_MESSAGES_MAX || bytes >= HELD_BYTES_MAX {
            return;
        }

        // Prefetch 1.5 times the in-flight limit: enough to keep the consumer busy, without starving other members.
        let in_flight_limit = self.source.subscriber.in_flight_limit();
        let ahead = if self.source.broker.is_ordered() {
            messages
        } else if self.source.messages.retries() > 0 {
            // Retries may fill every place for ever.
            self.source.messages.available() - self.source.messages.retries()
        } else {
            self.machine.messages_in_flight() + self.source.messages.available()
        };

        let room = (in_flight_limit + in_flight_limit / 2).saturating_sub(ahead).min(READ_MAX);
        let room = if reader.limits_lanes() { READ_MAX } else { room };
        if room > 0 {
            let reader = Arc::clone(reader);
            self.reading = Some(Box::pin(async move { reader.next(room).await }));
        }
    }

    fn on_read(&mut self, result: Result<Vec<Received>, ConnectorError>) {
        match result {
            Ok(messages) => {
                self.failures = 0;
                self.unread = None;
                let now = self.world.mono();
                let common = self.source.broker.is_ordered().then_some(0);
                for message in messages {
                    self.source
                        .messages
                        .read(Received { lane: common.or(message.lane), ..message }, now);
                }
            }
            Err(error) => self.lost(&error),
        }
    }

    fn connect(&self) -> BoxFuture<'static, Result<Arc<dyn Reader>, SubscribeError>> {
        let broker = Arc::clone(&self.source.broker);
        let subscriber = Arc::clone(&self.source.subscriber);
        let world = Arc::clone(&self.world);
        let member = self.member.clone();
        Box::pin(async move {
            let options = &subscriber.options;
            let reading = broker.read(&options.topic, &options.group, &member);
            let deadline = Deadline::after(&*world, REQUEST_TIMEOUT);
            let result = within(&*world, deadline, reading).await;
            result.unwrap_or_else(|elapsed| Err(SubscribeError::External(elapsed.to_string())))
        })
    }

    fn on_connected(&mut self, result: Result<Arc<dyn Reader>, SubscribeError>) {
        match result {
            Ok(reader) => {
                tracing::info!(topic = %self.source.topic, group = self.group(), "reading again");
                self.use_reader(reader);
            }
            Err(error) => self.pause_after(&error.to_string()),
        }
    }

    fn use_reader(&mut self, reader: Arc<dyn Reader>) {
        // Messages in flight may have gone without a heartbeat for a while.
        self.heartbeat_at = reader.lease().map(|_| self.world.mono());
        self.listed_reader = Some(self.list_own(HeldState::Reading(Arc::downgrade(&reader))));
        self.source.reader = Some(reader);
        self.must_rejoin = false;
    }

    /// Lists the state of the subscription as a whole.
    fn list_own(&self, state: HeldState) -> Tracked<Held> {
        let subscriber = Arc::clone(&self.source.subscriber);
        self.source.held.add(Held { subscriber, id: Arc::default(), since: self.started_at, state })
    }

    /// Discards a failed reader, and schedules a reconnect.
    fn lost(&mut self, error: &ConnectorError) {
        self.must_rejoin = self.source.reader.as_ref().is_some_and(|reader| !reader.may_leave());
        self.drop_reader();
        self.pause_after(&error.to_string());
    }

    fn pause_after(&mut self, error: &str) {
        self.failures = self.failures.saturating_add(1);
        if self.failures == 1 {
            tracing::warn!(topic = %self.source.topic, group = self.group(), error, "cannot read from the broker; retrying");
        } else {
            tracing::debug!(topic = %self.source.topic, group = self.group(), error, "still not reading");
        }
        let mut streak = self.unread.take().map(|(streak, _)| streak).unwrap_or_default();
        streak.fail(self.world.wall(), error.to_owned());
        self.unread = Some((streak.clone(), self.list_own(HeldState::Unread(streak))));
        let pause = RECONNECT_BACKOFF.after(self.failures);
        self.connect_at = self.world.mono().plus(pause);
    }

    fn drop_reader(&mut self) {
        self.source.reader = None;
        self.reading = None;
        self.settling = None;
        self.heartbeat = None;
        self.heartbeat_at = None;
        self.source.messages.lost();
    }

    /// Leaves the group temporarily, and releases the prefetched messages to other members.
    fn leave_for_now(&mut self) {
        let Some(reader) = self.source.reader.take() else { return };
        let receipts = self.source.messages.receipts(false);
        let world = Arc::clone(&self.world);
        self.drop_reader();
        // The next reader has the same name, and must not have its messages released.
        self.connect_at = world.mono().plus(RELEASE_TIMEOUT);
        let giving = give_back(reader, receipts, Arc::clone(&world));
        drop(world.spawn("events give back", Box::pin(giving)));
    }

    /// Leaves the group, and then notifies the subscriber.
    async fn end(mut self) {
        self.reading = None;
        let settled =
            self.source.messages.is_settled(self.source.reader.is_some() && self.failures == 0);
        let receipts = self.source.messages.receipts(false);
        if let Some(reader) = self.source.reader.take() {
            give_back(reader, receipts, Arc::clone(&self.world)).await;
        }
        // If verdicts are not settled, their messages are read again, and the subscriber's reply is dropped instead of
        // sent.
        self.machine.consumers.remove_left(if settled { ALL_VERDICTS } else { 0 });
    }

    // Settling and heartbeats.

    fn start_settling(&mut self) {
        let Some(reader) = &self.source.reader else { return };
        if self.settling.is_some() {
            return;
        }
        if self.source.subscriber.options.dead_letter_topic.is_none() {
            for (receipt, cause) in self.source.messages.given_up_to_settle() {
                reader.give_up(receipt, cause);
            }
        }

        let (ids, mut receipts): (_, Vec<_>) = self.source.messages.take_done().into_iter().unzip();
        let late = self.source.messages.take_late();
        if reader.takes_earlier_receipts() {
            receipts.extend(late);
        }
        if receipts.is_empty() {
            return;
        }

        let reader = Arc::clone(reader);
        let world = Arc::clone(&self.world);
        self.settling =
            Some(Box::pin(
                async move { (ids, with_timeout(&*world, reader.settle(receipts)).await) },
            ));
    }

    fn start_heartbeat(&mut self, now: Mono) {
        let Some(reader) = &self.source.reader else { return };
        if self.heartbeat.is_some() {
            return;
        }
        if self.heartbeat_at.is_none_or(|at| at > now) {
            return;
        }
        self.heartbeat_at = reader.lease().map(|lease| now.plus(lease));

        let receipts = self.source.messages.receipts(reader.takes_earlier_receipts());
        if !receipts.is_empty() || (self.idle_since.is_some() && !reader.may_leave()) {
            let reader = Arc::clone(reader);
            let world = Arc::clone(&self.world);
            self.heartbeat =
                Some(Box::pin(async move { with_timeout(&*world, reader.keep(receipts)).await }));
        }
    }

    fn set_timer(&mut self, now: Mono) {
        let ready = self.source.ready();
        let batch = self.machine.next_due(ready);
        let wants_reader = self.idle_since.is_none() || self.must_rejoin;
        let lacks_reader = self.source.reader.is_none() && self.connecting.is_none();
        let connect = (wants_reader && lacks_reader).then_some(self.connect_at);
        let rest = self.idle_since.map(|since| since.plus(IDLE_TIMEOUT)).filter(|at| *at > now);
        let keep = if self.heartbeat.is_none() { self.heartbeat_at } else { None };
        let due = [self.source.messages.next_due(), batch, connect, rest, keep];
        let due = due.into_iter().flatten().min();
        if self.timer.as_ref().map(|(at, _)| *at) != due {
            self.timer = due.map(|at| (at, self.world.sleep(at.since(now))));
        }
    }

    fn group(&self) -> &str {
        &self.source.subscriber.options.group
    }
}

async fn give_back(reader: Arc<dyn Reader>, receipts: Vec<Receipt>, world: Arc<dyn World>) {
    let deadline = Deadline::after(&*world, RELEASE_TIMEOUT);
    // After a timeout the broker redelivers the messages by itself.
    let _released = within(&*world, deadline, reader.give_back(receipts)).await;
}

async fn with_timeout(
    world: &dyn World,
    work: BoxFuture<'_, Result<(), ConnectorError>>,
) -> Result<(), ConnectorError> {
    let deadline = Deadline::after(world, REQUEST_TIMEOUT);
    within(world, deadline, work).await.unwrap_or_else(|elapsed| Err(ConnectorError::new(elapsed)))
}
