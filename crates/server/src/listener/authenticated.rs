//! Prepares a call from another host that mutual TLS has authenticated: replaces the caller identity headers with the
//! certificate's, and extracts the operation for the access list.

use crate::names;
use http::{HeaderMap, HeaderName, Request};
use outrigger_calls::{Body, CallError, PeerIdentity, body, header_value};
use outrigger_proto::common::v1::InvokeRequest;
use prost::Message;

/// The method through which a gRPC app receives all invocations.
const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";
/// The maximum size of a message from which the method name is read.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The length of a gRPC message's prefix: the compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// Headers that only the runtime may set, or that are meant for it and not forwarded.
const RUNTIME_HEADERS: [&str; 7] = [
    names::CALLER_APP_ID,
    names::CALLER_NAMESPACE,
    names::CALLEE_APP_ID,
    names::API_TOKEN,
    names::ADMIN_TOKEN,
    names::APP_ID,
    names::FORCE_SHUTDOWN,
];

/// Replaces the caller and callee headers with the authenticated identity.
pub(super) fn set_identity_headers(headers: &mut HeaderMap, identity: &PeerIdentity) {
    for name in RUNTIME_HEADERS {
        headers.remove(name);
    }

    let identity_headers = [
        (names::CALLER_APP_ID, &identity.caller.app_id),
        (names::CALLER_NAMESPACE, &identity.caller.namespace),
        (names::CALLEE_APP_ID, &identity.app_id),
    ];
    for (name, value) in identity_headers {
        if let Ok(value) = header_value(value) {
            headers.insert(HeaderName::from_static(name), value);
        }
    }
}

/// Reads the operation for the access list from the request's message; `None` if the operation is the path.
pub(super) async fn operation(
    request: Request<Body>,
    identity: &PeerIdentity,
) -> Result<(Request<Body>, Option<String>), CallError> {
    if request.uri().path() != ON_INVOKE {
        return Ok((request, None));
    }

    let bad = |reason| CallError::BadTarget { target: identity.app_id.clone(), reason };
    let (head, message) = request.into_parts();
    let message = body::collect(message, MESSAGE_BYTES_MAX + PREFIX_BYTES).await;
    let message = message.map_err(|error| CallError::RequestBody(error.into()))?;
    let (prefix, content) = message
        .split_at_checked(PREFIX_BYTES)
        .ok_or_else(|| bad("an invocation without a message"))?;
    let length = u32::from_be_bytes([prefix[1], prefix[2], prefix[3], prefix[4]]);
    if prefix[0] != 0 || usize::try_from(length) != Ok(content.len()) {
        return Err(bad("an invocation is one message, and not compressed"));
    }

    let read = InvokeRequest::decode(content);
    let read = read.map_err(|_| bad("an invocation whose message cannot be read"))?;
    Ok((Request::from_parts(head, body::full(message)), Some(read.method)))
}
