//! Topics that the runtime reads in the only consumer group of their component, as with Kafka's `consumerGroup`.
//!
//! A subscription of the app would join that group, and each reader would get only a part of the events. Serving one of the two
//! would lose the other's events altogether. So neither reads, and the events wait in the broker until the setup is corrected.

use outrigger_resources::{TopicPattern, is_topic_pattern};
use outrigger_server::{Component, Components};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};

/// The reserved topics of the pub/sub component of the same name.
#[derive(Debug)]
pub struct ReservedTopics {
    pub(super) topics: BTreeMap<String, Reservation>,
    pub(super) expects_app: bool,
    pub(super) is_strict: bool,
}

#[derive(Debug)]
pub(super) struct Reservation {
    /// Who reads the topic, in words.
    pub(super) reader: String,
    /// Whether the app has been refused since the last reload.
    pub(super) is_contested: AtomicBool,
}

impl Component for ReservedTopics {}

/// Why a reserved topic is not read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum GroupConflict {
    /// The app may turn out to subscribe.
    #[error(
        "the component has only one consumer group, and the app has not yet said what it subscribes to"
    )]
    Undecided,
    /// The app subscribes beside this reader.
    #[error(
        "in the component's only consumer group, {0} and the app's subscription would each get only a part of the events: give the subscription its own topic or, on Kafka, a copy of the component with another name and another consumerGroup, and restart the runtime"
    )]
    With(String),
}

impl ReservedTopics {
    /// `readers` says in words who reads each topic. `expects_app` is whether the app has a configured port, and so will say
    /// what it subscribes to.
    #[must_use]
    pub fn new(readers: BTreeMap<String, String>, expects_app: bool) -> Self {
        let reserve =
            |(topic, reader)| (topic, Reservation { reader, is_contested: AtomicBool::new(false) });
        Self { topics: readers.into_iter().map(reserve).collect(), expects_app, is_strict: false }
    }

    /// Sets whether the runtime waits for the app's answer without limit.
    #[must_use]
    pub fn strict(self, is_strict: bool) -> Self {
        Self { is_strict, ..self }
    }

    /// Notes that the app wants `topic`. Returns why it may not subscribe, if the topic, or one of a pattern, is reserved.
    pub(crate) fn against_app(
        components: &Components,
        pubsub: &str,
        topic: &str,
    ) -> Option<GroupConflict> {
        let topics = &components.of::<Self>().get(pubsub)?.topics;
        let reservation = if is_topic_pattern(topic) {
            let pattern = TopicPattern::parse(topic).ok()?;
            topics.iter().find(|(name, _)| pattern.matches(name))?.1
        } else {
            topics.get(topic)?
        };
        reservation.is_contested.store(true, Ordering::Release);
        Some(GroupConflict::With(reservation.reader.clone()))
    }
}
