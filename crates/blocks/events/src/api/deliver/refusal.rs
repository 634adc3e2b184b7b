//! Why the reconciler does not open a subscription: what is checked beforehand, and what a broker's error means.

use super::{
    delivery::Context, subscription::Subscription, target::DeliveryTarget,
    topic_filter::FilterScope,
};
use crate::{SubscribeError, api::PubsubComponent};
use outrigger_calls::AppChannel;
use outrigger_kernel::{Kind, Problem};
use std::sync::Arc;

/// Why a subscription is not served.
pub(super) struct Refusal {
    pub(super) problem: Problem,
    /// Whether it is tried again after a pause, and its predecessor is served meanwhile.
    pub(super) transient: bool,
}

/// What a valid subscription is opened with.
pub(super) struct Checked {
    pub(super) component: Arc<PubsubComponent>,
    pub(super) context: Context,
    pub(super) filter: Option<FilterScope>,
}

/// Validates a subscription before the broker is called.
pub(super) fn check(
    subscription: &Subscription,
    component: Option<Arc<PubsubComponent>>,
    target: DeliveryTarget,
    channel: &AppChannel,
) -> Result<Checked, Problem> {
    let pubsub = &subscription.pubsub;
    let topic = &subscription.topic;
    let Some(component) = component else {
        let message = format!("there is no broker named {pubsub}");
        let problem = Problem::new("PUBSUB_MISSING", Kind::NotConfigured, message);
        return Err(problem.advise("add a component of that name, or scope it to this app"));
    };

    let app_id = &target.app_id;
    let filter = FilterScope::of(subscription, &component, app_id)
        .map_err(|error| Problem::new("SUBSCRIPTION_INVALID", Kind::Invalid, error.to_string()))?;
    let is_allowed = match &filter {
        Some(filter) => !filter.is_empty(),
        None => component.can_subscribe(app_id, topic),
    };
    if !is_allowed {
        let message = format!(
            "the app {app_id} may not subscribe to the topic {topic} of {pubsub}{}",
            component.protected_by(topic)
        );
        let problem = Problem::new("PUBSUB_FORBIDDEN", Kind::Forbidden, message);
        return Err(problem
            .advise("see subscriptionScopes, allowedTopics and protectedTopics of the component"));
    }

    let is_http = !channel.target().protocol.is_grpc();
    let context = Context::new(target, &component, subscription, is_http);
    let context = context
        .map_err(|error| Problem::new("SUBSCRIPTION_INVALID", Kind::Invalid, error.to_string()))?;
    Ok(Checked { component, context, filter })
}

pub(super) fn refused(error: &SubscribeError) -> Refusal {
    let transient = !matches!(error, SubscribeError::Name(_) | SubscribeError::DeadLetterLoop(_));
    let kind = if transient { Kind::Unavailable } else { Kind::Invalid };
    Refusal { problem: Problem::new("SUBSCRIBE", kind, error.to_string()), transient }
}
