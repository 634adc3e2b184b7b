//! The metrics of jobs. The names are those that existing dashboards query.

use outrigger_server::metrics::{AppMetrics, LabelNames, of_component};
use std::time::Duration;

const SUCCESS: LabelNames<1> = of_component(["success"]);
const JOB: LabelNames<1> = of_component(["operation"]);
const JOB_RESULT: LabelNames<2> = of_component(["operation", "success"]);

outrigger_server::families! {
    job: Counters<1> = "dapr_component_job_count", SUCCESS, "Calls of the app for jobs";
    job_success: Counters<1> = "dapr_component_job_success_count", JOB, "Calls of the app for jobs that succeeded";
    job_failure: Counters<1> = "dapr_component_job_failure_count", JOB, "Calls of the app for jobs that failed";
    job_latency: Histograms<2> = "dapr_component_job_latencies", JOB_RESULT, latency_ms, "Calls of the app for jobs, in milliseconds";
}

pub(crate) fn job_done(metrics: &AppMetrics, ok: bool, took: Duration) {
    let families: &Families = metrics.families();
    let app = metrics.labels();
    let operation = "job_trigger_op";
    families.job.of(app, [ok.into()]).add(1);
    let by_result = if ok { &families.job_success } else { &families.job_failure };
    by_result.of(app, [operation.into()]).add(1);
    families.job_latency.of(app, [operation.into(), ok.into()]).observe(took);
}
