//! HTTP routes of the workflow management API.
//!
//! The component name in the path is ignored: there is one engine.

pub use super::deprecated::{ListWorkflows, StartWorkflow};

use super::{
    codes,
    messages::{
        ParentWorkflow, RerunBody, StartedWorkflow, StuckWorkflow, StuckWorkflows, WorkflowFailure,
        WorkflowHistory, WorkflowStatus,
    },
    operation::{counted, event_data, fault, find, holder, properties, status, unknown},
    parameters::{AppQuery, PurgeQuery, StatusQuery, SuspendQuery, TerminateQuery},
    timeline::timeline,
    waits::wait,
};
use crate::{
    client::{PurgeMode, Rerun, Stuck, Until},
    time::shown_time,
};
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Operation, Request,
        answer::{Empty, Json},
        query::Parameter,
        route::Route,
    },
    routes,
};

routes! {
    /// Returns an instance.
    GetWorkflow: Read GET ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id}" {
        console: Read,
        query: StatusQuery,
        answer: Json<WorkflowStatus>,
        handler: get,
    }
    /// Terminates an instance and its child workflows.
    TerminateWorkflow: Owner POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id}/terminate" {
        console: Write,
        query: TerminateQuery,
        answer: Empty<202>,
        handler: terminate,
    }
    /// Suspends an instance.
    PauseWorkflow: Owner POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id}/pause" {
        console: Write,
        query: SuspendQuery,
        answer: Empty<202>,
        handler: pause,
    }
    /// Resumes a suspended instance.
    ResumeWorkflow: Owner POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id}/resume" {
        console: Write,
        query: SuspendQuery,
        answer: Empty<202>,
        handler: resume,
    }
    /// Deletes the data of an instance that has ended, and of its child workflows.
    PurgeWorkflow: Owner POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id}/purge" {
        query: PurgeQuery,
        answer: Empty<202>,
        handler: purge,
    }
    /// Lists the instances that make no progress, with the reason.
    ListStuckWorkflows: Read GET ALPHA1 "workflows/stuck" {
        console: Read,
        query: AppQuery,
        answer: Json<StuckWorkflows>,
        handler: stuck,
    }
    /// Returns what has happened to an instance.
    GetWorkflowHistory: Read GET ALPHA1 "workflows/{component}/{id}/history" {
        console: Read,
        query: AppQuery,
        answer: Json<WorkflowHistory>,
        handler: history,
    }
    /// Starts a copy of an instance that has ended. The copy continues from one of its steps.
    RerunWorkflow: Owner POST ALPHA1 "workflows/{component}/{id}/rerun" {
        console: Write,
        query: AppQuery,
        json: RerunBody<'a>,
        answer: Json<StartedWorkflow, 202>,
        handler: rerun,
    }
    /// Sends an event to an instance. The body is its data; plain text becomes a JSON string.
    RaiseEventWorkflow: App POST ["v1.0", "v1.0-beta1", "v1.0-alpha1"] "workflows/{component}/{id+}/raiseEvent/{event+}" {
        console: Write,
        query: AppQuery,
        content: "application/json",
        answer: Empty<202>,
        handler: raise,
    }
}

/// Any other `POST` is taken for an event too: its slashes are percent-encoded, or it is told what its path lacks.
pub(super) static OTHER_POSTS: &[Route] = &[Route {
    path: "workflows/{component}/{event+}",
    document: |_, _| {},
    ..RaiseEventWorkflow::ROUTE
}];

fn is_true(switch: &Parameter<bool>) -> bool {
    switch.get() == Some("true")
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflow>,
) -> Result<Json<WorkflowStatus>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let failed = |error| fault(&codes::WORKFLOW_GET, &error);
    let found = workflows.get(&id, Until::Now, true).await.map_err(failed)?;
    let found = found.ok_or_else(|| unknown(&id))?;
    let instance = &found.instance;

    // On request only, since it reads the history, and clients poll this route.
    let mut details = WorkflowStatus::default();
    if is_true(&query.waits) {
        let mut waits = workflows.waits(&id).await.map_err(failed)?.into_iter().map(wait).collect();
        Box::pin(workflows.explain_queueing(instance, &mut waits)).await.map_err(failed)?;
        details.waits_for = Some(waits);
        details.parent = instance.parent.clone().map(|parent| ParentWorkflow {
            id: parent.workflow_instance.unwrap_or_default().instance_id,
            app_id: parent.app_id.unwrap_or_else(|| workflows.name().to_text()),
        });
        let trace_id =
            instance.trace.as_ref().and_then(|trace| trace.trace_parent.split('-').nth(1));
        details.trace_id = trace_id.map(str::to_owned);
        details.tags = instance.tags.clone();
        details.error = instance.error().map(WorkflowFailure::in_full);
    }

    Ok(Json(WorkflowStatus {
        id: id.into_owned(),
        workflow_name: instance.name.clone(),
        runtime_status: status(instance).to_owned(),
        created_at: shown_time(instance.created_us),
        last_updated_at: shown_time(instance.updated_us),
        properties: properties(&found)?,
        is_saga: workflows.hub().extension().is_some(),
        is_function: instance.is_function,
        ..details
    }))
}

async fn stuck(
    x: &Exchange<'_>,
    request: Request<'_, ListStuckWorkflows>,
) -> Result<Json<StuckWorkflows>, Fault> {
    let workflows = find(x.host, request.query().app_id.get())?;
    let mut stuck = Vec::new();
    let mut is_complete = true;
    for engine in workflows.engines_in_use() {
        let found = engine.stuck().await.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
        stuck.extend(found.items);
        is_complete &= found.is_complete;
    }
    let shown =
        |Stuck { id, name, why }| StuckWorkflow { id, workflow_name: name, why: why.to_string() };
    Ok(Json(StuckWorkflows { workflows: stuck.into_iter().map(shown).collect(), is_complete }))
}

async fn history(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflowHistory>,
) -> Result<Json<WorkflowHistory>, Fault> {
    let [_, id] = request.path()?;
    let workflows = holder(find(x.host, request.query().app_id.get())?, &id).await?;
    let events = workflows.history(&id).await;
    let events = events.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    Ok(Json(WorkflowHistory { events: timeline(&events) }))
}

async fn rerun(
    x: &Exchange<'_>,
    request: Request<'_, RerunWorkflow>,
) -> Result<Json<StartedWorkflow, 202>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let parsed = request.json().await?;
    let rerun = Rerun {
        of: id.into_owned(),
        event: parsed.event.unwrap_or_default(),
        id: parsed.id.unwrap_or_default(),
        input: parsed.input.map(|input| Some(input.get().to_owned())),
        child: None,
    };

    let started = holder(find(x.host, query.app_id.get())?, &rerun.of).await?.rerun(rerun).await;
    let id = started.map_err(|error| fault(&codes::WORKFLOW_START, &error))?;
    Ok(Json(StartedWorkflow { id }))
}

async fn terminate(
    x: &Exchange<'_>,
    request: Request<'_, TerminateWorkflow>,
) -> Result<Empty<202>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let terminating = workflows.terminate(&id, None, !is_true(&query.non_recursive));
    counted(x.host, &codes::WORKFLOW_TERMINATE, terminating).await?;
    Ok(Empty)
}

async fn pause(x: &Exchange<'_>, request: Request<'_, PauseWorkflow>) -> Result<Empty<202>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let pausing = workflows.set_suspended(&id, true, is_true(&query.recursive));
    counted(x.host, &codes::WORKFLOW_PAUSE, pausing).await?;
    Ok(Empty)
}

async fn resume(
    x: &Exchange<'_>,
    request: Request<'_, ResumeWorkflow>,
) -> Result<Empty<202>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let resuming = workflows.set_suspended(&id, false, is_true(&query.recursive));
    counted(x.host, &codes::WORKFLOW_RESUME, resuming).await?;
    Ok(Empty)
}

async fn purge(x: &Exchange<'_>, request: Request<'_, PurgeWorkflow>) -> Result<Empty<202>, Fault> {
    let [_, id] = request.path()?;
    let query = request.query();
    let workflows = holder(find(x.host, query.app_id.get())?, &id).await?;
    let mode = PurgeMode { recurse: !is_true(&query.non_recursive), force: is_true(&query.force) };
    let purging = workflows.purge(&id, mode);
    counted(x.host, &codes::WORKFLOW_PURGE, purging).await?;
    Ok(Empty)
}

async fn raise(
    x: &Exchange<'_>,
    request: Request<'_, RaiseEventWorkflow>,
) -> Result<Empty<202>, Fault> {
    const BETWEEN: &str = "/raiseEvent/";
    let [_, id, event] = request.path()?;
    let query = request.query();

    // The decoded path is what counts. For `OTHER_POSTS`, all of it is in `id`.
    let path = if event.is_empty() { id } else { format!("{id}{BETWEEN}{event}").into() };
    let Some((id, event)) = path.split_once(BETWEEN).filter(|(_, name)| !name.is_empty()) else {
        let message =
            format!("{path:?} is not an instance id followed by {BETWEEN} and an event name");
        return Err(Fault::new(&codes::WORKFLOW_EVENT_UNNAMED, message));
    };
    let input = event_data(request.bytes().await?)?;
    let workflows = holder(find(x.host, query.app_id.get())?, id).await?;
    counted(x.host, &codes::WORKFLOW_RAISE, workflows.raise(id, event, input)).await?;
    Ok(Empty)
}
