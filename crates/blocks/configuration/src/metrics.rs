//! The metrics of configuration stores. The names are those that existing dashboards query.

use outrigger_server::metrics::{OPERATION, OperationFamilies};

outrigger_server::families! {
    configuration: Counters<3> = "dapr_component_configuration_count", OPERATION, "Operations on configuration stores";
    configuration_latency: Histograms<3> = "dapr_component_configuration_latencies", OPERATION, latency_ms, "Operations on configuration stores, in milliseconds";
}

/// The families that record the operations on a component.
pub(crate) const OPERATIONS: OperationFamilies = |metrics| {
    let families: &Families = metrics.families();
    (&families.configuration, &families.configuration_latency)
};
