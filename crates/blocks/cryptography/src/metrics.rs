//! The metrics of cryptography components. The names are those that existing dashboards query.

use outrigger_server::metrics::{OPERATION, OperationFamilies};

outrigger_server::families! {
    crypto: Counters<3> = "dapr_component_crypto_count", OPERATION, "Operations with keys";
    crypto_latency: Histograms<3> = "dapr_component_crypto_latencies", OPERATION, latency_ms, "Operations with keys, in milliseconds";
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.crypto, &families.crypto_latency)
};
