//! gRPC methods of the workflow management API: start, get, pause, resume, terminate, purge, raise an event.

use super::{
    codes,
    operation::{
        counted, event_data, fault, find_for, holder, properties, start_once, status, text, unknown,
    },
};
use crate::{
    client::{PurgeMode, Start, Until},
    error::WorkflowError,
    workflows::Workflows,
};
use outrigger_proto::runtime::v1 as pb;
use outrigger_server::{
    errors::{Entry, Fault, malformed},
    grpc::{Answer, Call, Rpc, rpc},
    idempotency::RequestKey,
};
use prost_types::Timestamp;
use std::str::FromStr;
use tonic::{Request, Response};

pub(crate) static RPCS: &[Rpc] = &[
    rpc("StartWorkflowBeta1", "workflows", |x, request| x.unary(request, start)),
    rpc("StartWorkflowAlpha1", "workflows", |x, request| x.unary(request, start)),
    rpc("GetWorkflowBeta1", "workflows", |x, request| x.unary(request, get)),
    rpc("GetWorkflowAlpha1", "workflows", |x, request| x.unary(request, get)),
    rpc("PurgeWorkflowBeta1", "workflows", |x, request| x.unary(request, purge)),
    rpc("PurgeWorkflowAlpha1", "workflows", |x, request| x.unary(request, purge)),
    rpc("TerminateWorkflowBeta1", "workflows", |x, request| x.unary(request, terminate)),
    rpc("TerminateWorkflowAlpha1", "workflows", |x, request| x.unary(request, terminate)),
    rpc("PauseWorkflowBeta1", "workflows", |x, request| x.unary(request, pause)),
    rpc("PauseWorkflowAlpha1", "workflows", |x, request| x.unary(request, pause)),
    rpc("ResumeWorkflowBeta1", "workflows", |x, request| x.unary(request, resume)),
    rpc("ResumeWorkflowAlpha1", "workflows", |x, request| x.unary(request, resume)),
    rpc("RaiseEventWorkflowBeta1", "workflows", |x, request| x.unary(request, raise)),
    rpc("RaiseEventWorkflowAlpha1", "workflows", |x, request| x.unary(request, raise)),
];

/// The option that sets the start time of an instance.
const START_TIME: &str = "dapr.workflow.start_time";

async fn start(
    x: Call,
    request: Request<pb::StartWorkflowRequest>,
) -> Answer<pb::StartWorkflowResponse> {
    let key = RequestKey::of_grpc(&x, &request)?;
    let request = request.into_inner();
    let at = request.options.get(START_TIME).map(|time| {
        let why = |_| {
            malformed(&format!("{START_TIME} is a time like 2026-01-31T12:00:00Z, not {time:?}"))
        };
        Timestamp::from_str(time).map_err(why)
    });

    let start = Start {
        id: request.instance_id,
        name: request.workflow_name,
        input: text(&request.input)?,
        at: at.transpose()?,
        ..Start::default()
    };
    let workflows = find_for(&x, request.app_id.as_deref())?;
    let instance_id = start_once((&x.host, &x.trace), &workflows, key, start).await?;
    Ok(Response::new(pb::StartWorkflowResponse { instance_id }))
}

async fn get(x: Call, request: Request<pb::GetWorkflowRequest>) -> Answer<pb::GetWorkflowResponse> {
    let request = request.into_inner();
    let workflows = holder(find_for(&x, request.app_id.as_deref())?, &request.instance_id).await?;
    let found = workflows.get(&request.instance_id, Until::Now, true).await;
    let found = found.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let found = found.ok_or_else(|| unknown(&request.instance_id))?;
    Ok(Response::new(pb::GetWorkflowResponse {
        instance_id: request.instance_id,
        workflow_name: found.instance.name.clone(),
        created_at: Some(crate::time::timestamp(found.instance.created_us)),
        last_updated_at: Some(crate::time::timestamp(found.instance.updated_us)),
        runtime_status: status(&found.instance).to_owned(),
        properties: properties(&found)?,
    }))
}

/// Runs an operation whose response is empty.
async fn run_operation<F: Future<Output = Result<(), WorkflowError>>>(
    x: &Call,
    (app_id, id): (Option<&str>, &str),
    entry: &'static Entry,
    act: impl FnOnce(Workflows) -> F,
) -> Answer<()> {
    counted(&x.host, entry, act(holder(find_for(x, app_id)?, id).await?)).await?;
    Ok(Response::new(()))
}

async fn purge(x: Call, request: Request<pb::PurgeWorkflowRequest>) -> Answer<()> {
    let pb::PurgeWorkflowRequest { instance_id, app_id, .. } = request.into_inner();
    let mode = PurgeMode { recurse: true, force: false };
    let act = async |workflows: Workflows| workflows.purge(&instance_id, mode).await.map(drop);
    run_operation(&x, (app_id.as_deref(), &instance_id), &codes::WORKFLOW_PURGE, act).await
}

async fn terminate(x: Call, request: Request<pb::TerminateWorkflowRequest>) -> Answer<()> {
    let pb::TerminateWorkflowRequest { instance_id, app_id, .. } = request.into_inner();
    let act = async |workflows: Workflows| workflows.terminate(&instance_id, None, true).await;
    run_operation(&x, (app_id.as_deref(), &instance_id), &codes::WORKFLOW_TERMINATE, act).await
}

async fn pause(x: Call, request: Request<pb::PauseWorkflowRequest>) -> Answer<()> {
    let pb::PauseWorkflowRequest { instance_id, app_id, .. } = request.into_inner();
    let act = async |workflows: Workflows| workflows.suspend(&instance_id, None).await;
    run_operation(&x, (app_id.as_deref(), &instance_id), &codes::WORKFLOW_PAUSE, act).await
}

async fn resume(x: Call, request: Request<pb::ResumeWorkflowRequest>) -> Answer<()> {
    let pb::ResumeWorkflowRequest { instance_id, app_id, .. } = request.into_inner();
    let act = async |workflows: Workflows| workflows.resume(&instance_id, None).await;
    run_operation(&x, (app_id.as_deref(), &instance_id), &codes::WORKFLOW_RESUME, act).await
}

async fn raise(x: Call, request: Request<pb::RaiseEventWorkflowRequest>) -> Answer<()> {
    let request = request.into_inner();
    if request.event_name.is_empty() {
        let message = "the event has no name";
        return Err(Fault::new(&codes::WORKFLOW_EVENT_UNNAMED, message).into());
    }

    let input = event_data(&request.event_data)?;
    let act = async |workflows: Workflows| {
        workflows.raise(&request.instance_id, &request.event_name, input).await
    };
    run_operation(
        &x,
        (request.app_id.as_deref(), &request.instance_id),
        &codes::WORKFLOW_RAISE,
        act,
    )
    .await
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_data_of_an_event_reaches_the_workflow_as_json_or_is_refused() {
        let data = |text: &'static str| super::event_data(&text.into()).ok().flatten();
        assert_eq!(data("approved").unwrap(), r#""approved""#);
        assert_eq!(data("\u{feff}[1234567890123456789]").unwrap(), "[1234567890123456789]");
        assert!(super::event_data(&"{amount: 1}".into()).is_err());
    }
}
