//! The metrics of a replica.

use prometheus_client::{
    encoding::text::encode,
    metrics::{counter::Counter, gauge::Gauge},
    registry::Registry,
};

/// Clones share their values.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    pub(crate) leader: Gauge,
    pub(crate) feeds: Gauge,
    pub(crate) injections: Counter,
    pub(crate) refusals: Counter,
}

impl Metrics {
    /// The current values in the OpenMetrics format.
    pub(crate) fn render(&self) -> String {
        let Self { leader, feeds, injections, refusals } = self.clone();
        let mut registry = Registry::with_prefix("outrigger_controller");
        registry.register("leader", "Whether this replica holds the Lease", leader);
        registry.register("feeds", "Sidecars and gateways that are connected", feeds);
        registry.register("injections", "Pods that the webhook has changed", injections);
        registry.register("refusals", "Pods and resources that a webhook has refused", refusals);
        let mut text = String::new();
        encode(&mut text, &registry).expect("writing to a string does not fail");
        text
    }
}
