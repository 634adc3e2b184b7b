//! A pattern on a broker that matches it itself, as MQTT does. It is one subscription, whose events come from many topics.
//!
//! The broker knows nothing of the component's scopes, so they are applied to each event.

use super::subscription::Subscription;
use crate::api::PubsubComponent;
use outrigger_resources::{InvalidTopicFilter, TopicFilter, TopicScopes};
use std::sync::Arc;

/// Why a subscription to a topic filter cannot be served.
#[derive(Debug, thiserror::Error)]
pub(super) enum UnusableFilter {
    #[error("{0} {1}")]
    Syntax(Arc<str>, InvalidTopicFilter),
    /// MQTT carries no metadata, so a dead letter cannot be told from an event.
    #[error(
        "the dead-letter topic {0} matches the pattern, so failed events would come back: name a topic outside the pattern"
    )]
    DeadLetterLoop(String),
}

/// The topics of a filter whose events an app may receive.
#[derive(Debug)]
pub(super) struct FilterScope {
    filter: TopicFilter,
    scopes: TopicScopes,
    app_id: Arc<str>,
}

impl FilterScope {
    /// Returns `None` if `subscription` is not to a topic filter.
    pub(super) fn of(
        subscription: &Subscription,
        component: &PubsubComponent,
        app_id: &Arc<str>,
    ) -> Result<Option<Self>, UnusableFilter> {
        if !subscription.is_filter(component) {
            return Ok(None);
        }

        let filter = TopicFilter::parse(&subscription.topic)
            .map_err(|error| UnusableFilter::Syntax(Arc::clone(&subscription.topic), error))?;
        if let Some(topic) = &subscription.dead_letter_topic
            && filter.matches(topic)
        {
            return Err(UnusableFilter::DeadLetterLoop(topic.clone()));
        }
        Ok(Some(Self { filter, scopes: component.scopes.clone(), app_id: Arc::clone(app_id) }))
    }

    /// Whether the app may receive an event that the broker has sent for the filter.
    pub(super) fn contains(&self, topic: &str) -> bool {
        self.scopes.can_receive(&self.app_id, self.filter.as_str(), topic)
    }

    /// Whether the scopes forbid all topics of the filter.
    pub(super) fn is_empty(&self) -> bool {
        if self.scopes.can_subscribe(&self.app_id, self.filter.as_str()) {
            return false;
        }
        let granted = self.scopes.subscription.get(&*self.app_id);
        let mut named = self.scopes.allowed.iter().chain(granted.into_iter().flatten());
        !named.any(|topic| self.filter.matches(topic) && self.contains(topic))
    }
}
