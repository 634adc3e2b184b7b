//! The definitions of SLOs, and their status.

use super::LastFailure;
use outrigger_server::observation::EdgeKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The definition of an SLO. It has one of `calls`, `events` and `workflow`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SloSpec {
    /// The calls of an app.
    pub calls: Option<WatchedCalls>,
    /// The events that an app handles.
    pub events: Option<WatchedEvents>,
    /// The instances of an app's workflows.
    pub workflow: Option<WatchedWorkflow>,
    /// The share that must be good over 30 days, such as `99.9%`.
    pub target: Value,
    /// What takes longer is bad too, such as `300ms`.
    pub latency: Option<Value>,
    /// `bad` if responses of a fallback are bad too.
    pub degraded: Option<String>,
    /// The address to which alerts are posted.
    pub webhook: Option<String>,
}

/// The calls that an SLO is about.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchedCalls {
    /// The called app or endpoint.
    pub app: String,
    /// Only this operation, such as `POST /orders/{id}`, or a path with any method.
    pub operation: Option<String>,
    /// Only the calls of this app.
    pub from: Option<String>,
}

/// The events that an SLO is about.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchedEvents {
    /// The app that handles them.
    pub app: String,
    /// Only this topic, as `topic` or `pubsub/topic`.
    pub topic: Option<String>,
    /// Only this CloudEvents type.
    pub r#type: Option<String>,
}

/// The workflows that an SLO is about.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WatchedWorkflow {
    /// Their app.
    pub app: String,
    /// Only the workflow with this name.
    pub name: Option<String>,
}

/// The SLOs of a store.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SloList {
    /// By name.
    pub slos: Vec<SloStatus>,
}

/// An SLO and how it stands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SloStatus {
    /// Its name.
    pub name: String,
    /// The app that it watches.
    pub app: String,
    /// The kind of its edges: `call`, `delivery` or `workflow`.
    pub kind: EdgeKind,
    /// The caller, if only one counts.
    pub from: Option<String>,
    /// The callee, topic or workflow, if only one counts.
    pub target: Option<String>,
    /// The operation or event type, if only one counts.
    pub operation: Option<String>,
    /// The share that must be good.
    pub target_percent: f64,
    /// The latency above which an operation is bad.
    pub latency_ms: Option<f64>,
    /// Whether responses of a fallback are bad.
    pub is_degraded_bad: bool,
    /// The scheme and host of its webhook.
    pub webhook: Option<String>,
    /// Since when and why the webhook does not take alerts.
    pub webhook_failure: Option<LastFailure>,
    /// The operations of the last 30 days.
    pub total: u64,
    /// The bad ones among them.
    pub bad: u64,
    /// The share of the error budget that is left: 1 at most, negative if overspent, null without traffic.
    pub budget_remaining: Option<f64>,
    /// The burn rate over each window.
    pub burn_rates: Vec<BurnRate>,
    /// Its alert, if one fires.
    pub alert: Option<Alert>,
    /// The last failure among its operations.
    pub last_failure: Option<SloFailure>,
}

/// How many times faster than allowed the error budget is spent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BurnRate {
    /// The window, such as `1h`.
    pub window: String,
    /// Null without traffic.
    pub rate: Option<f64>,
}

/// The alert of an SLO.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Alert {
    /// `page` or `ticket`.
    pub severity: String,
    /// Why it fires.
    pub reason: String,
    /// When it began; null in its first seconds.
    pub since: Option<String>,
}

/// A failure that counts against an SLO.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SloFailure {
    /// Its edge in words.
    pub what: String,
    /// The failure.
    pub failure: LastFailure,
}
