//! The metrics of state stores. The names are those that existing dashboards query.

use outrigger_server::metrics::{OPERATION, OperationFamilies};

outrigger_server::families! {
    state: Counters<3> = "dapr_component_state_count", OPERATION, "Operations on state stores";
    state_latency: Histograms<3> = "dapr_component_state_latencies", OPERATION, latency_ms, "Operations on state stores, in milliseconds";
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.state, &families.state_latency)
};
