//! HTTP routes of the workflow management API.
//!
//! The component name in the path is ignored: there is one engine.

use super::{
    grpc::{event_data, text},
    list::list,
    operation::{counted, fault, find, properties, start_instance, status, unknown},
    timeline::timeline,
    waits::wait,
};
use crate::{
    clock::rfc3339,
    errors::{Fault, catalogue},
    server::http::{
        Exchange, Reply, empty,
        json::{any_case, json, json_as, parse},
        route::{ALPHA1, GET, POST, Route, app_route, owner_route},
    },
};
use http::StatusCode;
use outrigger_calls::Body;
use outrigger_kernel::Wall;
use outrigger_workflow::{Rerun, Start, Stuck, Until};
use serde_json::{json, value::RawValue};

const VERSIONS: &[&str] = &["v1.0", "v1.0-beta1", "v1.0-alpha1"];

pub(crate) static ROUTES: &[Route] = &[
    app_route(POST, VERSIONS, "workflows/{component}/{name}/start", "StartWorkflow", |x, body| {
        Box::pin(start(x, body))
    }),
    app_route(GET, VERSIONS, "workflows/{component}/{id}", "GetWorkflow", |x, _| Box::pin(get(x))),
    owner_route(
        POST,
        VERSIONS,
        "workflows/{component}/{id}/terminate",
        "TerminateWorkflow",
        |x, _| Box::pin(control(x)),
    ),
    owner_route(POST, VERSIONS, "workflows/{component}/{id}/pause", "PauseWorkflow", |x, _| {
        Box::pin(control(x))
    }),
    owner_route(POST, VERSIONS, "workflows/{component}/{id}/resume", "ResumeWorkflow", |x, _| {
        Box::pin(control(x))
    }),
    owner_route(POST, VERSIONS, "workflows/{component}/{id}/purge", "PurgeWorkflow", |x, _| {
        Box::pin(control(x))
    }),
    app_route(GET, ALPHA1, "workflows", "ListWorkflows", |x, _| Box::pin(list(x))),
    app_route(GET, ALPHA1, "workflows/stuck", "ListStuckWorkflows", |x, _| Box::pin(stuck(x))),
    app_route(GET, ALPHA1, "workflows/{component}/{id}/history", "GetWorkflowHistory", |x, _| {
        Box::pin(history(x))
    }),
    owner_route(POST, ALPHA1, "workflows/{component}/{id}/rerun", "RerunWorkflow", |x, body| {
        Box::pin(rerun(x, body))
    }),
    // The id and the name of the event, with `raiseEvent` between them.
    app_route(POST, VERSIONS, "workflows/{component}/{event+}", "RaiseEventWorkflow", |x, body| {
        Box::pin(raise(x, body))
    }),
];

fn accepted() -> Reply {
    let mut reply = empty();
    *reply.status_mut() = StatusCode::ACCEPTED;
    reply
}

async fn start(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [_, name] = x.names()?;
    let start = Start {
        id: x.query.get("instanceID").unwrap_or_default().into_owned(),
        name: name.into_owned(),
        input: text(&x.read(body).await?)?,
        tags: x.query.prefixed("tag."),
        ..Start::default()
    };
    let workflows = find(x.host, x.query.get("appID").as_deref())?;
    let id = start_instance(x.host, x.trace, &workflows, start).await?;
    json_as(StatusCode::ACCEPTED, &json!({ "instanceID": id }))
}

async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [_, id] = x.names()?;
    let workflows = find(x.host, x.query.get("appID").as_deref())?;
    let failed = |error| fault(&catalogue::WORKFLOW_GET, &error);
    let found = workflows.get(&id, Until::Now, true).await.map_err(failed)?;
    let found = found.ok_or_else(|| unknown(&id))?;
    let mut reply = json!({
        "instanceID": id,
        "workflowName": found.instance.name,
        "createdAt": rfc3339(Wall(found.instance.created_us / 1_000)),
        "lastUpdatedAt": rfc3339(Wall(found.instance.updated_us / 1_000)),
        "runtimeStatus": status(&found.instance),
        "properties": properties(&found),
    });
    // On request only, since it reads the history, and clients poll this route.
    if x.query.get("waits").is_some_and(|text| text == "true") {
        let waits = workflows.waits(&id).await.map_err(failed)?;
        reply["waitsFor"] = waits.into_iter().map(wait).collect();
    }
    json(&reply)
}

async fn stuck(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let found = find(x.host, x.query.get("appID").as_deref())?.stuck().await;
    let (stuck, is_complete) = found.map_err(|error| fault(&catalogue::WORKFLOW_GET, &error))?;
    let to_json = stuck.into_iter().map(|Stuck { id, name, why }| {
        json!({ "instanceID": id, "workflowName": name, "why": why.to_string() })
    });
    json(&json!({ "workflows": to_json.collect::<Vec<_>>(), "all": is_complete }))
}

async fn history(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [_, id] = x.names()?;
    let events = find(x.host, x.query.get("appID").as_deref())?.history(&id).await;
    let events = events.map_err(|error| fault(&catalogue::WORKFLOW_GET, &error))?;
    json(&json!({ "events": timeline(&events) }))
}

any_case! {
    /// `POST workflows/{component}/{id}/rerun`.
    RerunBody<'a> besides [] {
        event: u32 = "event",
        id: String = "instanceID",
        input: &'a RawValue = "input",
    }
}

async fn rerun(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [_, id] = x.names()?;
    let body = x.read(body).await?;
    let parsed: RerunBody<'_> = parse(&body)?;
    let rerun = Rerun {
        of: id.into_owned(),
        event: parsed.event.unwrap_or_default(),
        id: parsed.id.unwrap_or_default(),
        input: parsed.input.map(|input| Some(input.get().to_owned())),
        child: None,
    };
    let started = find(x.host, x.query.get("appID").as_deref())?.rerun(rerun).await;
    let id = started.map_err(|error| fault(&catalogue::WORKFLOW_START, &error))?;
    json_as(StatusCode::ACCEPTED, &json!({ "instanceID": id }))
}

async fn control(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [_, id] = x.names()?;
    let workflows = find(x.host, x.query.get("appID").as_deref())?;
    // Terminate and purge include child workflows, unless the request says otherwise.
    let recurse = x.query.get("non_recursive").is_none_or(|text| text != "true");
    let deep = x.query.get("recursive").is_some_and(|text| text == "true");
    let force = x.query.get("force").is_some_and(|text| text == "true");
    match x.matched.route.name {
        "TerminateWorkflow" => {
            let terminating = workflows.terminate(&id, None, recurse);
            counted(x.host, &catalogue::WORKFLOW_TERMINATE, terminating).await?;
        }
        "PauseWorkflow" => {
            let pausing = workflows.set_suspended(&id, true, deep);
            counted(x.host, &catalogue::WORKFLOW_PAUSE, pausing).await?;
        }
        "ResumeWorkflow" => {
            let resuming = workflows.set_suspended(&id, false, deep);
            counted(x.host, &catalogue::WORKFLOW_RESUME, resuming).await?;
        }
        _ => {
            let purging = workflows.purge(&id, recurse, force);
            counted(x.host, &catalogue::WORKFLOW_PURGE, purging).await?;
        }
    }
    Ok(accepted())
}

async fn raise(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let [_, path] = x.names()?;
    let Some((id, event)) = path.split_once("/raiseEvent/").filter(|(_, name)| !name.is_empty())
    else {
        let message =
            format!("{path:?} is not an instance id followed by /raiseEvent/ and an event name");
        return Err(Fault::new(&catalogue::WORKFLOW_EVENT_UNNAMED, message));
    };
    let input = event_data(&x.read(body).await?)?;
    let workflows = find(x.host, x.query.get("appID").as_deref())?;
    counted(x.host, &catalogue::WORKFLOW_RAISE, workflows.raise(id, event, input)).await?;
    Ok(accepted())
}
