//! The requests and responses of the jobs API over HTTP.

use outrigger_server::{any_case, http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, value::RawValue};

any_case! {
    /// A job to add.
    JobBody<'a> besides ["@type"] {
        /// The name in the path, if given.
        name: String = "name",
        /// When it recurs, such as `@every 5m` or `0 30 8 * * 1-5`.
        schedule: String = "schedule",
        /// The first call: a time, or how long it is until then.
        due: String = "dueTime" | "due_time",
        /// The most calls: a whole number, which may be in quotes.
        repeats: Value = "repeats",
        /// When the job ends: a time, or a duration from its first call.
        ends: String = "ttl",
        /// What the app is given.
        content: &'a RawValue = "data",
        /// Whether it replaces a job of the same name.
        overwrite: bool = "overwrite",
        /// What happens when a call fails.
        failure_policy: PolicyBody<'a> = "failurePolicy" | "failure_policy",
        /// Which missed calls are made up for: `once`, `all`, `none`, or all within a window such as `6h`.
        missed: String = "missed",
    }
}

any_case! {
    /// A failure policy, with one of its two fields.
    PolicyBody<'a> besides [] {
        /// A failed call is not repeated.
        drop: Map<String, Value> = "drop",
        /// A failed call is repeated at a constant interval.
        constant: ConstantBody<'a> = "constant",
    }
}

any_case! {
    /// How a failed call is repeated.
    ConstantBody<'a> besides [] {
        /// The pause between attempts, such as `5s`.
        interval: Value = "interval",
        /// The most retries; without it there is no limit.
        retries: Value = "maxRetries" | "max_retries",
    }
}

parameters! {
    /// Which jobs to list.
    JobSelection {
        /// Only jobs whose names begin with this.
        prefix: Parameter = "prefix",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

/// A job.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "Job")]
pub struct ShownJob {
    /// Its name.
    pub name: String,
    /// When it recurs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Its first call, as that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub due_time: Option<String>,
    /// The most calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeats: Option<u32>,
    /// When it ends, as that was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<String>,
    /// What happens when a call fails.
    pub failure_policy: JobFailurePolicy,
    /// When it is called next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next_time: Option<String>,
    /// When the call in flight began.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub running_since: Option<String>,
    /// How the last call ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_result: Option<JobResult>,
    /// What the app is given; null if that is not JSON.
    pub data: Option<Box<RawValue>>,
    /// Which missed calls are made up for: `all`, `none`, or a window in seconds. Absent for the default, `once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed: Option<String>,
}

/// What happens when the call of a job fails.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum JobFailurePolicy {
    /// It is not repeated.
    Drop {},
    /// It is repeated at a constant interval.
    Constant {
        /// The pause between attempts.
        interval: String,
        /// The most retries; null for no limit.
        max_retries: Option<u32>,
    },
}

/// The end of a job's call.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobResult {
    /// When it ended.
    pub time: String,
    /// `succeeded` or `failed`.
    pub status: String,
    /// Why it failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The number of the attempt.
    pub attempt: u32,
}

/// A page of jobs.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct JobPage {
    /// The jobs, by name.
    pub jobs: Vec<ShownJob>,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
}
