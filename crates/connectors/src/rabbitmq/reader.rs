//! A consumer of one queue. A receipt is a delivery tag, which is valid only on this reader's channel.
//!
//! When the channel ends, as it does after the server's `consumer_timeout`, the queue takes all unacknowledged messages back. The next
//! reader gets them with the same ids, by which the delivery path acknowledges those that were handled meanwhile.
//! That timeout would delete a queue that ends with its last consumer, so the reader of such a queue has itself replaced earlier.

use super::{
    fault::Fault,
    intake::Intake,
    message::received,
    publisher::Publisher,
    topology::{DeadLetters, Routing},
};
use crate::sharing::Membership;
use futures_util::future::try_join_all;
use lapin::{
    message::Delivery,
    options::{BasicAckOptions, BasicQosOptions, BasicRejectOptions},
    types::ShortString,
};
use outrigger_events::{Reader, Receipt, Received, dead_letter::Cause};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};
use tokio::sync::{Notify, mpsc};

/// How long a read waits for a message.
const READ_WAIT: Duration = Duration::from_secs(1);
/// How often a reader that does not read is asked whether it has failed, or may leave.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A reader is replaced after this fraction of the consumer timeout, which also counts the time that a message was read ahead.
const TIMEOUT_DIVISOR: u32 = 3;
/// For which further fraction it waits for first attempts that are running.
const DRAIN_DIVISOR: u32 = 6;
/// The same for retries, which may overlap for ever. Refusing to begin one would reset its count of attempts.
const RETRY_DRAIN_DIVISOR: u32 = 60;
/// How long a reader whose app is down keeps messages, and the role of the single active consumer, from other instances.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// How a queue is read.
#[derive(Default)]
pub(super) struct Terms {
    /// At least 1.
    pub(super) prefetch: u16,
    /// Whether messages that wait for a retry make room for others.
    pub(super) reads_past_failures: bool,
    /// Whether the queue is deleted with its last consumer.
    pub(super) is_auto_deleted: bool,
    /// Whether a message without further retries goes back to the queue.
    pub(super) requeues: bool,
    pub(super) is_ordered: bool,
    pub(super) routing: Option<Routing>,
    pub(super) dead_letters: Option<DeadLetters>,
    pub(super) renew_after: Option<i64>,
    pub(super) with_properties: bool,
    pub(super) _membership: Option<Arc<Membership>>,
}

pub(super) struct QueueReader {
    intake: Arc<Intake>,
    deliveries: tokio::sync::Mutex<mpsc::Receiver<Delivery>>,
    terms: Terms,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By delivery tag.
    unsettled: HashMap<u64, Unsettled>,
    /// The ids of those messages.
    ids: HashSet<Arc<str>>,
    /// The tags of those that have first failed since the consumer was last replaced.
    failing: HashSet<u64>,
    /// Since when the reader is kept only for the sake of its queue.
    idle_since: Option<Mono>,
}

struct Unsettled {
    id: Arc<str>,
    has_failed: bool,
    is_running: bool,
    read_at: Mono,
    /// How it is rejected; `None` if it is acknowledged.
    rejection: Option<BasicRejectOptions>,
}

impl QueueReader {
    pub(super) async fn open(
        publisher: &Arc<Publisher>,
        queue: ShortString,
        mut terms: Terms,
    ) -> Result<Self, Fault> {
        let server = &publisher.server;
        let channel = server.channel().await?;
        server.request(channel.basic_qos(terms.prefetch, BasicQosOptions::default())).await?;
        let intake = Arc::new(Intake {
            publisher: Arc::clone(publisher),
            channel,
            queue,
            routing: terms.routing.take(),
            lingers: terms.is_auto_deleted,
            renew_after: terms.renew_after,
            replace: Notify::new(),
            failure: OnceLock::new(),
        });
        let mut consumer = intake.consume().await?;
        // There is room for the deliveries of a consumer and of the one that it replaces.
        let (sender, deliveries) = mpsc::channel(usize::from(terms.prefetch) * 2);
        intake.register(&sender);
        if terms.is_auto_deleted && terms.is_ordered {
            intake.restore_order(&mut consumer).await?;
        }
        let task = Arc::clone(&intake).run(consumer, sender);
        drop(server.context.world.spawn("RabbitMQ intake", Box::pin(task)));
        Ok(Self { intake, deliveries: deliveries.into(), terms, state: Mutex::default() })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn world(&self) -> &dyn World {
        &*self.intake.publisher.server.context.world
    }

    /// The text of `fault`, or of the consumer's failure, which has the server's reason.
    fn explain(&self, fault: Fault) -> String {
        self.intake.publisher.server.explain(self.intake.failure.get().unwrap_or(&fault))
    }

    fn is_open(&self) -> bool {
        self.intake.channel.status().connected()
    }

    /// For how long the reader should have been replaced, because messages keep waiting for a retry or for the app.
    fn overdue_by(&self) -> Option<Duration> {
        if !self.terms.is_auto_deleted {
            return None;
        }
        let state = self.state();
        let failed = state.unsettled.values().filter(|message| message.has_failed);
        let oldest = failed.map(|message| message.read_at).min();
        let limit = self.intake.publisher.server.consumer_timeout / TIMEOUT_DIVISOR;
        let beyond =
            |since: Option<Mono>, limit| self.world().mono().since(since?).checked_sub(limit);
        beyond(oldest, limit).max(beyond(state.idle_since, limit.min(IDLE_MAX)))
    }

    /// Whether a handler is still waited for. The end of the channel would give its message to another instance.
    fn is_draining(&self, overdue_by: Duration) -> bool {
        let timeout = self.intake.publisher.server.consumer_timeout;
        self.state().unsettled.values().any(|message| {
            let divisor = if message.has_failed { RETRY_DRAIN_DIVISOR } else { DRAIN_DIVISOR };
            message.is_running && overdue_by < timeout / divisor
        })
    }

    fn set_running(&self, receipt: Receipt, is_running: bool) {
        if let Some(message) = self.state().unsettled.get_mut(&receipt.number) {
            message.is_running = is_running;
        }
    }

    fn rejection(&self, tag: u64) -> Option<BasicRejectOptions> {
        self.state().unsettled.get(&tag)?.rejection
    }

    fn make_room(&self) {
        let mut state = self.state();
        if state.failing.len() * 2 >= usize::from(self.terms.prefetch) {
            state.failing.clear();
            self.intake.replace.notify_one();
        }
    }

    fn track(&self, delivery: Delivery) -> Received {
        let mut message = received(delivery, self.terms.with_properties);
        let mut state = self.state();
        let mut id: Arc<str> = message.id.as_str().into();
        // A channel never gets a message that it holds. This is a second copy, which needs an acknowledgement of its own.
        if !state.ids.insert(Arc::clone(&id)) {
            message.id.clear();
            id = Arc::default();
        }
        let unsettled = Unsettled {
            id,
            has_failed: false,
            is_running: false,
            read_at: self.world().mono(),
            rejection: None,
        };
        state.unsettled.insert(message.receipt.number, unsettled);
        message
    }

    async fn answer(&self, tag: u64) -> lapin::Result<()> {
        match self.rejection(tag) {
            Some(options) => self.intake.channel.basic_reject(tag, options).await,
            None => self.intake.channel.basic_ack(tag, BasicAckOptions::default()).await,
        }
    }
}

impl Reader for QueueReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, String>> {
        Box::pin(async move {
            self.state().idle_since = None;
            if self.overdue_by().is_some() && self.is_open() {
                self.world().sleep(READ_WAIT).await;
                return Ok(Vec::new());
            }
            let mut deliveries = self.deliveries.lock().await;
            if deliveries.is_empty() {
                self.make_room();
            }
            let mut taken = Vec::new();
            let due = Deadline::after(self.world(), READ_WAIT);
            let count = within(self.world(), due, deliveries.recv_many(&mut taken, max)).await;
            // What a closed channel has read ahead is back in the queue.
            if matches!(count, Ok(0)) || !self.is_open() {
                return Err(self.explain(Fault::Cancelled));
            }
            Ok(taken.into_iter().map(|delivery| self.track(delivery)).collect())
        })
    }

    fn begin(&self, receipt: Receipt) -> bool {
        self.set_running(receipt, true);
        self.is_open()
    }

    fn put_off(&self, receipt: Receipt) {
        self.set_running(receipt, false);
        let mut state = self.state();
        if let Some(message) = state.unsettled.get_mut(&receipt.number)
            && !std::mem::replace(&mut message.has_failed, true)
            && self.terms.reads_past_failures
        {
            state.failing.insert(receipt.number);
        }
    }

    fn give_up(&self, receipt: Receipt, cause: Cause) {
        let is_exhausted = cause == Cause::Exhausted;
        // A policy on the server may have given the queue a dead-letter exchange, so a failed message is always rejected.
        if (is_exhausted || self.terms.dead_letters.is_some())
            && let Some(message) = self.state().unsettled.get_mut(&receipt.number)
        {
            let requeue = is_exhausted && self.terms.requeues;
            message.rejection = Some(BasicRejectOptions { requeue });
        }
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let rejects = receipts.iter().any(|it| self.rejection(it.number).is_some());
            // The queue may have gone with a consumer that has looked into it, and the server would then discard the message.
            if rejects && let Some(letters) = &self.terms.dead_letters {
                let declaring = Box::pin(letters.declare(&self.intake.publisher.server));
                declaring.await.map_err(|fault| self.explain(fault))?;
            }
            let answers = Vec::from_iter(receipts.iter().map(|it| self.answer(it.number)));
            try_join_all(answers).await.map_err(|error| self.explain(error.into()))?;
            // Not earlier: until this returns, the delivery path takes a message with one of these ids for a redelivery.
            let mut state = self.state();
            for Receipt { number, .. } in receipts {
                state.failing.remove(&number);
                if let Some(message) = state.unsettled.remove(&number) {
                    state.ids.remove(&message.id);
                }
            }
            Ok(())
        })
    }

    fn lease(&self) -> Option<Duration> {
        Some(CHECK_INTERVAL)
    }

    fn keep(&self, _: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            // A deleted queue misses events until the next reader declares it, which must not wait for a slow handler.
            if self.intake.failure.get().is_some() {
                return Err(self.explain(Fault::Cancelled));
            }
            if self.overdue_by().is_some_and(|time| !self.is_draining(time)) {
                return Err(self.explain(Fault::Overdue));
            }
            Ok(())
        })
    }

    fn may_leave(&self) -> bool {
        self.state().idle_since.get_or_insert(self.world().mono());
        // Any other consumer may be about to leave too.
        !self.terms.is_auto_deleted
    }

    fn give_back(&self, _: Vec<Receipt>) -> BoxFuture<'_, ()> {
        // Either response shows that the server has read the acknowledgements before.
        Box::pin(async move {
            if self.intake.lingers {
                let request =
                    self.intake.channel.basic_qos(self.terms.prefetch, BasicQosOptions::default());
                drop(self.intake.publisher.server.request(request).await);
            } else {
                self.intake.close().await;
            }
        })
    }
}
