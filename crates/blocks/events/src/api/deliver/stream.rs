//! Streaming subscriptions, which an app opens itself: events go down a stream, verdicts come back up, matched by event id.
//!
//! ```text
//!   dispatcher --> TopicConsumer --> Listeners --+-- StreamChannel <--> the app
//!                                                +-- StreamChannel <--> the app, another stream
//!                                                +-- the route, if there is one
//! ```
//!
//! All streams of a topic share one subscription, and each gets all of its events ([`listeners`](super::listeners)).
//! While the app also has a route for the topic, the streams use the route's subscription instead.
//!
//! Streams stay open when their component gets another connection, as after a change of its password. Other changes end them.
//!
//! However streams end (the app disconnects, the component changes, the runtime stops), unsettled events wait for the
//! next stream and do not count as failed attempts. So the order of shutdown matters: first leave the group, then
//! cancel the waiting deliveries. An event at which the app keeps ending its stream is found by its
//! [`interruptions`](super::interruptions).

use super::{
    delivery::{Context, DeliveryTarget, TopicConsumer},
    interruptions::Interruptions,
    listeners::{Listeners, REOPENED_WITHIN},
    reconciler::report,
    standby::Standby,
    stream_channel::{Events, Membership, Verdicts},
    subscription::{Key, Kind, Subscription, change_grace, in_flight, is_alike, is_same},
};
use crate::{
    Consumer, SubscribeError,
    api::{PubsubComponent, ReservedTopics},
};
use outrigger_kernel::{AppName, Deadline, World, within};
use outrigger_keyspace::{Hold, Space};
use outrigger_server::Components;
use std::{
    collections::BTreeMap,
    fmt,
    ops::ControlFlow,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// Most streams of one app.
const STREAMS_MAX: usize = 1_000;
/// The pause before the streams of a topic subscribe again.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(250);

/// The initial request of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StreamOpening {
    /// The topic.
    pub(crate) topic: String,
    /// Options, such as `rawPayload`.
    pub(crate) metadata: BTreeMap<String, String>,
    /// The topic for events that are given up.
    pub(crate) dead_letter_topic: Option<String>,
}

/// Why a stream was not opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamRefused {
    /// It names no topic.
    #[error("the topic is missing")]
    NoTopic,
    /// The topic is a wildcard pattern, or the dead-letter topic cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The component's scopes do not let the app subscribe to the topic.
    #[error("the app {app} may not subscribe to the topic {topic:?} of {pubsub}")]
    Forbidden {
        /// The app.
        app: Arc<str>,
        /// The component.
        pubsub: Arc<str>,
        /// The topic.
        topic: String,
    },
    /// Too many streams.
    #[error("the app has {STREAMS_MAX} streams open, no more are accepted")]
    TooMany,
    /// The runtime is stopping.
    #[error("the runtime is stopping")]
    Stopping,
    /// A reload has ended the stream while it was opening.
    #[error("the component has changed; subscribe again")]
    Changed,
    /// The broker refused.
    #[error(transparent)]
    Broker(#[from] SubscribeError),
}

/// The app's active routes, by topic.
pub(super) type ActiveRoutes = BTreeMap<Key, Arc<dyn Consumer>>;

/// The subscriptions that streams have opened.
#[derive(Default)]
pub(crate) struct StreamingSubscriptions {
    open: Mutex<Open>,
    tasks: TaskTracker,
    routes: watch::Sender<ActiveRoutes>,
    interruptions: Arc<Interruptions>,
    /// Whether the app has ever opened a stream. Until then deliveries need not look for streams.
    pub(super) ever_opened: AtomicBool,
    /// The runtime's store, if it has one. While that is on hold, streams get no events from any broker.
    pub(super) store: OnceLock<Space>,
}

#[derive(Debug, Default)]
struct Open {
    next: u64,
    closed: bool,
    topics: BTreeMap<u64, Arc<StreamTopic>>,
}

/// One topic, and the streams subscribed to it.
#[derive(Debug)]
struct StreamTopic {
    /// The first stream's subscription, which decides retries and dead letters.
    subscription: Arc<Subscription>,
    /// Replaced when only its broker changes.
    component: watch::Sender<Arc<PubsubComponent>>,
    listeners: Arc<Listeners>,
    /// The result of subscribing at the broker; `None` until it is known.
    opened: watch::Sender<Option<Result<(), StreamRefused>>>,
    /// Set to the grace period when the streams are to end.
    stop: watch::Sender<Option<Duration>>,
}

impl StreamingSubscriptions {
    /// Opens a stream. Dropping either of its directions ends it.
    pub(crate) async fn begin(
        self: &Arc<Self>,
        target: &DeliveryTarget,
        component: Arc<PubsubComponent>,
        opening: StreamOpening,
    ) -> Result<(Events, Verdicts), StreamRefused> {
        if opening.topic.is_empty() {
            return Err(StreamRefused::NoTopic);
        }
        if !component.can_subscribe(&target.app_id, &opening.topic) {
            let app = Arc::clone(&target.app_id);
            let pubsub = Arc::clone(&component.name);
            return Err(StreamRefused::Forbidden { app, pubsub, topic: opening.topic });
        }
        let subscription = Subscription {
            metadata: opening.metadata,
            dead_letter_topic: opening.dead_letter_topic.filter(|topic| !topic.is_empty()),
            ..Subscription::new(Kind::Streaming, &component.name, &opening.topic, "/")
        };
        if let Some(reason) = subscription.refused_pattern() {
            return Err(StreamRefused::Invalid(reason));
        }
        let (topic, channel) = self.enter(target, subscription, component)?;
        let mut opened = topic.opened.subscribe();
        // The sender is in `topic`.
        let opened = opened.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
        opened.unwrap_or(Err(StreamRefused::Stopping))?;
        Ok(channel.into_stream())
    }

    /// Adds a stream to its topic; the first stream starts the topic's subscription.
    fn enter(
        self: &Arc<Self>,
        target: &DeliveryTarget,
        subscription: Subscription,
        component: Arc<PubsubComponent>,
    ) -> Result<(Arc<StreamTopic>, Membership), StreamRefused> {
        let mut open = self.open();
        if open.closed {
            return Err(StreamRefused::Stopping);
        }
        if open.topics.values().map(|topic| topic.listeners.count()).sum::<usize>() >= STREAMS_MAX {
            return Err(StreamRefused::TooMany);
        }
        let context = Context::new(target.clone(), &component, &subscription, false)
            .map_err(StreamRefused::Invalid)?;
        let subscription = Arc::new(subscription);
        let same = |topic: &&Arc<StreamTopic>| {
            topic.is_subscribed_to(&subscription.key())
                && is_same(&topic.component.borrow(), &component)
        };
        let join = |topic: &StreamTopic| {
            let has_dead_letters = topic.subscription.dead_letter_topic.is_some();
            topic.listeners.join(
                Arc::clone(&subscription),
                context,
                Arc::clone(&self.interruptions),
                has_dead_letters,
            )
        };
        if let Some(topic) = open.topics.values().find(same) {
            return Ok((Arc::clone(topic), join(topic)));
        }
        let topic = Arc::new(StreamTopic {
            subscription: Arc::clone(&subscription),
            listeners: Listeners::new(in_flight(&component)),
            component: watch::Sender::new(component),
            opened: watch::channel(None).0,
            stop: watch::channel(None).0,
        });
        self.ever_opened.store(true, Ordering::Release);
        let number = open.next;
        open.next += 1;
        open.topics.insert(number, Arc::clone(&topic));
        let channel = join(&topic);
        let guard = TopicGuard { streams: Arc::clone(self), number, _tracked: self.tasks.token() };
        let serving = serve_once_released(guard, Arc::clone(&topic), target.clone());
        let _task = target.world.spawn("topic stream", Box::pin(serving));
        Ok((topic, channel))
    }

    /// The subscriptions of all streams.
    pub(crate) fn list(&self) -> Vec<Arc<Subscription>> {
        self.open().topics.values().flat_map(|topic| topic.listeners.subscriptions()).collect()
    }

    /// Updates the app's active routes.
    pub(super) fn set_routes(&self, routes: ActiveRoutes) {
        self.routes.send_replace(routes);
    }

    /// The route for a topic.
    pub(super) fn route(&self, key: &Key) -> Option<Arc<dyn Consumer>> {
        self.routes.borrow().get(key).cloned()
    }

    /// The streams subscribed to a topic.
    pub(super) fn listeners(&self, key: &Key) -> Option<Arc<Listeners>> {
        let open = self.open();
        let topic = open.topics.values().find(|topic| topic.is_subscribed_to(key))?;
        (topic.listeners.count() > 0).then(|| Arc::clone(&topic.listeners))
    }

    /// Moves streams to the brokers of their components in `now`, and ends those whose component has changed otherwise.
    pub(crate) fn follow(&self, now: &Components) {
        for topic in self.open().topics.values() {
            let old = Arc::clone(&topic.component.borrow());
            let app_id = AppName::from_storage_name(&old.app).id();
            let is_reserved =
                ReservedTopics::against_app(now, &old.name, &topic.subscription.topic).is_some();
            match now
                .of::<PubsubComponent>()
                .get(&*old.name)
                .filter(|new| !is_reserved && new.can_subscribe(app_id, &topic.subscription.topic))
            {
                Some(new) if is_same(&old, new) => {}
                Some(new) if is_alike(&old, new) => {
                    drop(topic.component.send_replace(Arc::clone(new)))
                }
                // A shutdown has set a grace period of its own.
                _ if topic.stop.borrow().is_some() => {}
                _ => topic.stop.send_modify(|stop| *stop = Some(change_grace(&old))),
            }
        }
    }

    /// Whether the runtime is stopping.
    pub(crate) fn is_closed(&self) -> bool {
        self.open().closed
    }

    /// Accepts new streams again.
    pub(crate) fn reopen(&self) {
        self.open().closed = false;
        self.tasks.reopen();
    }

    /// Ends all streams and refuses new ones. The app has `grace` to settle its events in flight.
    pub(crate) fn begin_close(&self, grace: Duration) {
        let mut open = self.open();
        open.closed = true;
        for topic in open.topics.values() {
            topic.stop.send_replace(Some(grace));
        }
    }

    /// The same, and waits until they have ended.
    pub(crate) async fn close(&self, grace: Duration) {
        self.begin_close(grace);
        self.tasks.close();
        self.tasks.wait().await;
    }

    fn open(&self) -> MutexGuard<'_, Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for StreamingSubscriptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.open().fmt(f)
    }
}

impl StreamTopic {
    /// The consumer of the streams' own subscription.
    fn consumer(
        &self,
        streams: &Arc<StreamingSubscriptions>,
        target: &DeliveryTarget,
    ) -> Arc<dyn Consumer> {
        Arc::new(TopicConsumer {
            key: self.subscription.key(),
            streams: Arc::clone(streams),
            target: target.clone(),
            route: None,
            listeners: Some(Arc::clone(&self.listeners)),
        })
    }

    /// Whether its streams wait for another attempt after `error`. A group in the store starts at the earliest event, and
    /// so misses nothing. One in another system may start at the newest, so a new stream is told that it is not subscribed.
    fn outlasts(&self, error: &SubscribeError) -> bool {
        match error {
            SubscribeError::Store(_) if !self.component.borrow().broker.is_external() => true,
            SubscribeError::Name(_) | SubscribeError::DeadLetterLoop(_) => false,
            _ => self.opened.borrow().is_some(),
        }
    }

    /// Whether its streams are subscribed to the topic `key`, and are not ending.
    fn is_subscribed_to(&self, key: &Key) -> bool {
        self.subscription.key() == *key && self.stop.borrow().is_none()
    }
}

/// Removes a topic from the open topics when dropped.
struct TopicGuard {
    streams: Arc<StreamingSubscriptions>,
    number: u64,
    _tracked: TaskTrackerToken,
}

impl TopicGuard {
    /// Removes the topic, so that no more streams join it, unless it has a stream. Returns whether it was removed.
    fn close_if_empty(&self, listeners: &Listeners) -> bool {
        let mut open = self.streams.open();
        let empty = listeners.count() == 0;
        if empty {
            open.topics.remove(&self.number);
        }
        empty
    }
}

impl Drop for TopicGuard {
    fn drop(&mut self) {
        self.streams.open().topics.remove(&self.number);
    }
}

/// Keeps the streams of `topic` open and idle while the store is on hold. Not every SDK would retry a refused opening.
async fn serve_once_released(guard: TopicGuard, topic: Arc<StreamTopic>, target: DeliveryTarget) {
    if let Some(store) = guard.streams.store.get().filter(|it| it.hold() == Hold::Held) {
        topic.opened.send_replace(Some(Ok(())));
        tokio::select! {
            () = store.until_released() => {}
            _ = until_ended(&guard, &topic, None) => return topic.listeners.end(),
        }
    }
    serve(guard, topic, target).await;
}

/// Supplies the streams of `topic` with events until they have ended, through the route's subscription or their own.
async fn serve(guard: TopicGuard, topic: Arc<StreamTopic>, target: DeliveryTarget) {
    let key = topic.subscription.key();
    let streams = Arc::clone(&guard.streams);
    let mut routes = streams.routes.subscribe();
    let listeners = &topic.listeners;
    let mut components = topic.component.subscribe();
    let mut is_waiting = false;
    let consumer = topic.consumer(&streams, &target);
    loop {
        if routes.borrow_and_update().contains_key(&key) {
            match share_route(&guard, &topic, &*target.world).await {
                ControlFlow::Continue(()) => continue,
                ControlFlow::Break(()) => break,
            }
        }
        let component = Arc::clone(&components.borrow_and_update());
        let mut standby = Standby::at(&component.broker, &target.standby);
        if standby.holds() {
            topic.opened.send_replace(Some(Ok(())));
            tokio::select! {
                () = standby.ended() => continue,
                () = until_replaced(&mut routes, &key, &mut components) => continue,
                _ = until_ended(&guard, &topic, None) => break,
            }
        }
        let options = target.options(&topic.subscription, &component);
        let subscribed = tokio::select! {
            biased;
            _ = until_ended(&guard, &topic, None) => {
                let why = if streams.is_closed() { StreamRefused::Stopping } else { StreamRefused::Changed };
                topic.opened.send_replace(Some(Err(why)));
                break;
            }
            // The reload may have corrected an address that hangs.
            Ok(()) = components.changed() => continue,
            subscribed = component.broker.subscribe(options, Arc::clone(&consumer)) => subscribed,
        };
        let handle = match subscribed {
            Ok(handle) => handle,
            Err(error) if topic.outlasts(&error) => {
                topic.opened.send_replace(Some(Ok(())));
                if !std::mem::replace(&mut is_waiting, true) {
                    tracing::warn!(pubsub = %key.0, topic = %key.1, %error, "a stream waits for its subscription");
                }
                // Whether the streams have ended meanwhile is seen at the next attempt.
                target.world.sleep(RESUBSCRIBE_PAUSE).await;
                continue;
            }
            Err(error) => {
                // Before the response, so that a client that retries starts afresh.
                drop(guard);
                topic.opened.send_replace(Some(Err(error.into())));
                break;
            }
        };
        is_waiting = false;
        topic.opened.send_replace(Some(Ok(())));
        tokio::select! {
            () = until_replaced(&mut routes, &key, &mut components) => report(handle.stop(change_grace(&component)).await),
            () = standby.begun() => report(handle.stop(change_grace(&component)).await),
            grace = until_ended(&guard, &topic, None) => {
                // In this order: the dispatcher must know that we leave before any delivery is cancelled.
                report(futures_util::join!(handle.stop(grace), async { listeners.stop_sending() }).0);
                break;
            }
            // The group's dispatcher has gone. The streams stay open, since not every SDK opens a new one.
            () = handle.ended() => {
                handle.stop(Duration::ZERO).await;
                target.world.sleep(RESUBSCRIBE_PAUSE).await;
            }
        }
    }
    listeners.end();
}

/// Waits while the route's subscription supplies the streams. Breaks if they have ended, and continues if the route has.
async fn share_route(
    guard: &TopicGuard,
    topic: &StreamTopic,
    world: &dyn World,
) -> ControlFlow<()> {
    let mut routes = guard.streams.routes.subscribe();
    let key = topic.subscription.key();
    topic.opened.send_replace(Some(Ok(())));
    tokio::select! {
        () = until_routed(&mut routes, &key, false) => ControlFlow::Continue(()),
        // The route goes on without streams, so the events that wait for the next one need these listeners.
        grace = until_ended(guard, topic, Some(world)) => {
            topic.listeners.stop_sending();
            // Events that are unsettled by then are abandoned with the streams.
            let _ = within(world, Deadline::after(world, grace), topic.listeners.settled()).await;
            ControlFlow::Break(())
        }
    }
}

/// Waits until the presence of a route for the topic equals `has_one`.
async fn until_routed(routes: &mut watch::Receiver<ActiveRoutes>, key: &Key, has_one: bool) {
    // The sender lives as long as the streams do.
    drop(routes.wait_for(|routes| routes.contains_key(key) == has_one).await);
}

/// Waits until the topic has a route, or its component another broker.
async fn until_replaced(
    routes: &mut watch::Receiver<ActiveRoutes>,
    key: &Key,
    components: &mut watch::Receiver<Arc<PubsubComponent>>,
) {
    tokio::select! {
        biased;
        () = until_routed(routes, key, true) => {}
        Ok(()) = components.changed() => {}
    }
}

/// Waits until the streams are to end, and returns their grace period. With a clock to `linger` by, the topic outlasts its last
/// stream for longer than events wait for the next.
async fn until_ended(
    guard: &TopicGuard,
    topic: &StreamTopic,
    linger: Option<&dyn World>,
) -> Duration {
    let mut stop = topic.stop.subscribe();
    let unused = async {
        loop {
            topic.listeners.empty().await;
            if let Some(world) = linger {
                world.sleep(REOPENED_WITHIN * 2).await;
            }
            if guard.close_if_empty(&topic.listeners) {
                return;
            }
        }
    };
    tokio::select! {
        // The sender is in `topic`.
        stopped = stop.wait_for(Option::is_some) => stopped.ok().and_then(|grace| *grace).unwrap_or_default(),
        () = unused => Duration::ZERO,
    }
}
