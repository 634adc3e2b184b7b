//! The messages between the runtime and the workers of durable functions.
//!
//! A value of the app is a string that holds its JSON. So the runtime never parses it, and one that a worker cannot read harms no other.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// What a worker says about itself.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct WorkerOptions {
    /// How many steps it runs at once.
    pub max_steps: Option<u32>,
    /// By the name of a step.
    pub timeouts: BTreeMap<String, StepTimeouts>,
}

/// When an attempt of a step fails for taking too long.
#[derive(Clone, Copy, Debug, Default, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct StepTimeouts {
    /// For the whole attempt. `activityTimeouts` in the app's configuration overrides it.
    pub total_ms: Option<u64>,
    /// Between two heartbeats.
    pub heartbeat_ms: Option<u64>,
}

/// One line of a worker's stream. It has one field, or none if it is a ping.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct WorkerItem {
    /// The first line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hello: Option<WorkerHello>,
    /// Work on an instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub turn: Option<TurnItem>,
    /// A step to run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub step: Option<StepItem>,
    /// The worker has asked to drain, and no more work follows.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
}

/// What a worker needs to know of its runtime.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct WorkerHello {
    /// The id of this connection.
    pub worker: String,
    /// The largest value, in bytes of JSON.
    pub max_bytes: usize,
}

/// Work on an instance: a turn if it has `next`, a query if it has `query`, and otherwise a check of its history.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct TurnItem {
    /// Identifies the result.
    pub token: String,
    /// The id of the instance.
    pub instance: String,
    /// The id of its run.
    pub run: String,
    /// The token of the turn after which the worker has cached the instance. `history` then has only what came later.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<String>,
    /// The stored turns to replay.
    pub history: Vec<WorkflowTurn>,
    /// The turn to run.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<WorkflowTurn>,
    /// The query to answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub query: Option<WorkflowQuery>,
}

/// A question to the code of an instance.
#[derive(Clone, PartialEq, Eq, Serialize, JsonSchema, prost::Message)]
#[non_exhaustive]
pub struct WorkflowQuery {
    /// The name of its handler.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Its argument.
    #[prost(string, optional, tag = "2")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
}

/// What has happened to an instance at one time, and what its code has asked for then.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct WorkflowTurn {
    /// Milliseconds since 1970.
    pub time: u64,
    /// The patches that the instance has applied so far.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub patches: Vec<String>,
    /// In their order.
    pub events: Vec<TurnEvent>,
    /// Empty for a turn that is not stored yet.
    pub commands: Vec<TurnCommand>,
}

/// Something that the code of an instance is told.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TurnEvent {
    /// What has happened.
    #[serde(rename = "type")]
    pub kind: TurnEventKind,
    /// For `done` and `failed`: the number of the command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub number: Option<i32>,
    /// The name of the workflow, the signal or the update.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The id of an update, or the idempotency key of a step that has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The input, the data or the result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// For `failed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<CodeError>,
}

/// The kinds of event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum TurnEventKind {
    /// The run begins.
    #[default]
    Start,
    /// A step or a child has its result, or a timer has fired.
    Done,
    /// A step or a child has failed.
    Failed,
    /// A signal has arrived.
    Signal,
    /// An update has arrived.
    Update,
    /// The instance is asked to stop.
    Cancel,
}

/// Something that the code of an instance asks for.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct TurnCommand {
    /// What it asks for.
    #[serde(rename = "type")]
    pub kind: TurnCommandKind,
    /// Higher than that of all earlier commands of the run.
    pub number: i32,
    /// What its kind says.
    #[serde(default)]
    pub name: String,
    /// The input, the data, or the value of a reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The idempotency key of a step, which a worker gives only for a further attempt; the id of a child or of a recipient.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The app that has the step or the instance, if that is another.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub app: Option<String>,
    /// When a timer fires, in milliseconds since 1970; absent for never.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<u64>,
    /// For a reply: why the update was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<CodeError>,
    /// In a stored turn: the input need not be what the code gives, since the instance is a rerun of another.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub any_input: bool,
}

/// The kinds of command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum TurnCommandKind {
    /// Run the step `name`.
    #[default]
    Step,
    /// Start the child workflow `name`.
    Child,
    /// A timer.
    Sleep,
    /// A timer that limits the wait for the signal `name`.
    Wait,
    /// A timer before the next attempt of the step with the idempotency key `name`.
    Backoff,
    /// Send the signal `name` to the instance `id`.
    Send,
    /// Answer the update with the id `name`.
    Reply,
}

/// An error of the app's code, or one that the runtime reports in its place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct CodeError {
    /// Its class. `Rejected` is a refusal for a business reason.
    #[serde(rename = "type")]
    pub kind: String,
    /// What has gone wrong.
    pub message: String,
    /// Its stack trace.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// From the runtime: another attempt of the step cannot help.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub permanent: bool,
}

/// One attempt of a step.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
#[non_exhaustive]
pub struct StepItem {
    /// Identifies the result.
    pub token: String,
    /// The id of the instance.
    pub instance: String,
    /// The number of the command, which is new for each attempt, and stays if the attempt was interrupted.
    pub number: i32,
    /// The name of the step.
    pub name: String,
    /// The idempotency key, which is the same for all attempts.
    pub key: String,
    /// Its input.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub input: Option<String>,
    /// The trace that its requests continue.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub traceparent: Option<String>,
}

/// The results that a worker has ready. Without any, it only shows that the worker is alive.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct WorkerResults {
    /// Of turns, queries and checks.
    pub turns: Vec<TurnResult>,
    /// Of steps.
    pub steps: Vec<StepResult>,
    /// The worker wants no more work.
    pub drain: bool,
}

/// The end of an attempt.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct StepResult {
    /// That of the item.
    pub token: String,
    /// What the step has returned.
    pub value: Option<String>,
    /// Why it has failed. The type `NotRegistered` sends the step to another worker.
    pub error: Option<CodeError>,
}

/// What the code of an instance has done.
#[derive(Clone, Debug, Default, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct TurnResult {
    /// That of the item.
    pub token: String,
    /// Where the code stands.
    pub outcome: TurnOutcome,
    /// What it asks for.
    #[serde(default)]
    pub commands: Vec<TurnCommand>,
    /// The numbers of earlier commands that it no longer waits for. A timer is deleted, a child is cancelled, and a step is told at its next heartbeat.
    #[serde(default)]
    pub withdrawn: Vec<i32>,
    /// The patches that it has applied in this turn.
    #[serde(default)]
    pub patches: Vec<String>,
    /// Its new custom status.
    pub status: Option<String>,
    /// Its output, the input of its next run, or the answer to a query.
    pub value: Option<String>,
    /// For `rejected`, `raised` and `diverged`.
    pub error: Option<CodeError>,
    /// For `diverged`: the number of the stored command that the code does not ask for.
    pub number: Option<i32>,
    /// For `continued`: the signals, updates and cancellation that the next run gets.
    #[serde(default)]
    pub carried: Vec<TurnEvent>,
}

/// Where the code of an instance stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub enum TurnOutcome {
    /// It waits for something.
    #[default]
    Waiting,
    /// It has returned `value`. So has the handler of a query.
    Returned,
    /// It has refused its work, and has undone it. The instance fails.
    Rejected,
    /// It was cancelled, and has undone its work.
    Cancelled,
    /// It continues as a new run.
    Continued,
    /// It has raised another error. The instance pauses.
    Raised,
    /// It does not agree with the history. The instance stalls.
    Diverged,
    /// The worker lacks the workflow.
    Unknown,
    /// The worker no longer has the instance that `after` names.
    Uncached,
}
