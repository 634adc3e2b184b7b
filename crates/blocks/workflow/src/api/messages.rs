//! The requests and responses of the workflow API over HTTP.

use crate::index::InstanceError;
use outrigger_server::any_case;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::{collections::BTreeMap, fmt};

any_case! {
    /// Where a copy of an instance continues.
    RerunBody<'a> besides [] {
        /// The number of the activity, timer or child workflow in the history.
        event: u32 = "event",
        /// The id of the copy; by default a new one.
        id: String = "instanceID",
        /// Replaces the input of that step.
        input: &'a RawValue = "input",
    }
}

/// An instance that has been started.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StartedWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
}

/// An instance of a workflow.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowStatus {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// The name of its workflow.
    pub workflow_name: String,
    /// Its state, such as `RUNNING` or `COMPLETED`.
    pub runtime_status: String,
    /// When it was created.
    pub created_at: String,
    /// When it last changed.
    pub last_updated_at: String,
    /// Its input, output, custom status and failure, under names such as `dapr.workflow.input`.
    pub properties: BTreeMap<String, String>,
    /// What it waits for; only if that was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<WorkflowWait>>,
    /// The instance that has started it as a child; only together with `waitsFor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<ParentWorkflow>,
    /// The trace that it belongs to; only together with `waitsFor`.
    #[serde(rename = "traceID", skip_serializing_if = "Option::is_none")]
    pub trace_id: Option<String>,
    /// Its tags; only together with `waitsFor`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// Why it has failed or is stalled; only together with `waitsFor`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<WorkflowFailure>,
    /// Whether it is an instance of a saga.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_saga: bool,
    /// Whether it is a durable function that has begun.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_function: bool,
}

/// The parent of a child workflow.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ParentWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// Its app.
    #[serde(rename = "appID")]
    pub app_id: String,
}

/// Something that an instance waits for. Fields that do not apply are left out.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowWait {
    /// `resume`, `turn`, `start`, `timer`, `retry`, `event`, `activity`, `child`, `concurrency` or `rate`.
    pub kind: String,
    /// The name of the event, activity or child workflow; or the key whose limit is reached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The id of the child, or of the oldest instance that counts against the concurrency.
    #[serde(rename = "instanceID", skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The app that runs the activity or child, if that is another one.
    #[serde(rename = "appID", skip_serializing_if = "Option::is_none")]
    pub app_id: Option<String>,
    /// The number of the activity's attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub attempt: Option<u32>,
    /// Whether the activity is `queued` or `running`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// When the wait began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// When it ends at the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

/// A page of instances.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowPage {
    /// The instances. A page may have fewer than the limit although more follow.
    pub workflows: Vec<ListedWorkflow>,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
    /// The parameters of the request that had no effect, and why instances may be missing, in words.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The workflow stores that could not be read. Their instances are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unavailable_stores: Vec<String>,
}

/// An instance in a list.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// The name of its workflow.
    pub workflow_name: String,
    /// Its state, such as `RUNNING` or `COMPLETED`.
    pub runtime_status: String,
    /// When it was created.
    pub created_at: String,
    /// When it last changed.
    pub last_updated_at: String,
    /// How many events its history has.
    pub events: u32,
    /// The tags that it was started with, and those derived from its input.
    pub tags: BTreeMap<String, String>,
    /// The beginning of its custom status.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub custom_status: Option<String>,
    /// Why it has failed or is stalled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<WorkflowFailure>,
}

/// The instances that make no progress.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StuckWorkflows {
    /// The instances.
    pub workflows: Vec<StuckWorkflow>,
    /// Whether all running instances were checked.
    #[serde(rename = "all")]
    pub is_complete: bool,
}

/// An instance that makes no progress.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct StuckWorkflow {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// The name of its workflow.
    pub workflow_name: String,
    /// The reason, in words.
    pub why: String,
}

/// What has happened to an instance.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowHistory {
    /// The events, oldest first.
    pub events: Vec<WorkflowEvent>,
}

/// An event in the history of an instance.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowEvent {
    /// When it happened.
    pub at: String,
    /// What happened, such as `activity done`.
    pub event: String,
    /// The number of the activity, timer or child workflow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i32>,
    /// The name of what it concerns, or the state in which the instance ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The app that runs the activity or child workflow, if it is another one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app_id: Option<String>,
    /// The milliseconds since the step began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// Its input, result, due time or instance id, as text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// Why the step failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// Why an instance has failed, or cannot go on.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowFailure {
    /// The type of the error. If the workflow has passed on the error of a step, it is the type of that error.
    #[serde(rename = "type")]
    pub error_type: String,
    /// The activity, child workflow or saga step that has failed, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// The message. A list has only its beginning.
    pub message: String,
    /// The id of the cause, which the errors of one bug share.
    pub cause: String,
}

impl WorkflowFailure {
    pub(crate) fn brief(error: InstanceError<'_>) -> Self {
        Self {
            error_type: error.error_type.to_owned(),
            step: error.step.map(str::to_owned),
            message: error.headline(),
            cause: error.cause.to_string(),
        }
    }

    pub(crate) fn in_full(error: InstanceError<'_>) -> Self {
        Self { message: error.message.to_owned(), ..Self::brief(error) }
    }
}

impl fmt::Display for WorkflowFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.error_type)?;
        if let Some(step) = &self.step {
            write!(f, " in {step}")?;
        }
        write!(f, ": {}", self.message)
    }
}
