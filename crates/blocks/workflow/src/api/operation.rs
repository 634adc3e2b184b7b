//! Workflow operations shared by HTTP and gRPC: finding the app's engine, status names, mapping errors.

use super::{
    codes,
    observer::{Span, Step, Telemetry, below, start_trace},
    receipts::KeyedStart,
};
use crate::{
    client::{Found, Start},
    error::WorkflowError,
    metrics,
    names::check_id,
    record::Instance,
    vault::{Lack, reason},
    workflows::Workflows,
};
use bytes::Bytes;
use http::StatusCode;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::EventRaisedEvent;
use outrigger_server::{
    Host,
    errors::{Entry, Fault, malformed},
    grpc::Call,
    idempotency::RequestKey,
    trace::Trace,
};
use outrigger_work::idempotency::Receipt;
use std::{collections::BTreeMap, sync::OnceLock};
use tonic::Code;

/// The workflows of the app `app_id`, or of the app itself.
pub fn find(host: &Host, app_id: Option<&str>) -> Result<Workflows, Fault> {
    let own = Workflows::of(host)
        .ok_or_else(|| Fault::new(&codes::WORKFLOW_ENGINE, "the workflow engine has no store"))?;
    with_extensions(own, own.for_app(app_id))
}

/// Gives the workflows of another app the extensions of `own`. Whether they have instances there is not known here.
fn with_extensions(
    own: &Workflows,
    target: Result<Workflows, WorkflowError>,
) -> Result<Workflows, Fault> {
    let target = target.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    if target.name() != own.name() {
        own.extensions().for_each(|extension| target.extension(*extension).expect_instances());
    }
    Ok(target)
}

/// The engine that has the instance `id`: `workflows`, or that of an extension.
pub(super) async fn holder(workflows: Workflows, id: &str) -> Result<Workflows, Fault> {
    if workflows.engines_in_use().len() == 1 {
        return Ok(workflows);
    }
    let holding: BoxFuture<'_, _> = Box::pin(workflows.holding(id));
    holding.await.map_err(|error| fault(&codes::WORKFLOW_GET, &error))
}

/// Like [`find`], for a gRPC call, which can change another app's instances only as an operator's or by that app's policy.
pub(super) fn find_for(x: &Call, app_id: Option<&str>) -> Result<Workflows, Fault> {
    if x.is_of_operator {
        return find(&x.host, app_id);
    }
    let own = find(&x.host, None)?;
    with_extensions(&own, own.for_app_as_granted(app_id))
}

/// Starts an instance for a request with this trace, unless the request has a `key` that is known. Returns its id.
pub async fn start_once(
    (host, request): (&Host, &Trace),
    workflows: &Workflows,
    key: Option<Box<RequestKey>>,
    start: Start,
) -> Result<String, Fault> {
    start_or_signal((host, request), workflows, key, (start, None)).await
}

/// Like [`start_once`]. With an event, it is a signal-with-start.
pub(super) async fn start_or_signal(
    (host, request): (&Host, &Trace),
    workflows: &Workflows,
    key: Option<Box<RequestKey>>,
    (mut start, raised): (Start, Option<EventRaisedEvent>),
) -> Result<String, Fault> {
    let receipt = &OnceLock::new();
    let Some(key) = key else {
        return start_instance(host, request, workflows, (start, raised), receipt).await;
    };
    if workflows.hub().has_stores().await.map_err(start_fault)? {
        return Box::pin(start_in_partition((host, request), workflows, key, (start, raised)))
            .await;
    }
    if start.id.is_empty() {
        start.id = workflows.hub().new_id();
    }

    let result = (start.id.clone(), Deadline::after(&*host.world, host.settings.request_timeout));
    let starting = async {
        start_instance(host, request, workflows, (start, raised), receipt).await.map(drop)
    };
    let commit = (Some(&workflows.hub().space), receipt);
    Box::pin(key.once(commit, result, Box::new(|_| Box::pin(starting)))).await
}

/// The same in an app with several stores, where the entry of `key` cannot join the commit of the start.
async fn start_in_partition(
    (host, request): (&Host, &Trace),
    workflows: &Workflows,
    mut key: Box<RequestKey>,
    (mut start, raised): (Start, Option<EventRaisedEvent>),
) -> Result<String, Fault> {
    if !start.id.is_empty() {
        check_id(&start.id).map_err(|error| fault(&codes::WORKFLOW_START, &error))?;
    }
    let keyed = KeyedStart::new(workflows, key.repeat_if_interrupted(), &start.id).await;
    let keyed = keyed.map_err(start_fault)?;
    start.id.clone_from(&keyed.id);

    let result = (start.id.clone(), Deadline::after(&*host.world, host.settings.request_timeout));
    let receipt = &OnceLock::from(keyed.receipt());
    let starting = async {
        if keyed.is_repeated {
            return Ok(());
        }
        let started = start_instance(host, request, workflows, (start, raised), receipt).await;
        // The commit may have happened all the same, or that of an interrupted attempt may have come first.
        if started.is_err() && keyed.is_stored().await {
            return Ok(());
        }
        started.map(drop)
    };
    key.once((None, receipt), result, Box::new(|_| Box::pin(starting))).await
}

fn start_fault(failure: StoreFault) -> Fault {
    fault(&codes::WORKFLOW_START, &failure.into())
}

/// `start.trace` is the parent context that the client sent, if any.
async fn start_instance(
    host: &Host,
    request: &Trace,
    workflows: &Workflows,
    (mut start, raised): (Start, Option<EventRaisedEvent>),
    receipt: &OnceLock<Receipt>,
) -> Result<String, Fault> {
    let began = host.world.mono();
    let trace = start_trace(host, request, start.trace.as_ref());
    start.trace = Some(below(&*host.world, trace.context, trace.state_text().map(str::to_owned)));

    let name = start.name.clone();
    let version = start.version.clone();
    let id = start.id.clone();
    let receipt = receipt.get().cloned();
    let started = match raised {
        None => counted(host, &codes::WORKFLOW_START, workflows.start_with(start, receipt)).await,
        Some(raised) => {
            let signalling = Box::pin(workflows.signal_with(start, raised, receipt));
            counted(host, &codes::WORKFLOW_RAISE, signalling).await
        }
    };

    if trace.context.sampled {
        let span = Span {
            step: Step::Start,
            name: &name,
            version: version.as_deref(),
            instance: started.as_ref().unwrap_or(&id),
            took: host.world.mono().since(began),
            failure: started.as_ref().err().map(|fault| fault.code().to_owned()),
        };
        Telemetry::of(host).record((trace.context, trace.parent), span);
    }
    started
}

/// Runs an operation that changes an instance, and records it in the metrics. `entry` is the operation's error code.
pub(super) async fn counted<T>(
    host: &Host,
    entry: &'static Entry,
    operation: impl Future<Output = Result<T, WorkflowError>>,
) -> Result<T, Fault> {
    let name = match entry.code {
        code if code == codes::WORKFLOW_START.code => "create_workflow",
        code if code == codes::WORKFLOW_PURGE.code => "purge_workflow",
        _ => "add_event",
    };
    let began = host.world.mono();
    let done = operation.await;
    metrics::workflow_operation(&host.metrics, name, done.is_ok(), host.world.mono().since(began));
    done.map_err(|error| fault(entry, &error))
}

/// Converts a workflow error to a fault. `entry` is the operation's code, used unless the error has its own.
pub fn fault(entry: &'static Entry, error: &WorkflowError) -> Fault {
    let fault = Fault::new(entry, error.to_string());
    match error {
        WorkflowError::Id(_) => Fault::new(&codes::WORKFLOW_ID, error.to_string()),
        WorkflowError::Unnamed => Fault::new(&codes::WORKFLOW_UNNAMED, error.to_string()),
        WorkflowError::NotFound(_) => Fault::new(&codes::WORKFLOW_NOT_FOUND, error.to_string()),
        WorkflowError::Exists(_) => fault.status(StatusCode::CONFLICT, Code::AlreadyExists),
        WorkflowError::NotEnded(_) => fault.status(StatusCode::CONFLICT, Code::FailedPrecondition),
        WorkflowError::Denied(_) => Fault::new(&codes::WORKFLOW_DENIED, error.to_string()),
        WorkflowError::Namespace(_) => Fault::new(&codes::WORKFLOW_NAMESPACE, error.to_string()),
        WorkflowError::NoEvent { .. }
        | WorkflowError::NotReplaceable { .. }
        | WorkflowError::NotForSagas(_)
        | WorkflowError::Position(_) => {
            fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument)
        }
        WorkflowError::Store(failure) => {
            lack_fault(failure).unwrap_or_else(|| fault.of_store_or_unavailable(failure))
        }
    }
}

/// The status of an instance as clients name it, such as `RUNNING`.
#[must_use]
pub fn status(instance: &Instance) -> &'static str {
    instance.status_name()
}

/// The input, output, custom status and failure of an instance, as response properties.
pub(super) fn properties(found: &Found) -> Result<BTreeMap<String, String>, Fault> {
    let Found { instance, input } = found;
    let failure = instance.shown_failure();
    let properties = [
        ("dapr.workflow.input", input.clone()),
        ("dapr.workflow.output", output_of(instance)?),
        ("dapr.workflow.custom_status", instance.custom_status.clone()),
        ("dapr.workflow.failure.error_type", failure.map(|failure| failure.error_type.clone())),
        (
            "dapr.workflow.failure.error_message",
            failure.map(|failure| failure.error_message.clone()),
        ),
        (
            "dapr.workflow.failure.stack_trace",
            failure.and_then(|failure| failure.stack_trace.clone()),
        ),
        ("outrigger.workflow.archived", instance.is_archived().then(|| "true".to_owned())),
    ];

    let properties =
        properties.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?)));
    Ok(properties.collect())
}

/// The output of an instance, for a response.
///
/// # Errors
/// If the record lacks it.
pub fn output_of(instance: &Instance) -> Result<Option<String>, Fault> {
    let output =
        instance.whole_output().map_err(|lack| fault(&codes::WORKFLOW_GET, &lack.into()))?;
    Ok(output.map(str::to_owned))
}

/// The error for an instance that does not exist.
pub(super) fn unknown(id: &str) -> Fault {
    fault(&codes::WORKFLOW_GET, &WorkflowError::NotFound(id.to_owned()))
}

/// The error for `failure`, if that is a missing key or a failure of the archive.
fn lack_fault(failure: &StoreFault) -> Option<Fault> {
    let entry = match Lack::of(failure)? {
        Lack::Key => &codes::WORKFLOW_KEY_MISSING,
        Lack::Archive => &codes::WORKFLOW_ARCHIVE_UNAVAILABLE,
    };
    Some(Fault::new(entry, reason(failure)))
}

/// The input of a workflow or an event as text, which is the only form that workers accept.
pub(super) fn text(content: &Bytes) -> Result<Option<String>, Fault> {
    if content.is_empty() {
        return Ok(None);
    }
    let text = std::str::from_utf8(content);
    let text = text.map_err(|_| malformed("the data passed to a workflow must be JSON in UTF-8"));
    Ok(Some(text?.to_owned()))
}

/// The data of an event as JSON. An SDK fails the whole workflow over an event that is not, so plain text is made a
/// string, and what looks like damaged JSON is refused.
pub(crate) fn event_data(content: &Bytes) -> Result<Option<String>, Fault> {
    let Some(text) = text(content)? else { return Ok(None) };
    let bare = text.trim_start_matches('\u{feff}');
    match serde_json::from_str::<serde::de::IgnoredAny>(bare) {
        Ok(_) => Ok(Some(bare.to_owned())),
        Err(error) if bare.trim_start().starts_with(['{', '[', '"']) => {
            Err(malformed(&format!("the data of the event is not valid JSON: {error}")))
        }
        Err(_) => Ok(Some(serde_json::Value::from(bare).to_string())),
    }
}
