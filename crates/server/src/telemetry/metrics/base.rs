//! The metrics that belong to no block. The names are those that existing dashboards query.

use super::{LabelNames, of_component, plain};

const APP: LabelNames<0> = plain([]);
const RESPONSE: LabelNames<3> = plain(["method", "path", "status"]);
const STATUS: LabelNames<1> = plain(["status"]);
const GRPC_SERVER: LabelNames<2> = plain(["grpc_server_method", "grpc_server_status"]);
const GRPC_CLIENT: LabelNames<2> = plain(["grpc_client_method", "grpc_client_status"]);
const COMPONENT: LabelNames<1> = plain(["component"]);
const COMPONENT_FAILED: LabelNames<3> = plain(["component", "componentName", "reason"]);
const TO_APP: LabelNames<2> = plain(["dst_app_id", "type"]);
const FROM_APP: LabelNames<2> = plain(["src_app_id", "type"]);
const RESPONSE_TO: LabelNames<2> = plain(["dst_app_id", "status"]);
const RESPONSE_FROM: LabelNames<3> = plain(["src_app_id", "status", "type"]);
const RESPONSE_TIME: LabelNames<2> = plain(["src_app_id", "status"]);
const POLICIES: LabelNames<1> = of_component(["name"]);
const POLICY: LabelNames<5> =
    of_component(["flow_direction", "name", "policy", "status", "target"]);
const DECISION: LabelNames<3> = of_component(["flow_direction", "reason", "target"]);
const OUTCOME: LabelNames<1> = plain(["outcome"]);
const REASON: LabelNames<1> = plain(["reason"]);
const ERROR: LabelNames<2> = plain(["category", "error_code"]);

crate::families! {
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
    app_restarts: Counters<1> = "outrigger_app_restarts_total", REASON, "Restarts of an app that `outrigger run` has started, by reason: exit, hang, start or memory";
    stalls: Counters<0> = "outrigger_runtime_stalls_total", APP, "Times that the runtime has run none of its tasks for five seconds or more";
    grpc_completed: Counters<2> = "dapr_grpc_io_server_completed_rpcs", GRPC_SERVER, "gRPC calls answered";
    grpc_latency: Histograms<2> = "dapr_grpc_io_server_server_latency", GRPC_SERVER, latency_ms, "gRPC calls, in milliseconds";
    grpc_client_completed: Counters<2> = "dapr_grpc_io_client_completed_rpcs", GRPC_CLIENT, "gRPC calls to the app answered";
    grpc_client_latency: Histograms<2> = "dapr_grpc_io_client_roundtrip_latency", GRPC_CLIENT, latency_ms, "gRPC calls to the app, in milliseconds";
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
    idempotency: Counters<1> = "outrigger_idempotency_requests_total", OUTCOME, "Requests with an idempotency key: handled, replayed, or why they were refused";
    consul_failing_lookups: Gauges<0> = "outrigger_consul_failing_lookups", APP, "The called apps whose last lookup in Consul has failed";
    consul_registered: Gauges<0> = "outrigger_consul_registered", APP, "1 while the Consul agent has the app's registration";
    errors: Counters<2> = "dapr_error_code_total", ERROR, "Errors returned, by code";
}

impl super::AppMetrics {
    /// Counts a restart of the app's process.
    pub(crate) fn restarted(&self, reason: &'static str) {
        self.families::<Families>().app_restarts.of(self.labels(), [reason.into()]).add(1);
    }

    /// Counts a stall of the runtime.
    pub(crate) fn stalled(&self) {
        self.families::<Families>().stalls.of(self.labels(), []).add(1);
    }

    /// Counts a request with an idempotency key.
    pub(crate) fn keyed(&self, outcome: &'static str) {
        self.families::<Families>().idempotency.of(self.labels(), [outcome.into()]).add(1);
    }

    /// Sets the number of apps that cannot be looked up in Consul.
    pub fn set_failing_consul_lookups(&self, count: usize) {
        self.node.families.consul_failing_lookups.of(self.labels(), []).set(count as u64);
    }

    /// Sets whether the Consul agent has the app's registration.
    pub fn set_registered_with_consul(&self, is_registered: bool) {
        self.node.families.consul_registered.of(self.labels(), []).set(is_registered.into());
    }
}
