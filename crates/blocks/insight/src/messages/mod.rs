//! Counts, traces, the flow of events and the review, as the API shows them. Apps are named `namespace/id` outside the default
//! namespace, and topics `pubsub/topic`.

pub mod slos;

use outrigger_server::{http::query::Parameter, observation::EdgeKind, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

parameters! {
    /// A range of time and a selection of edges.
    EdgeQuery {
        /// The start: a time, or how long ago. The default is 15m.
        since: Parameter = "since",
        /// The end, likewise. The default is now.
        until: Parameter = "until",
        /// Only the edges of this app.
        app: Parameter = "app",
        /// Only the edges for which the code of this app runs.
        served_by: Parameter = "servedBy",
        /// Only edges of this kind.
        kind: Parameter<EdgeKind> = "kind",
        /// Only edges with this target.
        target: Parameter = "target",
        /// Only this operation.
        operation: Parameter = "operation",
        /// Only the edges that this SLO counts.
        slo: Parameter = "slo",
        /// Whether to list each operation of a target apart.
        by_operation: Parameter<bool> = "byOperation",
    }
}

parameters! {
    /// A range of time.
    RangeQuery {
        /// The start: a time, or how long ago. The default is 15m.
        since: Parameter = "since",
        /// The end, likewise. The default is now.
        until: Parameter = "until",
    }
}

parameters! {
    /// A selection of traces: by their ids, or by a span that they have.
    SpanQuery {
        /// The ids.
        traces: Vec<String> = "trace",
        /// The app of the span.
        app: Parameter = "app",
        /// An app that is the app of the span, or whose code runs for it.
        involving: Parameter = "involving",
        /// The app whose code runs for the span.
        served_by: Parameter = "servedBy",
        /// Its kind.
        kind: Parameter<EdgeKind> = "kind",
        /// Its target.
        target: Parameter = "target",
        /// Its operation.
        operation: Parameter = "operation",
        /// The id of its event or workflow instance.
        subject: Parameter = "subject",
        /// Whether it must have failed.
        failed: Parameter<bool> = "failed",
        /// Its least duration.
        least_ms: Parameter<f64> = "minMs",
        /// Whether to take a few traces of every edge, instead of the newest.
        sample: Parameter<bool> = "sample",
    }
}

/// The sums of some operations.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Figures {
    /// Their number. A call counts once with all its attempts; each attempt at a delivery, job or activity counts.
    pub total: u64,
    /// Those that failed.
    pub failed: u64,
    /// Those that a fallback or a stale response answered.
    pub degraded: u64,
    /// The attempts at calls beyond the first.
    pub retries: u64,
    /// Operations per second.
    pub rate: f64,
    /// The median latency. That of a delivery begins when its event is published.
    pub p50_ms: Option<f64>,
    /// The 99th percentile.
    pub p99_ms: Option<f64>,
}

/// The traffic in a range of time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EdgeList {
    /// The start of the range, or of the traffic if that is later.
    pub from: String,
    /// The end of the range.
    pub to: String,
    /// False if this runtime was started with `--history-size 0`.
    pub is_recording: bool,
    /// The edges.
    pub edges: Vec<ShownEdge>,
    /// What each app has served: calls, deliveries, jobs, activities and events of bindings. The target of a call that is not listed
    /// here is an outside service.
    pub apps: Vec<AppTraffic>,
}

/// The operations of one app on one target.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ShownEdge {
    /// The app whose runtime counted them.
    pub app: String,
    /// Their kind.
    pub kind: EdgeKind,
    /// The callee, topic, component, workflow or activity.
    pub target: String,
    /// The operation; empty unless operations are listed apart.
    pub operation: String,
    /// The sums.
    pub figures: Figures,
    /// The last failure.
    pub last_failure: Option<LastFailure>,
}

/// The last failure of an edge.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct LastFailure {
    /// When it happened.
    pub time: String,
    /// Its cause.
    pub cause: String,
    /// Its trace; empty if it had none.
    pub trace_id: String,
}

/// What one app has served.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AppTraffic {
    /// The app.
    pub app: String,
    /// The sums.
    pub figures: Figures,
    /// Its operations per second in each of up to 30 equal parts of the range.
    pub rates: Vec<f64>,
}

/// The sums of some edges over time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Series {
    /// The length of an interval.
    pub step_seconds: u64,
    /// Every interval of the range.
    pub points: Vec<Point>,
}

/// The sums of one interval.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Point {
    /// Its start, in milliseconds since 1970.
    pub time_ms: u64,
    /// The sums.
    pub figures: Figures,
}

/// How a span ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum SpanOutcome {
    /// It succeeded.
    #[default]
    Ok,
    /// A fallback or a stale response answered it.
    Degraded,
    /// It failed.
    Failed,
}

/// One operation in a trace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Span {
    /// The trace's id.
    pub trace_id: String,
    /// The app whose runtime recorded it.
    pub app: String,
    /// Its kind.
    pub kind: EdgeKind,
    /// The callee, topic, component, workflow or activity.
    pub target: String,
    /// Method and path, the type of an event, or the operation on a component.
    pub operation: String,
    /// The id of its event or workflow instance, or the name of its job.
    pub subject: String,
    /// For a child workflow, the id of its parent.
    pub parent_instance: String,
    /// Its start, in microseconds since 1970.
    pub start_us: u64,
    /// Its duration.
    pub duration_us: u64,
    /// How it ended.
    pub outcome: SpanOutcome,
    /// Why it failed or was degraded.
    pub cause: String,
    /// The number of attempts of a call, or the number of this attempt at a delivery.
    pub attempts: u32,
    /// Why the policy of a call made no further attempt.
    pub decision: String,
    /// The most attempts of a retry policy that has neither rules nor a budget; otherwise 0.
    pub unchecked_attempts: u32,
    /// The number of spans above it.
    pub depth: u32,
    /// Whether its app had several requests of the trace open, so that it may belong to another.
    pub is_parent_guessed: bool,
}

/// Spans of one process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OwnSpans {
    /// The spans, not nested.
    pub spans: Vec<Span>,
    /// If one trace was asked for: until when the process was last too busy to keep its spans, in microseconds since 1970.
    pub thinned_until_us: u64,
}

/// The spans of one trace.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Trace {
    /// Its id.
    pub id: String,
    /// Each span after its parent.
    pub spans: Vec<Span>,
    /// Whether it has more than the 2,000 spans that are shown.
    pub is_cut: bool,
}

/// A trace, from all processes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ShownTrace {
    /// The trace.
    pub trace: Trace,
    /// The processes that were not heard, each with the reason.
    pub missing: Vec<String>,
}

/// The newest traces of a selection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TraceList {
    /// At most 50, the newest first.
    pub traces: Vec<TraceSummary>,
    /// The processes that were not heard, each with the reason.
    pub missing: Vec<String>,
}

/// A trace in a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TraceSummary {
    /// Its id.
    pub id: String,
    /// What its first span did.
    pub title: String,
    /// Its start.
    pub start: String,
    /// The time from the start of its first span to the end of its last.
    pub duration_us: u64,
    /// The number of its spans.
    pub spans: usize,
    /// The apps in it.
    pub apps: Vec<String>,
    /// Its deepest failed span and the cause, if any has failed.
    pub failure: Option<String>,
}

/// Who reacts to which event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Flow {
    /// The events.
    pub events: Vec<EventFlow>,
    /// The processes whose traces are not included, each with the reason.
    pub missing: Vec<String>,
}

/// The events of one type in one topic.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(default)]
pub struct EventName {
    /// The topic.
    pub topic: String,
    /// The CloudEvents type; empty if the publisher gave none.
    pub r#type: String,
}

/// The publishers and consumers of an event.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EventFlow {
    /// The event.
    pub event: EventName,
    /// The apps that publish it.
    pub publishers: Vec<FlowApp>,
    /// The apps that handle it.
    pub consumers: Vec<FlowApp>,
}

/// A publisher or consumer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct FlowApp {
    /// The app.
    pub app: String,
    /// The number of events, or of attempts to deliver them.
    pub total: u64,
    /// Those that failed.
    pub failed: u64,
    /// The events whose handling was seen to make it publish.
    pub after: Vec<EventName>,
}

/// The result of a review.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Review {
    /// The findings.
    pub findings: Vec<Finding>,
    /// The number of operations that were counted in the range.
    pub operations: u64,
    /// The number of traces that were checked.
    pub traces: usize,
    /// The processes and apps whose traces are not included, each with the reason.
    pub missing: Vec<String>,
}

/// A mistake in the architecture.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Finding {
    /// The rule, such as `chatty`.
    pub rule: String,
    /// The app in which it begins.
    pub app: String,
    /// What was seen.
    pub evidence: String,
    /// A trace that shows it.
    pub trace_id: Option<String>,
    /// What to do.
    pub remedy: String,
}
