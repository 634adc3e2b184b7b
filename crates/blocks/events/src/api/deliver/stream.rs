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
    consumer_ids::{NoEffect, decide_for_stream},
    open_streams::{
        ActiveRoutes, StreamRefused, StreamTopic, StreamingSubscriptions, TopicGuard, stand_by,
        until_ended,
    },
    pattern_stream,
    standby::Standby,
    stream_ends::{Events, Verdicts},
    subscription::{Key, Kind, Subscription, change_grace, report_left},
    target::DeliveryTarget,
    topic_consumer::TopicConsumer,
    topic_filter::FilterScope,
};
use crate::{Consumer, api::PubsubComponent};
use outrigger_kernel::{Deadline, World, within};
use outrigger_keyspace::Hold;
use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc, time::Duration};
use tokio::sync::watch;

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

/// Opens a stream. Dropping its [`Verdicts`] ends it.
pub(super) async fn begin_stream(
    streams: &Arc<StreamingSubscriptions>,
    target: &DeliveryTarget,
    component: Arc<PubsubComponent>,
    opening: StreamOpening,
) -> Result<(Events, Verdicts), StreamRefused> {
    if opening.topic.is_empty() {
        return Err(StreamRefused::NoTopic);
    }

    let asked = Subscription {
        metadata: opening.metadata,
        dead_letter_topic: opening.dead_letter_topic.filter(|topic| !topic.is_empty()),
        ..Subscription::new(Kind::Streaming, &component.name, &opening.topic, "/")
    };
    let filter = FilterScope::of(&asked, &component, &target.app_id)
        .map_err(|error| StreamRefused::Invalid(error.to_string()))?;
    let is_allowed = match &filter {
        Some(filter) => !filter.is_empty(),
        // The scopes apply to each topic of a pattern, once it is found.
        None => asked.is_pattern() || component.can_subscribe(&target.app_id, &opening.topic),
    };
    if !is_allowed {
        let app_id = Arc::clone(&target.app_id);
        let pubsub = Arc::clone(&component.name);
        return Err(StreamRefused::Forbidden { app_id, pubsub, topic: opening.topic });
    }

    let subscription = match decide_for_stream(asked, &component, &*target.world).await {
        Ok(decided) => decided.for_component(&component),
        Err(NoEffect::Unknown(error)) => return Err(StreamRefused::Broker(error.into())),
        Err(why) => return Err(StreamRefused::Invalid(why.to_string())),
    };

    let spawn = |guard, topic| {
        let serving = serve_once_released(guard, topic, target.clone());
        let _task = target.world.spawn("topic stream", Box::pin(serving));
    };
    let (topic, channel) = streams.enter(target, subscription, component, filter, spawn)?;
    let mut opened = topic.opened.subscribe();
    // The sender is in `topic`.
    let opened = opened.wait_for(Option::is_some).await.ok().and_then(|opened| opened.clone());
    opened.unwrap_or(Err(StreamRefused::Stopping))?;
    Ok(channel.into_stream())
}

/// Keeps the streams of `topic` open and idle while the store is on hold. Not every SDK would retry a refused opening.
async fn serve_once_released(guard: TopicGuard, topic: Arc<StreamTopic>, target: DeliveryTarget) {
    if let Some(store) = guard.streams.store.get().filter(|store| store.hold() == Hold::Held) {
        topic.opened.send_replace(Some(Ok(())));
        tokio::select! {
            () = store.until_released() => {}
            _ = until_ended(&guard, &topic, None) => return topic.listeners.end(),
        }
    }
    match topic.pattern.clone() {
        Some(pattern) => Box::pin(pattern_stream::serve(guard, topic, target, pattern)).await,
        None => serve(guard, topic, target).await,
    }
}

/// Supplies the streams of `topic` with events until they have ended, through the route's subscription or their own.
async fn serve(guard: TopicGuard, topic: Arc<StreamTopic>, target: DeliveryTarget) {
    let key = topic.key.clone();
    let streams = Arc::clone(&guard.streams);
    let mut routes = streams.routes.subscribe();
    let listeners = &topic.listeners;
    let mut components = topic.component.subscribe();
    let mut is_waiting = false;
    let consumer: Arc<dyn Consumer> = Arc::new(TopicConsumer {
        key: key.clone(),
        streams: Arc::clone(&streams),
        target: target.clone(),
        filter: topic.filter.clone(),
        route: None,
        listeners: Some(Arc::clone(listeners)),
    });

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
            let replaced = until_replaced(&mut routes, &key, &mut components);
            match stand_by(&guard, &topic, standby, replaced).await {
                ControlFlow::Continue(()) => continue,
                ControlFlow::Break(()) => break,
            }
        }

        let options = target.options(&topic.subscription, &component);
        let subscribed = tokio::select! {
            biased;
            _ = until_ended(&guard, &topic, None) => {
                topic.opened.send_replace(Some(Err(streams.why_not_opened())));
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
                    tracing::warn!(pubsub = %key.pubsub, topic = %key.topic, %error, "a stream waits for its subscription");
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
            () = until_replaced(&mut routes, &key, &mut components) => report_left(handle.stop(change_grace(&component)).await),
            () = standby.begun() => report_left(handle.stop(change_grace(&component)).await),
            grace = until_ended(&guard, &topic, None) => {
                // In this order: the dispatcher must know that we leave before any delivery is cancelled.
                report_left(futures_util::join!(handle.stop(grace), async { listeners.stop_sending() }).0);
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
    let key = topic.key.clone();
    topic.opened.send_replace(Some(Ok(())));
    tokio::select! {
        () = until_unrouted(&mut routes, &key) => ControlFlow::Continue(()),
        // The route goes on without streams, so the events that wait for the next one need these listeners.
        grace = until_ended(guard, topic, Some(world)) => {
            topic.listeners.stop_sending();
            // Events that are unsettled by then are abandoned with the streams.
            let _ = within(world, Deadline::after(world, grace), topic.listeners.settled()).await;
            ControlFlow::Break(())
        }
    }
}

/// Waits until the topic has a route.
async fn until_routed(routes: &mut watch::Receiver<ActiveRoutes>, key: &Key) {
    // The sender lives as long as the streams do.
    drop(routes.wait_for(|routes| routes.contains_key(key)).await);
}

/// Waits until it has none.
async fn until_unrouted(routes: &mut watch::Receiver<ActiveRoutes>, key: &Key) {
    drop(routes.wait_for(|routes| !routes.contains_key(key)).await);
}

/// Waits until the topic has a route, or its component another broker.
async fn until_replaced(
    routes: &mut watch::Receiver<ActiveRoutes>,
    key: &Key,
    components: &mut watch::Receiver<Arc<PubsubComponent>>,
) {
    tokio::select! {
        biased;
        () = until_routed(routes, key) => {}
        Ok(()) = components.changed() => {}
    }
}
