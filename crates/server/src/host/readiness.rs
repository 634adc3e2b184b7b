//! [`Health`]: the flags that say whether an app and its runtime are ready.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use tokio::sync::{Notify, watch};

/// The readiness flags, which the node sets during start and clears during shutdown.
#[derive(Debug, Default)]
pub struct Health {
    state: watch::Sender<Readiness>,
    has_been_ready: AtomicBool,
    pub(crate) components_changed: Notify,
}

impl Health {
    /// Whether everything is up, the app included: `healthz`.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state.borrow().is_ready()
    }

    /// Whether the app's own calls can be served: `healthz/outbound`. Comes before [`Health::is_ready`], because apps
    /// wait for it before they are up themselves.
    #[must_use]
    pub fn is_outbound_ready(&self) -> bool {
        self.state.borrow().is_outbound_ready
    }

    pub(crate) fn has_been_ready(&self) -> bool {
        self.has_been_ready.load(Relaxed)
    }

    /// Sets whether everything is up.
    pub fn set_ready(&self, ready: bool) {
        self.has_been_ready.fetch_or(ready, Relaxed);
        self.state.send_if_modified(|state| std::mem::replace(&mut state.is_up, ready) != ready);
    }

    /// Sets whether the app's own calls can be served.
    pub fn set_outbound_ready(&self, ready: bool) {
        self.state.send_if_modified(|state| {
            std::mem::replace(&mut state.is_outbound_ready, ready) != ready
        });
    }

    /// Sets whether the store keeps the runtime from being [ready](Health::is_ready).
    pub fn set_awaits_store(&self, awaits: bool) {
        self.state
            .send_if_modified(|state| std::mem::replace(&mut state.awaits_store, awaits) != awaits);
    }

    /// Watches the flags.
    pub(crate) fn changes(&self) -> watch::Receiver<Readiness> {
        self.state.subscribe()
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Readiness {
    is_up: bool,
    pub(crate) is_outbound_ready: bool,
    awaits_store: bool,
}

impl Readiness {
    pub(crate) fn is_ready(self) -> bool {
        self.is_up && !self.awaits_store
    }
}
