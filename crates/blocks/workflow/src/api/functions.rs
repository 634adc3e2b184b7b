//! The routes with which clients talk to a running instance: signals, updates, queries and cancellation; and the wait for its result.

use super::{
    codes,
    operation::{event_data, fault, find, holder, output_of, status, unknown},
    parameters::AppQuery,
};
use crate::{
    client::{FunctionError, Until},
    error::WorkflowError,
    events::is_declined,
    functions::{
        messages::{WorkflowQuery, WorkflowTurn},
        reserved::{REJECTED, Reply, UNHANDLED, Update},
    },
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_proto::workflows::EventRaisedEvent;
use outrigger_server::{
    errors::{Fault, catalogue},
    http::{
        Exchange, Request,
        answer::{Content, Empty, Json},
        query::Parameter,
    },
    parameters, routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long the client libraries and the commands wait for a response.
pub(crate) const TIMEOUT_HEADER: &str = "outrigger-timeout-ms";
/// How much of that time a request waits for its instance. The rest is for the response.
const WAITING_SHARE: f64 = 0.9;
const WAIT_MAX: Duration = Duration::from_hours(24);

routes! {
    /// Sends an event to an instance, and fails if that has ended. The body is its data.
    SignalWorkflow: App POST ALPHA1 "workflows/{component}/{id}/signals/{name}" {
        query: OnceQuery,
        content: "application/json",
        answer: Empty<202>,
        handler: signal,
    }
    /// Has a durable function handle an update, and returns its answer once that is stored. The body is the input.
    UpdateWorkflow: App POST ALPHA1 "workflows/{component}/{id}/updates/{name}" {
        query: OnceQuery,
        content: "application/json",
        answer: Content,
        handler: update,
    }
    /// Returns the answer of a durable function to a query. The body is the input.
    QueryWorkflow: Read POST ALPHA1 "workflows/{component}/{id}/queries/{name}" {
        query: AppQuery,
        content: "application/json",
        answer: Content,
        handler: query,
    }
    /// Asks a durable function to undo its work and to end.
    CancelWorkflow: Owner POST ALPHA1 "workflows/{component}/{id}/cancel" {
        console: Write,
        query: AppQuery,
        answer: Empty<202>,
        handler: cancel,
    }
    /// Returns the history of a durable function as its worker gets it, for a replay in a unit test.
    GetWorkflowTurns: Read GET ALPHA1 "workflows/{component}/{id}/turns" {
        query: AppQuery,
        answer: Json<WorkflowTurns>,
        handler: turns,
    }
    /// Waits for an instance to end. Responds with 204 if it has not ended when the request times out.
    GetWorkflowResult: Read GET ALPHA1 "workflows/{component}/{id}/result" {
        query: AppQuery,
        answer: Option<Json<WorkflowResult>>,
        handler: result,
    }
}

parameters! {
    /// Whose instance is meant, and how a duplicate of the request is recognised.
    OnceQuery {
        /// The app whose instance is meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// The instance takes one request with this id. It remembers the id for a week.
        request_id: Parameter = "requestID",
    }
}

/// How an instance has ended.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct WorkflowResult {
    /// `COMPLETED`, `FAILED` or `TERMINATED`.
    runtime_status: &'static str,
    /// Its output, as a string of JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    output: Option<String>,
    /// The message of its error.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    /// Whether that error is a refusal for a business reason.
    rejected: bool,
}

/// The history of a durable function.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowTurns {
    /// The id of the instance.
    instance: String,
    /// The id of its run.
    run: String,
    /// The stored turns.
    history: Vec<WorkflowTurn>,
}

fn refusal(error: FunctionError) -> Fault {
    let entry = match &error {
        FunctionError::Ended(_) => &codes::WORKFLOW_ENDED,
        FunctionError::NotAFunction(_) => &codes::WORKFLOW_NOT_A_FUNCTION,
        FunctionError::NotBegun(_) | FunctionError::NoWorker(_) => &codes::WORKFLOW_UNANSWERED,
        FunctionError::Workflow(error) => return fault(&codes::WORKFLOW_RAISE, error),
    };
    Fault::new(entry, error.to_string())
}

fn content_of(reply: Reply) -> Result<Content, Fault> {
    let Some(error) = reply.error else {
        let data = reply.value.map_or(Bytes::from_static(b"null"), Bytes::from);
        return Ok(Content { data, media_type: None });
    };
    Err(match error.kind.as_str() {
        REJECTED => Fault::new(&codes::WORKFLOW_REJECTED, error.message),
        UNHANDLED => Fault::new(&codes::WORKFLOW_UNHANDLED, error.message),
        kind => Fault::new(&codes::WORKFLOW_QUERY, format!("{kind}: {}", error.message)),
    })
}

async fn signal(
    x: &Exchange<'_>,
    request: Request<'_, SignalWorkflow>,
) -> Result<Empty<202>, Fault> {
    let [_, id, name] = request.path()?;
    let query = request.query();
    let raised =
        EventRaisedEvent { name: name.into_owned(), input: event_data(request.bytes().await?)? };
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    workflows.signal(&id, raised, query.request_id.get()).await.map_err(refusal)?;
    Ok(Empty)
}

async fn update(x: &Exchange<'_>, request: Request<'_, UpdateWorkflow>) -> Result<Content, Fault> {
    let [_, id, name] = request.path()?;
    let query = request.query();
    let input = event_data(request.bytes().await?)?;
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let request_id = query.request_id.get().map_or_else(|| workflows.hub().new_id(), str::to_owned);
    let update = Update { id: request_id, name: name.into_owned(), input };
    workflows.update(&id, &update).await.map_err(refusal)?;

    let replied =
        within(&*x.host.world, just_before_deadline(x), workflows.reply_to(&id, &update.id));
    let reply = replied.await.map_err(|_| {
        let message = format!(
            "{id:?} has not answered yet, and handles the update as soon as it can: to get the answer, repeat the request with the request id {}",
            update.id
        );
        Fault::new(&catalogue::TIMEOUT, message)
    })?;
    content_of(reply.map_err(refusal)?)
}

/// The end of a wait that must respond before its client gives up.
fn just_before_deadline(x: &Exchange<'_>) -> Deadline {
    let world = &*x.host.world;
    let given =
        x.parts.headers.get(TIMEOUT_HEADER).and_then(|value| value.to_str().ok()?.parse().ok());
    let left = given.map_or_else(|| x.deadline.remaining(world.mono()), Duration::from_millis);
    Deadline::after(world, left.min(WAIT_MAX).mul_f64(WAITING_SHARE))
}

async fn query(x: &Exchange<'_>, request: Request<'_, QueryWorkflow>) -> Result<Content, Fault> {
    let [_, id, name] = request.path()?;
    let app_id = request.query().app_id;
    let query =
        WorkflowQuery { name: name.into_owned(), input: event_data(request.bytes().await?)? };
    let workflows = holder(find(x.host, app_id.get())?, &id).await?;
    let answered =
        within(&*x.host.world, just_before_deadline(x), Box::pin(workflows.query(&id, query)));
    let reply = answered.await.unwrap_or_else(|_| Err(FunctionError::NoWorker(id.to_string())));
    content_of(reply.map_err(refusal)?)
}

async fn cancel(
    x: &Exchange<'_>,
    request: Request<'_, CancelWorkflow>,
) -> Result<Empty<202>, Fault> {
    let [_, id] = request.path()?;
    let workflows = holder(find(x.host, request.query().app_id.get())?, &id).await?;
    workflows.cancel(&id).await.map_err(refusal)?;
    Ok(Empty)
}

async fn turns(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflowTurns>,
) -> Result<Json<WorkflowTurns>, Fault> {
    let [_, id] = request.path()?;
    let workflows = holder(find(x.host, request.query().app_id.get())?, &id).await?;
    let (run, history) = workflows.turns(&id).await.map_err(refusal)?;
    Ok(Json(WorkflowTurns { instance: id.into_owned(), run, history }))
}

async fn result(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflowResult>,
) -> Result<Option<Json<WorkflowResult>>, Fault> {
    let [_, id] = request.path()?;
    let workflows = holder(find(x.host, request.query().app_id.get())?, &id).await?;
    let ended =
        within(&*x.host.world, just_before_deadline(x), workflows.get(&id, Until::Ended, false));
    // The wait must not delay the runtime's shutdown.
    let Some(Ok(found)) = workflows.hub().stop.run_until_cancelled(ended).await else {
        return Ok(None);
    };
    let found = found.map_err(|error: WorkflowError| fault(&codes::WORKFLOW_GET, &error))?;
    let instance = found.ok_or_else(|| unknown(&id))?.instance;

    let failure = instance.failure.as_ref();
    Ok(Some(Json(WorkflowResult {
        runtime_status: status(&instance),
        output: output_of(&instance)?,
        error: failure.map(|failure| failure.error_message.clone()),
        rejected: failure.is_some_and(is_declined),
    })))
}
