//! The metrics of bindings. The names are those that existing dashboards query.

use outrigger_server::metrics::{AppMetrics, LabelNames, LabelValue, OPERATION, of_component};
use std::{sync::Arc, time::Duration};

const INPUT: LabelNames<2> = of_component(["component", "success"]);

outrigger_server::families! {
    output_binding: Counters<3> = "dapr_component_output_binding_count", OPERATION, "Operations of output bindings";
    output_binding_latency: Histograms<3> = "dapr_component_output_binding_latencies", OPERATION, latency_ms, "Operations of output bindings, in milliseconds";
    input_binding: Counters<2> = "dapr_component_input_binding_count", INPUT, "Events of input bindings";
    input_binding_latency: Histograms<2> = "dapr_component_input_binding_latencies", INPUT, latency_ms, "Handling of events of input bindings by the app, in milliseconds";
}

pub(crate) fn output_binding_called(
    metrics: &AppMetrics,
    component: &Arc<str>,
    operation: &str,
    ok: bool,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = [component.into(), LabelValue::shared(operation), ok.into()];
    metrics.timed(&families.output_binding, &families.output_binding_latency, labels, took);
}

pub(crate) fn input_binding_called(
    metrics: &AppMetrics,
    component: &Arc<str>,
    ok: bool,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = [component.into(), ok.into()];
    metrics.timed(&families.input_binding, &families.input_binding_latency, labels, took);
}
