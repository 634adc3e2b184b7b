//! The streams that an app has open, by topic, and its active routes. `stream.rs` supplies them with events.

use super::{
    delivery::Context,
    interruptions::Interruptions,
    listeners::{Listeners, REOPENED_WITHIN},
    standby::Standby,
    stream_ends::Membership,
    subscription::{
        Failure, Key, Refusals, Subscription, change_grace, in_flight, is_alike, is_same,
    },
    target::DeliveryTarget,
    topic_filter::FilterScope,
};
use crate::{
    api::{component::PubsubComponent, reserved::ReservedTopics},
    consumer::Consumer,
    error::SubscribeError,
};
use outrigger_kernel::World;
use outrigger_keyspace::Space;
use outrigger_resources::TopicPattern;
use outrigger_server::Components;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    fmt,
    ops::ControlFlow,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};

/// Most streams of one app.
const STREAMS_MAX: usize = 1_000;
/// The grace period of a subscription whose app has ended all its streams. A delivery that runs as a task, as one with a claim check
/// does, needs a moment to take a verdict that came just before the end.
const LAST_VERDICTS_GRACE: Duration = Duration::from_secs(1);

/// Why a stream was not opened.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StreamRefused {
    /// It names no topic.
    #[error("the topic is missing")]
    NoTopic,
    /// The pattern, the `consumerID` or the dead-letter topic cannot be used.
    #[error("{0}")]
    Invalid(String),
    /// The component's scopes do not let the app subscribe to the topic.
    #[error("the app {app_id} may not subscribe to the topic {topic:?} of {pubsub}")]
    Forbidden {
        /// The app.
        app_id: Arc<str>,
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
    pub(super) routes: watch::Sender<ActiveRoutes>,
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
pub(super) struct StreamTopic {
    pub(super) key: Key,
    /// Set if the streams have asked for a pattern whose topics are listed.
    pub(super) pattern: Option<TopicPattern>,
    /// Set if they have asked for one that the broker matches itself.
    pub(super) filter: Option<Arc<FilterScope>>,
    /// Why the streams of a pattern do not get all of their events.
    pub(super) failure: Mutex<Option<Failure>>,
    /// The first stream's subscription, which decides retries and dead letters.
    pub(super) subscription: Arc<Subscription>,
    /// Replaced when only its broker changes.
    pub(super) component: watch::Sender<Arc<PubsubComponent>>,
    pub(super) listeners: Arc<Listeners>,
    /// The result of subscribing at the broker; `None` until it is known.
    pub(super) opened: watch::Sender<Option<Result<(), StreamRefused>>>,
    /// Set to the grace period when the streams are to end.
    pub(super) stop: watch::Sender<Option<Duration>>,
}

impl StreamingSubscriptions {
    /// Adds a stream to its topic; for the first stream, `spawn` starts the task that serves the topic.
    pub(super) fn enter(
        self: &Arc<Self>,
        target: &DeliveryTarget,
        subscription: Subscription,
        component: Arc<PubsubComponent>,
        filter: Option<FilterScope>,
        spawn: impl FnOnce(TopicGuard, Arc<StreamTopic>),
    ) -> Result<(Arc<StreamTopic>, Membership), StreamRefused> {
        let mut open = self.open.lock();
        if open.closed {
            return Err(StreamRefused::Stopping);
        }
        if open.topics.values().map(|topic| topic.listeners.count()).sum::<usize>() >= STREAMS_MAX {
            return Err(StreamRefused::TooMany);
        }

        let context = Context::new(target.clone(), &component, &subscription, false)
            .map_err(|error| StreamRefused::Invalid(error.to_string()))?;
        let pattern =
            subscription.is_expanded(&component).then(|| subscription.checked_pattern(&component));
        let pattern =
            pattern.transpose().map_err(|error| StreamRefused::Invalid(error.to_string()))?;
        let key = subscription.key();
        let subscription = Arc::new(subscription);
        let same = |topic: &&Arc<StreamTopic>| {
            topic.is_subscribed_to(&key) && is_same(&topic.component.borrow(), &component)
        };
        let join = |topic: &StreamTopic| {
            let has_dead_letters = topic.subscription.dead_letter_topic.is_some();
            Membership::join(
                &topic.listeners,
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
            key,
            pattern,
            filter: filter.map(Arc::new),
            failure: Mutex::default(),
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
        spawn(guard, Arc::clone(&topic));
        Ok((topic, channel))
    }

    /// The subscriptions of all streams.
    pub(crate) fn list(&self) -> Vec<Arc<Subscription>> {
        self.open.lock().topics.values().flat_map(|topic| topic.listeners.subscriptions()).collect()
    }

    /// The patterns whose streams do not get all of their events.
    pub(super) fn refusals(&self) -> Refusals {
        let open = self.open.lock();
        let failures = open.topics.values().filter_map(|topic| {
            let failure = topic.failure.lock().clone()?;
            Some((topic.key.clone(), failure))
        });
        failures.collect()
    }

    /// Why a stream has ended before it was open.
    pub(super) fn why_not_opened(&self) -> StreamRefused {
        if self.is_closed() { StreamRefused::Stopping } else { StreamRefused::Changed }
    }

    /// Updates the app's active routes.
    pub(super) fn set_routes(&self, routes: ActiveRoutes) {
        self.routes.send_replace(routes);
    }

    /// The route for a topic.
    pub(super) fn route(&self, key: &Key) -> Option<Arc<dyn Consumer>> {
        self.routes.borrow().get(key).cloned()
    }

    /// The streams subscribed to a topic: by its name, or else by a pattern.
    pub(super) fn listeners(&self, key: &Key) -> Option<Arc<Listeners>> {
        let open = self.open.lock();
        let by_name = open.topics.values().find(|topic| topic.is_subscribed_to(key));
        let topic = by_name.or_else(|| open.topics.values().find(|topic| topic.matches(key)))?;
        (topic.listeners.count() > 0).then(|| Arc::clone(&topic.listeners))
    }

    /// Moves streams to the brokers of their components in `now`, and ends those whose component has changed otherwise.
    pub(crate) fn follow(&self, now: &Components) {
        for topic in self.open.lock().topics.values() {
            let old = Arc::clone(&topic.component.borrow());
            let app_id = old.app.name().id();
            let is_reserved =
                ReservedTopics::against_app(now, &old.name, &topic.subscription.topic).is_some();
            let is_allowed = |new: &PubsubComponent| {
                if topic.subscription.is_pattern() {
                    // A broker of another type may serve it in the other way.
                    topic.subscription.is_filter(new) == topic.filter.is_some()
                } else {
                    new.can_subscribe(app_id, &topic.subscription.topic)
                }
            };
            match now
                .of::<PubsubComponent>()
                .get(&*old.name)
                .filter(|new| !is_reserved && is_allowed(new))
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
        self.open.lock().closed
    }

    /// Accepts new streams again.
    pub(crate) fn reopen(&self) {
        self.open.lock().closed = false;
        self.tasks.reopen();
    }

    /// Ends all streams and refuses new ones. The app has `grace` to settle its events in flight.
    pub(crate) fn begin_close(&self, grace: Duration) {
        let mut open = self.open.lock();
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
}

impl fmt::Debug for StreamingSubscriptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.open.lock().fmt(f)
    }
}

impl StreamTopic {
    /// Whether its streams wait for another attempt after `error`. A group in the store starts at the earliest event, and
    /// so misses nothing. One in another system may start at the newest, so a new stream is told that it is not subscribed.
    pub(super) fn outlasts(&self, error: &SubscribeError) -> bool {
        match error {
            SubscribeError::Store(_) if !self.component.borrow().broker.is_external() => true,
            SubscribeError::Name(_) | SubscribeError::DeadLetterLoop(_) => false,
            _ => self.opened.borrow().is_some(),
        }
    }

    /// Whether its streams are subscribed to the topic `key`, and are not ending.
    fn is_subscribed_to(&self, key: &Key) -> bool {
        self.key == *key && self.stop.borrow().is_none()
    }

    /// The same for streams of a pattern.
    fn matches(&self, key: &Key) -> bool {
        self.pattern.as_ref().is_some_and(|pattern| pattern.matches(&key.topic))
            && self.key.pubsub == key.pubsub
            && self.key.consumer_id == key.consumer_id
            && self.stop.borrow().is_none()
    }
}

/// Removes a topic from the open topics when dropped.
pub(super) struct TopicGuard {
    pub(super) streams: Arc<StreamingSubscriptions>,
    number: u64,
    _tracked: TaskTrackerToken,
}

impl TopicGuard {
    /// Removes the topic, so that no more streams join it, unless it has a stream. Returns whether it was removed.
    pub(super) fn close_if_empty(&self, listeners: &Listeners) -> bool {
        let mut open = self.streams.open.lock();
        let empty = listeners.count() == 0;
        if empty {
            open.topics.remove(&self.number);
        }
        empty
    }
}

impl Drop for TopicGuard {
    fn drop(&mut self) {
        self.streams.open.lock().topics.remove(&self.number);
    }
}

/// Keeps the streams open and idle until `standby` ends or their source is `replaced`. Breaks if they end first.
pub(super) async fn stand_by(
    guard: &TopicGuard,
    topic: &StreamTopic,
    mut standby: Standby,
    replaced: impl Future<Output = ()>,
) -> ControlFlow<()> {
    topic.opened.send_replace(Some(Ok(())));
    tokio::select! {
        () = standby.ended() => ControlFlow::Continue(()),
        () = replaced => ControlFlow::Continue(()),
        _ = until_ended(guard, topic, None) => ControlFlow::Break(()),
    }
}

/// Waits until the streams are to end, and returns their grace period. With a clock to `linger` by, the topic outlasts its last
/// stream for longer than events wait for the next.
pub(super) async fn until_ended(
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
        () = unused => LAST_VERDICTS_GRACE,
    }
}
