//! Which calls of an app have their idempotency keys checked.

use super::meaning::GRPC_PREFIX_BYTES;
use crate::names;
use bytes::Bytes;
use http::{Method, request::Parts};
use outrigger_calls::identity::RequestIdentity;
use outrigger_proto::common::v1::{InvokeRequest, http_extension::Verb};
use outrigger_resources::Idempotency;
use prost::Message;

/// The gRPC method whose message names the app's own method and verb.
const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";

/// Whether a call has a key that counts, or lacks one that is required. Without `content`, whether it may.
pub(super) fn is_checked(settings: &Idempotency, head: &Parts, content: Option<&Bytes>) -> bool {
    let identity = RequestIdentity::of(&head.headers);
    let has_key = identity.has_key();
    // A prepare that has timed out must be cancelled: it may hold the app's last place while it waits for a commit.
    if !has_key && !settings.is_required || head.headers.contains_key(names::PHASE) {
        return false;
    }
    // A compensation has to wait for its step, whatever the methods and paths of the two.
    has_key && (identity.is_compensation() || is_from_saga(head))
        || is_selected(settings, head, content)
}

/// Whether the settings cover the method and the path of a call.
pub(super) fn is_selected(settings: &Idempotency, head: &Parts, content: Option<&Bytes>) -> bool {
    let has_key = RequestIdentity::of(&head.headers).has_key();
    let mut method = head.method.clone();
    let mut path = head.uri.path().to_owned();
    if path == ON_INVOKE {
        let Some(content) = content else { return true };
        let message = InvokeRequest::decode(content.slice(content.len().min(GRPC_PREFIX_BYTES)..))
            .unwrap_or_default();
        let verb = message
            .http_extension
            .map(|extension| extension.verb())
            .filter(|verb| *verb != Verb::None);
        method = verb.and_then(|verb| verb.as_str_name().parse().ok()).unwrap_or(Method::POST);
        path = message.method;
    }

    let is_below_listed_path = |path: String| {
        let parents = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
        parents
            .chain([&*path])
            .any(|path| settings.paths.iter().any(|pattern| pattern.matches(path)))
    };
    let is_listed = settings.paths.is_empty()
        || is_below_listed_path(format!("/{}", path.trim_matches('/')).to_ascii_lowercase())
        || is_below_listed_path(as_routed(&path));
    is_listed && if has_key { !method.is_safe() } else { !method.is_idempotent() }
}

/// Whether a saga has made the call itself. A handler may pass the headers of its step on to its own calls.
pub(super) fn is_from_saga(head: &Parts) -> bool {
    let owner = RequestIdentity::of(&head.headers)
        .saga()
        .and_then(|id| id.split(|byte| *byte == b'/').next());
    owner.is_some() && owner == head.headers.get(names::CALLER_APP_ID).map(|value| value.as_bytes())
}

/// `path` as lenient routers read it: decoded, in lower case, and without parameters, dot segments and empty segments.
pub(super) fn as_routed(path: &str) -> String {
    let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let mut segments = Vec::new();
    for segment in decoded.split('/') {
        match segment.split(';').next().unwrap_or_default() {
            "" | "." => {}
            ".." => drop(segments.pop()),
            name => segments.push(name),
        }
    }
    format!("/{}", segments.join("/")).to_ascii_lowercase()
}

#[cfg(test)]
#[test]
fn every_spelling_of_a_path_is_the_same_route() {
    for path in ["/charge", "Charge/", "/./charge", "/x/../charge", "//charge;v=1", "/%63harge"] {
        assert_eq!(as_routed(path), "/charge", "{path}");
    }
}
