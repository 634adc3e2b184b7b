//! Lets the other instances of an app have the events that wait for this one, when it has been unreachable for a while.

use super::{stream::StreamingSubscriptions, subscription::Key};
use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// How long a delivery waits for an app that may only be restarting.
const AWAY_MAX: Duration = Duration::from_secs(2);

/// How the deliveries of one subscription report that the app is away.
pub(super) struct Absence {
    /// Makes the reconciler pause the subscription until the app listens again.
    pub(super) noticed: Arc<Notify>,
    pub(super) streams: Arc<StreamingSubscriptions>,
    pub(super) key: Key,
}

impl Absence {
    /// Whether a delivery that has waited for this long is to release its events.
    pub(super) fn gives_way(&self, waited: Duration) -> bool {
        // A stream of the same topic has had the events already.
        let gives_way = waited >= AWAY_MAX && self.streams.listeners(&self.key).is_none();
        if gives_way {
            self.noticed.notify_one();
        }
        gives_way
    }
}

impl fmt::Debug for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Absence({:?})", self.key)
    }
}
