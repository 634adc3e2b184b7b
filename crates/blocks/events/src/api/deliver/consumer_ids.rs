//! Decides whether the `consumerID` of a subscription takes effect.
//!
//! A new consumer group does not continue where another has stopped. So a `consumerID` must not take a handler out of the
//! component's group unless the user has asked for that: Dapr and release 0.4 ignore the entry, and people add it to handlers
//! that already run. It takes effect in these cases:
//!
//! - The component lists it in `allowedConsumerIDs`.
//! - The embedded broker shows that no position is left behind. Other brokers cannot be asked.
//!
//! Otherwise the only handler of a topic stays in the component's group. One of several is refused. The same holds for a pattern
//! and its default group.

use super::subscription::{Key, Subscription};
use crate::{
    AnyBroker, StoreError,
    api::{PubsubComponent, component::ALLOWED_CONSUMER_IDS},
    log_scope, patterns,
};
use outrigger_kernel::{Deadline, World, within};
use outrigger_server::Components;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// The option by which a subscription is refused rather than served in the component's group. The client libraries set it, because
/// they look for duplicates under the `consumerID`, and would not find what they have recorded under the app id.
const REQUIRE_CONSUMER_ID: &str = "requireConsumerID";
/// How long the store has to answer.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a `consumerID` takes no effect.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NoEffect {
    #[error(
        "the consumerID {0} would start a new consumer group, which does not continue where the app's group has stopped. For a new handler, add {0} to {setting} in the component's metadata. For the handler that has read this topic so far, remove the consumerID",
        setting = ALLOWED_CONSUMER_IDS
    )]
    NotAllowed(String),
    #[error(
        "this component has only one consumer group for each topic. Remove the consumerID {0}, or give this handler a component of its own"
    )]
    OneGroup(String),
    #[error("the consumer groups of the topic cannot be read; trying again: {0}")]
    Unknown(#[from] StoreError),
}

/// The subscriptions of an app, after the decisions.
#[derive(Default)]
pub(super) struct Decided {
    /// They include those that stay in the component's group.
    pub(super) accepted: Vec<Arc<Subscription>>,
    pub(super) refused: Vec<(Arc<Subscription>, NoEffect)>,
}

impl Decided {
    /// Whether a refusal may end without a change of the subscriptions.
    pub(super) fn is_provisional(&self) -> bool {
        self.refused.iter().any(|(_, why)| matches!(why, NoEffect::Unknown(_)))
    }
}

/// The decisions about the subscriptions of one app. They are kept, so that a running handler does not depend on the store.
#[derive(Default)]
pub(super) struct ConsumerIds {
    earlier: BTreeMap<Key, Decision>,
}

struct Decision {
    /// The component for which it holds.
    component: Arc<PubsubComponent>,
    effect: Result<(), NoEffect>,
    has_warned: bool,
}

impl ConsumerIds {
    pub(super) async fn decide(
        &mut self,
        asked: Vec<Arc<Subscription>>,
        components: &Components,
        world: &dyn World,
    ) -> Decided {
        let components = components.of::<PubsubComponent>();
        let deadline = Deadline::after(world, READ_TIMEOUT);
        let mut earlier = std::mem::take(&mut self.earlier);
        for subscription in &asked {
            let Some(component) = components.get(&*subscription.pubsub) else { continue };
            if !subscription.names_other_group(component) {
                continue;
            }

            let key = subscription.key();
            let is_continued =
                of_topic(&asked, &key).any(|other| !other.names_other_group(component));
            let kept = earlier.remove(&key).filter(|decision| {
                Arc::ptr_eq(&decision.component, component)
                    && !is_continued
                    && !matches!(decision.effect, Err(NoEffect::Unknown(_)))
            });
            let decision = match kept {
                Some(decision) => decision,
                None => Decision {
                    component: Arc::clone(component),
                    effect: effect(subscription, component, is_continued, world, deadline).await,
                    has_warned: false,
                },
            };
            self.earlier.insert(key, decision);
        }

        let mut decided = Decided::default();
        for subscription in &asked {
            let key = subscription.key();
            let Some(why) = self.no_effect(&key).cloned() else {
                decided.accepted.push(Arc::clone(subscription));
                continue;
            };

            // Which of several has read as the component's group is not known, and a wrong guess would give its events to another.
            let candidates = of_topic(&asked, &key).filter(|other| {
                self.earlier.get(&other.key()).is_none_or(|decision| decision.effect.is_err())
            });
            if candidates.count() > 1 || !may_stay(subscription, &why) {
                decided.refused.push((Arc::clone(subscription), why));
                continue;
            }

            if let Some(decision) = self.earlier.get_mut(&key)
                && !std::mem::replace(&mut decision.has_warned, true)
            {
                warn_of_staying(subscription, &why);
            }
            decided.accepted.push(Arc::new(subscription.ignoring_consumer_id()));
        }
        decided
    }

    fn no_effect(&self, key: &Key) -> Option<&NoEffect> {
        self.earlier.get(key)?.effect.as_ref().err()
    }
}

/// The same decision for a stream. Any number of streams can share a group, and each gets all of its events.
pub(super) async fn decide_for_stream(
    asked: Subscription,
    component: &PubsubComponent,
    world: &dyn World,
) -> Result<Subscription, NoEffect> {
    if !asked.names_other_group(component) {
        return Ok(asked);
    }

    let deadline = Deadline::after(world, READ_TIMEOUT);
    match effect(&asked, component, false, world, deadline).await {
        Ok(()) => Ok(asked),
        Err(why) if may_stay(&asked, &why) => {
            warn_of_staying(&asked, &why);
            Ok(asked.ignoring_consumer_id())
        }
        Err(why) => Err(why),
    }
}

/// `is_continued` says whether another subscription reads the topic as the component's group.
async fn effect(
    subscription: &Subscription,
    component: &PubsubComponent,
    is_continued: bool,
    world: &dyn World,
    deadline: Deadline,
) -> Result<(), NoEffect> {
    let group = subscription.group(component);
    if component.is_own_group(group) {
        return Err(NoEffect::OneGroup(group.to_owned()));
    }
    if component.allowed_consumer_ids.contains(group) {
        return Ok(());
    }

    let is_safe = match &component.broker {
        // Also beside a subscription that continues the component's group: once that is removed, nothing would tell this one from
        // a handler that has always read as that group.
        AnyBroker::External(_) => false,
        AnyBroker::Embedded(_) if is_continued => true,
        AnyBroker::Embedded(broker) => {
            let topic = &*subscription.topic;
            let present = subscription.default_group(component);
            let reading = async {
                if subscription.is_pattern() {
                    patterns::would_leave(broker.space(), broker.name(), topic, &present, group)
                        .await
                } else {
                    broker.would_leave(topic, &component.app, &present, group).await
                }
            };
            let would_leave = within(world, deadline, reading).await;
            !would_leave.map_err(|_| StoreError::Elapsed)??
        }
    };
    if is_safe { Ok(()) } else { Err(NoEffect::NotAllowed(group.to_owned())) }
}

fn of_topic<'a>(
    asked: &'a [Arc<Subscription>],
    key: &'a Key,
) -> impl Iterator<Item = &'a Arc<Subscription>> {
    asked.iter().filter(move |other| other.pubsub == key.pubsub && other.topic == key.topic)
}

/// Whether it may be served in the component's group.
fn may_stay(subscription: &Subscription, why: &NoEffect) -> bool {
    !matches!(why, NoEffect::Unknown(_)) && !subscription.is_set(REQUIRE_CONSUMER_ID)
}

fn warn_of_staying(subscription: &Subscription, why: &NoEffect) {
    let Subscription { pubsub, topic, .. } = subscription;
    tracing::warn!(target: log_scope::RECONCILER, %pubsub, %topic, "the subscription stays in the app's consumer group: {why}");
}
