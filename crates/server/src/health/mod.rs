//! Health: readiness probes of the runtime over HTTP and gRPC, the runtime's health check of the app, and outages of what
//! the app depends on.
//!
//! Probes need no token. They are answered from memory: `probes.rs` and `traffic.rs` keep the table of `outages.rs` current.

mod app;
mod grpc;
pub mod http;
mod outages;
mod probes;
mod problems;
pub mod store;
#[cfg(test)]
mod tests;
mod traffic;

pub use app::{note_restart, watch_app};
pub(crate) use grpc::GrpcHealth;
pub(crate) use http::ROUTES;
pub(crate) use outages::Outages;
pub use probes::{Probe, watch_standby, watch_store};
pub use problems::is_store_full;
pub(crate) use problems::problems;
pub(crate) use traffic::{called, not_reached};

use crate::{Components, Host};
use futures_util::future::join;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::sync::{Notify, watch};

/// Reports the outages of the components, callees and breakers of `host`, until the future is dropped.
pub async fn watch_outages(host: Arc<Host>) {
    join(probes::probe_components(&host), traffic::follow(&host)).await;
}

/// Watches `components`, which have replaced those of `host`.
pub(crate) fn use_components(host: &Host, components: &Components) {
    probes::expect_components(host, components);
    host.health.components_changed.notify_one();
    host.metrics.troubled.notify_one();
}

impl Host {
    pub(crate) fn outages(&self) -> &Outages {
        &self.metrics.node().outages
    }

    /// Ends the outage of a component that has answered. A read does not end an outage of writes.
    pub fn component_answered(&self, name: &str, is_read: bool) {
        let key = (&*self.app_id, outages::Kind::Component, name);
        if is_read {
            self.outages().reads(&*self.world, key)
        } else {
            self.outages().works(&*self.world, key)
        }
    }

    /// Removes the outages of an app that has stopped.
    pub fn forget_outages(&self) {
        self.outages().forget(&*self.world, &self.app_id, |_| true);
    }
}

/// The readiness flags, which the node sets during start and clears during shutdown.
#[derive(Debug, Default)]
pub struct Health {
    state: watch::Sender<Readiness>,
    has_been_ready: AtomicBool,
    components_changed: Notify,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Readiness {
    is_up: bool,
    is_outbound_ready: bool,
    awaits_store: bool,
}

impl Readiness {
    fn is_ready(self) -> bool {
        self.is_up && !self.awaits_store
    }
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

    fn has_been_ready(&self) -> bool {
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
