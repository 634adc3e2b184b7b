//! Idempotency keys of calls of the app. They are checked where the app runs, after its access list and middleware.

use super::{
    KEY, Tasks, digest, in_task, keys,
    owner::Owner,
    refusal, request,
    response::{self, Withheld},
    store_fault, stored, with_settings,
};
use crate::{
    Host,
    errors::{Fault, catalogue},
    http::{Reply, read},
    listener::body_memory::{Held, Whole, held},
    names,
};
use bytes::Bytes;
use http::{Method, header, request::Parts};
use outrigger_calls::{Body, CallError, Gate, GatedCall, body};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::common::v1::{InvokeRequest, http_extension::Verb};
use outrigger_resources::Idempotency;
use outrigger_work::idempotency::Ending;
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
        let check = |host: Arc<Host>| with_settings(&host, |it| is_checked(it, head, content));
        let may_apply = !head.method.is_safe() || head.headers.contains_key(names::COMPENSATES);
        may_apply && self.0.upgrade().and_then(check).unwrap_or_default()
    }

    fn read<'a>(&'a self, head: &'a Parts, body: Body) -> BoxFuture<'a, Result<Bytes, Reply>> {
        let reading = async {
            let host = self.0.upgrade().ok_or_else(stopping)?;
            let (settings, world) = (&host.settings, &*host.world);
            let (memory, deadline) =
                (&settings.body_memory, Deadline::after(world, settings.request_timeout));
            let content =
                read(world, body, settings.max_body_bytes, deadline, &Held::empty(memory)).await?;
            held(memory, Whole(content))
        };
        Box::pin(async { reading.await.map_err(|fault| reply(is_grpc(head), fault)) })
    }

    fn pass(&self, call: GatedCall) -> BoxFuture<'static, Result<Reply, CallError>> {
        let (host, is_grpc) = (self.0.upgrade(), is_grpc(call.head()));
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
fn is_checked(settings: &Idempotency, head: &Parts, content: Option<&Bytes>) -> bool {
    let has_key = head.headers.get(&KEY).is_some_and(|key| !key.is_empty());
    // A prepare that has timed out must be cancelled: it may hold the app's last place while it waits for a commit.
    if !has_key && !settings.is_required || head.headers.contains_key(names::PHASE) {
        return false;
    }
    // A compensation has to wait for its step, whatever its own method and path.
    if has_key && head.headers.contains_key(names::COMPENSATES) {
        return true;
    }
    let (mut method, mut path) = (head.method.clone(), head.uri.path().to_owned());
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

async fn handle(host: Arc<Host>, call: GatedCall) -> Result<Result<Reply, CallError>, Fault> {
    let (head, app) = (call.head(), host.app.as_ref().ok_or_else(stopping)?);
    let settings = with_settings(&host, Idempotency::clone).unwrap_or(Idempotency::DEFAULT);
    let scope = [names::CALLER_NAMESPACE, names::CALLER_APP_ID].into_iter();
    // Clients of a gateway choose their keys independently.
    let scope = scope.chain(
        Some(outrigger_resilience::header::SUBJECT).filter(|it| head.headers.contains_key(*it)),
    );
    let scope = scope.chain(settings.scope_headers.iter().map(String::as_str));
    let scope: Vec<_> =
        scope.map(|name| head.headers.get(name).map_or(&[][..], |it| it.as_bytes())).collect();
    let target = head.uri.path_and_query().map_or("", |it| it.as_str());
    let fingerprint = digest([head.method.as_str().as_bytes(), target.as_bytes(), call.content()]);
    let request =
        request(&host, &settings, (&head.headers, &scope), fingerprint)?.ok_or_else(|| {
            refusal(
                &host,
                &catalogue::IDEMPOTENCY_KEY,
                "the app requires an idempotency key".to_owned(),
            )
        })?;
    let owner = Owner::of(head, &settings);
    // A call that has not reached the app when the runtime stops leaves its key free for another instance.
    let withdrawn = async {
        host.part().get_or_init(Tasks::default).1.cancelled().await;
        CallError::Away { app: host.app_id.to_string() }
    };
    let sending = async {
        match call.send(app, withdrawn).await {
            Ok(reply) => {
                let (ending, reply) =
                    response::keep(reply, &owner, settings.stores_server_errors).await;
                (ending, Ok(reply))
            }
            Err(error) if error.nothing_sent() => (Ending::NotDone, Err(error)),
            Err(error) => (Ending::Interrupted, Err(error)),
        }
    };
    let result = keys(&host)?.run(&request, Box::pin(sending)).await;
    let known = match result.map_err(|fault| store_fault(&host, &fault))? {
        Ok(answer) => {
            host.metrics.keyed("handled");
            return Ok(answer);
        }
        Err(known) => known,
    };
    let mut reply =
        response::replay(stored(&host, known)?, &owner).map_err(|why| withheld(&host, &why))?;
    if let Some(whole) = reply.extensions_mut().remove::<Whole>() {
        *reply.body_mut() = body::full(held(&host.settings.body_memory, whole)?);
    }
    host.metrics.keyed("replayed");
    Ok(Ok(reply))
}

fn withheld(host: &Host, why: &Withheld) -> Fault {
    match why {
        Withheld::OtherOwner => {
            let message = "the request with this idempotency key was done, and its response goes only to the credentials that it had";
            refusal(host, &catalogue::IDEMPOTENCY_MISMATCH, message.to_owned())
        }
        Withheld::UnknownOwner { status } => {
            let message = format!(
                "the request with this idempotency key was done and answered with {status}, but its credentials were not stored"
            );
            refusal(host, &catalogue::IDEMPOTENCY_NOT_STORED, message)
        }
        Withheld::NoBody { status } => {
            let message = format!(
                "the request with this idempotency key was done and answered with {status}, but the response was too large to store, or cut off"
            );
            refusal(host, &catalogue::IDEMPOTENCY_NOT_STORED, message)
        }
    }
}

fn is_grpc(head: &Parts) -> bool {
    head.headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

fn reply(is_grpc: bool, fault: Fault) -> Reply {
    if is_grpc {
        fault.into_status().into_http::<()>().map(|()| body::empty())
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
