//! What surrounds a request to the app, over HTTP and over a stream: the check of its idempotency key, and its count for rollouts.

use super::{
    ERROR_HEADER,
    faults::result_too_large,
    headers::{from_headers, to_headers},
};
use crate::{ActorError, Call, Cause, Reply, Request, turn::NO_METHOD};
use http::{StatusCode, request::Parts};
use outrigger_calls::{WatchedWork, WorkKind, body};
use outrigger_kernel::BoxFuture;
use outrigger_resources::spellings::url;
use outrigger_server::{
    Host,
    errors::Fault,
    idempotency::{KeyedCall, refusal_text},
    names,
};

/// Runs `sending`, which sends `request` to the app, unless its key has a stored response.
pub(super) async fn send(
    host: &Host,
    actor: (&str, &str),
    request: Request<'_>,
    sending: impl Future<Output = Result<Reply, ActorError>> + Send,
) -> Result<Reply, ActorError> {
    let is_work = match request {
        Request::Method(call) => call.method != NO_METHOD,
        Request::Reminder(..) | Request::Timer(_) => true,
        Request::Deactivate { .. } => false,
    };
    let counted = async {
        let work =
            if is_work { host.metrics.begin_work(WorkKind::Actors, &host.world) } else { None };
        let result = sending.await;
        match &result {
            Ok(reply) => WatchedWork::end(work, has_thrown(reply)),
            Err(error) if matches!(error.cause(), Cause::Failed | Cause::Unanswered) => {
                WatchedWork::end(work, true)
            }
            Err(_) => {}
        }
        result
    };

    match request {
        Request::Method(call)
            if call.headers.iter().any(|header| header.name == names::IDEMPOTENCY_KEY) =>
        {
            Box::pin(once(host, head_of(actor, call)?, call, Box::pin(counted))).await
        }
        _ => counted.await,
    }
}

/// Some SDKs report an exception with the status 200.
fn has_thrown(reply: &Reply) -> bool {
    reply.headers.iter().any(|header| header.name == ERROR_HEADER)
}

/// The path and the query of a call at an HTTP app.
pub(super) fn address_of(actor_path: &str, call: &Call) -> String {
    let method: Vec<_> = call.method.split('/').map(url::segment).collect();
    let mark = if call.query.is_empty() { "" } else { "?" };
    format!("{actor_path}/method/{}{mark}{}", method.join("/"), call.query)
}

pub(super) fn path_of((actor_type, id): (&str, &str)) -> String {
    format!("/actors/{}/{}", url::segment(actor_type), url::segment(id))
}

fn head_of(actor: (&str, &str), call: &Call) -> Result<Parts, ActorError> {
    let request = http::Request::put(address_of(&path_of(actor), call)).body(());
    let (mut head, ()) =
        request.map_err(|error| Cause::Failed.because(error.to_string()))?.into_parts();
    head.headers = to_headers(&call.headers);
    Ok(head)
}

async fn once(
    host: &Host,
    head: Parts,
    call: &Call,
    sending: BoxFuture<'_, Result<Reply, ActorError>>,
) -> Result<Reply, ActorError> {
    let refused = |fault: Fault| Cause::Failed.because(refusal_text(&fault));
    let Some(keyed) = KeyedCall::of_path(host, &head, &call.body).map_err(refused)? else {
        return sending.await;
    };

    let responding = async {
        let reply = sending.await?;
        let mut response = http::Response::new(body::full(reply.body.clone()));
        *response.headers_mut() = to_headers(&reply.headers);
        if has_thrown(&reply) {
            *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
        }
        Ok(response)
    };

    let has_no_effect = |error: &ActorError| match error.cause() {
        Cause::Unanswered => false,
        Cause::Failed => !keyed.stores_server_errors() && *error != result_too_large(host),
        _ => true,
    };
    let (head, content) =
        keyed.once(Box::pin(responding), has_no_effect).await.map_err(refused)??.into_parts();
    let body = body::collect(content, usize::MAX)
        .await
        .map_err(|error| Cause::Unanswered.because(error.to_string()))?;
    Ok(Reply { headers: from_headers(head.headers), body, cancels: false })
}
