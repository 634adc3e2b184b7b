//! The metrics of lock stores. The names are those that existing dashboards query.

use outrigger_server::metrics::{OPERATION, OperationFamilies};

outrigger_server::families! {
    lock: Counters<3> = "outrigger_component_lock_count", OPERATION, "Operations on lock stores";
    lock_latency: Histograms<3> = "outrigger_component_lock_latencies", OPERATION, latency_ms, "Operations on lock stores, time in the queue included, in milliseconds";
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.lock, &families.lock_latency)
};
