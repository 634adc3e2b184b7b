//! Lets the other instances of an app have the events that wait for this one, when it has been unreachable for a while.

use std::{fmt, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// How long a delivery waits for an app that may only be restarting.
const UNREACHABLE_MAX: Duration = Duration::from_secs(2);

/// How the deliveries of one subscription report that the app is unreachable.
pub(super) struct Absence {
    /// Makes the reconciler pause the subscription until the app listens again.
    pub(super) noticed: Arc<Notify>,
    /// Whether the app has a stream of the same topic.
    pub(super) has_stream: Box<dyn Fn() -> bool + Send + Sync>,
}

impl Absence {
    /// Whether a delivery that has waited for this long is to release its events.
    pub(super) fn gives_way(&self, waited: Duration) -> bool {
        // A stream of the same topic has had the events already.
        let gives_way = waited >= UNREACHABLE_MAX && !(self.has_stream)();
        if gives_way {
            self.noticed.notify_one();
        }
        gives_way
    }
}

impl fmt::Debug for Absence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Absence").finish_non_exhaustive()
    }
}
