//! Health: readiness probes of the runtime over HTTP and gRPC, the runtime's health check of the app, and outages of what
//! the app depends on.
//!
//! Probes need no token. They are answered from memory: `probes.rs` and `traffic.rs` keep the table of `outages.rs` current.

mod app;
mod grpc;
pub mod http;
mod probes;
mod problems;
pub mod store;
#[cfg(test)]
mod tests;
mod traffic;
mod watchdog;

pub use crate::{components::probe::Probe, host::readiness::Health};
pub use app::{note_restart, watch_app};
pub(crate) use grpc::GrpcHealth;
pub(crate) use http::ROUTES;
pub use probes::{watch_standby, watch_store};
pub use problems::is_store_full;
pub(crate) use problems::problems;
pub(crate) use traffic::{called, not_reached};
pub use watchdog::{RestartReason, liveness_probe, report_restart, report_stall};

use crate::{Components, Host};
use futures_util::future::join;
use std::sync::Arc;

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
