//! The routes of the workers of durable functions. A worker gets its work on one long response, and posts its results in batches.

use super::{
    codes,
    operation::{fault, find},
    work_lines::{Connection, WorkLines},
};
use crate::{
    functions::messages::{CodeError, TurnOutcome, WorkerOptions, WorkerResults},
    names::check_id,
};
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        json::parse,
    },
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

routes! {
    /// Makes the caller a worker of durable functions for as long as it reads the response. Each line of that is one item.
    ConnectWorker: App POST ALPHA1 "workflow-workers" {
        api: "workflows",
        json: WorkerOptions,
        answer: WorkLines,
        handler: connect,
    }
    /// Takes the results of a worker. Those that nobody waits for any longer are dropped.
    PostWorkerResults: App POST ALPHA1 "workflow-workers/{worker}/results" {
        api: "workflows",
        json: WorkerResults,
        answer: Empty,
        handler: results,
    }
    /// Shows that an attempt of a step is alive, and keeps its progress for the next attempt.
    HeartbeatStep: App POST ALPHA1 "workflow-workers/heartbeat" {
        api: "workflows",
        json: StepHeartbeat,
        answer: Json<StepPulse>,
        handler: heartbeat,
    }
}

/// A sign of life from an attempt.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct StepHeartbeat {
    /// That of the attempt's item.
    token: String,
    /// The idempotency key of the step.
    key: String,
    /// How far it has come, as a string of JSON.
    progress: Option<String>,
}

/// What an attempt is told at a heartbeat.
#[derive(Debug, Serialize, JsonSchema)]
pub struct StepPulse {
    /// Whether it should stop: it has timed out, or its workflow no longer waits for it.
    cancelled: bool,
    /// The last progress of any attempt of the step.
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<String>,
}

async fn connect(
    x: &Exchange<'_>,
    request: Request<'_, ConnectWorker>,
) -> Result<WorkLines, Fault> {
    let options = request.json().await?;
    Ok(WorkLines::connect(x.host, &find(x.host, None)?, options))
}

async fn results(
    x: &Exchange<'_>,
    request: Request<'_, PostWorkerResults>,
) -> Result<Empty, Fault> {
    let [worker] = request.path()?;
    let mut results: WorkerResults = parse(request.bytes_of_many().await?)?;
    refuse_large_values(&mut results, x.host.settings.max_body_bytes);

    let workflows = find(x.host, None)?;
    let workers = &workflows.hub().workers;
    workers.accept(results.turns, results.steps);
    // Without its connection, a worker can still deliver the steps that it had.
    if let Some(connection) = Connection::find(x.host, &worker) {
        connection.note_contact();
        if results.drain {
            workers.disconnect(connection.worker);
        }
    }
    Ok(Empty)
}

/// The libraries report such a value where it was made. This is for a worker that does not.
fn refuse_large_values(results: &mut WorkerResults, limit: usize) {
    let error_for = |value: &Option<String>| {
        let bytes = value.as_ref().map(String::len).filter(|bytes| *bytes > limit)?;
        Some(CodeError {
            kind: "PayloadSizeExceeded".to_owned(),
            message: format!("a value has {bytes} bytes, and {limit} are allowed"),
            ..CodeError::default()
        })
    };
    for step in &mut results.steps {
        if let Some(error) = error_for(&step.value) {
            step.value = None;
            step.error = Some(error);
        }
    }
    for turn in &mut results.turns {
        let inputs = turn.commands.iter().map(|command| &command.input);
        let error = inputs.chain([&turn.value, &turn.status]).find_map(error_for);
        if let Some(error) = error {
            turn.outcome = TurnOutcome::Raised;
            turn.error = Some(error);
            turn.commands.clear();
            turn.status = None;
        }
    }
}

async fn heartbeat(
    x: &Exchange<'_>,
    request: Request<'_, HeartbeatStep>,
) -> Result<Json<StepPulse>, Fault> {
    let StepHeartbeat { token, key, progress } = request.json().await?;
    let failed = |error| fault(&codes::WORKFLOW_GET, &error);
    check_id(&key).map_err(failed)?;
    let pulse = find(x.host, None)?.heartbeat(&token, &key, progress).await;
    let pulse = pulse.map_err(|error| failed(error.into()))?;
    Ok(Json(StepPulse { cancelled: !pulse.is_wanted, progress: pulse.progress }))
}
