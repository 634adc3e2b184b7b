//! What surrounds a request to the app, over HTTP and over a stream: the check of its idempotency key, and its count for rollouts.

use super::{
    ERROR_HEADER,
    faults::result_too_large,
    headers::{from_headers, to_headers},
    names::is_plain,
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

/// The room in the path of a usual call for all but the type and the id of its actor.
const USUAL_PATH_REST_BYTES: usize = 48;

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

/// The path and the query of a call at an HTTP app, from the [path](path_of) of its actor.
pub(super) fn address_of(mut path: String, call: &Call) -> String {
    path.push_str("/method");
    call.method.split('/').for_each(|name| push_segment(&mut path, name));
    if !call.query.is_empty() {
        path.push('?');
        path.push_str(&call.query);
    }
    path
}

pub(super) fn path_of((actor_type, id): (&str, &str)) -> String {
    let mut path = String::with_capacity(actor_type.len() + id.len() + USUAL_PATH_REST_BYTES);
    path.push_str("/actors");
    push_segment(&mut path, actor_type);
    push_segment(&mut path, id);
    path
}

fn push_segment(path: &mut String, name: &str) {
    path.push('/');
    if is_plain(name) {
        path.push_str(name);
    } else {
        path.push_str(&url::segment(name));
    }
}

fn head_of(actor: (&str, &str), call: &Call) -> Result<Parts, ActorError> {
    let request = http::Request::put(address_of(path_of(actor), call)).body(());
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

#[cfg(test)]
#[test]
fn each_segment_of_an_address_is_escaped() {
    let address = |actor, method: &str, query: &str| {
        let call = Call { method: method.to_owned(), query: query.to_owned(), ..Call::default() };
        address_of(path_of(actor), &call)
    };
    assert_eq!(address(("Cart", "7"), "add", ""), "/actors/Cart/7/method/add");
    assert_eq!(
        address(("a b", ".."), "x/%/\u{fc}", "q=1"),
        "/actors/a%20b/%2E%2E/method/x/%25/%C3%BC?q=1"
    );
}
