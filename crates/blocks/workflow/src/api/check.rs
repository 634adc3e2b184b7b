//! The routes with which new code is checked: one runtime gives the histories, and another replays them on its worker.

use super::{
    codes,
    operation::{fault, find},
    parameters::AppQuery,
};
use crate::{
    check::{
        CheckError, Recording, Selection, Timeouts,
        paths::{Grouping, Paths, WorkflowPath},
        report::Divergence,
    },
    error::WorkflowError,
};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, query::Parameter},
    parameters, routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const TIMEOUT_MAX: Duration = Duration::from_secs(3_600);

routes! {
    /// Lists the open instances, and the failed ones that a retry would replay, grouped by their path through the workflow, with the histories of a few of each. A path can be on several pages.
    ListWorkflowPaths: Read GET ALPHA1 "workflows/paths" {
        query: PathsQuery,
        answer: Json<WorkflowPaths>,
        handler: paths,
    }
    /// Returns the history of an open or failed instance as workers get it.
    GetWorkflowRecording: Read GET ALPHA1 "workflows/{component}/{id}/recording" {
        query: AppQuery,
        answer: Json<Recording>,
        handler: recording,
    }
    /// Replays a recording on a worker of this runtime, and returns where its code diverges. Nothing is stored, and no activity runs.
    ReplayWorkflow: Owner POST ALPHA1 "workflows/replay" {
        query: ReplayQuery,
        json: Recording,
        answer: Json<WorkflowReplay>,
        handler: replay,
    }
}

parameters! {
    /// Which open instances are grouped, and how.
    PathsQuery {
        /// The app whose instances are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// Only instances of this workflow.
        name: Parameter = "name",
        /// With `true`, each instance is a group of its own.
        every_instance: Parameter<bool> = "everyInstance",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

parameters! {
    /// How long a replay waits.
    ReplayQuery {
        /// For a worker to connect; by default `30s`.
        worker_timeout: Parameter = "workerTimeout",
        /// For the worker's response to each turn; by default `30s`.
        turn_timeout: Parameter = "turnTimeout",
    }
}

/// A page of the paths of open instances.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowPaths {
    /// The app that has the instances.
    #[serde(rename = "appID")]
    pub(crate) app_id: String,
    /// In no particular order.
    pub(crate) paths: Vec<WorkflowPath>,
    /// The position of the next page, if there is one.
    pub(crate) next: Option<String>,
}

/// The result of a replay.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowReplay {
    /// The first place at which the code differs from the history; none if it agrees.
    pub(crate) divergence: Option<Divergence>,
}

fn unread(error: &WorkflowError) -> Fault {
    fault(&codes::WORKFLOW_GET, error)
}

async fn paths(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflowPaths>,
) -> Result<Json<WorkflowPaths>, Fault> {
    let query = request.query();
    let mut paths = Paths::new(match query.every_instance.get() {
        None | Some("false") => Grouping::ByPath,
        Some("true") => Grouping::EveryInstance,
        Some(other) => {
            return Err(malformed(&format!("everyInstance is true or false, not {other:.40?}")));
        }
    });

    let workflows = find(x.host, query.app_id.get())?;
    let selection = Selection { name: query.name.get(), is_for_rollout: false };
    let next = Box::pin(workflows.scan_open(&selection, query.after.get(), &mut paths)).await;
    let next = next.map_err(|error| unread(&error))?;
    // Without its namespace.
    let app_id = workflows.name().rsplit('/').next().unwrap_or_default().to_owned();
    Ok(Json(WorkflowPaths { app_id, paths: paths.take(), next }))
}

async fn recording(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflowRecording>,
) -> Result<Json<Recording>, Fault> {
    let [_, id] = request.path()?;
    let workflows = find(x.host, request.query().app_id.get())?;
    let found = workflows.recording(&id).await.map_err(|error| unread(&error))?;
    found.map(Json).ok_or_else(|| {
        let message = format!("no instance that code would replay has the id {id:?}");
        Fault::new(&codes::WORKFLOW_NOT_FOUND, message)
    })
}

fn timeout(given: &Parameter, default: Duration) -> Result<Duration, Fault> {
    let Some(text) = given.get() else { return Ok(default) };
    let time =
        outrigger_command::target::seconds(text).ok().filter(|timeout| *timeout <= TIMEOUT_MAX);
    time.ok_or_else(|| malformed(&format!("{text:.40?} is no time of up to an hour, such as 30s")))
}

async fn replay(
    x: &Exchange<'_>,
    request: Request<'_, ReplayWorkflow>,
) -> Result<Json<WorkflowReplay>, Fault> {
    let query = request.query();
    let default = Timeouts::default();
    let timeouts = Timeouts {
        worker: timeout(&query.worker_timeout, default.worker)?,
        turn: timeout(&query.turn_timeout, default.turn)?,
    };
    let recording = request.json().await?;
    match find(x.host, None)?.replay(&recording, timeouts).await {
        Ok(divergence) => Ok(Json(WorkflowReplay { divergence })),
        Err(CheckError::Workflow(error)) => Err(unread(&error)),
        Err(error @ CheckError::Unreadable(_)) => Err(malformed(&error.to_string())),
        Err(error @ CheckError::NoWorker(_)) => {
            Err(Fault::new(&codes::WORKFLOW_NO_WORKER, error.to_string()))
        }
    }
}
