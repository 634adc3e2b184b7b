//! The embedded broker: the topics of one pub/sub component in a key space.
//!
//! This file builds its parts and starts their tasks. Each part has its own state, and none knows the [`Broker`].

use crate::{
    claim_check::{ClaimCheck, ClaimChecks, TopicGrants, collector},
    consumer::Consumer,
    delivery::SubscriptionHandle,
    dispatch::DispatchContext,
    dispatchers::Dispatchers,
    error::{PublishError, StoreError, SubscribeError},
    groups::{
        claim::last_claim, component::ComponentGroups, forget::forget, temporary::TemporaryGroups,
    },
    kept_topics::KeptTopics,
    member,
    message::NewMessage,
    names::check_name,
    patterns,
    peers::{Connection, Peers},
    publish::Publisher,
    retention::KeepHandled,
    settings::BrokerSettings,
    stats::{self, TopicStats},
    subscribe::subscribe_here,
    subscription::SubscribeOptions,
    sweep::Sweeper,
    tables::{GroupKeys, Protection, TOPICS},
    topic_limits::TopicLimits,
};
use outrigger_calls::Directory;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, TaskHandle, World};
use outrigger_keyspace::{Level, Space, Stamp, Write};
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::sync::watch;

/// Durable topics under one name. Dropping the broker stops it at once, like a crash: nothing acknowledged is lost, and
/// messages in flight are delivered again. [`Broker::close`] shuts it down gracefully.
pub struct Broker {
    space: Space,
    name: Arc<str>,
    pub(crate) publisher: Arc<Publisher>,
    pub(crate) dispatchers: Arc<Dispatchers>,
    /// What a new dispatcher is started with.
    dispatch: Arc<DispatchContext>,
    pub(crate) sweeper: Arc<Sweeper>,
    pub(crate) claim_checks: Arc<ClaimChecks>,
    pub(crate) kept: Arc<KeptTopics>,
    pub(crate) component_groups: Arc<ComponentGroups>,
    temporary_groups: Arc<TemporaryGroups>,
    /// The stored protections, by topic.
    pub(crate) protections: watch::Sender<BTreeMap<String, Protection>>,
    /// Its background work, such as the sweeper.
    tasks: Vec<TaskHandle>,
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
        let name = Arc::<str>::from(name);
        let dispatchers = Arc::new(Dispatchers::new(settings.keeps_without_subscribers));
        let sweeper = Arc::new(Sweeper::new(space.clone(), Arc::clone(&name), settings.clone()));
        let claim_checks = Arc::new(ClaimChecks::new(space.clone(), Arc::clone(&name)));
        let kept = Arc::new(KeptTopics::new(space.clone(), Arc::clone(&name)));
        let component_groups = Arc::<ComponentGroups>::default();
        let temporary_groups = Arc::new(TemporaryGroups::new(
            space.clone(),
            Arc::clone(&name),
            peers.clone(),
            Arc::clone(&sweeper),
        ));

        let limits =
            Arc::new(TopicLimits::new(space.clone(), Arc::clone(&name), Arc::clone(&sweeper)));
        let publisher = Arc::new(Publisher::new(
            space.clone(),
            Arc::clone(&name),
            Arc::clone(&claim_checks),
            Arc::clone(&dispatchers),
            Arc::clone(&limits),
        ));
        let dispatch = Arc::new(DispatchContext {
            space: space.clone(),
            broker: Arc::clone(&name),
            settings,
            peers,
            directory: OnceLock::new(),
            dispatchers: Arc::clone(&dispatchers),
            sweeper: Arc::clone(&sweeper),
            claim_checks: Arc::clone(&claim_checks),
            component_groups: Arc::clone(&component_groups),
            temporary_groups: Arc::clone(&temporary_groups),
        });

        let world = space.world();
        // Nothing is deleted while the store is on hold.
        let when_released = |name, task: BoxFuture<'static, ()>| {
            let space = space.clone();
            let task = async move {
                space.until_released().await;
                task.await;
            };
            world.spawn(name, Box::pin(task))
        };

        let tasks = vec![
            when_released("events sweeper", Box::pin(Arc::clone(&sweeper).run())),
            world.spawn("events for later", Box::pin(Arc::clone(&publisher).publish_delayed())),
            when_released("events blobs", Box::pin(collector::run(Arc::clone(&claim_checks)))),
            world.spawn("events streams", Box::pin(Arc::clone(&kept).follow())),
            world.spawn("events limits", Box::pin(limits.follow())),
            world.spawn("events groups", Box::pin(Arc::clone(&temporary_groups).run())),
        ];

        Arc::new(Self {
            space,
            name,
            publisher,
            dispatchers,
            dispatch,
            sweeper,
            claim_checks,
            kept,
            component_groups,
            temporary_groups,
            protections: watch::Sender::default(),
            tasks,
        })
    }

    /// Appends `messages` to `topic` in one commit: all of them, durably and in this order, or none. Returns their
    /// stamps; none if the messages are discarded because the topic has no subscription
    /// ([`crate::BrokerSettings::keeps_without_subscribers`]). A duplicate gets the stamp of the original, and a delayed message
    /// the stamp under which it waits.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn publish(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        deadline: Deadline,
    ) -> Result<Vec<Stamp>, PublishError> {
        self.publisher.publish(topic, messages, None, deadline).await
    }

    /// Returns the writes of a publish, for a block to include in its own commit: an order and its event, for example,
    /// become durable together or not at all. Each message is one stamped write, in the given order; there are none for
    /// messages that [`Broker::publish`] would discard. Message ids are ignored: the caller must prevent a repeated
    /// commit. So is the topic's limit: see [`crate::api::Topic::admit`].
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn plan<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
    ) -> BoxFuture<'a, Result<Vec<Write>, PublishError>> {
        Box::pin(self.publisher.plan(topic, messages))
    }

    /// Sets the retention of handled messages. A group can be reset to retained messages ([`Broker::replay`]), and a
    /// new group begins with them.
    pub fn keep_handled(&self, kept: KeepHandled) {
        self.keep_handled_for(&StorageName::default(), kept);
    }

    /// The same for one of several apps, in this process or others. A message stays as long as any of them keeps it.
    pub fn keep_handled_for(&self, app: &StorageName, kept: KeepHandled) {
        self.sweeper.keep_handled(app, kept);
    }

    /// Sets how long the dead letters of `group`, which is that of `app`, stay in a topic without groups. Without a time they stay
    /// until they are redriven or discarded.
    pub fn keep_dead_letters_for(&self, app: &StorageName, group: &str, time: Option<Duration>) {
        self.sweeper.keep_dead_letters(app, group, time);
    }

    /// Whether `topic` keeps the newest message of each key.
    #[must_use]
    pub fn is_compacted(&self, topic: &str) -> bool {
        self.sweeper.is_compacted(topic)
    }

    /// Sets the blob store for large payloads. With `None` no more are uploaded, and earlier ones stay readable.
    pub fn set_claim_check(&self, settings: Option<ClaimCheck>) {
        self.set_claim_check_for(&StorageName::default(), settings);
    }

    /// The same for one of several apps of this process. Large payloads are uploaded as long as any of them has a blob store.
    pub fn set_claim_check_for(&self, app: &StorageName, settings: Option<ClaimCheck>) {
        self.claim_checks.set(app, settings);
    }

    /// Exempts the topics of `grants` from the claim check.
    pub fn set_grants(&self, grants: Arc<dyn TopicGrants>) {
        self.claim_checks.set_grants(grants);
    }

    /// Names the group that the component of `app` reads as. If that is new in a topic, it also gets the messages that the app's
    /// former groups still retry.
    pub fn set_component_group(&self, app: &StorageName, group: &str) {
        self.component_groups.set(app, group);
    }

    /// Names the group of `app` if no other process will ever read as it. It is deleted in all topics when this process has ended, or
    /// when `app` names another.
    pub fn set_temporary_group(&self, app: &StorageName, group: Option<&str>) {
        self.temporary_groups.set(app, group);
    }

    /// Whether `group` ends with this process.
    #[must_use]
    pub fn is_temporary(&self, group: &str) -> bool {
        self.temporary_groups.contains(group)
    }

    /// Lets its dispatchers divide messages between the versions of an app, by the rollouts that `directory` knows.
    pub(crate) fn follow_rollouts(&self, directory: &Arc<Directory>) {
        self.dispatch.directory.get_or_init(|| Arc::clone(directory));
    }

    pub(crate) fn settings(&self) -> &BrokerSettings {
        &self.dispatch.settings
    }

    /// The key space of its topics.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// The broker's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether its topics are in `space`, so that [`Broker::plan`] can be part of a commit there.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        Arc::ptr_eq(self.space.engine(), space.engine())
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
        check_name("broker", &self.name)?;
        options.check_names()?;
        self.space.until_released().await;
        if options.has_consumer_id() {
            self.sweeper.add_handler_group(&options.app, &options.group);
        }

        let context = &self.dispatch;
        match context.peers {
            Some(_) => member::subscribe(context, options, consumer).await,
            None => {
                subscribe_here(context, context.subscriber(options, consumer, None), None).await
            }
        }
    }

    /// Whether a subscription of `app` to `topic` as the group `named` would leave its position in the group `present` behind.
    pub(crate) async fn would_leave(
        &self,
        topic: &str,
        app: &StorageName,
        present: &str,
        named: &str,
    ) -> Result<bool, StoreError> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let claim = last_claim(&*snapshot, &GroupKeys::new(&self.name, topic, named)).await?;
        if claim.is_some_and(|claim| claim.app == app.as_str()) {
            return Ok(false);
        }

        // A temporary group is new at each start. It is there to give every runtime every event, which `named` would end.
        let registration = GroupKeys::new(&self.name, topic, present).group;
        Ok(self.temporary_groups.contains(present) || snapshot.get(&registration).await?.is_some())
    }

    /// Ends all subscriptions as [`SubscriptionHandle::stop`] does, and refuses new ones. Publishing still works.
    /// The consumers of other processes move on to the next dispatcher.
    pub async fn close(&self, grace: Duration) {
        if !self.dispatchers.close(&**self.space.world(), grace).await {
            tracing::warn!(
                broker = self.name(),
                "closed with verdicts that could not be committed"
            );
        }
        Box::pin(self.temporary_groups.end()).await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.dispatchers.is_closed()
    }

    /// The statistics of all topics.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn stats(&self) -> Result<Vec<TopicStats>, StoreError> {
        stats::topics(
            &self.space,
            &self.name,
            &self.dispatchers,
            TOPICS.range(&(self.name().to_owned(),)),
        )
        .await
    }

    /// The statistics of one topic; `None` if it does not exist.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn topic_stats(&self, topic: &str) -> Result<Option<TopicStats>, StoreError> {
        let range = TOPICS.range(&(self.name().to_owned(), topic.to_owned()));
        Ok(stats::topics(&self.space, &self.name, &self.dispatchers, range)
            .await?
            .into_iter()
            .find(|stats| stats.topic == topic))
    }

    /// The groups whose names begin with `prefix` and that have no consumers in this process, each with its topic.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn without_consumers(
        &self,
        prefix: &str,
    ) -> Result<Vec<(String, String)>, StoreError> {
        stats::without_consumers(&self.space, &self.name, &self.dispatchers, prefix).await
    }

    /// Deletes a group: its unhandled messages are no longer kept for it. Its open subscriptions end; see
    /// [`SubscriptionHandle::ended`]. If a consumer subscribes during the deletion, the group stays. A topic pattern
    /// by which the group has read `topic` is deleted too.
    ///
    /// # Errors
    /// When the store cannot be read or written.
    pub async fn forget(&self, topic: &str, group: &str) -> Result<(), StoreError> {
        // First, or the sweeper would register the group again.
        patterns::forget(&self.space, &self.name, |pattern, name| {
            name == group && pattern.matches(topic)
        })
        .await?;
        forget(&self.space, &self.name, &self.sweeper, topic, group).await
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        self.dispatchers.abort();
        for task in self.tasks.drain(..) {
            task.abort();
        }
    }
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Broker({})", self.name)
    }
}

/// Serves a subscription of another process, which has connected through [`Peers::connect`]. `find` looks up a
/// broker by name. Returns when either side ends the subscription; messages in flight are then redelivered without the
/// attempt being counted.
pub async fn serve_member(
    connection: Box<dyn Connection>,
    world: Arc<dyn World>,
    find: impl Fn(&str) -> Option<Arc<Broker>> + Send,
) {
    let find = move |name: &str| find(name).map(|broker| Arc::clone(&broker.dispatch));
    member::serve(connection, world, find).await;
}
