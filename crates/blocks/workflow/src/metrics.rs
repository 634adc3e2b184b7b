//! The metrics of workflows and their activities. The names are those that existing dashboards query.

use outrigger_server::metrics::{AppMetrics, LabelNames, LabelValue, of_component, plain};
use std::time::Duration;

const WORKFLOW: LabelNames<2> = of_component(["workflow_name", "status"]);
const ACTIVITY: LabelNames<2> = of_component(["activity_name", "status"]);
const WORKFLOW_NAME: LabelNames<1> = of_component(["workflow_name"]);
const WORKFLOW_OPERATION: LabelNames<2> = of_component(["operation", "status"]);
const WORKFLOW_ACTIVITY: LabelNames<2> = of_component(["workflow_name", "activity_name"]);
const ARCHIVE_REQUEST: LabelNames<2> = plain(["operation", "status"]);
const WORKFLOW_ACCESS: LabelNames<3> = plain(["src_app_id", "operation", "type"]);

outrigger_server::families! {
    workflow: Counters<2> = "dapr_runtime_workflow_execution_count", WORKFLOW, "Workflows that have ended: success, failed or terminated";
    workflow_latency: Histograms<2> = "dapr_runtime_workflow_execution_latency", WORKFLOW, latency_ms, "Workflows from their start to their end, in milliseconds";
    activity: Counters<2> = "dapr_runtime_workflow_activity_execution_count", ACTIVITY, "Activities of workflows that were run";
    activity_latency: Histograms<2> = "dapr_runtime_workflow_activity_execution_latency", ACTIVITY, latency_ms, "Activities from their scheduling to their end, in milliseconds";
    workflow_operation: Counters<2> = "dapr_runtime_workflow_operation_count", WORKFLOW_OPERATION, "Requests that start or purge a workflow, or send it an event";
    workflow_operation_latency: Histograms<2> = "dapr_runtime_workflow_operation_latency", WORKFLOW_OPERATION, latency_ms, "Requests that start or purge a workflow, or send it an event, in milliseconds";
    workflow_scheduling: Histograms<1> = "dapr_runtime_workflow_scheduling_latency", WORKFLOW_NAME, latency_ms, "Workflows from when they were due to their first turn, in milliseconds";
    workflow_payload: Histograms<1> = "dapr_runtime_workflow_payload_size_ratio", WORKFLOW_NAME, ratio, "The history of a workflow at each turn, as a share of the maximum body size";
    workflow_allowed: Counters<3> = "dapr_runtime_workflow_acl_action_allowed_total", WORKFLOW_ACCESS, "Calls from workflows of other apps that the access policy allowed";
    workflow_denied: Counters<3> = "dapr_runtime_workflow_acl_action_denied_total", WORKFLOW_ACCESS, "Calls from workflows of other apps that the access policy denied";
    activity_operation: Counters<2> = "dapr_runtime_workflow_activity_operation_count", ACTIVITY, "Activities handed to a worker";
    activity_operation_latency: Histograms<2> = "dapr_runtime_workflow_activity_operation_latency", ACTIVITY, latency_ms, "Activities from their scheduling until a worker gets them, in milliseconds";
    activity_payload: Histograms<2> = "dapr_runtime_workflow_activity_payload_size_ratio", WORKFLOW_ACTIVITY, ratio, "Scheduled activities with their input, as a share of the maximum body size";
    archive: Counters<2> = "outrigger_workflow_archive_requests_total", ARCHIVE_REQUEST, "Requests to the archive of workflows: check, write, read or delete; success or failed";
}

fn status(ok: bool) -> LabelValue {
    if ok { "success" } else { "failed" }.into()
}

/// Records a client's request, such as `create_workflow`.
pub(crate) fn workflow_operation(
    metrics: &AppMetrics,
    operation: &'static str,
    ok: bool,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = [operation.into(), status(ok)];
    metrics.timed(&families.workflow_operation, &families.workflow_operation_latency, labels, took);
}

/// Records a request to the bucket of the archive.
pub(crate) fn archive_operation(metrics: &AppMetrics, operation: &'static str, ok: bool) {
    let family = &metrics.families::<Families>().archive;
    family.of(metrics.labels(), [operation.into(), status(ok)]).add(1);
}

/// Records how long an instance waited for its first turn.
pub(crate) fn workflow_started(metrics: &AppMetrics, name: &str, waited: Duration) {
    let family = &metrics.families::<Families>().workflow_scheduling;
    family.of(metrics.labels(), [LabelValue::shared(name)]).observe(waited);
}

/// Records the size of a turn's history as a share of `limit`.
pub(crate) fn workflow_payload(metrics: &AppMetrics, name: &str, bytes: usize, limit: usize) {
    let family = &metrics.families::<Families>().workflow_payload;
    family.of(metrics.labels(), [LabelValue::shared(name)]).observe_ratio(bytes, limit);
}

pub(crate) fn workflow_ended(
    metrics: &AppMetrics,
    name: &str,
    status: &'static str,
    took: Duration,
) {
    let families: &Families = metrics.families();
    let labels = [LabelValue::shared(name), status.into()];
    metrics.timed(&families.workflow, &families.workflow_latency, labels, took);
}

/// Records the size of a scheduled activity as a share of `limit`.
pub(crate) fn activity_payload(
    metrics: &AppMetrics,
    workflow: &str,
    name: &str,
    bytes: usize,
    limit: usize,
) {
    let labels = [workflow, name].map(LabelValue::shared);
    metrics
        .families::<Families>()
        .activity_payload
        .of(metrics.labels(), labels)
        .observe_ratio(bytes, limit);
}

/// Records that an activity was handed to a worker, `waited` after it was scheduled.
pub(crate) fn activity_started(metrics: &AppMetrics, name: &str, waited: Duration) {
    let families: &Families = metrics.families();
    let labels = [LabelValue::shared(name), status(true)];
    let count = &families.activity_operation;
    let latency = &families.activity_operation_latency;
    metrics.timed(count, latency, labels, waited);
}

pub(crate) fn activity_ended(metrics: &AppMetrics, name: &str, ok: bool, took: Duration) {
    let families: &Families = metrics.families();
    let labels = [LabelValue::shared(name), status(ok)];
    metrics.timed(&families.activity, &families.activity_latency, labels, took);
}

/// Records a decision of the access policy. `what` is the operation and `workflow` or `activity`.
pub(crate) fn workflow_access(
    metrics: &AppMetrics,
    caller: &str,
    what: [&'static str; 2],
    is_allowed: bool,
) {
    let families: &Families = metrics.families();
    let family = if is_allowed { &families.workflow_allowed } else { &families.workflow_denied };
    family
        .of(metrics.labels(), [LabelValue::shared(caller), what[0].into(), what[1].into()])
        .add(1);
}
