//! The fallback's store of last good responses: their keys, and how they are copied while they stream.
//!
//! The key is the whole request, headers included, except those that do not affect the response ([`IGNORED_HEADERS`]): a request
//! made as one user never gets a response stored for another. Copying does not delay the caller.
//!
//! For gRPC only unary calls are stored, and the request message is part of the key.

use super::ReplayableBody;
use crate::{
    Body, CallFallback, Invocation, StaticAnswer, fault_injection, grpc_wire,
    marks::DEGRADED,
    observed_body::{PolledFrame, observed},
    response_cache::is_no_store,
};
use bytes::{Bytes, BytesMut};
use http::{Response, StatusCode, header};
use http_body::Body as _;
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::LastGood;
use std::{sync::Arc, time::Duration};

/// Request headers that are not part of the key, such as those for tracing, proxies and deadlines.
const IGNORED_HEADERS: [&str; 19] = [
    "traceparent",
    "tracestate",
    "grpc-trace-bin",
    "grpc-timeout",
    "baggage",
    "x-request-id",
    "x-correlation-id",
    "user-agent",
    "connection",
    "content-length",
    "cache-control",
    "pragma",
    "priority",
    "if-none-match",
    "if-modified-since",
    "forwarded",
    "x-forwarded-for",
    "x-request-timeout",
    "x-envoy-expected-rq-timeout-ms",
];

/// How long to wait for the end of a request body that was not read before its call failed. A unary request ends with
/// its message; one that continues is a stream, for which nothing is stored.
const END_WITHIN: Duration = Duration::from_millis(100);

/// The key of a last good response.
pub(super) struct LastGoodKey {
    head: String,
    /// The request message, if it is part of the key.
    message: Option<ReplayableBody>,
}

impl LastGoodKey {
    /// The key of `call`; `message` is its body, if that is part of the key.
    pub(super) fn of(call: &Invocation<'_>, message: Option<ReplayableBody>) -> Self {
        Self { head: key(call), message }
    }

    /// The last good response for this key, and when it was stored.
    pub(super) async fn last_good(
        &self,
        fallback: &CallFallback,
        deadline: Deadline,
        world: &dyn World,
    ) -> Option<(Mono, StaticAnswer)> {
        let soon = deadline.earliest(Deadline::after(world, END_WITHIN));
        let message = match &self.message {
            Some(body) => body.whole_by(world, soon).await,
            None => None,
        };
        fallback.last_good().get(&self.key(message)?)
    }

    /// The key as text; `None` if a gRPC request is not exactly one message.
    fn key(&self, message: Option<Bytes>) -> Option<String> {
        if self.message.is_none() {
            return Some(self.head.clone());
        }
        let message = message.filter(|message| grpc_wire::is_one_message(message))?;
        let mut key = [&self.head, "\n\n"].concat();
        key.extend(message.iter().map(|byte| char::from(*byte)));
        Some(key)
    }
}

/// The part of the key that comes from target, path, query and headers.
fn key(call: &Invocation<'_>) -> String {
    let mut key = format!("{}\n{}", call.target.scope(), call.path.as_str());
    if let Some(query) = call.query {
        key.push('?');
        key.push_str(query);
    }

    let selecting = [crate::marks::SUBJECT, crate::marks::GATEWAY, crate::marks::VERSION];
    let is_ignored = |name: &str| {
        IGNORED_HEADERS.contains(&name)
            || name.starts_with("outrigger-") && selecting.iter().all(|selector| selector != name)
    };
    let mut headers: Vec<_> =
        call.headers.iter().filter(|(name, _)| !is_ignored(name.as_str())).collect();
    // Sort by name, so that the order of headers does not matter; values of one name keep their order.
    headers.sort_by_key(|(name, _)| name.as_str());

    // Of `Forwarded` only the hosts count: one target may serve several.
    let forwarded = call.headers.get_all(header::FORWARDED).iter();
    let elements = forwarded.filter_map(|value| value.to_str().ok());
    let pairs = elements.flat_map(|value| value.split([',', ';'])).map(str::trim);
    for host in
        pairs.filter(|pair| pair.get(..5).is_some_and(|name| name.eq_ignore_ascii_case("host=")))
    {
        key.push('\n');
        key.push_str(host);
    }

    for (name, value) in headers {
        // Names and values have no line breaks, so the key is unambiguous.
        key.push('\n');
        key.push_str(name.as_str());
        key.push(':');
        key.extend(value.as_bytes().iter().map(|byte| char::from(*byte)));
    }
    key
}

/// Copies a good response into the store while it streams, if it may be stored.
pub(super) fn keep(
    fallback: &CallFallback,
    request_key: Option<LastGoodKey>,
    response: Response<Body>,
    world: &dyn World,
) -> Response<Body> {
    let status = response.status();
    let limit = fallback.settings().body_max;
    let is_whole = status.is_success() && status != StatusCode::PARTIAL_CONTENT;
    let fits = response.body().size_hint().lower() <= limit as u64;

    // A degraded or fault-injected response must not be stored as a fresh good one.
    let is_own = !response.headers().contains_key(DEGRADED)
        && !fault_injection::is_fault_injected(&response);
    let varies = response.headers().get_all(header::VARY).iter().any(|value| value == "*");
    let may_keep = is_whole && fits && is_own && !varies && !is_no_store(response.headers());
    if !may_keep {
        return response;
    }
    let Some(request_key) = request_key else { return response };
    let mut headers = response.headers().clone();
    headers.remove("cache-status");
    headers.remove(header::SET_COOKIE);

    let copy = StaticAnswer { headers, ..StaticAnswer::new(status) };
    let store = Some(Arc::clone(fallback.last_good()));
    let at = world.mono();
    let mut recorder = Recorder { request_key, copy, seen: BytesMut::new(), limit, store, at };
    response.map(|body| observed(body, move |frame, is_last| recorder.observe(frame, is_last)))
}

/// Copies a response while it streams, and stores it when it ends.
struct Recorder {
    request_key: LastGoodKey,
    copy: StaticAnswer,
    seen: BytesMut,
    limit: usize,
    /// The store; `None` once the copy is stored or abandoned.
    store: Option<Arc<LastGood<String, StaticAnswer>>>,
    at: Mono,
}

impl Recorder {
    /// Whether the response is gRPC, whose status comes in the trailers.
    fn is_grpc(&self) -> bool {
        self.request_key.message.is_some()
    }

    fn finish(&mut self) {
        let message = self.request_key.message.as_ref().and_then(ReplayableBody::whole);
        let Some((store, key)) = self.store.take().zip(self.request_key.key(message)) else {
            return;
        };
        let body = std::mem::take(&mut self.seen).freeze();
        let heads = self.copy.headers.iter().chain(&self.copy.trailers);
        let headers: usize = heads.map(|(name, value)| name.as_str().len() + value.len()).sum();
        let bytes = key.len() + headers + body.len();
        store.keep(key, StaticAnswer { body, ..self.copy.clone() }, bytes, self.at);
    }

    fn observe(&mut self, frame: &PolledFrame, is_last: bool) {
        match frame {
            _ if self.store.is_none() => {}
            None if !self.is_grpc() => self.finish(),
            Some(Ok(frame)) => match (frame.data_ref(), frame.trailers_ref()) {
                (Some(data), _) if data.len() <= self.limit - self.seen.len() => {
                    self.seen.extend_from_slice(data);
                    if is_last && !self.is_grpc() {
                        self.finish();
                    }
                }
                (_, Some(trailers))
                    if self.is_grpc()
                        && trailers.get(grpc_wire::GRPC_STATUS).is_some_and(|code| code == "0")
                        && grpc_wire::is_one_message(&self.seen) =>
                {
                    self.copy.trailers.clone_from(trailers);
                    self.finish();
                }
                // The body is too long, or has trailers that apply to this response only.
                _ => {
                    self.store = None;
                    self.seen = BytesMut::new();
                }
            },
            Some(Err(_)) | None => self.store = None,
        }
    }
}
