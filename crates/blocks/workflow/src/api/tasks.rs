//! The durabletask gRPC service (`TaskHubSidecarService`), which the workflow SDKs use as workers and as clients.

use super::{
    codes,
    operation::{counted, fault, find, find_for, holder, output_of, start_once},
};
use crate::{
    client::{Found, Order, Purge, PurgeMode, Rerun, Start, Until},
    error::WorkflowError,
    findings::Findings,
    hub::Reuse,
    time::{micros, timestamp},
    workers::{WORKER_CONCURRENCY, WorkItem},
    workflows::Workflows,
};
use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use outrigger_kernel::within;
use outrigger_proto::workflows::{
    self as pb, purge_instances_request as purge_request, workflow_action::WorkflowActionType,
};
use outrigger_server::{
    errors::{Fault, catalogue},
    grpc::{Answer, Call, Rpc, Serve, rpc},
    idempotency::RequestKey,
};
use std::{fmt, pin::Pin};
use tonic::{Request, Response, Status};

/// A method of the service that the workflow SDKs call.
const fn task(name: &'static str, serve: Serve) -> Rpc {
    rpc(name, "workflows", serve).of_service("TaskHubSidecarService")
}

pub(crate) static RPCS: &[Rpc] = &[
    task("Hello", |x, request| x.unary(request, hello)),
    task("StartInstance", |x, request| x.unary(request, start)).light(),
    task("GetInstance", |x, request| x.unary(request, get)),
    task("WaitForInstanceStart", |x, request| x.unary(request, started)),
    task("WaitForInstanceCompletion", |x, request| x.unary(request, completed)).light(),
    task("RaiseEvent", |x, request| x.unary(request, raise)),
    task("TerminateInstance", |x, request| x.unary(request, terminate)),
    task("SuspendInstance", |x, request| x.unary(request, suspend)),
    task("ResumeInstance", |x, request| x.unary(request, resume)),
    task("PurgeInstances", |x, request| x.unary(request, purge)),
    task("GetWorkItems", |x, request| x.streaming(request, work)),
    task("CompleteActivityTask", |x, request| x.unary(request, activity_done)).of_many().light(),
    task("CompleteOrchestratorTask", |x, request| x.unary(request, turn_done)).of_many().light(),
    task("CompleteWorkflowTask", |x, request| x.unary(request, turn_done)).of_many().light(),
    task("RerunWorkflowFromEvent", |x, request| x.unary(request, rerun)),
    task("ListInstanceIDs", |x, request| x.unary(request, list)),
    task("GetInstanceHistory", |x, request| x.unary(request, history)),
];

/// The default page size of `ListInstanceIDs`.
const DEFAULT_PAGE_SIZE: usize = 1_024;

/// `GetInstanceHistoryResponse` with events in their stored encoding.
#[derive(Clone, PartialEq, prost::Message)]
struct History {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    events: Vec<Bytes>,
}

/// The target app of a request, if it names one.
fn target(router: Option<&pb::TaskRouter>) -> Option<String> {
    let app_id = router?.target_app_id.clone()?;
    let namespace = router?.target_app_namespace();
    Some(if app_id.is_empty() || namespace.is_empty() {
        app_id
    } else {
        format!("{namespace}/{app_id}")
    })
}

/// The engine that has the instance `id` of the app that `router` names.
async fn engine(x: &Call, router: Option<&pb::TaskRouter>, id: &str) -> Result<Workflows, Fault> {
    holder(find_for(x, target(router).as_deref())?, id).await
}

async fn hello(_: Call, _: Request<()>) -> Answer<()> {
    Ok(Response::new(()))
}

async fn start(
    x: Call,
    mut request: Request<pb::CreateInstanceRequest>,
) -> Answer<pb::CreateInstanceResponse> {
    // A repeated request has another span.
    let trace = request.get_mut().parent_trace_context.take();
    let key = RequestKey::of_grpc(&x, &request)?;
    let request = request.into_inner();
    let workflows = find_for(&x, target(request.router.as_ref()).as_deref())?;
    let start = Start {
        id: request.instance_id,
        name: request.name,
        version: request.version,
        input: request.input,
        at: request.scheduled_start_timestamp,
        tags: request.tags,
        reuse: if request.enforce_unique_instance_id { Reuse::No } else { Reuse::Unspecified },
        trace,
    };
    let instance_id = start_once((&x.host, &x.trace), &workflows, key, start).await?;
    Ok(Response::new(pb::CreateInstanceResponse { instance_id }))
}

async fn get(x: Call, request: Request<pb::GetInstanceRequest>) -> Answer<pb::GetInstanceResponse> {
    find_instance(&x, request.into_inner(), Until::Now).await
}

async fn started(
    x: Call,
    request: Request<pb::GetInstanceRequest>,
) -> Answer<pb::GetInstanceResponse> {
    find_instance(&x, request.into_inner(), Until::Started).await
}

async fn completed(
    x: Call,
    request: Request<pb::GetInstanceRequest>,
) -> Answer<pb::GetInstanceResponse> {
    find_instance(&x, request.into_inner(), Until::Ended).await
}

async fn find_instance(
    x: &Call,
    request: pb::GetInstanceRequest,
    until: Until,
) -> Answer<pb::GetInstanceResponse> {
    let workflows = engine(x, request.router.as_ref(), &request.instance_id).await?;
    let with_payloads = request.get_inputs_and_outputs;
    let finding = workflows.get(&request.instance_id, until, with_payloads);
    let found = match x.named_deadline {
        None => finding.await,
        Some(deadline) => within(&*x.host.world, deadline, finding).await.map_err(|_| {
            let message = format!("{:?} is not there yet", request.instance_id);
            Fault::new(&catalogue::TIMEOUT, message)
        })?,
    };

    let found = found.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let workflow_state =
        found.map(|found| state(request.instance_id, found, with_payloads)).transpose()?;
    let exists = workflow_state.is_some();
    Ok(Response::new(pb::GetInstanceResponse { exists, workflow_state }))
}

/// An instance in its wire form.
fn state(
    instance_id: String,
    found: Found,
    with_payloads: bool,
) -> Result<pb::WorkflowState, Fault> {
    let Found { instance, input } = found;
    let output = if with_payloads { output_of(&instance)? } else { None };
    let failure_details = instance.shown_failure().cloned();
    let at = |us: u64| (us > 0).then(|| timestamp(us));
    let parent = instance.parent.as_ref();
    let status = instance.status();
    let version = instance.code_version.or(Some(instance.version));
    Ok(pb::WorkflowState {
        instance_id,
        version: version.filter(|version| !version.is_empty()),
        workflow_status: status.into(),
        scheduled_start_timestamp: at(instance.scheduled_us),
        created_timestamp: at(instance.created_us),
        last_updated_timestamp: at(instance.updated_us),
        input,
        output,
        custom_status: if with_payloads { instance.custom_status } else { None },
        failure_details,
        execution_id: Some(instance.run),
        completed_timestamp: at(instance.ended_us),
        parent_instance_id: parent
            .and_then(|parent| Some(parent.workflow_instance.as_ref()?.instance_id.clone())),
        tags: instance.tags,
        parent_app_id: parent.and_then(|parent| parent.app_id.clone()),
        started_at: at(instance.started_us),
        name: instance.name,
    })
}

async fn raise(x: Call, request: Request<pb::RaiseEventRequest>) -> Answer<pb::RaiseEventResponse> {
    let request = request.into_inner();
    let workflows = engine(&x, request.router.as_ref(), &request.instance_id).await?;
    let raised = workflows.raise(&request.instance_id, &request.name, request.input);
    counted(&x.host, &codes::WORKFLOW_RAISE, raised).await?;
    Ok(Response::new(pb::RaiseEventResponse {}))
}

async fn terminate(
    x: Call,
    request: Request<pb::TerminateRequest>,
) -> Answer<pb::TerminateResponse> {
    let request = request.into_inner();
    let workflows = engine(&x, request.router.as_ref(), &request.instance_id).await?;
    let ended = workflows.terminate(&request.instance_id, request.output, request.recursive);
    counted(&x.host, &codes::WORKFLOW_TERMINATE, ended).await?;
    Ok(Response::new(pb::TerminateResponse {}))
}

async fn suspend(x: Call, request: Request<pb::SuspendRequest>) -> Answer<pb::SuspendResponse> {
    let request = request.into_inner();
    let workflows = engine(&x, request.router.as_ref(), &request.instance_id).await?;
    let suspended = workflows.suspend(&request.instance_id, request.reason);
    counted(&x.host, &codes::WORKFLOW_PAUSE, suspended).await?;
    Ok(Response::new(pb::SuspendResponse {}))
}

async fn resume(x: Call, request: Request<pb::ResumeRequest>) -> Answer<pb::ResumeResponse> {
    let request = request.into_inner();
    let workflows = engine(&x, request.router.as_ref(), &request.instance_id).await?;
    let resumed = workflows.resume(&request.instance_id, request.reason);
    counted(&x.host, &codes::WORKFLOW_RESUME, resumed).await?;
    Ok(Response::new(pb::ResumeResponse {}))
}

async fn purge(
    x: Call,
    request: Request<pb::PurgeInstancesRequest>,
) -> Answer<pb::PurgeInstancesResponse> {
    let request = request.into_inner();
    let workflows = find_for(&x, target(request.router.as_ref()).as_deref())?;
    let force = request.force.unwrap_or_default();
    let purging = async {
        match request.request {
            Some(purge_request::Request::InstanceId(id)) => {
                let workflows = workflows.holding(&id).await?;
                let count =
                    workflows.purge(&id, PurgeMode { recurse: request.recursive, force }).await?;
                Ok(Findings { items: count, is_complete: true })
            }
            Some(purge_request::Request::PurgeInstanceFilter(filter)) => {
                let states = filter.runtime_status().collect();
                let from_us = filter.created_time_from.as_ref().map(micros);
                let to_us = filter.created_time_to.as_ref().map(micros);
                let purge = Purge { from_us, to_us, states };
                let mut total = Findings { items: 0, is_complete: true };
                for engine in workflows.engines_in_use() {
                    let purged = engine.purge_all(purge.clone()).await?;
                    total.items += purged.items;
                    total.is_complete &= purged.is_complete;
                }
                Ok(total)
            }
            None => Err(WorkflowError::Id(0)),
        }
    };

    let Findings { items: count, is_complete } =
        counted(&x.host, &codes::WORKFLOW_PURGE, purging).await?;
    Ok(Response::new(pb::PurgeInstancesResponse {
        deleted_instance_count: i32::try_from(count).unwrap_or(i32::MAX),
        is_complete: Some(is_complete),
    }))
}

/// The stream of work items for a connected worker.
type Items = Pin<Box<dyn Stream<Item = Result<WorkItem, Status>> + Send>>;

/// The JavaScript SDK's worker runs 10 work items at once, queues 100 and drops the rest. Activities must not wait in
/// that queue, where they can be neither withdrawn nor given to another worker, and must leave room for a turn.
const JAVASCRIPT_CONCURRENCY: [usize; 2] = [32, 9];

/// The Python SDK's worker has this many threads more than its machine has processors, and queues what does not fit.
const PYTHON_EXTRA_THREADS: usize = 4;

/// One thread is left for turns. An app that has a larger pool says so with a limit of its own.
fn python_concurrency(workflows: &Workflows) -> [usize; 2] {
    if workflows.hub().admission.limits().activities.per_process.is_some() {
        return WORKER_CONCURRENCY;
    }
    let [turns, _] = WORKER_CONCURRENCY;
    [turns, std::thread::available_parallelism().map_or(1, usize::from) + PYTHON_EXTRA_THREADS - 1]
}

async fn work(x: Call, request: Request<pb::GetWorkItemsRequest>) -> Answer<Items> {
    let workflows = find(&x.host, None)?;
    let agent = request.metadata().get("user-agent").and_then(|agent| agent.to_str().ok());
    let is_javascript = agent.is_some_and(|agent| agent.contains("grpc-node-js"));
    let is_python = agent.is_some_and(|agent| agent.contains("grpc-python"));
    let capabilities = request.into_inner().capabilities;
    let items = if is_javascript {
        workflows.connect_draining(&capabilities, JAVASCRIPT_CONCURRENCY, x.connection.clone())
    } else if is_python {
        workflows.connect(&capabilities, python_concurrency(&workflows))
    } else {
        workflows.connect(&capabilities, WORKER_CONCURRENCY)
    };
    Ok(Response::new(Box::pin(items.map(Ok).take_until(x.stop.clone().cancelled_owned()))))
}

/// Removes a result that exceeds the body limit, and returns the failure to report instead. Workers ignore a rejected
/// response, so the failure has to reach their workflow.
fn take_too_large(x: &Call, result: &mut Option<String>) -> Option<pb::TaskFailureDetails> {
    let limit = x.host.settings.max_body_bytes;
    let bytes = result.take_if(|result| result.len() > limit)?.len();
    Some(pb::TaskFailureDetails {
        error_type: "PayloadSizeExceeded".to_owned(),
        error_message: format!(
            "the result has {bytes} bytes, and {limit} are allowed: return less, or raise --max-body-size"
        ),
        ..pb::TaskFailureDetails::default()
    })
}

async fn activity_done(
    x: Call,
    request: Request<pb::ActivityResponse>,
) -> Answer<pb::CompleteTaskResponse> {
    let mut response = request.into_inner();
    if let Some(failure) = take_too_large(&x, &mut response.result) {
        response.failure_details = Some(failure);
    }
    let instance = response.instance_id.clone();
    let task = response.task_id;
    if !find(&x.host, None)?.activity_done(response) {
        return Err(unexpected(format_args!("{instance:.200}/{task}")));
    }
    Ok(Response::new(pb::CompleteTaskResponse {}))
}

/// The error for a response that is late, repeated or for other work. The SDKs recognise its first words as harmless.
fn unexpected(work: fmt::Arguments<'_>) -> Status {
    let message = format!("unknown instance ID/task ID combo: {work}");
    Fault::new(&codes::WORKFLOW_ANSWER, message).into()
}

async fn turn_done(
    x: Call,
    request: Request<pb::WorkflowResponse>,
) -> Answer<pb::CompleteTaskResponse> {
    let mut response = request.into_inner();
    for action in &mut response.actions {
        if let Some(WorkflowActionType::CompleteWorkflow(done)) = &mut action.workflow_action_type
            && let Some(failure) = take_too_large(&x, &mut done.result)
        {
            done.set_workflow_status(pb::OrchestrationStatus::Failed);
            done.failure_details = Some(failure);
        }
    }

    let instance = response.instance_id.clone();
    if !find(&x.host, None)?.turn_done(response) {
        return Err(unexpected(format_args!("{instance:.200}")));
    }
    Ok(Response::new(pb::CompleteTaskResponse {}))
}

async fn rerun(
    x: Call,
    request: Request<pb::RerunWorkflowFromEventRequest>,
) -> Answer<pb::RerunWorkflowFromEventResponse> {
    let request = request.into_inner();
    let workflows = engine(&x, request.router.as_ref(), &request.source_instance_id).await?;
    let rerun = Rerun {
        of: request.source_instance_id,
        event: request.event_id,
        id: request.new_instance_id.unwrap_or_default(),
        input: request.overwrite_input.then_some(request.input),
        child: request.new_child_workflow_instance_id,
    };
    let begun = workflows.rerun(rerun).await;
    let new_instance_id = begun.map_err(|error| fault(&codes::WORKFLOW_START, &error))?;
    Ok(Response::new(pb::RerunWorkflowFromEventResponse { new_instance_id }))
}

async fn list(
    x: Call,
    request: Request<pb::ListInstanceIDsRequest>,
) -> Answer<pb::ListInstanceIDsResponse> {
    let request = request.into_inner();
    let max =
        request.page_size.and_then(|size| usize::try_from(size).ok()).unwrap_or(DEFAULT_PAGE_SIZE);
    let after = request.continuation_token;
    let workflows = find(&x.host, None)?;
    let listed = workflows.list_all((Order::Oldest, after.as_deref()), max, None).await;
    let (instances, more) = listed.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let last = if more { instances.last() } else { None };
    let continuation_token = last.map(|(id, instance)| Order::Oldest.position(id, instance));
    let instance_ids = instances.into_iter().map(|(id, _)| id).collect();
    Ok(Response::new(pb::ListInstanceIDsResponse { instance_ids, continuation_token }))
}

async fn history(x: Call, request: Request<pb::GetInstanceHistoryRequest>) -> Answer<History> {
    let id = request.into_inner().instance_id;
    let events = holder(find(&x.host, None)?, &id).await?.history(&id).await;
    let events = events.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    Ok(Response::new(History { events }))
}
