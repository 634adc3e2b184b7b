//! The responses of searches.

use crate::{api::messages::WorkflowFailure, index::Filter};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How many instances match a filter.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowCount {
    /// Their number.
    pub count: u64,
    /// Whether all were counted. Counting stops after 20 seconds.
    #[serde(rename = "all")]
    pub is_complete: bool,
    /// Why instances may be missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The workflow stores that could not be read. Their instances are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unavailable_stores: Vec<String>,
}

/// The instances that have an error, by cause.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowFailures {
    /// The groups, the largest first.
    pub groups: Vec<WorkflowFailureGroup>,
    /// Whether all instances were counted. Counting stops after 20 seconds, and tells up to 1,000 causes apart.
    #[serde(rename = "all")]
    pub is_complete: bool,
    /// Why instances may be missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The workflow stores that could not be read. Their instances are missing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unavailable_stores: Vec<String>,
}

/// The instances whose errors have one cause.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkflowFailureGroup {
    /// The id of the cause.
    pub cause: String,
    /// How many instances have it.
    pub count: u64,
    /// The name of their workflow.
    pub workflow_name: String,
    /// The state of the sample, such as `FAILED` or `STALLED`.
    pub runtime_status: String,
    /// The error of the sample.
    pub error: WorkflowFailure,
    /// When the first of them failed.
    pub first_at: String,
    /// When the last of them failed.
    pub last_at: String,
    /// The id of the instance that failed last.
    #[serde(rename = "sampleID")]
    pub sample_id: String,
    /// The filter that selects exactly these instances.
    pub filter: Filter,
    /// The same filter as the query of a URL.
    pub query: String,
}
