//! Idempotency keys of calls of the app. They are checked where the app runs, after its access list and middleware.

use super::{KeyedCall, Tasks, in_task, with_settings};
use crate::{
    Host,
    errors::{Fault, catalogue},
    http::{Reply, read},
    listener::body_memory::{Held, Whole, held},
    names,
};
use bytes::Bytes;
use http::{Method, header, request::Parts};
use outrigger_calls::{Body, CallError, Gate, GatedCall, body, identity::RequestIdentity};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::common::v1::{InvokeRequest, http_extension::Verb};
use outrigger_resources::Idempotency;
use prost::Message;
use std::sync::{Arc, Weak};

/// The gRPC method whose message names the app's own method and verb.
const ON_INVOKE: &str = "/dapr.proto.runtime.v1.AppCallback/OnInvoke";

/// Has the calls of the app of `host` pass the check of keys.
pub(crate) fn guard_app(host: &Arc<Host>) {
    if let Some(app) = &host.app {
        app.set_gate(Box::new(KeyGate(Arc::downgrade(host))));
    }
}

struct KeyGate(Weak<Host>);

impl Gate for KeyGate {
    fn applies(&self, head: &Parts, content: Option<&Bytes>) -> bool {
        let identity = RequestIdentity::of(&head.headers);
        if head.method.is_safe() && !identity.has_key() {
            return false;
        }
        let by_settings = self
            .0
            .upgrade()
            .and_then(|host| with_settings(&host, |it| is_checked(it, head, content)));
        // A question about an interrupted request must not run it again at an instance that has keys switched off.
        by_settings.unwrap_or_else(|| identity.has_key() && identity.first_sent().is_some())
    }

    fn read<'a>(&'a self, head: &'a Parts, body: Body) -> BoxFuture<'a, Result<Bytes, Reply>> {
        let reading = async {
            let host = self.0.upgrade().ok_or_else(stopping)?;
            let settings = &host.settings;
            let world = &*host.world;
            let memory = &settings.body_memory;
            let deadline = Deadline::after(world, settings.request_timeout);
            let content =
                read(world, body, settings.max_body_bytes, deadline, &Held::empty(memory)).await?;
            held(memory, Whole(content))
        };
        Box::pin(async { reading.await.map_err(|fault| reply(is_grpc(head), fault)) })
    }

    fn pass(&self, call: GatedCall) -> BoxFuture<'static, Result<Reply, CallError>> {
        let host = self.0.upgrade();
        let is_grpc = is_grpc(call.head());
        Box::pin(async move {
            let Some(host) = host else { return Ok(reply(is_grpc, stopping())) };
            let handled = in_task(&host, handle(Arc::clone(&host), call)).await;
            handled
                .unwrap_or_else(|| Err(stopping()))
                .unwrap_or_else(|fault| Ok(reply(is_grpc, fault)))
        })
    }
}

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
        let message =
            InvokeRequest::decode(content.slice(content.len().min(5)..)).unwrap_or_default();
        let verb = message.http_extension.map(|it| it.verb()).filter(|verb| *verb != Verb::None);
        method = verb.and_then(|verb| verb.as_str_name().parse().ok()).unwrap_or(Method::POST);
        path = message.method;
    }
    let is_below = |path: String| {
        let parents = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]);
        parents.chain([&*path]).any(|path| settings.paths.iter().any(|it| it.matches(path)))
    };
    let is_listed = settings.paths.is_empty()
        || is_below(format!("/{}", path.trim_matches('/')).to_ascii_lowercase())
        || is_below(as_routed(&path));
    is_listed && if has_key { !method.is_safe() } else { !method.is_idempotent() }
}

/// Whether a saga has made the call itself. A handler may pass the headers of its step on to its own calls.
pub(super) fn is_from_saga(head: &Parts) -> bool {
    let owner = RequestIdentity::of(&head.headers)
        .saga()
        .and_then(|id| id.split(|byte| *byte == b'/').next());
    owner.is_some() && owner == head.headers.get(names::CALLER_APP_ID).map(|it| it.as_bytes())
}

/// `path` as lenient routers read it: decoded, in lower case, and without parameters, dot segments and empty segments.
fn as_routed(path: &str) -> String {
    let decoded = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
    let mut kept = Vec::new();
    for segment in decoded.split('/') {
        match segment.split(';').next().unwrap_or_default() {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name),
        }
    }
    format!("/{}", kept.join("/")).to_ascii_lowercase()
}

async fn handle(host: Arc<Host>, mut call: GatedCall) -> Result<Result<Reply, CallError>, Fault> {
    let app = host.app.as_ref().ok_or_else(stopping)?;
    let keyed = KeyedCall::of_app(&host, call.head(), call.content())?;
    call.headers_mut().insert(names::INBOX_ID_HEADER, keyed.inbox_id());
    // A call that has not reached the app when the runtime stops leaves its key free for another instance.
    let withdrawn = async {
        host.part().get_or_init(Tasks::default).1.cancelled().await;
        CallError::Away { app: host.app_id.to_string() }
    };
    keyed.once(Box::pin(call.send(app, withdrawn)), CallError::nothing_sent).await
}

fn is_grpc(head: &Parts) -> bool {
    head.headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

fn reply(is_grpc: bool, fault: Fault) -> Reply {
    if is_grpc {
        // The caller's runtime reads headers, and not the details of a status.
        let pause = fault.pause().map(|it| (header::RETRY_AFTER, it.as_secs().into()));
        let mut reply = fault.into_status().into_http::<()>().map(|()| body::empty());
        reply.headers_mut().extend(pause);
        reply
    } else {
        fault.into_reply()
    }
}

fn stopping() -> Fault {
    Fault::new(&catalogue::DIRECT_INVOKE, "the app's runtime is stopping")
}

#[cfg(test)]
#[test]
fn every_spelling_of_a_path_is_the_same_route() {
    for path in ["/charge", "Charge/", "/./charge", "/x/../charge", "//charge;v=1", "/%63harge"] {
        assert_eq!(as_routed(path), "/charge", "{path}");
    }
}
