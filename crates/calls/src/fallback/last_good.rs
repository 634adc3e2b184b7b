//! The fallback's store of last good answers: their keys, and how they are copied while they stream.
//!
//! They are kept under all that was asked, headers included but for those that say nothing of what is wanted ([`ASIDE`]): a
//! caller that asked as another user gets nothing that was said to the first. The copy delays no caller.
//!
//! Of gRPC only calls with one message each way have one, and the request's message is part of what was asked.

use super::{CallFallback, ReplayableBody, StaticAnswer};
use crate::{
    Body, Invocation, fault_injection, grpc,
    invoke::{PolledFrame, observed},
    response_cache::{DEGRADED, is_no_store},
};
use bytes::{Bytes, BytesMut};
use http::{Response, StatusCode, header};
use http_body::Body as _;
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::LastGood;
use std::{sync::Arc, time::Duration};

/// Request headers that say nothing of what is wanted: which proxies it passed, its number, its deadline.
const ASIDE: [&str; 19] = [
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

/// How long the end of a request is waited for that was not read before its call failed. One with a single message ends with
/// it; one that goes on is a stream, for which nothing is kept.
const END_WITHIN: Duration = Duration::from_millis(100);

/// What was asked, under which the answer is kept.
pub(super) struct LastGoodKey {
    head: String,
    /// The request's message, where that is part of it.
    message: Option<ReplayableBody>,
}

impl LastGoodKey {
    /// What `call` asks; `message` is its body, where that counts.
    pub(super) fn of(call: &Invocation<'_>, message: Option<ReplayableBody>) -> Self {
        Self { head: key(call), message }
    }

    /// The last good answer to it, and when it was given.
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

    /// `None` for what nothing is kept of.
    fn key(&self, message: Option<Bytes>) -> Option<String> {
        if self.message.is_none() {
            return Some(self.head.clone());
        }
        let message = message.filter(|message| grpc::is_one_message(message))?;
        let mut key = [&self.head, "\n\n"].concat();
        key.extend(message.iter().map(|byte| char::from(*byte)));
        Some(key)
    }
}

/// Under what the last good answer to a call is kept.
fn key(call: &Invocation<'_>) -> String {
    let mut key = format!("{}\n{}", call.target.scope(), call.path.as_str());
    if let Some(query) = call.query {
        key.push('?');
        key.push_str(query);
    }
    let aside = |name: &str| ASIDE.contains(&name) || name.starts_with("outrigger-");
    let mut headers: Vec<_> =
        call.headers.iter().filter(|(name, _)| !aside(name.as_str())).collect();
    // In one order, whatever order they were sent in; those of one name stay as they are.
    headers.sort_by_key(|(name, _)| name.as_str());
    // Of the proxies on the way, only for which host: one may serve several.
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
        // Names and values have no line breaks, so that nothing can pass for something else.
        key.push('\n');
        key.push_str(name.as_str());
        key.push(':');
        key.extend(value.as_bytes().iter().map(|byte| char::from(*byte)));
    }
    key
}

/// Copies a good answer as it flows by, if it may be kept.
pub(super) fn keep(
    fallback: &CallFallback,
    asked: Option<LastGoodKey>,
    answer: Response<Body>,
    world: &dyn World,
) -> Response<Body> {
    let (status, limit) = (answer.status(), fallback.settings.body_max);
    let is_whole = status.is_success() && status != StatusCode::PARTIAL_CONTENT;
    let fits = answer.body().size_hint().lower() <= limit as u64;
    // One that was not the target's own a moment ago does not become younger by being given again.
    let is_own =
        !answer.headers().contains_key(DEGRADED) && !fault_injection::is_fault_injected(&answer);
    let varies = answer.headers().get_all(header::VARY).iter().any(|value| value == "*");
    let may_keep = is_whole && fits && is_own && !varies && !is_no_store(answer.headers());
    let Some(asked) = asked.filter(|_| may_keep) else { return answer };
    let mut headers = answer.headers().clone();
    headers.remove("cache-status");
    headers.remove(header::SET_COOKIE);
    let copy = StaticAnswer { headers, ..StaticAnswer::new(status) };
    let (kept, at) = (Some(Arc::clone(fallback.last_good())), world.mono());
    let mut copied = Copied { asked, copy, seen: BytesMut::new(), limit, kept, at };
    answer.map(|body| observed(body, move |frame, is_last| copied.saw(frame, is_last)))
}

/// An answer that is copied as it flows by, and kept when it has come to its end.
struct Copied {
    asked: LastGoodKey,
    copy: StaticAnswer,
    seen: BytesMut,
    limit: usize,
    /// `None` once the copy is kept, or is not to be.
    kept: Option<Arc<LastGood<String, StaticAnswer>>>,
    at: Mono,
}

impl Copied {
    /// Whether the status is yet to come, in trailers.
    fn is_grpc(&self) -> bool {
        self.asked.message.is_some()
    }

    fn ended(&mut self) {
        let message = self.asked.message.as_ref().and_then(ReplayableBody::whole);
        let Some((kept, key)) = self.kept.take().zip(self.asked.key(message)) else { return };
        let body = std::mem::take(&mut self.seen).freeze();
        let heads = self.copy.headers.iter().chain(&self.copy.trailers);
        let headers: usize = heads.map(|(name, value)| name.as_str().len() + value.len()).sum();
        let bytes = key.len() + headers + body.len();
        kept.keep(key, StaticAnswer { body, ..self.copy.clone() }, bytes, self.at);
    }

    fn saw(&mut self, frame: &PolledFrame, is_last: bool) {
        match frame {
            _ if self.kept.is_none() => {}
            None if !self.is_grpc() => self.ended(),
            Some(Ok(frame)) => match (frame.data_ref(), frame.trailers_ref()) {
                (Some(data), _) if data.len() <= self.limit - self.seen.len() => {
                    self.seen.extend_from_slice(data);
                    if is_last && !self.is_grpc() {
                        self.ended();
                    }
                }
                (_, Some(trailers))
                    if self.is_grpc()
                        && trailers.get(grpc::GRPC_STATUS).is_some_and(|code| code == "0")
                        && grpc::is_one_message(&self.seen) =>
                {
                    self.copy.trailers.clone_from(trailers);
                    self.ended();
                }
                // Too long; and other trailers belong to this answer.
                _ => (self.kept, self.seen) = (None, BytesMut::new()),
            },
            Some(Err(_)) | None => self.kept = None,
        }
    }
}
