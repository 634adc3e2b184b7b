//! The task that takes the deliveries of a queue from the server, also while the app has no room for them.
//!
//! It deals with two limits of the server:
//!
//! - A quorum queue drops a message after 20 deliveries, even if these were only read ahead or cut off by restarts. Lifting the limit
//!   would need a declaration that differs from Dapr's. So a message close to it is *renewed*: a copy goes to the end of its queue.
//! - A message that waits for a retry counts against its consumer's prefetch limit, which cannot be raised. So a consumer with many
//!   of these is *replaced*. Its messages stay with the channel, and the new consumer has room for others.
//!
//! A queue that is deleted with its last consumer must never be without one. So a message that waits too long goes back to it before
//! the server's `consumer_timeout` ends the channel, and the consumer *lingers* after its reader, until a reload has opened the next.

use super::{
    fault::Fault,
    held::Held,
    message::{Outgoing, earlier_deliveries, received},
    publisher::{Destination, Publisher},
    server::Server,
    topology::{DeadLetters, Routing, is_queue_missing},
};
use futures_util::StreamExt;
use lapin::{
    Channel, Consumer,
    message::Delivery,
    options::{
        BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicQosOptions,
        BasicRejectOptions, QueueDeclareOptions,
    },
    protocol::constants::REPLY_SUCCESS,
    types::{FieldTable, ShortString},
};
use outrigger_kernel::{Deadline, World, within};
use parking_lot::{Mutex, MutexGuard};
use std::{
    convert::Infallible,
    sync::{Arc, Once, OnceLock, Weak},
    time::Duration,
};
use tokio::sync::{Notify, oneshot, watch};

/// How often a failure, or a message that has waited too long, is looked for.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A message may wait for this fraction of the consumer timeout. The rest is for its handler.
const TIMEOUT_DIVISOR: u32 = 3;
/// How long a renewal may hold up the deliveries behind it.
const RENEWED_WITHIN: Duration = Duration::from_secs(10);
/// The time for another consumer to give back its message after it has passed on its role.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(1);
const LINGER_MAX: Duration = Duration::from_secs(10);
/// How often the queue is checked, and bound again.
const QUEUE_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const REQUEUE: BasicRejectOptions = BasicRejectOptions { requeue: true };

/// The intakes of this process that may linger. A reloaded component shares nothing else with its predecessor.
static INTAKES: Mutex<Vec<Weak<Intake>>> = Mutex::new(Vec::new());

/// How a queue is read.
#[derive(Default)]
pub(super) struct Terms {
    pub(super) queue: ShortString,
    /// At least 1.
    pub(super) prefetch: u16,
    /// Whether messages that wait for a retry make room for others.
    pub(super) reads_past_failures: bool,
    /// Whether the queue is deleted with its last consumer.
    pub(super) is_auto_deleted: bool,
    pub(super) is_single_active: bool,
    /// Whether a consumer gives back its first message. A classic queue sends that before it takes back the predecessor's earlier one.
    pub(super) returns_first: bool,
    /// Whether a message without further retries goes back to the queue.
    pub(super) requeues: bool,
    pub(super) routing: Option<Arc<Routing>>,
    pub(super) dead_letters: Option<DeadLetters>,
    /// After how many deliveries a message is renewed.
    pub(super) renew_after: Option<i64>,
    pub(super) with_properties: bool,
}

/// What the task shares with its reader.
pub(super) struct Intake {
    publisher: Arc<Publisher>,
    pub(super) terms: Terms,
    pub(super) channel: Channel,
    held: Mutex<Held>,
    /// Wakes the reader, and is closed once that is dropped.
    reader: watch::Sender<()>,
    /// Asks for the consumer to be replaced.
    replace: Notify,
    /// Why the task has ended.
    pub(super) failure: OnceLock<Fault>,
    collision_warning: Once,
}

impl Intake {
    pub(super) async fn start(
        publisher: &Arc<Publisher>,
        terms: Terms,
        reader: watch::Sender<()>,
    ) -> Result<Arc<Self>, Fault> {
        let server = &publisher.server;
        let channel = server.channel().await?;
        server.request(channel.basic_qos(terms.prefetch, BasicQosOptions::default())).await?;

        let intake = Arc::new(Self {
            publisher: Arc::clone(publisher),
            terms,
            channel,
            held: Mutex::default(),
            reader,
            replace: Notify::new(),
            failure: OnceLock::new(),
            collision_warning: Once::new(),
        });

        let (sender, started) = oneshot::channel();
        drop(intake.world().spawn("RabbitMQ intake", Box::pin(Arc::clone(&intake).run(sender))));
        started.await.unwrap_or(Err(Fault::Cancelled))?;
        Ok(intake)
    }

    pub(super) fn server(&self) -> &Server {
        &self.publisher.server
    }

    pub(super) fn world(&self) -> &dyn World {
        &*self.server().context.world
    }

    pub(super) fn held(&self) -> MutexGuard<'_, Held> {
        self.held.lock()
    }

    /// Runs as a task of its own, so that the channel is closed even if the caller gives up. Otherwise lapin would keep a
    /// consumer whose messages nobody reads.
    async fn run(self: Arc<Self>, started: oneshot::Sender<Result<(), Fault>>) {
        let mut consumer = match self.consume().await {
            Ok(consumer) => consumer,
            Err(fault) => {
                drop(started.send(Err(fault)));
                return self.close().await;
            }
        };
        if self.terms.is_auto_deleted {
            self.held().wait_max = Some(self.server().consumer_timeout / TIMEOUT_DIVISOR);
            for sibling in self.siblings() {
                if sibling.reader.is_closed() {
                    sibling.close().await;
                }
            }
            INTAKES.lock().push(Arc::downgrade(&self));
        }

        drop(self.world().spawn("RabbitMQ queue check", Box::pin(Arc::clone(&self).watch_queue())));
        drop(started.send(Ok(())));
        tokio::select! {
            () = self.reader.closed() => {
                if self.terms.is_auto_deleted && self.siblings().iter().all(|sibling| sibling.reader.is_closed()) {
                    self.world().sleep(LINGER_MAX).await;
                }
            }
            Err(fault) = self.forward_all(&mut consumer) => drop(self.failure.set(fault)),
        }
        self.close().await;
    }

    /// Looks for the losses that the server tells no consumer of.
    async fn watch_queue(self: Arc<Self>) {
        let server = &self.publisher.server;
        let mut has_failed = false;
        loop {
            server.context.world.sleep(QUEUE_CHECK_INTERVAL).await;
            if self.reader.is_closed() {
                return;
            }
            if Box::pin(self.is_forgotten()).await.unwrap_or_else(|fault| is_queue_missing(&fault))
            {
                return self.close().await;
            }
            // A deleted exchange takes its bindings with it.
            let Some(routing) = &self.terms.routing else { continue };
            let restored = Box::pin(routing.restore(server)).await;

            // The server cancels no consumer when it deletes a queue whose node counts as down.
            if restored.as_ref().is_err_and(is_queue_missing) {
                return self.close().await;
            }

            // The consumer goes on, since its end might delete the queue.
            if !has_failed && let Err(error) = &restored {
                let queue = self.terms.queue.as_str();
                tracing::warn!(queue, %error, "the queue cannot be bound again, and may miss events");
            }
            has_failed = restored.is_err();
        }
    }

    /// Whether messages wait in a queue without consumers. A consumer that joins a quorum queue during its deletion may not be
    /// cancelled, and gets nothing from the next queue of that name. That cannot be seen while another instance consumes.
    async fn is_forgotten(&self) -> Result<bool, Fault> {
        // A busy consumer is spared the request.
        if !self.held().messages.is_empty() {
            return Ok(false);
        }
        let channel = self.server().channel().await?;
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let request =
            channel.queue_declare(self.terms.queue.clone(), options, FieldTable::default());
        let queue = self.server().request(request).await?;
        // A queue without a leader reports 0 for both.
        Ok(queue.consumer_count() == 0 && queue.message_count() > 0)
    }

    /// Waits until the server has read what was sent on the channel. Acknowledgements have no response, so this repeats a setting.
    pub(super) async fn flush(&self) -> Result<(), Fault> {
        let request = self.channel.basic_qos(self.terms.prefetch, BasicQosOptions::default());
        self.server().request(request).await
    }

    /// Returns all unacknowledged messages to the queue.
    pub(super) async fn close(&self) {
        let closing = self.channel.close(REPLY_SUCCESS, ShortString::default());
        drop(self.server().request(closing).await);
        // A deleted queue misses events until its reader fails and the next one declares it.
        self.reader.send_replace(());
    }

    /// Those of [`INTAKES`] that have this queue.
    fn siblings(&self) -> Vec<Arc<Self>> {
        let system = self.server().access.system();
        let mut intakes = INTAKES.lock();
        intakes.retain(|intake| intake.strong_count() > 0);
        let alive = intakes.iter().filter_map(Weak::upgrade);
        alive
            .filter(|intake| {
                intake.terms.queue == self.terms.queue && intake.server().access.system() == system
            })
            .collect()
    }

    pub(super) fn make_room(&self) {
        let mut held = self.held();
        let is_crowded = held.failing.len() * 2 >= usize::from(self.terms.prefetch);
        if self.terms.reads_past_failures && is_crowded && held.unread.is_empty() {
            held.failing.clear();
            self.replace.notify_one();
        }
    }

    async fn consume(&self) -> Result<Consumer, Fault> {
        let request = self.channel.basic_consume(
            self.terms.queue.clone(),
            ShortString::default(),
            BasicConsumeOptions::default(),
            FieldTable::default(),
        );
        self.server().request(request).await
    }

    async fn replace_consumer(&self, consumer: &mut Consumer) -> Result<(), Fault> {
        // The successor comes first, since a queue may be deleted with its last consumer.
        let mut old = std::mem::replace(consumer, self.consume().await?);
        let cancel = self.channel.basic_cancel(old.tag(), BasicCancelOptions::default());
        self.server().request(cancel).await?;
        while let Some(delivery) = old.next().await {
            self.forward(delivery?).await?;
        }
        Ok(())
    }

    async fn forward_all(&self, consumer: &mut Consumer) -> Result<Infallible, Fault> {
        let mut check = self.world().sleep(CHECK_INTERVAL);
        let mut is_first = true;
        loop {
            tokio::select! {
                biased;
                () = &mut check => {
                    let stale = self.held().take_stale(self.world().mono());
                    // The single active consumer would get them again. Its successor is last in line for that role.
                    if self.terms.is_single_active && !stale.is_empty() && self.held().is_app_down {
                        self.replace_consumer(consumer).await?;
                        is_first = true;
                    }
                    for receipt in stale {
                        self.channel.basic_reject(receipt.number, REQUEUE).await?;
                    }
                    check = self.world().sleep(CHECK_INTERVAL);
                }
                next = consumer.next() => {
                    let delivery = next.ok_or(Fault::Cancelled)??;
                    if std::mem::take(&mut is_first) && self.terms.returns_first {
                        self.world().sleep(PREDECESSOR_WAIT).await;
                        self.channel.basic_reject(delivery.delivery_tag, REQUEUE).await?;
                    } else {
                        self.forward(delivery).await?;
                    }
                }
                () = self.replace.notified() => self.replace_consumer(consumer).await?,
            }
        }
    }

    async fn forward(&self, delivery: Delivery) -> Result<(), Fault> {
        if let Some(limit) = self.terms.renew_after
            && earlier_deliveries(&delivery).is_some_and(|count| count >= limit)
        {
            let queue = self.terms.queue.as_str();
            match Box::pin(self.renew(&delivery)).await {
                Ok(()) => {
                    tracing::warn!(
                        queue,
                        "a message close to the delivery limit was moved to the end of its queue"
                    );
                    return Ok(());
                }
                Err(error) => {
                    tracing::warn!(queue, %error, "a message close to the delivery limit could not be renewed");
                }
            }
        }
        self.warn_of_collision(delivery.exchange.as_str());

        let mut message = received(delivery, self.terms.with_properties);
        // Tags recur on the next channel, and the delivery path forgets a whole group when one of its messages has gone back.
        message.receipt.group = self.world().random();
        self.held().add(message, self.world().mono());
        self.reader.send_replace(());
        Ok(())
    }

    /// The group `shop` with the topic `eu-orders`, and `shop-eu` with `orders`, share one queue. This only warns, because a
    /// deliberate binding between the two exchanges looks the same.
    fn warn_of_collision(&self, exchange: &str) {
        let queue = self.terms.queue.as_str();
        if let Some(routing) = &self.terms.routing
            && routing.exchange.name.as_str() != exchange
            && !exchange.is_empty()
            && let Some(group) =
                queue.strip_suffix(exchange).and_then(|rest| rest.strip_suffix('-'))
        {
            self.collision_warning.call_once(|| {
                tracing::warn!(
                    queue,
                    "the queue has an event of the topic {exchange}. If the group {group} reads that topic, both have this queue and take each other's events: give one of them another consumerID"
                );
            });
        }
    }

    async fn renew(&self, delivery: &Delivery) -> Result<(), Fault> {
        // After the end of the channel, the queue has the original again.
        if !self.channel.status().connected() {
            return Err(Fault::Cancelled);
        }
        let world = self.world();
        let copy = Outgoing::copy_of(delivery);
        let sending = self.publisher.send_one(Destination::ExistingQueue(&self.terms.queue), &copy);
        let due = Deadline::after(world, RENEWED_WITHIN);
        within(world, due, sending).await.map_err(|_| Fault::Timeout)??;
        Ok(self.channel.basic_ack(delivery.delivery_tag, BasicAckOptions::default()).await?)
    }
}
