//! Supplies the streams of a topic pattern: one subscription for each matching topic, all with the same listeners.

use super::{
    open_streams::{StreamRefused, StreamTopic, TopicGuard, stand_by, until_ended},
    standby::Standby,
    subscription::{Failure, change_grace, report_left},
    target::DeliveryTarget,
    topic_consumer::TopicConsumer,
    topic_search::{Found, Shortfall, TopicSearch},
};
use crate::{SubscribeError, SubscriptionHandle, api::PubsubComponent};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_resources::TopicPattern;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::ControlFlow,
    sync::Arc,
    time::Duration,
};

/// The pause before a subscription that has failed or ended is opened again.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_secs(1);

/// Serves the streams of `topic`, whose name is `pattern`, until they have ended.
pub(super) async fn serve(
    guard: TopicGuard,
    topic: Arc<StreamTopic>,
    target: DeliveryTarget,
    pattern: TopicPattern,
) {
    let mut components = topic.component.subscribe();
    loop {
        let component = Arc::clone(&components.borrow_and_update());
        let mut standby = Standby::at(&component.broker, &target.standby);
        if standby.holds() {
            // It cannot fail, since the sender is in `topic`.
            let replaced = async { components.changed().await.unwrap_or_default() };
            match stand_by(&guard, &topic, standby, replaced).await {
                ControlFlow::Continue(()) => continue,
                ControlFlow::Break(()) => break,
            }
        }

        let supplier =
            Supplier { guard: &guard, topic: &topic, target: &target, component: &component };
        let mut handles = BTreeMap::new();
        let end = tokio::select! {
            biased;
            grace = until_ended(&guard, &topic, None) => End::Streams(grace),
            Ok(()) = components.changed() => End::Broker,
            () = standby.begun() => End::Broker,
            shortfall = supplier.follow(&pattern, &mut handles) => End::Refused(shortfall),
        };

        match end {
            End::Broker => stop_all(handles, change_grace(&component)).await,
            End::Streams(grace) => {
                if topic.opened.borrow().is_none() {
                    topic.opened.send_replace(Some(Err(guard.streams.why_not_opened())));
                }
                // In this order: the dispatchers must know that we leave before any delivery is cancelled.
                let stop_sending = async { topic.listeners.stop_sending() };
                futures_util::join!(stop_all(handles, grace), stop_sending);
                break;
            }
            End::Refused(shortfall) => {
                // Before the response, so that a client that retries starts afresh.
                drop(guard);
                topic.opened.send_replace(Some(Err(StreamRefused::Invalid(shortfall.to_string()))));
                break;
            }
        }
    }
    topic.listeners.end();
}

/// Why the subscriptions of the topics end.
enum End {
    /// The streams end, with this grace period.
    Streams(Duration),
    /// The component has another connection, or another version of the app takes its events.
    Broker,
    Refused(Shortfall),
}

async fn stop_all(handles: BTreeMap<String, SubscriptionHandle>, grace: Duration) {
    // `join_all` may put some of many futures off to a later poll, by when the deliveries have been cancelled.
    handles.values().for_each(SubscriptionHandle::pause);
    let leaving = Vec::from_iter(handles.into_values().map(|handle| handle.stop(grace)));
    join_all(leaving).await.into_iter().for_each(report_left);
}

struct Supplier<'a> {
    guard: &'a TopicGuard,
    topic: &'a StreamTopic,
    target: &'a DeliveryTarget,
    component: &'a Arc<PubsubComponent>,
}

impl Supplier<'_> {
    /// Keeps one of `handles` for each topic of `pattern`. Returns only if the first stream has to be refused.
    async fn follow(
        &self,
        pattern: &TopicPattern,
        handles: &mut BTreeMap<String, SubscriptionHandle>,
    ) -> Shortfall {
        let DeliveryTarget { world, app_id, .. } = self.target;
        let mut search = TopicSearch::start(
            world,
            self.component,
            app_id,
            &self.topic.subscription,
            pattern.clone(),
            BTreeSet::new(),
        );
        search.changed().await;

        loop {
            let Found { topics, shortfall, .. } = search.found();
            if self.topic.opened.borrow().is_none() {
                if let Some(refusal @ (Shortfall::Unsupported(_) | Shortfall::OutOfScope)) =
                    &shortfall
                {
                    return refusal.clone();
                }
                self.topic.opened.send_replace(Some(Ok(())));
            }

            handles.retain(|name, handle| topics.contains(name) && !handle.has_ended());
            let mut opening = Vec::new();
            for name in topics {
                if !handles.contains_key(&name) {
                    opening.push(self.subscribe(name));
                }
            }

            let mut failure = None;
            for (name, subscribed) in join_all(opening).await {
                match subscribed {
                    Ok(handle) => drop(handles.insert(name, handle)),
                    Err(error) => failure = Some(format!("{name}: {error}")),
                }
            }
            let has_failed = failure.is_some();
            self.report(shortfall.map(|shortfall| shortfall.to_string()).or(failure));

            let mut ends = FuturesUnordered::new();
            for handle in handles.values() {
                ends.push(handle.ended());
            }
            tokio::select! {
                () = search.changed() => {}
                Some(()) = ends.next() => world.sleep(RESUBSCRIBE_PAUSE).await,
                () = world.sleep(RESUBSCRIBE_PAUSE), if has_failed => {}
            }
        }
    }

    async fn subscribe(
        &self,
        name: String,
    ) -> (String, Result<SubscriptionHandle, SubscribeError>) {
        let subscription = self.topic.subscription.for_topic(&name);
        let consumer = Arc::new(TopicConsumer {
            key: subscription.key(),
            streams: Arc::clone(&self.guard.streams),
            target: self.target.clone(),
            filter: None,
            route: None,
            listeners: Some(Arc::clone(&self.topic.listeners)),
        });
        let options = self.target.options(&subscription, self.component);
        (name, self.component.broker.subscribe(options, consumer).await)
    }

    /// Keeps the reason why the streams do not get all of their events, and logs a new one.
    fn report(&self, cause: Option<String>) {
        let mut failure = self.topic.failure.lock();
        if failure.as_ref().map(|failure| &failure.cause) == cause.as_ref() {
            return;
        }
        if let Some(reason) = &cause {
            let key = &self.topic.key;
            tracing::error!(pubsub = %key.pubsub, topic = %key.topic, %reason, "not subscribed");
        }
        *failure = cause.map(|cause| Failure { since: self.target.world.wall(), cause });
    }
}
