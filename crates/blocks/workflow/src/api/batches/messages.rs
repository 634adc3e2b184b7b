//! The requests and responses of the routes of batches.

use crate::{
    api::retry::even_null,
    batch::{Progress, State},
    time::shown_time,
};
use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// What a batch needs besides its query parameters. The body may be left out.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(default, deny_unknown_fields)]
pub struct BatchBody {
    /// The ids of the instances, in place of a filter.
    #[serde(deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    pub ids: Option<Vec<String>>,
    /// For `raise`: the data of the event.
    #[serde(deserialize_with = "even_null", skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<RawValue>>,
    /// For `retry`: the result that the step gets instead of running again.
    #[serde(deserialize_with = "even_null", skip_serializing_if = "Option::is_none")]
    pub result: Option<Box<RawValue>>,
}

/// A list that a client has lost on the way must not turn into "no ids", and so into all instances.
fn not_null<'de, D: Deserializer<'de>>(given: D) -> Result<Option<Vec<String>>, D::Error> {
    Vec::deserialize(given).map(Some)
}

/// How many instances a batch would take.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(rename_all = "camelCase", default)]
pub struct BatchCount {
    /// The number of instances that match the filter or have one of the ids, and that the action would change.
    pub count: u64,
    /// False if counting took too long, so that there may be more.
    pub is_complete: bool,
    /// The time of the count, for the parameter `asOf`.
    pub as_of: String,
    /// The first ten ids that are not counted, each with the reason.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<BatchFailure>,
}

/// An action on many instances, and its progress.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowBatch {
    /// The id of the batch.
    #[serde(rename = "batchID")]
    pub id: String,
    /// `retry`, `suspend`, `resume`, `terminate`, `raise` or `purge`.
    pub action: String,
    /// How far it is.
    pub state: BatchState,
    /// Its filter, or how many ids it has.
    pub selection: String,
    /// The app that has started it, after the name that the request gave.
    pub started_by: String,
    /// When it was started.
    pub created_at: String,
    /// When it ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<String>,
    /// The number of its instances.
    pub total: u64,
    /// False while there may be more instances than `total`, since counting them took too long.
    pub is_total_complete: bool,
    /// The instances that have got the action.
    pub done: u64,
    /// The instances to which the action did not apply when their turn came.
    pub skipped: u64,
    /// The instances for which the action was refused.
    pub failed: u64,
    /// The first ten of those.
    pub errors: Vec<BatchFailure>,
    /// Why the runtime has cancelled it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// How far a batch is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub enum BatchState {
    /// It has instances left.
    #[default]
    Running,
    /// It was cancelled, and finishes the instances in progress.
    Cancelling,
    /// It has ended before its last instance.
    Cancelled,
    /// It has dealt with all its instances.
    Completed,
}

/// An instance for which the action of a batch was refused.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(default)]
pub struct BatchFailure {
    /// The id of the instance.
    #[serde(rename = "instanceID")]
    pub id: String,
    /// Why.
    pub error: String,
}

/// A page of batches.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
#[serde(default)]
pub struct WorkflowBatches {
    /// The newest first.
    pub batches: Vec<WorkflowBatch>,
    /// If there are more, the value of `after` for the next page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

impl WorkflowBatch {
    pub(super) fn of(id: String, progress: Progress) -> Self {
        Self {
            id,
            action: progress.verb().name().to_owned(),
            state: match progress.state() {
                State::Running => BatchState::Running,
                State::Cancelling => BatchState::Cancelling,
                State::Cancelled => BatchState::Cancelled,
                State::Completed => BatchState::Completed,
            },
            created_at: shown_time(progress.created_us),
            ended_at: progress.has_ended().then(|| shown_time(progress.ended_us)),
            selection: progress.selection,
            started_by: progress.started_by,
            total: progress.total,
            is_total_complete: !progress.is_total_partial,
            done: progress.done,
            skipped: progress.skipped,
            failed: progress.failed,
            errors: Vec::from_iter(
                progress
                    .errors
                    .into_iter()
                    .map(|failure| BatchFailure { id: failure.id, error: failure.message }),
            ),
            reason: Some(progress.reason).filter(|reason| !reason.is_empty()),
        }
    }
}
