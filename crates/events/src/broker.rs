//! The embedded broker: the topics of one pub/sub component in a key space, its settings, and subscribing.
//! Publishing is in `publish.rs`.

use crate::{
    claim_check::{ClaimCheck, collector},
    dispatch::{
        self, Start,
        consumers::{Order, Orders, Subscriber, orders},
    },
    error::{StoreError, SubscribeError},
    later,
    member::{self, Held, Peers, Refused},
    message::Consumer,
    publish::{KnownTopics, check_name},
    stats::{self, Counters, TopicStats},
    subscription::{SubscribeOptions, SubscriptionHandle},
    sweep::{self, Sweep},
    tables::{GroupKeys, TOPICS},
};
use outrigger_kernel::{Deadline, TaskHandle, within};
use outrigger_keyspace::Space;
use std::{
    collections::{BTreeSet, HashMap},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc::UnboundedReceiver, oneshot};

/// The first and the longest pause before a process that could not be joined is tried again.
const HELD_PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(640));

/// What can be set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerSettings {
    /// How long a consumer may stay silent before its messages are taken for failed. For ever.
    pub delivery_timeout: Duration,
    /// How long messages of a topic without groups are kept. 7 days.
    pub retention: Duration,
    /// How many messages a dispatcher reads ahead; at most [`crate::limits::WINDOW_MAX`]. 2048.
    pub window_messages: usize,
    /// How many bytes of messages a dispatcher reads ahead, give or take a page. 8 MiB.
    pub window_bytes: usize,
    /// How many bytes of messages consumers of one group hold, give or take a message. 32 MiB.
    pub in_flight_bytes: usize,
    /// How many failed messages of one group may wait to be tried again, stored but for some hundred bytes each; beyond, no
    /// new ones are read. 1,000,000.
    pub parked_max: usize,
    /// How many messages of one group may wait for others of their key; beyond, no new ones are read. At most, and by
    /// default, [`crate::limits::HELD_MAX`].
    pub held_max: usize,
    /// Whether a message is stored while its topic has no subscription, for later groups. Yes.
    pub keeps_unheard: bool,
    /// How long to gather work before the front of a log is deleted. 1 s.
    pub sweep_pause: Duration,
}

impl Default for BrokerSettings {
    fn default() -> Self {
        Self {
            delivery_timeout: Duration::MAX,
            retention: Duration::from_secs(7 * 24 * 60 * 60),
            window_messages: 2_048,
            window_bytes: 8 * 1024 * 1024,
            in_flight_bytes: 32 * 1024 * 1024,
            parked_max: 1_000_000,
            held_max: crate::limits::HELD_MAX,
            keeps_unheard: true,
            sweep_pause: Duration::from_secs(1),
        }
    }
}

/// What a topic keeps of the messages that every group has handled. By default it is nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeepHandled {
    /// For so long after their publish.
    pub time: Duration,
    /// No longer than there are more messages than this in the topic.
    pub messages: Option<u64>,
    /// No more bytes of them than this.
    pub bytes: Option<u64>,
    /// In these topics the newest message of each key stays after all that, until one [removes](NewMessage::removes) it.
    pub newest_of: BTreeSet<String>,
}

/// Durable topics under one name. Dropping it stops everything at once, as a crash does: nothing acknowledged is lost,
/// what is being handled is delivered again. [`Broker::close`] ends it in order.
pub struct Broker {
    pub(crate) shared: Arc<Shared>,
    /// The sweeper, the collector of blobs, and what moves messages into their topics when they are due.
    tasks: Vec<TaskHandle>,
}

/// What the broker and its tasks share.
pub(crate) struct Shared {
    pub(crate) space: Space,
    pub(crate) name: Arc<str>,
    pub(crate) settings: BrokerSettings,
    pub(crate) sweep: Sweep,
    peers: Option<Arc<dyn Peers>>,
    groups: Mutex<HashMap<GroupName, Running>>,
    pub(crate) known_topics: KnownTopics,
    kept_handled: Mutex<Arc<KeepHandled>>,
    claim_check: Mutex<Option<ClaimCheck>>,
    /// Changed under the lock of `groups`.
    closed: AtomicBool,
}

/// Topic and group.
type GroupName = (Arc<str>, Arc<str>);

/// A dispatcher that was started.
struct Running {
    orders: Orders,
    counters: Arc<Counters>,
    task: TaskHandle,
}

impl Broker {
    /// The broker `name` in `space`. There must be at most one of a name in one space at a time: of two dispatchers of
    /// one group, the later one makes the earlier one stop. Where several processes share the space, see
    /// [`Broker::open_among`].
    #[must_use]
    pub fn open(space: Space, name: &str, settings: BrokerSettings) -> Arc<Self> {
        Self::start(space, name, settings, None)
    }

    /// The broker `name` in a `space` that processes share, one broker of the name in each. A group that consumers of
    /// several processes are in is dispatched to by one of them, where the others subscribe: every message goes to one
    /// consumer, wherever it is. When the dispatching process goes, another one takes over.
    #[must_use]
    pub fn open_among(
        space: Space,
        name: &str,
        settings: BrokerSettings,
        peers: Arc<dyn Peers>,
    ) -> Arc<Self> {
        Self::start(space, name, settings, Some(peers))
    }

    fn start(
        space: Space,
        name: &str,
        settings: BrokerSettings,
        peers: Option<Arc<dyn Peers>>,
    ) -> Arc<Self> {
        let shared = Arc::new(Shared {
            space,
            name: name.into(),
            settings,
            sweep: Sweep::default(),
            peers,
            groups: Mutex::default(),
            known_topics: KnownTopics::default(),
            kept_handled: Mutex::default(),
            claim_check: Mutex::default(),
            closed: AtomicBool::new(false),
        });
        let world = shared.space.world();
        let sweeper = world.spawn("events sweeper", Box::pin(sweep::run(Arc::clone(&shared))));
        let mover = world.spawn("events for later", Box::pin(later::run(Arc::clone(&shared))));
        let collector = world.spawn("events blobs", Box::pin(collector::run(Arc::clone(&shared))));
        Arc::new(Self { shared, tasks: vec![sweeper, mover, collector] })
    }

    /// From now on keeps messages as `kept` says also when every group has handled them, so that a group can be set back to
    /// them ([`Broker::replay`]) and a new one begins with them.
    pub fn keep_handled(&self, kept: KeepHandled) {
        *self.shared.lock_kept_handled() = Arc::new(kept);
    }

    /// From now on keeps large payloads in a blob store. With `None` no more go there, and those that did stay readable.
    pub fn set_claim_check(&self, settings: Option<ClaimCheck>) {
        let mut current = self.shared.claim_check();
        let read_only = current.take().map(|old| ClaimCheck { threshold_bytes: usize::MAX, ..old });
        *current = settings.or(read_only);
    }

    /// Its name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Whether its topics are in `space`, so that [`Broker::plan`] can be part of a commit there.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        Arc::ptr_eq(self.shared.space.engine(), space.engine())
    }

    /// Has `consumer` handed the messages of a topic, as one of a group. When this returns, the group is durably
    /// registered: it gets every message published from now on, and a group that is new gets first whatever the topic
    /// still holds.
    ///
    /// # Errors
    /// See [`SubscribeError`].
    pub async fn subscribe(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        check_name("broker", &self.shared.name)?;
        options.check_names()?;
        let Some(peers) = self.shared.peers.as_ref() else {
            return self.subscribe_here(options, consumer, None).await;
        };
        let world = self.shared.space.world();
        let mut pause = HELD_PAUSES.0;
        loop {
            let refused = match self.join_holder(&**peers, &options, &consumer).await? {
                Found::There(handle) => return Ok(handle),
                Found::Unclear(why) => SubscribeError::Store(StoreError::Held(why)),
                Found::Free(over) => {
                    let here = self.subscribe_here(options.clone(), Arc::clone(&consumer), over);
                    match here.await {
                        Err(error @ SubscribeError::Store(StoreError::Held(_))) => error,
                        settled => return settled,
                    }
                }
            };
            if pause > HELD_PAUSES.1 {
                return Err(refused);
            }
            world.sleep(pause).await;
            pause *= 2;
        }
    }

    /// Looks whether another process dispatches to the group, and subscribes there if so.
    async fn join_holder(
        &self,
        peers: &dyn Peers,
        options: &SubscribeOptions,
        consumer: &Arc<dyn Consumer>,
    ) -> Result<Found, SubscribeError> {
        let shared = &self.shared;
        if shared.closed.load(Ordering::Relaxed) {
            return Err(SubscribeError::Closed);
        }
        if shared.counters(&options.topic, &options.group).is_some() {
            return Ok(Found::Free(None));
        }
        let keys = GroupKeys::new(&shared.name, &options.topic, &options.group);
        let held = member::holder(&shared.space, &keys, peers.own()).await?;
        let Some(held) = held else { return Ok(Found::Free(None)) };
        let subscriber = self.subscriber(options.clone(), Arc::clone(consumer));
        let world = shared.space.world();
        Ok(match member::join(peers, &held, &shared.name, subscriber, world).await {
            Ok(handle) => Found::There(handle),
            Err(Refused::NotThere(reason)) => {
                tracing::debug!(group = options.group, ?held, reason, "a claim is taken over");
                Found::Free(Some(held))
            }
            Err(Refused::Unclear(why)) => Found::Unclear(why),
        })
    }

    /// Subscribes a consumer of another process, if this one dispatches to the group.
    pub(crate) async fn join_here(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        if self.shared.counters(&options.topic, &options.group).is_none() {
            return Err(SubscribeError::Closed);
        }
        self.subscribe_here(options, consumer, None).await
    }

    /// Subscribes at the dispatcher of this process, which is started if need be.
    async fn subscribe_here(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
        over: Option<Held>,
    ) -> Result<SubscriptionHandle, SubscribeError> {
        let subscriber = self.subscriber(options, consumer);
        let (reply, joined) = oneshot::channel();
        let order = Order::Join { subscriber: Arc::clone(&subscriber), reply };
        let SubscribeOptions { topic, group, .. } = &subscriber.options;
        let name = (Arc::from(&**topic), Arc::from(&**group));
        let orders = join(&self.shared, name, order, over).ok_or(SubscribeError::Closed)?;
        // Made before the wait, so that a caller who gives up leaves the group again.
        let world = Arc::clone(self.shared.space.world());
        let handle = SubscriptionHandle::new(subscriber, orders, world);
        joined.await.map_err(|_| SubscribeError::Closed)??;
        Ok(handle)
    }

    fn subscriber(
        &self,
        options: SubscribeOptions,
        consumer: Arc<dyn Consumer>,
    ) -> Arc<Subscriber> {
        let Shared { name, settings, .. } = &*self.shared;
        Subscriber::new(name, options, consumer, settings.delivery_timeout)
    }

    /// Ends all subscriptions, each as [`SubscriptionHandle::stop`] does, and takes no new ones. Publishing goes on.
    pub async fn close(&self, grace: Duration) {
        let dispatchers: Vec<Orders> = {
            let groups = self.shared.groups();
            self.shared.closed.store(true, Ordering::Relaxed);
            groups.values().map(|running| running.orders.clone()).collect()
        };
        let mut gone = Vec::with_capacity(dispatchers.len());
        for orders in &dispatchers {
            let (done, dropped) = oneshot::channel();
            // One that is gone drops it at once.
            drop(orders.send(Order::Close { done }));
            gone.push(dropped);
        }
        let world = &**self.shared.space.world();
        let deadline = Deadline::after(world, grace);
        let mut all = futures_util::future::join_all(gone.iter_mut());
        if within(world, deadline, &mut all).await.is_ok() {
            return;
        }
        for orders in &dispatchers {
            drop(orders.send(Order::TakeBackAll));
        }
        let deadline = Deadline::after(world, crate::subscription::SETTLING_MAX);
        if within(world, deadline, all).await.is_err() {
            tracing::warn!(
                broker = self.name(),
                "closed with verdicts that could not be committed"
            );
        }
    }

    /// The statistics of all topics.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn stats(&self) -> Result<Vec<TopicStats>, StoreError> {
        stats::topics(&self.shared, TOPICS.range(&(self.name().to_owned(),))).await
    }

    /// The statistics of one topic; `None` if it does not exist.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn topic_stats(&self, topic: &str) -> Result<Option<TopicStats>, StoreError> {
        let range = TOPICS.range(&(self.name().to_owned(), topic.to_owned()));
        Ok(stats::topics(&self.shared, range).await?.into_iter().find(|one| one.topic == topic))
    }

    /// The groups whose names begin with `prefix` and that have no consumers in this process, each with its topic.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn without_consumers(
        &self,
        prefix: &str,
    ) -> Result<Vec<(String, String)>, StoreError> {
        stats::without_consumers(&self.shared, prefix).await
    }

    /// Forgets a group for good: what it has not handled is not kept for it any more. A subscription of the group that
    /// is open ends; see [`SubscriptionHandle::ended`]. A consumer that subscribes while this goes on keeps the group.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn forget(&self, topic: &str, group: &str) -> Result<(), StoreError> {
        stats::forget(&self.shared, topic, group).await
    }
}

/// Gives `order` to the dispatcher of `name`, starting it if there is none; not in a closed broker.
fn join(shared: &Arc<Shared>, name: GroupName, order: Order, over: Option<Held>) -> Option<Orders> {
    let mut groups = shared.groups();
    if shared.closed.load(Ordering::Relaxed) {
        return None;
    }
    // Ended dispatchers are removed only before the map grows: amortised constant time.
    if groups.len() == groups.capacity() {
        groups.retain(|_, running| !running.orders.is_closed());
    }
    // A dispatcher that ends in order closes its queue under this lock.
    if let Some(running) = groups.get(&name).filter(|running| !running.orders.is_closed()) {
        drop(running.orders.send(order));
        return Some(running.orders.clone());
    }
    let ((orders, inbox), counters) = (orders(), Arc::<Counters>::default());
    drop(orders.send(order));
    let (topic, group) = name.clone();
    let start = Start {
        shared: Arc::clone(shared),
        topic,
        group,
        orders: orders.clone(),
        counters: Arc::clone(&counters),
        over,
    };
    let dispatcher = Box::pin(dispatch::run(start, inbox));
    let task = shared.space.world().spawn("events dispatcher", dispatcher);
    groups.insert(name, Running { orders: orders.clone(), counters, task });
    Some(orders)
}

/// Which process dispatches to a group.
enum Found {
    /// Another one, and the consumer is subscribed there now.
    There(SubscriptionHandle),
    /// None, this one, or one that is gone and whose claim this is.
    Free(Option<Held>),
    /// It cannot be said.
    Unclear(String),
}

impl Shared {
    /// What is kept though every group has handled it.
    pub(crate) fn kept_handled(&self) -> Arc<KeepHandled> {
        Arc::clone(&self.lock_kept_handled())
    }

    pub(crate) fn claim_check(&self) -> MutexGuard<'_, Option<ClaimCheck>> {
        self.claim_check.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_kept_handled(&self) -> MutexGuard<'_, Arc<KeepHandled>> {
        self.kept_handled.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The name of this process, where processes have names.
    pub(crate) fn own(&self) -> Option<&str> {
        self.peers.as_ref().map(|peers| peers.own())
    }

    /// Closes the queue of a dispatcher that is done, unless orders are in it. Answers whether it did.
    pub(crate) fn close_unless_ordered(&self, inbox: &mut UnboundedReceiver<Order>) -> bool {
        let _groups = self.groups();
        let done = inbox.is_empty();
        if done {
            inbox.close();
        }
        done
    }

    /// The counters of the dispatcher of a group, if there is one.
    pub(crate) fn counters(&self, topic: &str, group: &str) -> Option<Arc<Counters>> {
        let name = (Arc::from(topic), Arc::from(group));
        let groups = self.groups();
        let running = groups.get(&name).filter(|running| !running.orders.is_closed());
        running.map(|running| Arc::clone(&running.counters))
    }

    /// Whether messages of `topic` are stored.
    pub(crate) fn keeps(&self, topic: &str) -> bool {
        let hears = |((one, _), running): (&GroupName, &Running)| {
            **one == *topic && !running.orders.is_closed()
        };
        self.settings.keeps_unheard || self.groups().iter().any(hears)
    }

    fn groups(&self) -> MutexGuard<'_, HashMap<GroupName, Running>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let groups = std::mem::take(&mut *self.shared.groups());
        for task in groups.into_values().map(|running| running.task).chain(self.tasks.drain(..)) {
            task.abort();
        }
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({})", self.shared.name)
    }
}
