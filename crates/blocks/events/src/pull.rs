//! Pull consumers: receive messages under a lease, and settle each later by its receipt.
//!
//! ```text
//!   receive --in-flight limit---> subscription --deliver--> leased, with a receipt
//!   settle -------------------------------------verdict---> the delivery ends
//!   the lease runs out --------------------------retry----> the delivery ends
//! ```
//!
//! The subscription's in-flight limit is the number of leased plus requested messages, so no message waits here that
//! another member of the group could handle.

use crate::{
    AnyBroker, Consumer, Delivery, SubscribeError, SubscribeOptions, SubscriptionHandle, Verdict,
    error::StoreError,
};
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use parking_lot::Mutex;
use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// How long a receive waits for more messages after the first.
const BATCH_WAIT: Duration = Duration::from_millis(5);
/// How long an unused subscription stays in its group.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// A member of a group from which messages are pulled.
pub struct Puller {
    broker: AnyBroker,
    options: SubscribeOptions,
    /// The prefix of its receipts, which distinguishes them from those of other pullers.
    id: u64,
    leases: Arc<Leases>,
    /// The leases, and the steps before them.
    consumer: Arc<dyn Consumer>,
    joined: tokio::sync::Mutex<Option<Arc<SubscriptionHandle>>>,
}

/// A leased message.
#[derive(Clone, Debug)]
pub struct Pulled {
    /// The handle for settling it or extending its lease.
    pub receipt: String,
    /// The message.
    pub delivery: Delivery,
}

/// Leases messages to receivers, and waits for their verdicts.
struct Leases {
    world: Arc<dyn World>,
    state: Mutex<LeaseState>,
}

#[derive(Default)]
struct LeaseState {
    subscription: Weak<SubscriptionHandle>,
    leased: HashMap<u64, Lease>,
    receiving: VecDeque<PendingReceive>,
    /// The last number given to a message or a receive.
    count: u64,
    last_used: Mono,
}

struct Lease {
    verdict_sender: oneshot::Sender<Verdict>,
    until: Mono,
}

/// A receive that waits for messages.
struct PendingReceive {
    number: u64,
    wants: usize,
    lease: Duration,
    channel: mpsc::Sender<(u64, Delivery)>,
}

impl Puller {
    /// A member of the group in `options`. It subscribes at the first receive, and leaves after a minute or two without
    /// use.
    #[must_use]
    pub fn new(broker: AnyBroker, options: SubscribeOptions, world: Arc<dyn World>) -> Arc<Self> {
        Self::with_steps(broker, options, world, |leases| leases)
    }

    /// The same with `steps` that messages pass before they are leased.
    pub(crate) fn with_steps(
        broker: AnyBroker,
        options: SubscribeOptions,
        world: Arc<dyn World>,
        steps: impl FnOnce(Arc<dyn Consumer>) -> Arc<dyn Consumer>,
    ) -> Arc<Self> {
        // The lease replaces the delivery timeout.
        let options = SubscribeOptions { delivery_timeout: Some(Duration::MAX), ..options };
        let id = world.random();
        let leases = Arc::new(Leases { world, state: Mutex::default() });
        let consumer = steps(Arc::clone(&leases) as _);
        Arc::new(Self {
            broker,
            options,
            id,
            leases,
            consumer,
            joined: tokio::sync::Mutex::default(),
        })
    }

    /// Receives up to `max_messages` messages, each leased for `lease`. Waits for the first until `due`.
    ///
    /// # Errors
    /// When the group cannot be subscribed to, or nothing came while the store is unreachable.
    pub async fn receive(
        self: &Arc<Self>,
        max_messages: usize,
        lease: Duration,
        due: Deadline,
    ) -> Result<Vec<Pulled>, SubscribeError> {
        let world = &*self.leases.world;
        let mut receiving = ReceiveGuard::new(&self.leases, max_messages, lease);
        let mut until = due;
        while receiving.received.len() < max_messages {
            let handle = self.subscription().await?;
            let next = async {
                tokio::select! {
                    biased;
                    next = receiving.channel.recv() => next,
                    () = handle.ended() => None,
                }
            };

            match within(world, until, next).await {
                Ok(Some(leased)) => {
                    if receiving.received.is_empty() {
                        until = Deadline::after(world, BATCH_WAIT).earliest(due);
                    }
                    receiving.received.push(leased);
                }
                // The subscription ended, for example because another process dispatches now: subscribe again.
                Ok(None) => {}
                Err(_) => break,
            }
        }

        if let (AnyBroker::Embedded(broker), []) = (&self.broker, &receiving.received[..]) {
            // An empty result would say that the topic has nothing.
            broker.space().check_outage().map_err(StoreError::from)?;
        }

        let receipt = |number| format!("{:016x}{number:x}", self.id);
        let pulled = |(number, delivery)| Pulled { receipt: receipt(number), delivery };
        Ok(receiving.finish().into_iter().map(pulled).collect())
    }

    /// Leaves the group, once the leased messages are settled or `grace` is over. A later receive joins it again.
    pub async fn stop(&self, grace: Duration) {
        let joined = self.joined.lock().await.take();
        if let Some(handle) = joined {
            handle.drain(grace).await;
        }
    }

    /// The same in the background. An unused member of an external broker's group would keep its partitions, and read ahead.
    pub(crate) fn leave(self: &Arc<Self>, grace: Duration) {
        let puller = Arc::clone(self);
        drop(
            self.leases
                .world
                .spawn("events pull leave", Box::pin(async move { puller.stop(grace).await })),
        );
    }

    /// Gives the verdict on a message. Returns whether it was still leased.
    pub fn settle(&self, receipt: &str, verdict: Verdict) -> bool {
        let Some(number) = self.number(receipt) else { return false };
        let mut state = self.leases.state.lock();
        let Some(leased) = state.leased.remove(&number) else { return false };
        state.last_used = self.leases.world.mono();
        state.update_limit();
        leased.verdict_sender.send(verdict).is_ok()
    }

    /// Makes a message's lease end `lease` from now. Returns whether it was still leased.
    pub fn extend(&self, receipt: &str, lease: Duration) -> bool {
        let Some(number) = self.number(receipt) else { return false };
        let mut state = self.leases.state.lock();
        let leased = state.leased.get_mut(&number);
        leased.map(|leased| leased.until = self.leases.world.mono().plus(lease)).is_some()
    }

    /// Whether no message is leased or requested, and none has been for a minute.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let state = self.leases.state.lock();
        let used = !state.leased.is_empty() || !state.receiving.is_empty();
        !used && state.last_used.plus(IDLE_TIMEOUT) <= self.leases.world.mono()
    }

    /// The message number in a receipt of this puller.
    fn number(&self, receipt: &str) -> Option<u64> {
        let (id, number) = receipt.split_at_checked(16)?;
        if u64::from_str_radix(id, 16) != Ok(self.id) {
            return None;
        }
        u64::from_str_radix(number, 16).ok()
    }

    async fn subscription(self: &Arc<Self>) -> Result<Arc<SubscriptionHandle>, SubscribeError> {
        let mut joined = self.joined.lock().await;
        if let Some(handle) = joined.as_ref().filter(|handle| !handle.has_ended()) {
            return Ok(Arc::clone(handle));
        }

        let consumer = Arc::clone(&self.consumer);
        let handle = Arc::new(self.broker.subscribe(self.options.clone(), consumer).await?);
        {
            let mut state = self.leases.state.lock();
            state.subscription = Arc::downgrade(&handle);
            state.update_limit();
        }
        if joined.replace(Arc::clone(&handle)).is_none() {
            let puller = Arc::downgrade(self);
            let world = Arc::clone(&self.leases.world);
            let leaving = async move {
                loop {
                    world.sleep(IDLE_TIMEOUT).await;
                    let Some(puller) = puller.upgrade() else { return };
                    let mut joined = puller.joined.lock().await;
                    if puller.is_idle() {
                        *joined = None;
                        return;
                    }
                }
            };
            drop(self.leases.world.spawn("events pull", Box::pin(leaving)));
        }
        Ok(handle)
    }
}

impl fmt::Debug for Puller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Puller({}, {})", self.options.topic, self.options.group)
    }
}

impl LeaseState {
    /// Sets the in-flight limit to the number of leased plus requested messages.
    fn update_limit(&self) {
        let wanted: usize = self.receiving.iter().map(|receive| receive.wants).sum();
        if let Some(subscription) = self.subscription.upgrade() {
            let messages = u32::try_from(self.leased.len() + wanted).unwrap_or(u32::MAX);
            subscription.set_in_flight_limit(messages);
        }
    }
}

impl Leases {
    /// Leases a message to the first receive that wants more.
    fn lend(&self, delivery: Delivery) -> Option<(u64, oneshot::Receiver<Verdict>)> {
        let mut state = self.state.lock();
        let LeaseState { leased, receiving, count, .. } = &mut *state;
        let receive = receiving.iter_mut().find(|receive| receive.wants > 0)?;
        *count += 1;
        let number = *count;
        // The queue has capacity for all requested messages.
        receive.channel.try_send((number, delivery)).ok()?;
        receive.wants -= 1;
        let (verdict_sender, receiver) = oneshot::channel();
        leased
            .insert(number, Lease { verdict_sender, until: self.world.mono().plus(receive.lease) });
        Some((number, receiver))
    }

    /// Leases a message, and waits for its verdict.
    async fn verdict_of(&self, delivery: Delivery) -> Verdict {
        let Some((number, mut receiver)) = self.lend(delivery) else { return Verdict::Release };
        let _returned = LeaseGuard { leases: self, number };
        let lease = || {
            let until = self.state.lock().leased.get(&number).map(|leased| leased.until);
            until.filter(|until| *until > self.world.mono())
        };
        while let Some(until) = lease() {
            if let Ok(verdict) = within(&*self.world, Deadline(until), &mut receiver).await {
                return verdict.unwrap_or(Verdict::Release);
            }
        }
        receiver.try_recv().unwrap_or_else(|_| Verdict::retry("its lease ran out"))
    }
}

impl Consumer for Leases {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(join_all(batch.into_iter().map(|delivery| self.verdict_of(delivery))))
    }
}

/// Ends a message's lease when its delivery ends.
struct LeaseGuard<'a> {
    leases: &'a Leases,
    number: u64,
}

impl Drop for LeaseGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.leases.state.lock();
        if state.leased.remove(&self.number).is_some() {
            state.update_limit();
        }
    }
}

/// A receive in progress. If it is cancelled, its messages are released at once.
struct ReceiveGuard<'a> {
    leases: &'a Leases,
    number: u64,
    channel: mpsc::Receiver<(u64, Delivery)>,
    received: Vec<(u64, Delivery)>,
}

impl<'a> ReceiveGuard<'a> {
    fn new(leases: &'a Leases, wants: usize, lease: Duration) -> Self {
        let (send, channel) = mpsc::channel(wants.max(1));
        let mut state = leases.state.lock();
        state.count += 1;
        let number = state.count;
        state.receiving.push_back(PendingReceive { number, wants, lease, channel: send });
        state.update_limit();
        drop(state);
        Self { leases, number, channel, received: Vec::new() }
    }

    /// Ends the receive, and returns its messages.
    fn finish(mut self) -> Vec<(u64, Delivery)> {
        self.end();
        std::mem::take(&mut self.received)
    }

    fn end(&mut self) {
        let mut state = self.leases.state.lock();
        state.receiving.retain(|receive| receive.number != self.number);
        state.last_used = self.leases.world.mono();
        state.update_limit();
        drop(state);
        while let Ok(leased) = self.channel.try_recv() {
            self.received.push(leased);
        }
    }
}

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        self.end();
        let mut state = self.leases.state.lock();
        let received = self.received.iter();
        let back: Vec<Lease> =
            received.filter_map(|(number, _)| state.leased.remove(number)).collect();
        state.update_limit();
        drop(state);
        for leased in back {
            // A delivery that has ended has released its message already.
            drop(leased.verdict_sender.send(Verdict::Release));
        }
    }
}
