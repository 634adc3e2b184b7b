//! Declarations of all metric families: names, labels, buckets. The names are those that existing dashboards query.

use super::{
    kinds::{AtomicCounter, AtomicGauge, AtomicHistogram, Bounds},
    labels::{AppLabels, LabelNames, LabelSet, LabelValue},
};
use prometheus_client::{
    encoding::EncodeMetric,
    metrics::{
        TypedMetric,
        family::{Family, MetricConstructor},
    },
    registry::Registry,
};
use std::{
    collections::HashSet,
    fmt,
    sync::{Arc, Mutex, PoisonError},
};

/// Default bounds of latencies, in milliseconds.
pub(crate) const LATENCY_MS: &[f64] = &[
    1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 13.0, 16.0, 20.0, 25.0, 30.0, 40.0, 50.0, 65.0, 80.0,
    100.0, 130.0, 160.0, 200.0, 250.0, 300.0, 400.0, 500.0, 650.0, 800.0, 1000.0, 2000.0, 5000.0,
    10_000.0, 20_000.0, 50_000.0, 100_000.0,
];

const SIZE_BYTES: &[f64] = &[
    1024.0,
    2048.0,
    4096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
    1_073_741_824.0,
    4_294_967_296.0,
];

const RATIO: &[f64] = &[0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.99, 1.0, 1.5, 2.0];

/// The maximum number of values of one label in a family; `SERIES_MAX` limits the combinations. Further user-chosen
/// values (topics, app ids) are aggregated as `other`, so that no caller can fill the memory or a scrape.
const VALUES_MAX: usize = 200;
const SERIES_MAX: usize = 2_000;

/// A family of metrics of one kind, by `N` labels and those of the app.
#[derive(Clone, Debug)]
pub(crate) struct MetricFamily<K, const N: usize> {
    family: Family<LabelSet<N>, K, Bounds>,
    known: Arc<Mutex<SeenLabels>>,
    names: &'static LabelNames<N>,
}

pub(crate) type Counters<const N: usize> = MetricFamily<AtomicCounter, N>;
pub(crate) type Gauges<const N: usize> = MetricFamily<AtomicGauge, N>;
pub(crate) type Histograms<const N: usize> = MetricFamily<AtomicHistogram, N>;

impl<K: Clone + EncodeMetric + TypedMetric + fmt::Debug + Send + Sync + 'static, const N: usize>
    MetricFamily<K, N>
where
    Bounds: MetricConstructor<K>,
{
    fn register(
        registry: &mut Registry,
        (name, help): (&str, &str),
        names: &'static LabelNames<N>,
        bounds: &[&Arc<[f64]>],
    ) -> Self {
        let bounds = bounds.first().map(|bounds| Arc::clone(bounds)).unwrap_or_default();
        let family = Family::new_with_constructor(Bounds(bounds));
        registry.register(name, help, family.clone());
        let known = SeenLabels { values: vec![HashSet::new(); N], series: 0 };
        Self { family, known: Arc::new(Mutex::new(known)), names }
    }

    /// The metric with these labels.
    pub(crate) fn of(&self, app: &AppLabels, values: [LabelValue; N]) -> K {
        let set = LabelSet { app: app.clone(), names: self.names, values };
        if let Some(metric) = self.family.get(&set) {
            return metric.clone();
        }
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let mut set = known.bounded(set);
        if let Some(metric) = self.family.get(&set) {
            return metric.clone();
        }
        if known.series < SERIES_MAX {
            known.series += 1;
        } else {
            set.values.iter_mut().for_each(|value| replace_with_other(value, |_| true));
        }
        self.family.get_or_create_owned(&set)
    }
}

/// The label values that a family has seen so far.
#[derive(Debug)]
struct SeenLabels {
    /// The user-chosen values of each label.
    values: Vec<HashSet<Arc<str>>>,
    /// The number of label combinations.
    series: usize,
}

impl SeenLabels {
    /// The set with `other` in place of values beyond the limit.
    fn bounded<const N: usize>(&mut self, mut set: LabelSet<N>) -> LabelSet<N> {
        for (value, known) in set.values.iter_mut().zip(&mut self.values) {
            replace_with_other(value, |text| {
                let has_room = known.contains(text) || known.len() < VALUES_MAX;
                if has_room {
                    known.insert(Arc::clone(text));
                }
                !has_room
            });
        }
        set
    }
}

/// Replaces a user-chosen value with `other` if `is_over_limit` returns `true` for it.
fn replace_with_other(value: &mut LabelValue, is_over_limit: impl FnOnce(&Arc<str>) -> bool) {
    if let LabelValue::Shared(text) = value
        && is_over_limit(text)
    {
        *value = LabelValue::Static("other");
    }
}

const fn plain<const N: usize>(names: [&'static str; N]) -> LabelNames<N> {
    LabelNames { namespace: false, names }
}

const fn of_component<const N: usize>(names: [&'static str; N]) -> LabelNames<N> {
    LabelNames { namespace: true, names }
}

static APP: LabelNames<0> = plain([]);
static RESPONSE: LabelNames<3> = plain(["method", "path", "status"]);
static STATUS: LabelNames<1> = plain(["status"]);
static GRPC_SERVER: LabelNames<2> = plain(["grpc_server_method", "grpc_server_status"]);
static GRPC_CLIENT: LabelNames<2> = plain(["grpc_client_method", "grpc_client_status"]);
static OPERATION: LabelNames<3> = of_component(["component", "operation", "success"]);
static INPUT: LabelNames<2> = of_component(["component", "success"]);
static SUCCESS: LabelNames<1> = of_component(["success"]);
static JOB: LabelNames<1> = of_component(["operation"]);
static JOB_RESULT: LabelNames<2> = of_component(["operation", "success"]);
static WORKFLOW: LabelNames<2> = of_component(["workflow_name", "status"]);
static ACTIVITY: LabelNames<2> = of_component(["activity_name", "status"]);
static WORKFLOW_NAME: LabelNames<1> = of_component(["workflow_name"]);
static WORKFLOW_OPERATION: LabelNames<2> = of_component(["operation", "status"]);
static WORKFLOW_ACTIVITY: LabelNames<2> = of_component(["workflow_name", "activity_name"]);
static WORKFLOW_ACCESS: LabelNames<3> = plain(["src_app_id", "operation", "type"]);
static EGRESS: LabelNames<3> = of_component(["component", "success", "topic"]);
static INGRESS: LabelNames<4> = of_component(["component", "process_status", "status", "topic"]);
static BULK_INGRESS: LabelNames<3> = of_component(["component", "process_status", "topic"]);
static COMPONENT: LabelNames<1> = plain(["component"]);
static COMPONENT_FAILED: LabelNames<3> = plain(["component", "componentName", "reason"]);
static TO_APP: LabelNames<2> = plain(["dst_app_id", "type"]);
static FROM_APP: LabelNames<2> = plain(["src_app_id", "type"]);
static RESPONSE_TO: LabelNames<2> = plain(["dst_app_id", "status"]);
static RESPONSE_FROM: LabelNames<3> = plain(["src_app_id", "status", "type"]);
static RESPONSE_TIME: LabelNames<2> = plain(["src_app_id", "status"]);
static POLICIES: LabelNames<1> = of_component(["name"]);
static POLICY: LabelNames<5> =
    of_component(["flow_direction", "name", "policy", "status", "target"]);
static DECISION: LabelNames<3> = of_component(["flow_direction", "reason", "target"]);
static ERROR: LabelNames<2> = plain(["category", "error_code"]);

/// Declares the fields and registers each under its name, so that a field cannot be forgotten in the registry.
macro_rules! families {
    ($($field:ident: $kind:ident<$n:literal> = $name:literal, $labels:ident $(, $bounds:ident)?, $help:literal;)*) => {
        /// Every family, registered.
        #[derive(Clone, Debug)]
        pub(crate) struct Families {
            $(pub(crate) $field: $kind<$n>,)*
        }

        impl Families {
            pub(crate) fn register(registry: &mut Registry, latency_ms: &Arc<[f64]>) -> Self {
                let bounds = BucketBounds { latency_ms, size_bytes: &Arc::from(SIZE_BYTES), ratio: &Arc::from(RATIO) };
                Self {
                    $($field: MetricFamily::register(registry, ($name, $help), &$labels, &[$(bounds.$bounds)?]),)*
                }
            }
        }

        /// The names of all families.
        #[cfg(test)]
        pub(crate) const NAMES: &[&str] = &[$($name),*];
    };
}

struct BucketBounds<'a> {
    latency_ms: &'a Arc<[f64]>,
    size_bytes: &'a Arc<[f64]>,
    ratio: &'a Arc<[f64]>,
}

families! {
    http_requests: Counters<3> = "dapr_http_server_request_count", RESPONSE, "HTTP requests";
    http_responses: Counters<3> = "dapr_http_server_response_count", RESPONSE, "HTTP requests answered";
    http_latency: Histograms<3> = "dapr_http_server_latency", RESPONSE, latency_ms, "HTTP requests, in milliseconds";
    http_request_bytes: Histograms<0> = "dapr_http_server_request_bytes", APP, size_bytes, "HTTP request bodies of known length";
    http_response_bytes: Histograms<0> = "dapr_http_server_response_bytes", APP, size_bytes, "HTTP response bodies of known length";
    client_completed: Counters<3> = "dapr_http_client_completed_count", RESPONSE, "Calls to the app answered";
    client_latency: Histograms<3> = "dapr_http_client_roundtrip_latency", RESPONSE, latency_ms, "Calls to the app, in milliseconds";
    client_sent_bytes: Histograms<0> = "dapr_http_client_sent_bytes", APP, size_bytes, "Bodies sent to the app, of known length";
    client_received_bytes: Histograms<0> = "dapr_http_client_received_bytes", APP, size_bytes, "Bodies received from the app, of known length";
    probes: Counters<1> = "dapr_http_healthprobes_completed_count", STATUS, "Health probes of the app";
    probe_latency: Histograms<1> = "dapr_http_healthprobes_roundtrip_latency", STATUS, latency_ms, "Health probes of the app, in milliseconds";
    grpc_completed: Counters<2> = "dapr_grpc_io_server_completed_rpcs", GRPC_SERVER, "gRPC calls answered";
    grpc_latency: Histograms<2> = "dapr_grpc_io_server_server_latency", GRPC_SERVER, latency_ms, "gRPC calls, in milliseconds";
    grpc_client_completed: Counters<2> = "dapr_grpc_io_client_completed_rpcs", GRPC_CLIENT, "gRPC calls to the app answered";
    grpc_client_latency: Histograms<2> = "dapr_grpc_io_client_roundtrip_latency", GRPC_CLIENT, latency_ms, "gRPC calls to the app, in milliseconds";
    state: Counters<3> = "dapr_component_state_count", OPERATION, "Operations on state stores";
    state_latency: Histograms<3> = "dapr_component_state_latencies", OPERATION, latency_ms, "Operations on state stores, in milliseconds";
    secret: Counters<3> = "dapr_component_secret_count", OPERATION, "Operations on secret stores";
    configuration: Counters<3> = "dapr_component_configuration_count", OPERATION, "Operations on configuration stores";
    configuration_latency: Histograms<3> = "dapr_component_configuration_latencies", OPERATION, latency_ms, "Operations on configuration stores, in milliseconds";
    lock: Counters<3> = "outrigger_component_lock_count", OPERATION, "Operations on lock stores";
    lock_latency: Histograms<3> = "outrigger_component_lock_latencies", OPERATION, latency_ms, "Operations on lock stores, time in the queue included, in milliseconds";
    secret_latency: Histograms<3> = "dapr_component_secret_latencies", OPERATION, latency_ms, "Operations on secret stores, in milliseconds";
    output_binding: Counters<3> = "dapr_component_output_binding_count", OPERATION, "Operations of output bindings";
    output_binding_latency: Histograms<3> = "dapr_component_output_binding_latencies", OPERATION, latency_ms, "Operations of output bindings, in milliseconds";
    input_binding: Counters<2> = "dapr_component_input_binding_count", INPUT, "Events of input bindings";
    input_binding_latency: Histograms<2> = "dapr_component_input_binding_latencies", INPUT, latency_ms, "Handling of events of input bindings by the app, in milliseconds";
    job: Counters<1> = "dapr_component_job_count", SUCCESS, "Calls of the app for jobs";
    job_success: Counters<1> = "dapr_component_job_success_count", JOB, "Calls of the app for jobs that succeeded";
    job_failure: Counters<1> = "dapr_component_job_failure_count", JOB, "Calls of the app for jobs that failed";
    job_latency: Histograms<2> = "dapr_component_job_latencies", JOB_RESULT, latency_ms, "Calls of the app for jobs, in milliseconds";
    workflow: Counters<2> = "dapr_runtime_workflow_execution_count", WORKFLOW, "Workflows that have ended";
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
    crypto: Counters<3> = "dapr_component_crypto_count", OPERATION, "Operations with keys";
    crypto_latency: Histograms<3> = "dapr_component_crypto_latencies", OPERATION, latency_ms, "Operations with keys, in milliseconds";
    egress: Counters<3> = "dapr_component_pubsub_egress_count", EGRESS, "Messages published";
    egress_latency: Histograms<3> = "dapr_component_pubsub_egress_latencies", EGRESS, latency_ms, "Publishing, in milliseconds";
    bulk_egress: Counters<3> = "dapr_component_pubsub_egress_bulk_count", EGRESS, "Bulk publish calls";
    bulk_egress_events: Counters<3> = "dapr_component_pubsub_egress_bulk_event_count", EGRESS, "Messages published in bulk";
    bulk_egress_latency: Histograms<3> = "dapr_component_pubsub_egress_bulk_latencies", EGRESS, latency_ms, "Bulk publishing, in milliseconds";
    ingress: Counters<4> = "dapr_component_pubsub_ingress_count", INGRESS, "Messages delivered, by outcome";
    ingress_latency: Histograms<4> = "dapr_component_pubsub_ingress_latencies", INGRESS, latency_ms, "Handling of messages by the app, in milliseconds";
    bulk_ingress: Counters<3> = "dapr_component_pubsub_ingress_bulk_count", BULK_INGRESS, "Bulk deliveries";
    bulk_ingress_events: Counters<3> = "dapr_component_pubsub_ingress_bulk_event_count", BULK_INGRESS, "Messages delivered in bulk";
    bulk_ingress_latency: Histograms<3> = "dapr_component_pubsub_ingress_bulk_latencies", BULK_INGRESS, latency_ms, "Handling of bulk deliveries, in milliseconds";
    component_loaded: Counters<0> = "dapr_runtime_component_loaded", APP, "Components loaded";
    component_init: Counters<1> = "dapr_runtime_component_init_total", COMPONENT, "Components initialised";
    component_init_failed: Counters<3> = "dapr_runtime_component_init_fail_total", COMPONENT_FAILED, "Components that failed to initialise";
    invoke_sent: Counters<2> = "dapr_runtime_service_invocation_req_sent_total", TO_APP, "Calls to other apps sent";
    invoke_received: Counters<2> = "dapr_runtime_service_invocation_req_recv_total", FROM_APP, "Calls from other apps received";
    invoke_answered: Counters<2> = "dapr_runtime_service_invocation_res_sent_total", RESPONSE_TO, "Calls from other apps answered";
    invoke_answer_received: Counters<3> = "dapr_runtime_service_invocation_res_recv_total", RESPONSE_FROM, "Responses from other apps received";
    invoke_latency: Histograms<2> = "dapr_runtime_service_invocation_res_recv_latency_ms", RESPONSE_TIME, latency_ms, "Calls to other apps, in milliseconds";
    policies_loaded: Counters<1> = "dapr_resiliency_loaded", POLICIES, "Resiliency resources loaded";
    policies_applied: Counters<5> = "dapr_resiliency_count", POLICY, "Calls and attempts that ran under a policy";
    policies_activated: Counters<5> = "dapr_resiliency_activations_total", POLICY, "Policy activations: a timeout expired, a retry was made, a breaker changed state";
    policy_decisions: Counters<3> = "outrigger_policy_decisions_total", DECISION, "Policy decisions other than the default, by reason";
    breaker_state: Gauges<5> = "dapr_resiliency_cb_state", POLICY, "1 for the state that a circuit breaker is in, 0 for the others";
    errors: Counters<2> = "dapr_error_code_total", ERROR, "Errors returned, by code";
}
