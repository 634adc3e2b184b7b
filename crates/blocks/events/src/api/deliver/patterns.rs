//! Turns the subscriptions that an app asks for into those that the reconciler opens: one for each topic and consumer group.
//!
//! A pattern becomes one ordinary subscription for each of its topics, so scopes, order, bulks and dead letters need no rule for it.
//! A [topic filter](super::topic_filter) is opened as it is.

use super::{
    consumer_ids::Decided,
    delivery::Context,
    event::InvalidSubscription,
    subscription::{Key, Kind, Refusals, Subscription, UnusablePattern, is_same, note_refusal},
    target::DeliveryTarget,
    topic_search::{Found, TopicSearch},
};
use crate::api::PubsubComponent;
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::Components;
use std::{
    collections::{BTreeMap, BTreeSet},
    future::pending,
    sync::Arc,
};

const SHARES_GROUP: &str = "another subscription reads this topic as the same consumer group: give each its own consumerID";

/// The patterns of one app, and the searches for their topics.
#[derive(Default)]
pub(super) struct Patterns {
    searches: BTreeMap<Key, Search>,
    /// What the app has asked for, and is not opened as it is: patterns, and subscriptions that cannot have their group.
    unopened: Vec<Arc<Subscription>>,
    /// Why some of those get no events, or not all.
    pub(super) refusals: Refusals,
    /// The patterns whose topics have not been listed yet.
    unlisted: BTreeSet<Key>,
}

struct Search {
    subscription: Arc<Subscription>,
    component: Arc<PubsubComponent>,
    running: TopicSearch,
}

/// Why the topics of a pattern are not searched for.
#[derive(Debug, thiserror::Error)]
enum SearchError {
    #[error(transparent)]
    Pattern(#[from] UnusablePattern),
    #[error(transparent)]
    Subscription(#[from] InvalidSubscription),
}

impl Patterns {
    /// The subscriptions to open for those that are `asked` for, with the topics that are known by now.
    pub(super) fn expand(
        &mut self,
        asked: Decided,
        components: &Components,
        target: &DeliveryTarget,
    ) -> Vec<Arc<Subscription>> {
        let components = components.of::<PubsubComponent>();
        let mut reasons = BTreeMap::new();
        let mut patterns = Vec::new();
        self.unopened.clear();
        self.unlisted.clear();
        for (subscription, why) in asked.refused {
            reasons.insert(subscription.key(), why.to_string());
            self.unopened.push(subscription);
        }

        // Each subscription as it is opened, and as it was asked for.
        let mut by_name: Vec<(Arc<Subscription>, Arc<Subscription>)> = Vec::new();
        let mut places = BTreeMap::new();
        for subscription in asked.accepted {
            let opened = match components.get(&*subscription.pubsub) {
                Some(component) if subscription.is_expanded(component) => {
                    patterns.push((subscription, component));
                    continue;
                }
                Some(component) => Arc::new(subscription.for_component(component)),
                // The reconciler refuses it.
                None => Arc::clone(&subscription),
            };

            // Two consumerIDs may turn out to be one group. They have the precedence of any two subscriptions to a topic.
            let place = *places.entry(opened.key()).or_insert(by_name.len());
            let unused = match by_name.get_mut(place) {
                None => {
                    by_name.push((opened, subscription));
                    continue;
                }
                Some(earlier) if subscription.kind == Kind::Programmatic => {
                    std::mem::replace(earlier, (opened, subscription)).1
                }
                Some(_) => subscription,
            };
            reasons.insert(unused.key(), SHARES_GROUP.to_owned());
            self.unopened.push(unused);
        }

        let mut wanted = Vec::from_iter(by_name.into_iter().map(|(opened, _)| opened));
        let mut taken = BTreeSet::from_iter(places.into_keys());
        let mut earlier_searches = std::mem::take(&mut self.searches);
        for (subscription, component) in patterns {
            let key = subscription.key();
            let resolved = Arc::new(subscription.for_component(component));
            self.unopened.push(subscription);

            let earlier = earlier_searches.remove(&key);
            let mut search = match continue_search(earlier, resolved, component, target) {
                Ok(search) => search,
                Err(error) => {
                    reasons.insert(key, error.to_string());
                    continue;
                }
            };

            let Found { topics, has_looked, shortfall } = search.running.found();
            let of_topics = topics.iter().map(|topic| search.subscription.for_topic(topic));
            wanted.extend(of_topics.filter(|one| taken.insert(one.key())).map(Arc::new));
            reasons.extend(shortfall.map(|shortfall| (key.clone(), shortfall.to_string())));
            if !has_looked {
                self.unlisted.insert(key.clone());
            }
            self.searches.insert(key, search);
        }

        self.refusals.retain(|key, _| reasons.contains_key(key));
        for (key, reason) in reasons {
            note_refusal(&mut self.refusals, &key, reason, target.world.wall());
        }
        wanted
    }

    /// Whether the topics of a pattern have yet to be listed for the first time.
    pub(super) fn is_starting(&self) -> bool {
        !self.unlisted.is_empty()
    }

    /// The subscriptions that are not opened as they are, as the metadata API shows them.
    pub(super) fn listed(&self) -> impl Iterator<Item = pb::PubsubSubscription> {
        self.unopened.iter().map(|subscription| {
            let key = subscription.key();
            if self.unlisted.contains(&key) {
                return subscription.listed(Some("its topics have not been listed yet"));
            }
            subscription.listed(self.refusals.get(&key).map(|failure| &*failure.cause))
        })
    }

    /// Waits until a search has news.
    pub(super) async fn changed(&mut self) {
        let mut changes: FuturesUnordered<_> =
            self.searches.values_mut().map(|search| search.running.changed()).collect();
        if changes.next().await.is_none() {
            pending::<()>().await;
        }
    }
}

/// Returns the `earlier` search if nothing has changed, or else a new one.
fn continue_search(
    earlier: Option<Search>,
    subscription: Arc<Subscription>,
    component: &Arc<PubsubComponent>,
    target: &DeliveryTarget,
) -> Result<Search, SearchError> {
    let known = match earlier {
        Some(search)
            if search.subscription == subscription && is_same(&search.component, component) =>
        {
            return Ok(search);
        }
        // The subscriptions to these topics go on, or hand over to their successors, while the new search begins.
        Some(mut search)
            if search.component.broker.is_external() == component.broker.is_external() =>
        {
            search.running.found().topics
        }
        _ => BTreeSet::new(),
    };

    // A mistake is reported now, and not only when the first topic appears.
    let pattern = subscription.checked_pattern(component)?;
    let is_http = target.app.as_ref().is_some_and(|app| !app.target().protocol.is_grpc());
    Context::new(target.clone(), component, &subscription, is_http)?;

    let DeliveryTarget { world, app_id, .. } = target;
    let running = TopicSearch::start(world, component, app_id, &subscription, pattern, known);
    Ok(Search { subscription, component: Arc::clone(component), running })
}
