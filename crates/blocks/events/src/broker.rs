//! The embedded broker: the topics of one pub/sub component in a key space, and its settings.
//! Publishing is in `publish.rs`, and finding a group's dispatcher in `subscribe.rs`.

use crate::{
    claim_check::{ClaimCheck, ClaimChecks, collector},
    consumers::Consumer,
    delivery::{Command, CommandSender},
    error::{StoreError, SubscribeError},
    groups, kept,
    later::{self, Delayed},
    member::{self, Peers},
    publish::{KnownTopics, check_name},
    retention::Retentions,
    stats::{self, Counters, TopicStats},
    subscription::{SubscribeOptions, SubscriptionHandle},
    sweep,
    tables::TOPICS,
};
use arc_swap::ArcSwapOption;
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle, within};
use outrigger_keyspace::Space;
use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::{mpsc::UnboundedReceiver, oneshot, watch};

/// Limits and times of a broker. The comment of each field ends with its default.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerSettings {
    /// How long a consumer may take for a verdict before the delivery counts as failed. Unlimited.
    pub delivery_timeout: Duration,
    /// How long messages of a topic without groups are kept, unless they are dead letters. 7 days.
    pub retention: Duration,
    /// How many messages a dispatcher reads ahead; at most [`crate::limits::WINDOW_MAX`]. 2048.
    pub window_messages: usize,
    /// How many bytes of messages a dispatcher reads ahead; may be exceeded by one page. 8 MiB.
    pub window_bytes: usize,
    /// How many bytes of messages one group may have in flight; may be exceeded by one message. 32 MiB.
    pub in_flight_bytes: usize,
    /// How many failed messages of one group may wait for a retry (stored, with a few hundred bytes of memory each);
    /// beyond, no new messages are read. 1,000,000.
    pub parked_max: usize,
    /// How many messages of one group may wait in memory for others of their key. At most, and by
    /// default, [`crate::limits::HELD_MAX`].
    pub held_max: usize,
    /// Whether messages are stored, for future groups, while their topic has no subscription. Yes.
    pub keeps_without_subscribers: bool,
    /// How long the sweeper collects requests before it deletes the front of a log. 1 s.
    pub sweep_pause: Duration,
    /// For the copies of an external broker's dead letters, which all namespaces store together: the namespace whose copies
    /// are listed, redriven and discarded. None.
    pub copies_of: Option<String>,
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
            copies_of: None,
            held_max: crate::limits::HELD_MAX,
            keeps_without_subscribers: true,
            sweep_pause: Duration::from_secs(1),
        }
    }
}

/// Retention of messages that every group has handled. By default none are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeepHandled {
    /// How long they are kept after their publish.
    pub time: Duration,
    /// They are deleted earlier while the topic has more messages than this.
    pub messages: Option<u64>,
    /// They are deleted earlier while they take more bytes than this.
    pub bytes: Option<u64>,
    /// Compacted topics: the newest message of each key stays beyond these limits, until a tombstone
    /// [removes](crate::NewMessage::removes) it.
    pub newest_of: BTreeSet<String>,
}

/// Durable topics under one name. Dropping the broker stops it at once, like a crash: nothing acknowledged is lost, and
/// messages in flight are delivered again. [`Broker::close`] shuts it down gracefully.
pub struct Broker {
    pub(crate) shared: Arc<Shared>,
    /// Its background work, such as the sweeper.
    tasks: Vec<TaskHandle>,
}

/// State shared by the broker and its tasks.
pub(crate) struct Shared {
    pub(crate) space: Space,
    pub(crate) name: Arc<str>,
    pub(crate) settings: BrokerSettings,
    /// The topics for which a sweep was requested. The sweeper takes them within `sweep_pause`.
    pub(crate) to_sweep: watch::Sender<BTreeSet<Arc<str>>>,
    pub(crate) peers: Option<Arc<dyn Peers>>,
    groups: Mutex<HashMap<GroupName, RunningDispatcher>>,
    /// Knows the rollouts of apps.
    pub(crate) directory: std::sync::OnceLock<Arc<outrigger_calls::Directory>>,
    pub(crate) known_topics: KnownTopics,
    /// The topics that hold streams; `None` until they have been read.
    pub(crate) kept_topics: ArcSwapOption<BTreeSet<String>>,
    /// The stored protections, by topic.
    pub(crate) protections: watch::Sender<BTreeMap<String, crate::tables::Protection>>,
    /// By app: the groups that end with this process.
    pub(crate) temporary_groups: watch::Sender<BTreeMap<String, String>>,
    /// By app: the group that its component names.
    pub(crate) component_groups: Mutex<BTreeMap<String, String>>,
    pub(crate) delayed: Delayed,
    pub(crate) retentions: Retentions,
    claim_checks: Mutex<ClaimChecks>,
    /// Changed under the lock of `groups`.
    closed: AtomicBool,
}

/// Topic and group.
pub(crate) type GroupName = (Arc<str>, Arc<str>);

/// A dispatcher that was started.
pub(crate) struct RunningDispatcher {
    pub(crate) commands: CommandSender,
    pub(crate) counters: Arc<Counters>,
    pub(crate) task: TaskHandle,
}

impl Broker {
    /// Opens the broker `name` in `space`. A space must have at most one open broker of a name: of two dispatchers of
    /// one group, the later makes the earlier stop. For a space that processes share, see [`Broker::open_among`].
    #[must_use]
    pub fn open(space: Space, name: &str, settings: BrokerSettings) -> Arc<Self> {
        Self::start(space, name, settings, None)
    }

    /// Opens the broker `name` in a `space` that processes share, one broker of the name in each. If a group has
    /// consumers in several processes, one process dispatches and the others subscribe there, so each message goes to
    /// one consumer. When the dispatching process ends, another takes over.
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
            delayed: Delayed::new(space.clone(), name),
            space,
            name: name.into(),
            settings,
            to_sweep: watch::Sender::default(),
            peers,
            groups: Mutex::default(),
            directory: Default::default(),
            known_topics: KnownTopics::default(),
            kept_topics: ArcSwapOption::empty(),
            protections: watch::Sender::default(),
            temporary_groups: watch::Sender::default(),
            component_groups: Mutex::default(),
            retentions: Retentions::default(),
            claim_checks: Mutex::default(),
            closed: AtomicBool::new(false),
        });
        let world = shared.space.world();
        let when_released = |name, task: BoxFuture<'static, ()>| {
            let space = shared.space.clone();
            world.spawn(
                name,
                Box::pin(async move {
                    space.until_released().await;
                    task.await;
                }),
            )
        };
        let sweeper = when_released("events sweeper", Box::pin(sweep::run(Arc::clone(&shared))));
        let mover = world.spawn("events for later", Box::pin(later::run(Arc::clone(&shared))));
        let collector =
            when_released("events blobs", Box::pin(collector::run(Arc::clone(&shared))));
        let kept = world.spawn("events streams", Box::pin(kept::follow(Arc::clone(&shared))));
        let groups =
            world.spawn("events groups", Box::pin(groups::expire_temporary(Arc::clone(&shared))));
        Arc::new(Self { shared, tasks: vec![sweeper, mover, collector, kept, groups] })
    }

    /// Sets the retention of handled messages. A group can be reset to retained messages ([`Broker::replay`]), and a
    /// new group begins with them.
    pub fn keep_handled(&self, kept: KeepHandled) {
        self.keep_handled_for("", kept);
    }

    /// The same for one of several apps, in this process or others. A message stays as long as any of them keeps it.
    pub fn keep_handled_for(&self, app: &str, kept: KeepHandled) {
        let is_new = self.shared.retentions.set(app, kept);
        // The sweeper stores it.
        self.shared.to_sweep.send_if_modified(|_| is_new);
    }

    /// Sets how long the dead letters of `group`, which is that of `app`, stay in a topic without groups. Without a time they stay
    /// until they are redriven or discarded.
    pub fn keep_dead_letters_for(&self, app: &str, group: &str, time: Option<Duration>) {
        let is_new = self.shared.retentions.set_for_dead_letters(app, group, time);
        self.shared.to_sweep.send_if_modified(|_| is_new);
    }

    /// Whether `topic` keeps the newest message of each key.
    #[must_use]
    pub fn is_compacted(&self, topic: &str) -> bool {
        self.shared.retentions.is_compacted(topic)
    }

    /// Sets the blob store for large payloads. With `None` no more are uploaded, and earlier ones stay readable.
    pub fn set_claim_check(&self, settings: Option<ClaimCheck>) {
        self.set_claim_check_for("", settings);
    }

    /// The same for one of several apps of this process. Large payloads are uploaded as long as any of them has a blob store.
    pub fn set_claim_check_for(&self, app: &str, settings: Option<ClaimCheck>) {
        self.shared.claim_checks().set(app, settings);
    }

    /// The broker's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Whether its topics are in `space`, so that [`Broker::plan`] can be part of a commit there.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        Arc::ptr_eq(self.shared.space.engine(), space.engine())
    }

    /// Subscribes `consumer` to a topic as a member of a group. When this returns, the group is durably registered: it
    /// gets every message published from now on, and a new group first gets the messages that are still stored.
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
        let shared = &self.shared;
        shared.space.until_released().await;
        match shared.peers {
            Some(_) => member::subscribe(shared, options, consumer).await,
            None => shared.subscribe_here(shared.subscriber(options, consumer, None), None).await,
        }
    }

    /// Ends all subscriptions as [`SubscriptionHandle::stop`] does, and refuses new ones. Publishing still works.
    /// The consumers of other processes move on to the next dispatcher.
    pub async fn close(&self, grace: Duration) {
        self.close_dispatchers(grace).await;
        Box::pin(self.shared.end_temporary_groups()).await;
    }

    async fn close_dispatchers(&self, grace: Duration) {
        let dispatchers: Vec<CommandSender> = {
            let groups = self.shared.groups();
            self.shared.closed.store(true, Ordering::Relaxed);
            groups.values().map(|running| running.commands.clone()).collect()
        };
        let mut gone = Vec::with_capacity(dispatchers.len());
        for commands in &dispatchers {
            let (done, dropped) = oneshot::channel();
            // A dispatcher that has ended drops `done` at once.
            drop(commands.send(Command::Close { done }));
            gone.push(dropped);
        }
        let world = &**self.shared.space.world();
        let deadline = Deadline::after(world, grace);
        let mut all = futures_util::future::join_all(gone.iter_mut());
        if within(world, deadline, &mut all).await.is_ok() {
            return;
        }
        for commands in &dispatchers {
            drop(commands.send(Command::TakeBackAll));
        }
        let deadline = Deadline::after(world, crate::subscription::SETTLING_MAX);
        if within(world, deadline, all).await.is_err() {
            tracing::warn!(
                broker = self.name(),
                "closed with verdicts that could not be committed"
            );
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.shared.is_closed()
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

    /// Deletes a group: its unhandled messages are no longer kept for it. Its open subscriptions end; see
    /// [`SubscriptionHandle::ended`]. If a consumer subscribes during the deletion, the group stays.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn forget(&self, topic: &str, group: &str) -> Result<(), StoreError> {
        stats::forget(&self.shared, topic, group).await
    }
}

impl Shared {
    pub(crate) fn claim_checks(&self) -> MutexGuard<'_, ClaimChecks> {
        self.claim_checks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The name of this process, where processes have names.
    pub(crate) fn own(&self) -> Option<&str> {
        self.peers.as_ref().map(|peers| peers.own())
    }

    /// Closes the queue of a finished dispatcher, unless it holds commands. Returns whether it was closed.
    pub(crate) fn close_if_empty(&self, inbox: &mut UnboundedReceiver<Command>) -> bool {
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
        let running = groups.get(&name).filter(|running| !running.commands.is_closed());
        running.map(|running| Arc::clone(&running.counters))
    }

    /// Whether messages of `topic` are stored.
    pub(crate) fn keeps(&self, topic: &str) -> bool {
        let subscribes = |((one, _), running): (&GroupName, &RunningDispatcher)| {
            **one == *topic && !running.commands.is_closed()
        };
        self.settings.keeps_without_subscribers || self.groups().iter().any(subscribes)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Relaxed)
    }

    pub(crate) fn groups(&self) -> MutexGuard<'_, HashMap<GroupName, RunningDispatcher>> {
        self.groups.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.shared.closed.store(true, Ordering::Relaxed);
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
