//! When the runtime may read a [reserved topic](ReservedTopics): that depends on what the app subscribes to.

use super::{
    deliver::Subscriptions,
    reserved::{GroupConflict, ReservedTopics},
};
use outrigger_server::Host;
use std::{sync::atomic::Ordering, time::Duration};

/// How long an app may fail to list its subscriptions before it is taken to have none.
const FAILING_APP_WAIT: Duration = Duration::from_secs(30);
/// The same for an app that does not listen, as during a slow start.
const ABSENT_APP_WAIT: Duration = Duration::from_secs(600);

impl ReservedTopics {
    /// Whether the runtime may read despite [`GroupConflict::Undecided`], after it has `waited` so long. An app that never lists
    /// its subscriptions gets none, so it is in nobody's way.
    #[must_use]
    pub fn gives_up_on_app(host: &Host, pubsub: &str, waited: Duration) -> bool {
        if host.components.load().of::<Self>().get(pubsub).is_some_and(|readers| readers.is_strict)
        {
            return false;
        }
        match Subscriptions::of(host).discovery_failure() {
            Some(failure) => host.world.wall().since(failure.since) >= FAILING_APP_WAIT,
            None => waited >= ABSENT_APP_WAIT,
        }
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
            || subscriptions.list().iter().any(|subscription| {
                subscription.pubsub_name == pubsub && subscription.topic == topic
            });
        is_wanted.then(|| GroupConflict::With(reservation.reader.clone()))
    }
}
