//! The task that takes the deliveries of a queue from the server, also while the app has no room for them.
//!
//! It deals with two limits of the server:
//!
//! - A quorum queue drops a message after 20 deliveries, even if these were only read ahead or cut off by restarts. Lifting the limit
//!   would need a declaration that differs from Dapr's. So a message close to it is *renewed*: a copy goes to the end of its queue.
//! - A message that waits for a retry counts against its consumer's prefetch limit, which cannot be raised. So a consumer with many
//!   of these is *replaced*. Its messages stay with the channel, and the new consumer has room for others.
//!
//! A queue that is deleted with its last consumer must not be without one while a reload replaces its reader. So the consumer of such a
//! queue *lingers* after its reader, until this process has another reader. The server's count cannot tell: it includes those that linger.

use super::{
    fault::Fault,
    message::{Outgoing, earlier_deliveries},
    publisher::{Destination, Publisher},
    topology::Routing,
};
use futures_util::{FutureExt, StreamExt};
use lapin::{
    Channel, Consumer,
    message::Delivery,
    options::{
        BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions,
        QueueDeclareOptions,
    },
    protocol::constants::REPLY_SUCCESS,
    types::{FieldTable, ShortString},
};
use outrigger_kernel::{Deadline, within};
use std::{
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};
use tokio::sync::{Notify, mpsc};

/// How long a renewal may hold up the deliveries behind it.
const RENEWED_WITHIN: Duration = Duration::from_secs(10);
/// How long a consumer lingers at most, and how long its successor waits for it to go.
const LINGER_MAX: Duration = Duration::from_secs(10);
const HANDOVER_MAX: Duration = Duration::from_secs(2);
/// How often both check meanwhile.
const HANDOVER_INTERVAL: Duration = Duration::from_millis(100);
/// How often the queue is bound again.
const REBIND_INTERVAL: Duration = Duration::from_secs(5);

/// The address of a server, and the name of a queue there.
type QueueId = (String, ShortString);

/// The readers of this process. A reloaded component shares nothing else with its predecessor.
static READERS: Mutex<Vec<(QueueId, mpsc::WeakSender<Delivery>)>> = Mutex::new(Vec::new());

fn live_readers() -> MutexGuard<'static, Vec<(QueueId, mpsc::WeakSender<Delivery>)>> {
    let mut readers = READERS.lock().unwrap_or_else(PoisonError::into_inner);
    readers.retain(|(_, reader)| reader.upgrade().is_some_and(|it| !it.is_closed()));
    readers
}

/// What the task shares with its reader.
pub(super) struct Intake {
    pub(super) publisher: Arc<Publisher>,
    pub(super) channel: Channel,
    pub(super) queue: ShortString,
    pub(super) routing: Option<Routing>,
    pub(super) lingers: bool,
    /// After how many deliveries a message is renewed.
    pub(super) renew_after: Option<i64>,
    /// Asks for the consumer to be replaced.
    pub(super) replace: Notify,
    /// Why the task has ended.
    pub(super) failure: OnceLock<Fault>,
}

impl Intake {
    pub(super) async fn consume(&self) -> Result<Consumer, Fault> {
        let request = self.channel.basic_consume(
            self.queue.clone(),
            ShortString::default(),
            BasicConsumeOptions::default(),
            FieldTable::default(),
        );
        self.publisher.server.request(request).await
    }

    /// Passes deliveries to `reader`, until that is dropped or the consumer fails.
    pub(super) async fn run(
        self: Arc<Self>,
        mut consumer: Consumer,
        reader: mpsc::Sender<Delivery>,
    ) {
        tokio::select! {
            () = reader.closed() => {}
            () = self.keep_bound() => {}
            Err(fault) = self.forward_all(&mut consumer, &reader) => drop(self.failure.set(fault)),
        }
        if self.lingers && reader.is_closed() {
            self.wait_while(|| std::future::ready(!self.has_successor()), LINGER_MAX).await;
            // Before the consumer is dropped, so that its messages are back in the queue when it no longer counts.
            self.close().await;
        }
    }

    /// A deleted exchange takes its bindings with it, and the server tells no consumer.
    async fn keep_bound(&self) {
        let Some(routing) = &self.routing else { return std::future::pending().await };
        let server = &self.publisher.server;
        let mut has_failed = false;
        loop {
            server.context.world.sleep(REBIND_INTERVAL).await;
            let restored = Box::pin(routing.restore(server)).await;
            // The consumer goes on, since its end might delete the queue.
            if !has_failed && let Err(error) = &restored {
                let queue = self.queue.as_str();
                tracing::warn!(queue, %error, "the queue cannot be bound again, and may miss events");
            }
            has_failed = restored.is_err();
        }
    }

    /// Returns all unacknowledged messages to the queue.
    pub(super) async fn close(&self) {
        let closing = self.channel.close(REPLY_SUCCESS, ShortString::default());
        drop(self.publisher.server.request(closing).await);
    }

    /// Gives back what a new `consumer` has got while a lingering one still held earlier messages.
    pub(super) async fn restore_order(&self, consumer: &mut Consumer) -> Result<(), Fault> {
        let is_shared = || self.count_consumers().map(|count| matches!(count, Ok(2..))).boxed();
        self.wait_while(is_shared, HANDOVER_MAX).await;
        let mut last = None;
        while let Some(delivery) = consumer.next().now_or_never() {
            last = Some(delivery.ok_or(Fault::Cancelled)??.delivery_tag);
        }
        if let Some(tag) = last {
            self.channel
                .basic_nack(tag, BasicNackOptions { multiple: true, requeue: true })
                .await?;
        }
        Ok(())
    }

    /// Waits while `holds` is true, up to `limit`.
    async fn wait_while<F: Future<Output = bool>>(&self, holds: impl Fn() -> F, limit: Duration) {
        let world = &*self.publisher.server.context.world;
        let due = Deadline::after(world, limit);
        while !due.expired(world.mono()) && holds().await {
            world.sleep(HANDOVER_INTERVAL).await;
        }
    }

    fn queue_id(&self) -> QueueId {
        (self.publisher.server.access.system(), self.queue.clone())
    }

    /// Lets the lingering consumers of the queue go. `reader` must have its consumer already.
    pub(super) fn register(&self, reader: &mpsc::Sender<Delivery>) {
        live_readers().push((self.queue_id(), reader.downgrade()));
    }

    fn has_successor(&self) -> bool {
        let own = self.queue_id();
        live_readers().iter().any(|(queue, _)| *queue == own)
    }

    async fn count_consumers(&self) -> Result<u32, Fault> {
        let server = &self.publisher.server;
        // A refusal would close the channel, so this is not the consumer's.
        let channel = server.channel().await?;
        let options = QueueDeclareOptions { passive: true, ..Default::default() };
        let asking = channel.queue_declare(self.queue.clone(), options, FieldTable::default());
        Ok(server.request(asking).await?.consumer_count())
    }

    async fn forward_all(
        &self,
        consumer: &mut Consumer,
        reader: &mpsc::Sender<Delivery>,
    ) -> Result<Infallible, Fault> {
        loop {
            tokio::select! {
                biased;
                next = consumer.next() => self.forward(next.ok_or(Fault::Cancelled)??, reader).await?,
                () = self.replace.notified() => {
                    // The successor comes first, since a queue may be deleted with its last consumer.
                    let successor = self.consume().await?;
                    let cancel = self.channel.basic_cancel(consumer.tag(), BasicCancelOptions::default());
                    self.publisher.server.request(cancel).await?;
                    while let Some(delivery) = consumer.next().await {
                        self.forward(delivery?, reader).await?;
                    }
                    *consumer = successor;
                }
            }
        }
    }

    async fn forward(&self, delivery: Delivery, to: &mpsc::Sender<Delivery>) -> Result<(), Fault> {
        if let Some(limit) = self.renew_after
            && earlier_deliveries(&delivery).is_some_and(|count| count >= limit)
        {
            let queue = self.queue.as_str();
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
        to.send(delivery).await.map_err(|_| Fault::Cancelled)
    }

    async fn renew(&self, delivery: &Delivery) -> Result<(), Fault> {
        // After the end of the channel, the queue has the original again.
        if !self.channel.status().connected() {
            return Err(Fault::Cancelled);
        }
        let world = &*self.publisher.server.context.world;
        let copy = Outgoing::copy_of(delivery);
        let sending = self.publisher.send_one(Destination::ExistingQueue(&self.queue), &copy);
        let due = Deadline::after(world, RENEWED_WITHIN);
        within(world, due, sending).await.map_err(|_| Fault::Timeout)??;
        Ok(self.channel.basic_ack(delivery.delivery_tag, BasicAckOptions::default()).await?)
    }
}
