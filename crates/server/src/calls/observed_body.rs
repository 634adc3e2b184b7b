//! [`ObservedBody`]: counts a call when its response has ended, since a body can break, and gRPC has its status in the trailers.

use super::{
    arrived::has_arrived,
    ending::{CALLER_LEFT, abandoned, grpc_cause, is_failure},
    hanging,
};
use crate::{
    errors::http_of,
    host::{Host, access_log::open_spans::OpenSpans},
    observation::{CallFacts, EdgeKind, Observation, Outcome},
    trace::Started,
};
use bytes::Bytes;
use http::{Method, Response, StatusCode, header::CONTENT_TYPE};
use http_body::{Body as _, Frame, SizeHint};
use outrigger_calls::{ABANDONED_AFTER, Body, body::BoxError};
use outrigger_kernel::TraceContext;
use outrigger_work::Tracked;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tonic::Code;

/// The body of a response whose head was good. Dropping it records the call.
pub(super) struct ObservedBody {
    body: Body,
    /// The bytes that have yet to come, if the length is known. Otherwise it may be a stream, which a caller is free to leave.
    bytes_left: Option<u64>,
    failure: Option<String>,
    status: StatusCode,
    /// The method in metrics.
    method: Method,
    host: Arc<Host>,
    /// The target's namespace and name, the method, the path, and the callee in metrics, in one allocation.
    names: String,
    name_lengths: [usize; 5],
    trace: (Option<TraceContext>, bool),
    attempts: u32,
    call: CallFacts,
    /// Whether the target is an endpoint or a URL, and no app.
    is_outside: bool,
    started: Started,
    /// How long the head has taken.
    head_took: Duration,
    spans: Option<Arc<OpenSpans>>,
    _listed: Option<Tracked<hanging::Call>>,
}

impl ObservedBody {
    /// Whether the call counts only when the body of `response` ends. Server-sent events are not meant to end.
    pub(super) fn decides(response: &mut Response<Body>) -> bool {
        if has_arrived(response.body_mut()) {
            return false;
        }
        let content_type = response.headers().get(CONTENT_TYPE);
        !content_type.is_some_and(|value| value.as_bytes().starts_with(b"text/event-stream"))
    }

    /// Makes the body of `response` record the call, of which `head` is known so far. If it is sampled, `response` gets
    /// [`OpenSpans`].
    pub(super) fn wrap(
        response: &mut Response<Body>,
        host: &Arc<Host>,
        head: &Observation<'_>,
        callee: &str,
        method: &Method,
        started: Started,
        listed: Option<Tracked<hanging::Call>>,
    ) {
        let body = std::mem::take(response.body_mut());
        let bytes_left = if head.method == "HEAD" { None } else { body.size_hint().exact() };
        let spans = head.trace.filter(|trace| trace.sampled).map(|_| OpenSpans::new(host));
        if let Some(spans) = &spans {
            response.extensions_mut().insert(Arc::clone(spans));
        }

        let names = [head.target.0, head.target.1, head.method, head.operation, callee];
        *response.body_mut() = Body::new(Self {
            body,
            bytes_left,
            failure: None,
            status: response.status(),
            method: method.clone(),
            host: Arc::clone(host),
            names: names.concat(),
            name_lengths: names.map(str::len),
            trace: (head.trace, head.continues_trace),
            attempts: head.attempts,
            call: head.call,
            is_outside: head.location.is_some(),
            started,
            head_took: head.took,
            spans,
            _listed: bytes_left.and(listed),
        });
    }

    fn inspect(&mut self, frame: &Frame<Bytes>) {
        if let (Some(data), Some(left)) = (frame.data_ref(), &mut self.bytes_left) {
            *left = left.saturating_sub(data.len() as u64);
        }
        let Some(trailers) = frame.trailers_ref() else { return };
        let Some(code) = trailers.get("grpc-status") else { return };
        let code = Code::from_bytes(code.as_bytes());
        self.status = http_of(code);
        self.failure = if is_failure(self.status) { grpc_cause(trailers) } else { None };
    }
}

impl http_body::Body for ObservedBody {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let next = ready!(Pin::new(&mut self.body).poll_frame(context));
        match &next {
            Some(Ok(frame)) => self.inspect(frame),
            Some(Err(error)) => {
                self.status = StatusCode::BAD_GATEWAY;
                self.failure = Some(format!("the response ended early: {error}"));
            }
            None => self.bytes_left = None,
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ObservedBody {
    fn drop(&mut self) {
        let mut end = 0;
        let [namespace, target, method, operation, callee] = self.name_lengths.map(|length| {
            end += length;
            &self.names[end - length..end]
        });
        let took = self.started.elapsed(&*self.host.world);

        // A caller that leaves at once has wanted only the head.
        let has_waited = took.saturating_sub(self.head_took) >= ABANDONED_AFTER;
        if self.failure.is_none() && has_waited && self.bytes_left.is_some_and(|left| left > 0) {
            self.status = abandoned();
            self.failure = Some(CALLER_LEFT.to_owned());
        }
        if let Some((spans, cause)) = self.spans.as_ref().zip(self.failure.as_ref()) {
            spans.fail(cause);
        }

        let outcome = Outcome::of(self.failure.as_ref());
        self.host.metrics.invoked(callee, &self.method, self.status, took);
        self.host.metrics.observe(&Observation {
            method,
            operation,
            trace: self.trace.0,
            continues_trace: self.trace.1,
            attempts: self.attempts,
            call: self.call,
            location: self.is_outside.then_some(target),
            ..Observation::new(EdgeKind::Call, (namespace, target), took, outcome)
        });
    }
}
