//! Pull consumers: receive messages under a lease, and settle each later by its receipt.
//!
//! ```text
//!   receive --room for so many--> subscription --deliver--> lent: a receipt, and a lease
//!   settle -------------------------------------verdict---> the delivery ends
//!   the lease runs out --------------------------retry----> the delivery ends
//! ```
//!
//! The subscription has room for what is lent and asked for, and no more: nothing waits here that others of the group could
//! have.

use crate::{
    AnyBroker, Consumer, Delivery, SubscribeError, SubscribeOptions, SubscriptionHandle, Verdict,
};
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use std::{
    collections::{HashMap, VecDeque},
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};
use tokio::sync::{mpsc, oneshot};

/// How long after the first message others are waited for.
const GATHERS: Duration = Duration::from_millis(5);
/// How long a subscription stays that is not asked for messages.
const STAYS: Duration = Duration::from_secs(60);

/// One place in a group, out of which messages are pulled.
pub struct Puller {
    broker: AnyBroker,
    options: SubscribeOptions,
    /// By which its receipts are told from those of others.
    id: u64,
    leases: Arc<Leases>,
    joined: tokio::sync::Mutex<Option<Arc<SubscriptionHandle>>>,
}

/// A message that was lent.
#[derive(Clone, Debug)]
pub struct Pulled {
    /// By which it is settled.
    pub receipt: String,
    /// The message.
    pub delivery: Delivery,
}

/// Lends messages, and waits for their verdicts.
struct Leases {
    world: Arc<dyn World>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    subscription: Weak<SubscriptionHandle>,
    lent: HashMap<u64, Lent>,
    asking: VecDeque<PendingReceive>,
    /// How many messages and questions there were.
    count: u64,
    last_used: Mono,
}

struct Lent {
    judge: oneshot::Sender<Verdict>,
    until: Mono,
}

/// A question that waits for messages.
struct PendingReceive {
    number: u64,
    wants: usize,
    lease: Duration,
    answer: mpsc::Sender<(u64, Delivery)>,
}

impl Puller {
    /// A place in the group that `options` name. It subscribes when it is asked for messages, and leaves when it has not been for
    /// a while.
    #[must_use]
    pub fn new(broker: AnyBroker, options: SubscribeOptions, world: Arc<dyn World>) -> Arc<Self> {
        // How long a message may take is a matter of its lease.
        let options = SubscribeOptions { delivery_timeout: Some(Duration::MAX), ..options };
        let (id, joined) = (world.random(), tokio::sync::Mutex::default());
        let leases = Arc::new(Leases { world, state: Mutex::default() });
        Arc::new(Self { broker, options, id, leases, joined })
    }

    /// Up to `most` messages, each lent for `lease`. Waits for the first one until `due`.
    ///
    /// # Errors
    /// When the group cannot be subscribed to.
    pub async fn receive(
        self: &Arc<Self>,
        most: usize,
        lease: Duration,
        due: Deadline,
    ) -> Result<Vec<Pulled>, SubscribeError> {
        let world = &*self.leases.world;
        let mut asking = ReceiveGuard::new(&self.leases, most, lease);
        let mut until = due;
        while asking.got.len() < most {
            let handle = self.subscription().await?;
            let next = async {
                tokio::select! {
                    biased;
                    next = asking.answer.recv() => next,
                    () = handle.ended() => None,
                }
            };
            match within(world, until, next).await {
                Ok(Some(lent)) => {
                    if asking.got.is_empty() {
                        until = Deadline::after(world, GATHERS).earliest(due);
                    }
                    asking.got.push(lent);
                }
                // Another process dispatches now, for example: it is subscribed to again.
                Ok(None) => {}
                Err(_) => break,
            }
        }
        let receipt = |number| format!("{:016x}{number:x}", self.id);
        let pulled = |(number, delivery)| Pulled { receipt: receipt(number), delivery };
        Ok(asking.finish().into_iter().map(pulled).collect())
    }

    /// Says what became of a message. Answers whether it was still lent.
    pub fn settle(&self, receipt: &str, verdict: Verdict) -> bool {
        let Some(number) = self.number(receipt) else { return false };
        let mut state = self.leases.state();
        let Some(lent) = state.lent.remove(&number) else { return false };
        state.last_used = self.leases.world.mono();
        state.make_room();
        lent.judge.send(verdict).is_ok()
    }

    /// Lends a message for `lease` from now on. Answers whether it was still lent.
    pub fn extend(&self, receipt: &str, lease: Duration) -> bool {
        let Some(number) = self.number(receipt) else { return false };
        let mut state = self.leases.state();
        let lent = state.lent.get_mut(&number);
        lent.map(|lent| lent.until = self.leases.world.mono().plus(lease)).is_some()
    }

    /// Whether nothing is lent or asked for, and has not been for a while.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let state = self.leases.state();
        let used = !state.lent.is_empty() || !state.asking.is_empty();
        !used && state.last_used.plus(STAYS) <= self.leases.world.mono()
    }

    /// Which message a receipt of this puller stands for.
    fn number(&self, receipt: &str) -> Option<u64> {
        let (id, number) = receipt.split_at_checked(16)?;
        let own = u64::from_str_radix(id, 16).is_ok_and(|id| id == self.id);
        u64::from_str_radix(number, 16).ok().filter(|_| own)
    }

    async fn subscription(self: &Arc<Self>) -> Result<Arc<SubscriptionHandle>, SubscribeError> {
        let mut joined = self.joined.lock().await;
        if let Some(handle) = joined.as_ref().filter(|handle| !handle.has_ended()) {
            return Ok(Arc::clone(handle));
        }
        let consumer = Arc::clone(&self.leases) as Arc<dyn Consumer>;
        let handle = Arc::new(self.broker.subscribe(self.options.clone(), consumer).await?);
        {
            let mut state = self.leases.state();
            state.subscription = Arc::downgrade(&handle);
            state.make_room();
        }
        if joined.replace(Arc::clone(&handle)).is_none() {
            let (puller, world) = (Arc::downgrade(self), Arc::clone(&self.leases.world));
            let leaving = async move {
                loop {
                    world.sleep(STAYS).await;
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

impl State {
    /// Lets as many messages come as are lent and asked for.
    fn make_room(&self) {
        let wanted: usize = self.asking.iter().map(|asked| asked.wants).sum();
        if let Some(subscription) = self.subscription.upgrade() {
            let messages = u32::try_from(self.lent.len() + wanted).unwrap_or(u32::MAX);
            subscription.hold_up_to(messages);
        }
    }
}

impl Leases {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lends a message to the first that wants one.
    fn lend(&self, delivery: Delivery) -> Option<(u64, oneshot::Receiver<Verdict>)> {
        let mut state = self.state();
        let State { lent, asking, count, .. } = &mut *state;
        let asked = asking.iter_mut().find(|asked| asked.wants > 0)?;
        *count += 1;
        let number = *count;
        // Its queue has room for all that it wants.
        asked.answer.try_send((number, delivery)).ok()?;
        asked.wants -= 1;
        let (judge, judged) = oneshot::channel();
        lent.insert(number, Lent { judge, until: self.world.mono().plus(asked.lease) });
        Some((number, judged))
    }

    /// Lends a message, and waits for what becomes of it.
    async fn judged(&self, delivery: Delivery) -> Verdict {
        let Some((number, mut judged)) = self.lend(delivery) else { return Verdict::Release };
        let _returned = Returned { leases: self, number };
        let lease = || {
            let until = self.state().lent.get(&number).map(|lent| lent.until);
            until.filter(|until| *until > self.world.mono())
        };
        while let Some(until) = lease() {
            if let Ok(verdict) = within(&*self.world, Deadline(until), &mut judged).await {
                return verdict.unwrap_or(Verdict::Release);
            }
        }
        judged.try_recv().unwrap_or_else(|_| Verdict::retry("its lease ran out"))
    }
}

impl Consumer for Leases {
    fn deliver(&self, batch: Vec<Delivery>) -> BoxFuture<'_, Vec<Verdict>> {
        Box::pin(join_all(batch.into_iter().map(|delivery| self.judged(delivery))))
    }
}

/// A delivery that has ended, however it did: the message is not lent any more.
struct Returned<'a> {
    leases: &'a Leases,
    number: u64,
}

impl Drop for Returned<'_> {
    fn drop(&mut self) {
        let mut state = self.leases.state();
        if state.lent.remove(&self.number).is_some() {
            state.make_room();
        }
    }
}

/// A question under way. What it was given and does not answer with, others get at once.
struct ReceiveGuard<'a> {
    leases: &'a Leases,
    number: u64,
    answer: mpsc::Receiver<(u64, Delivery)>,
    got: Vec<(u64, Delivery)>,
}

impl<'a> ReceiveGuard<'a> {
    fn new(leases: &'a Leases, wants: usize, lease: Duration) -> Self {
        let (send, answer) = mpsc::channel(wants.max(1));
        let mut state = leases.state();
        state.count += 1;
        let number = state.count;
        state.asking.push_back(PendingReceive { number, wants, lease, answer: send });
        state.make_room();
        drop(state);
        Self { leases, number, answer, got: Vec::new() }
    }

    /// Takes no more messages. Answers those it has.
    fn finish(mut self) -> Vec<(u64, Delivery)> {
        self.end();
        std::mem::take(&mut self.got)
    }

    fn end(&mut self) {
        let mut state = self.leases.state();
        state.asking.retain(|asked| asked.number != self.number);
        state.last_used = self.leases.world.mono();
        state.make_room();
        drop(state);
        while let Ok(lent) = self.answer.try_recv() {
            self.got.push(lent);
        }
    }
}

impl Drop for ReceiveGuard<'_> {
    fn drop(&mut self) {
        self.end();
        let mut state = self.leases.state();
        let got = self.got.iter();
        let back: Vec<Lent> = got.filter_map(|(number, _)| state.lent.remove(number)).collect();
        state.make_room();
        drop(state);
        for lent in back {
            // A delivery that has ended has given it back already.
            drop(lent.judge.send(Verdict::Release));
        }
    }
}
