//! Topics that the runtime reads in the only consumer group of their component, as with Kafka's `consumerGroup`.
//!
//! A subscription of the app would join that group, and each reader would get only a part of the events. Serving one of the two
//! would lose the other's events altogether. So neither reads, and the events wait in the broker until the setup is corrected.

use super::Subscriptions;
use outrigger_server::{Component, Components, Host};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

/// How long an app may fail to list its subscriptions before it is taken to have none.
const FAILING_APP_WAIT: Duration = Duration::from_secs(30);
/// The same for an app that does not listen, as during a slow start.
const ABSENT_APP_WAIT: Duration = Duration::from_secs(600);

/// The reserved topics of the pub/sub component of the same name.
#[derive(Debug)]
pub struct ReservedTopics {
    topics: BTreeMap<String, Reservation>,
    expects_app: bool,
    is_strict: bool,
}

#[derive(Debug)]
struct Reservation {
    /// Who reads the topic, in words.
    reader: String,
    /// Whether the app has been refused since the last reload.
    is_contested: AtomicBool,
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

    /// Whether the runtime may read despite [`GroupConflict::Undecided`], after it has `waited` so long. An app that never lists
    /// its subscriptions gets none, so it is in nobody's way.
    #[must_use]
    pub fn gives_up_on_app(host: &Host, pubsub: &str, waited: Duration) -> bool {
        if host.components.load().of::<Self>().get(pubsub).is_some_and(|it| it.is_strict) {
            return false;
        }
        match Subscriptions::of(host).discovery_failure() {
            Some(failure) => host.world.wall().since(failure.0) >= FAILING_APP_WAIT,
            None => waited >= ABSENT_APP_WAIT,
        }
    }

    /// Notes that the app wants `topic`. Returns why it may not subscribe, if the topic is reserved.
    pub(crate) fn against_app(
        components: &Components,
        pubsub: &str,
        topic: &str,
    ) -> Option<GroupConflict> {
        let reservation = components.of::<Self>().get(pubsub)?.topics.get(topic)?;
        reservation.is_contested.store(true, Ordering::Release);
        Some(GroupConflict::With(reservation.reader.clone()))
    }

    /// Why the runtime may not read `topic` at present.
    #[must_use]
    pub fn against_runtime(host: &Host, pubsub: &str, topic: &str) -> Option<GroupConflict> {
        let components = host.components.load();
        let reserved = components.of::<Self>().get(pubsub)?;
        let reservation = reserved.topics.get(topic)?;
        let subscriptions = Subscriptions::of(host);
        if reserved.expects_app && !subscriptions.has_app_answered() {
            return Some(GroupConflict::Undecided);
        }
        // A refused stream is not listed, and a paused subscription is not refused.
        let is_wanted = reservation.is_contested.load(Ordering::Acquire)
            || subscriptions.list().iter().any(|it| it.pubsub_name == pubsub && it.topic == topic);
        is_wanted.then(|| GroupConflict::With(reservation.reader.clone()))
    }
}
