//! Whether an instance can take calls: its health and readiness, its port, and what is known of its process.

use super::AppChannel;
use crate::peers::PeerApp;
use outrigger_kernel::Wall;
use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// A series of tries that all found the app's port closed.
#[derive(Clone, Copy)]
pub(super) struct ClosedPort {
    first_try: Wall,
    last_try: Wall,
}

impl AppChannel {
    /// Whether the app gets invocations: it is healthy and ready. Initially true.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.healthy.load(Ordering::Acquire) && self.ready.load(Ordering::Acquire)
    }

    /// Sets whether the app is healthy. Invocations check this; [`AppChannel::send`] does not.
    pub fn set_healthy(&self, healthy: bool) {
        self.healthy.store(healthy, Ordering::Release);
    }

    /// Sets whether the app reports itself as ready for calls. Its health is separate: [`AppChannel::set_healthy`].
    pub fn set_ready(&self, ready: bool) {
        self.ready.store(ready, Ordering::Release);
    }

    /// Sets the capabilities that the app reports as not ready, while it still accepts other calls.
    pub fn set_unready(&self, unready: &BTreeSet<String>) {
        self.unready.store((!unready.is_empty()).then(|| Arc::new(unready.clone())));
    }

    /// The capabilities that the app reports as not ready, if any.
    pub(crate) fn unready(&self) -> arc_swap::Guard<Option<Arc<BTreeSet<String>>>> {
        self.unready.load()
    }

    /// Whether the app's process was found to be gone. The app's own health is tracked by that process.
    pub(crate) fn is_gone(&self) -> bool {
        self.is_peer() && !self.healthy.load(Ordering::Acquire)
    }

    /// Whether connecting failed recently, or the app's process is suspected to be down or has just refused a call. Other
    /// instances are then preferred.
    pub(crate) fn is_unavailable(&self) -> bool {
        if self.peer.as_ref().is_some_and(|peer| peer.is_unavailable(&*self.world)) {
            return true;
        }
        match &self.remote {
            Some(remote) => remote.is_unavailable(),
            None => self.route.load().pool.is_unavailable(),
        }
    }

    /// Whether the app may have become ready without this process knowing, and its runtime can be asked.
    pub(crate) fn may_be_ready(&self) -> bool {
        let answers = !self.is_gone() && (!self.is_unavailable() || self.is_reached_directly());
        answers && self.peer.as_ref().is_some_and(PeerApp::is_outdated)
    }

    /// Whether the app's runtime answers on a direct route. Without the store all runtimes are suspected, and this
    /// tells those apart that are there.
    pub(crate) fn is_reached_directly(&self) -> bool {
        self.peer.iter().flat_map(|peer| &peer.direct).any(|direct| direct.is_open())
    }

    /// Whether the next call takes a direct route, and not the relay.
    pub(crate) fn is_called_directly(&self) -> bool {
        self.peer.as_ref().and_then(PeerApp::route).is_some()
    }

    /// Whether the app's runtime has just refused a call because the app cannot take any.
    pub(crate) fn is_refusing(&self) -> bool {
        self.peer.as_ref().is_some_and(|peer| peer.is_refusing(&*self.world))
    }

    /// Waits until something listens at the app's address, trying at intervals of `every`. It has no timeout.
    pub async fn wait_until_open(&self, every: Duration) {
        while self.pool().probe().await.is_err() {
            self.note_closed();
            self.world.sleep(every.max(Duration::from_millis(1))).await;
        }
        self.closed.store(None);
    }

    /// Whether a connection to the app's address is refused now.
    pub async fn refuses_connections(&self) -> bool {
        self.pool()
            .probe()
            .await
            .is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionRefused)
    }

    pub(super) fn note_closed(&self) {
        let now = self.world.wall();
        let first_try = self.closed_since().unwrap_or(now);
        self.closed.store(Some(Arc::new(ClosedPort { first_try, last_try: now })));
    }

    /// Since when nothing has listened at the app's address, if calls keep trying it or something [waits](AppChannel::wait_until_open).
    #[must_use]
    pub fn closed_since(&self) -> Option<Wall> {
        /// Without a try for this long, the wait has been given up.
        const GIVEN_UP_AFTER: Duration = Duration::from_secs(10);
        let ClosedPort { first_try, last_try } = **self.closed.load().as_ref()?;
        (self.world.wall().since(last_try) < GIVEN_UP_AFTER).then_some(first_try)
    }
}
