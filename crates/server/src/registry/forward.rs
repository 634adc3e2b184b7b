//! Passes an operator's request on to the runtime of an app, or to every runtime that shares the store.
//!
//! Only routes that have a [role](crate::http::route::Role) are served this way. The runtimes trust each other, so the one that
//! passes a request on has to authorise it.

pub use crate::host::{
    forwarded::{FORWARDED_BYTES_MAX, ForwardError, ForwardedRequest, ForwardedResponse},
    registry_view::{local_hosts, other_processes},
};

use crate::{
    errors::{Fault, catalogue},
    host::{Host, registry_view::RegisteredNode},
    http::{call::Operation, handle_for_operator, query::Parameters},
    names,
};
use futures_util::future::join_all;
use http::{HeaderValue, Method, Request, StatusCode, header};
use outrigger_calls::body;
use outrigger_coordination::nodes::GIVE_UP_AFTER;
use outrigger_kernel::{Deadline, StorageName, within};
use serde::de::DeserializeOwned;
use std::{io, sync::Arc, time::Duration};

/// How long a request to all runtimes waits for the slowest.
const GATHER_TIMEOUT: Duration = Duration::from_secs(1);

/// Serves `request` with the one of `hosts` that it names.
pub async fn serve_forwarded(hosts: &[Arc<Host>], request: ForwardedRequest) -> ForwardedResponse {
    let ForwardedRequest { app, method, uri, body } = request;
    let app = StorageName::from_text(app);
    let Some(host) = hosts.iter().find(|host| app.is_empty() || host.storage_name() == app) else {
        return ForwardedResponse::refusal(&no_runtime(&app, "none is running"));
    };
    let built = Request::builder().method(method.as_str()).uri(uri);
    let built = built.header(header::CONTENT_TYPE, HeaderValue::from_static(names::JSON));
    match built.body(body::full(body)) {
        Ok(request) => ForwardedResponse::of(handle_for_operator(host, request).await).await,
        Err(error) => ForwardedResponse::refusal(&crate::errors::malformed(&error.to_string())),
    }
}

/// Sends `request` to a runtime of its app: the one in the process with the id `process`, or else any.
pub async fn forward(
    host: &Arc<Host>,
    process: Option<&str>,
    request: ForwardedRequest,
) -> ForwardedResponse {
    let app = StorageName::from_text(&request.app);
    let is_for_any_app = app.is_empty();
    let local = local_hosts(host);
    let mut others = other_processes(host);
    let is_local = is_for_any_app || local.iter().any(|host| host.storage_name() == app);
    others.retain(|node| {
        (is_for_any_app || node.has_app(&app)) && process.is_none_or(|id| node.instance.id == id)
    });

    let is_this_process = |id| {
        host.registry
            .get()
            .is_some_and(|view| (view.read)().iter().any(|node| node.own && node.instance.id == id))
    };
    if is_local && process.is_none_or(is_this_process) {
        return serve_forwarded(&local, request).await;
    }
    others.sort_by_key(RegisteredNode::is_silent);

    let mut why = "none is running".to_owned();
    for node in &others {
        let sent = tokio::select! {
            biased;
            sent = send(host, node, request.clone(), host.settings.request_timeout) => sent,
            () = until_silent(host, node) => Err(ForwardError::Unanswered(io::Error::other("it has fallen silent"))),
        };
        match sent {
            Ok(response) => return response,
            Err(error) => {
                why = format!("process {}: {error}", node.instance.pid);
                // It may have acted on the request, which another process would then repeat.
                if matches!(error, ForwardError::Unanswered(_))
                    && request.method != Method::GET.as_str()
                {
                    break;
                }
            }
        }
    }
    ForwardedResponse::refusal(&no_runtime(&app, &why))
}

/// Waits until `node` has sent no heartbeats for [`GIVE_UP_AFTER`], or has left the registry.
async fn until_silent(host: &Host, node: &RegisteredNode) {
    let is_heard = |now: &RegisteredNode| {
        now.instance.id == node.instance.id
            && now.status.as_ref().is_none_or(|status| !status.is_silent_for(GIVE_UP_AFTER))
    };
    loop {
        host.world.sleep(GATHER_TIMEOUT).await;
        if !other_processes(host).iter().any(is_heard) {
            return;
        }
    }
}

/// Why a process has not contributed to [`gather`].
#[derive(Debug, thiserror::Error)]
enum GatherError {
    #[error("it sends no heartbeats")]
    Silent,
    #[error(transparent)]
    NoResponse(io::Error),
    #[error("it answered {0}")]
    Status(StatusCode),
    #[error(transparent)]
    Malformed(#[from] serde_json::Error),
}

/// Sends a `GET` of the operation `O`, which has no placeholders, to every other process. Returns the responses that arrive
/// within a second, and the processes that gave none, each with the reason.
pub async fn gather<O: Operation, T: DeserializeOwned>(
    host: &Host,
    query: &O::Query,
) -> (Vec<T>, Vec<(RegisteredNode, String)>) {
    let mut uri = format!("/{}/{}", O::ROUTE.versions.first().unwrap_or(&""), O::ROUTE.path);
    query.write(&mut uri);
    let request = &ForwardedRequest { method: Method::GET.to_string(), uri, ..Default::default() };
    let ask = async |node: RegisteredNode| {
        if node.is_silent() {
            return Err(GatherError::Silent);
        }
        match send(host, &node, request.clone(), GATHER_TIMEOUT).await {
            Ok(response) if response.status_code().is_success() => {
                Ok(serde_json::from_slice(&response.body)?)
            }
            Ok(response) => Err(GatherError::Status(response.status_code())),
            Err(ForwardError::NotSent(error) | ForwardError::Unanswered(error)) => {
                Err(GatherError::NoResponse(error))
            }
        }
    };

    let nodes = other_processes(host);
    let results = join_all(nodes.iter().cloned().map(ask)).await;
    let mut answers = Vec::new();
    let mut missing = Vec::new();
    for (node, result) in nodes.into_iter().zip(results) {
        match result {
            Ok(answer) => answers.push(answer),
            Err(error) => missing.push((node, error.to_string())),
        }
    }
    (answers, missing)
}

async fn send(
    host: &Host,
    node: &RegisteredNode,
    request: ForwardedRequest,
    timeout: Duration,
) -> Result<ForwardedResponse, ForwardError> {
    let view =
        host.registry.get().ok_or_else(|| ForwardError::NotSent(io::ErrorKind::NotFound.into()))?;
    let sending = (view.send)(&node.instance.id, request);
    let late = || {
        ForwardError::Unanswered(io::Error::other(format!(
            "it has not answered within {timeout:?}"
        )))
    };
    within(&*host.world, Deadline::after(&*host.world, timeout), sending)
        .await
        .unwrap_or_else(|_| Err(late()))
}

fn no_runtime(app: &StorageName, why: &str) -> Fault {
    Fault::new(&catalogue::NO_RUNTIME, format!("no runtime of the app {app} answers: {why}"))
}
