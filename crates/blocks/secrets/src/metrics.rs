//! The metrics of secret stores. The names are those that existing dashboards query.

use outrigger_server::metrics::{OPERATION, OperationFamilies};

outrigger_server::families! {
    secret: Counters<3> = "dapr_component_secret_count", OPERATION, "Operations on secret stores";
    secret_latency: Histograms<3> = "dapr_component_secret_latencies", OPERATION, latency_ms, "Operations on secret stores, in milliseconds";
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.secret, &families.secret_latency)
};
