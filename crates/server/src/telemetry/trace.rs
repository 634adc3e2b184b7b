//! Distributed tracing: context propagation, sampling, and the sink for finished spans.
//!
//! W3C Trace Context comes in by header or gRPC metadata (or, from older gRPC clients, in binary form), goes into every
//! event published and every call passed on, and ends as a [`FinishedSpan`] in a [`TelemetrySink`] that the node
//! exports from. Nothing here waits or does I/O: a span that is not sampled costs three numbers.

use crate::{RareHeaders, names};
use http::{HeaderMap, HeaderName, HeaderValue};
use outrigger_calls::header_value;
use outrigger_kernel::{Mono, TraceContext, Wall, World};
use std::{
    borrow::Cow,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

static TRACEPARENT: HeaderName = HeaderName::from_static(names::TRACEPARENT);
static TRACESTATE: HeaderName = HeaderName::from_static(names::TRACESTATE);
static BAGGAGE: HeaderName = HeaderName::from_static(names::BAGGAGE);
static GRPC_TRACE_BIN: HeaderName = HeaderName::from_static(names::GRPC_TRACE_BIN);

/// The size of `grpc-trace-bin`, before it is encoded.
const BINARY_BYTES: usize = 29;

/// Receives spans as they end. Must not block: it is called on the request's own task.
pub trait TelemetrySink: Send + Sync + 'static {
    /// Takes a finished, sampled span.
    fn span(&self, span: FinishedSpan);

    /// Whether the sink exports spans, rather than discarding them.
    fn exports(&self) -> bool {
        true
    }
}

/// A sink that discards all spans.
#[derive(Clone, Copy, Debug, Default)]
pub struct NoTelemetry;

impl TelemetrySink for NoTelemetry {
    fn span(&self, _span: FinishedSpan) {}

    fn exports(&self) -> bool {
        false
    }
}

/// A span that has ended.
#[derive(Clone, Debug)]
pub struct FinishedSpan {
    /// The span's name, such as `GetState` or `pubsub/orders`.
    pub name: Cow<'static, str>,
    /// The span's role in a call.
    pub kind: SpanKind,
    /// The app that the span belongs to; exporters call it the service.
    pub app_id: std::sync::Arc<str>,
    /// Trace and span id.
    pub context: TraceContext,
    /// The id of the parent span.
    pub parent: Option<u64>,
    /// The start time.
    pub start: Wall,
    /// The duration.
    pub duration: Duration,
    /// The attributes, named by the OpenTelemetry conventions.
    pub attributes: Vec<(&'static str, AttributeValue)>,
    /// Whether the operation failed.
    pub status: SpanStatus,
    /// Links to other spans that caused this one, for batches of messages.
    pub links: Vec<TraceContext>,
}

/// The role of a span in a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpanKind {
    /// Serves a request.
    Server,
    /// Makes a request.
    Client,
    /// Sends a message.
    Producer,
    /// Handles a message.
    Consumer,
}

/// How a span ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpanStatus {
    /// Nothing to report.
    Unset,
    /// The operation failed, with this message.
    Error(String),
}

/// The value of an attribute.
#[derive(Clone, Debug, PartialEq)]
pub enum AttributeValue {
    /// Text.
    Text(String),
    /// A whole number.
    Number(i64),
}

impl From<&str> for AttributeValue {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

/// The trace context of a request, with the parts that are only propagated.
#[derive(Clone, Debug)]
pub struct Trace {
    /// The span this request runs in.
    pub context: TraceContext,
    /// The caller's span.
    pub parent: Option<u64>,
    /// `tracestate`, as received.
    pub state: Option<HeaderValue>,
    /// `baggage`, as received.
    pub baggage: Option<HeaderValue>,
}

/// Which traces are recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sampling {
    /// The share of new traces, 0 to 1.
    pub rate: f64,
    /// Whether the rate also applies to incoming traces, whatever their sampled flag says.
    pub overrules_callers: bool,
}

impl From<f64> for Sampling {
    fn from(rate: f64) -> Self {
        Self { rate, overrules_callers: false }
    }
}

impl Sampling {
    /// Whether a trace is sampled. The decision depends only on its id, as in OpenTelemetry's samplers, so that all
    /// services with the same rate agree.
    fn records(self, trace_id: u128) -> bool {
        let drawn = (trace_id as u64) >> 1;
        self.rate >= 1.0 || (drawn as f64) < self.rate * (1_u64 << 63) as f64
    }

    /// The context of an incoming trace, with the sampling decision that applies here.
    fn continued(self, context: TraceContext) -> TraceContext {
        let sampled =
            if self.overrules_callers { self.records(context.trace_id) } else { context.sampled };
        TraceContext { sampled, ..context }
    }
}

/// The current [`Sampling`], shared by all clones.
#[derive(Clone, Debug, Default)]
pub struct SamplingRate(Arc<(AtomicU64, AtomicBool)>);

impl SamplingRate {
    /// Starts with `sampling`.
    #[must_use]
    pub fn new(sampling: impl Into<Sampling>) -> Self {
        let new = Self::default();
        new.set(sampling);
        new
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> Sampling {
        let (rate, overrules_callers) = &*self.0;
        Sampling {
            rate: f64::from_bits(rate.load(Ordering::Relaxed)),
            overrules_callers: overrules_callers.load(Ordering::Relaxed),
        }
    }

    /// Replaces the value.
    pub fn set(&self, sampling: impl Into<Sampling>) {
        let Sampling { rate, overrules_callers } = sampling.into();
        self.0.0.store(rate.to_bits(), Ordering::Relaxed);
        self.0.1.store(overrules_callers, Ordering::Relaxed);
    }
}

impl Trace {
    /// Continues the trace that `headers` carry, or begins one.
    #[must_use]
    pub fn from_headers(
        world: &dyn World,
        headers: &HeaderMap,
        sampling: impl Into<Sampling>,
    ) -> Self {
        let sampling = sampling.into();
        let parent = headers
            .get_rare(&TRACEPARENT)
            .and_then(|value| TraceContext::parse(value.to_str().ok()?))
            .or_else(|| headers.get_rare(&GRPC_TRACE_BIN).and_then(from_binary_header));
        let Some(parent) = parent else {
            // State without a parent means nothing; baggage does not depend on one.
            let baggage = joined(headers, &BAGGAGE);
            return Self { baggage, ..Self::root(world, sampling) };
        };
        Self {
            context: sampling.continued(parent.child(world)),
            parent: Some(parent.span_id),
            state: joined(headers, &TRACESTATE),
            baggage: joined(headers, &BAGGAGE),
        }
    }

    /// Begins a trace.
    #[must_use]
    pub fn root(world: &dyn World, sampling: impl Into<Sampling>) -> Self {
        let context = TraceContext::root(world, false);
        let context =
            TraceContext { sampled: sampling.into().records(context.trace_id), ..context };
        Self { context, parent: None, state: None, baggage: None }
    }

    /// Continues the trace that an event's attributes carry, or begins one.
    #[must_use]
    pub fn from_event(
        world: &dyn World,
        traceparent: Option<&str>,
        tracestate: Option<&str>,
        sampling: impl Into<Sampling>,
    ) -> Self {
        let sampling = sampling.into();
        let Some(parent) = traceparent.and_then(TraceContext::parse) else {
            return Self::root(world, sampling);
        };
        Self {
            context: sampling.continued(parent.child(world)),
            parent: Some(parent.span_id),
            state: tracestate.and_then(|s| header_value(s).ok()),
            baggage: None,
        }
    }

    /// Writes the headers with which the next hop continues this trace; `exports` as for [`Self::passed_on`].
    pub fn write(&self, headers: &mut HeaderMap, exports: bool) {
        self.for_each_header(exports, |name, value| drop(headers.insert(name, value)));
    }

    /// Adds the same headers to a list.
    pub(crate) fn push_headers(&self, list: &mut Vec<(HeaderName, HeaderValue)>, exports: bool) {
        self.for_each_header(exports, |name, value| list.push((name, value)));
    }

    /// The headers that [`Self::write`] writes.
    pub fn headers(&self, exports: bool) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        let parent = self.parent_header(exports).map(|value| (TRACEPARENT.clone(), value));
        let state = self.state.clone().map(|value| (TRACESTATE.clone(), value));
        let baggage = self.baggage.clone().map(|value| (BAGGAGE.clone(), value));
        parent.into_iter().chain(state).chain(baggage)
    }

    fn parent_header(&self, exports: bool) -> Option<HeaderValue> {
        HeaderValue::from_bytes(&self.passed_on(exports).traceparent()).ok()
    }

    /// Hands over the items of [`Self::headers`] without the cost of moving them through an iterator.
    fn for_each_header(&self, exports: bool, mut take: impl FnMut(HeaderName, HeaderValue)) {
        if let Some(parent) = self.parent_header(exports) {
            take(TRACEPARENT.clone(), parent);
        }
        if let Some(state) = &self.state {
            take(TRACESTATE.clone(), state.clone());
        }
        if let Some(baggage) = &self.baggage {
            take(BAGGAGE.clone(), baggage.clone());
        }
    }

    /// Adds the trace id to the response, if the caller traces or the request is sampled. A header that the app has set
    /// stays.
    pub fn answer(&self, headers: &mut HeaderMap) {
        let of_interest = self.parent.is_some() || self.context.sampled;
        if of_interest
            && !headers.has_rare(&TRACEPARENT)
            && let Ok(value) = HeaderValue::from_bytes(&self.context.traceparent())
        {
            headers.insert(&TRACEPARENT, value);
        }
    }

    /// The parent context for this request's calls and events: its own span, or the caller's if its own is not
    /// exported, so that the trace has no gap.
    #[must_use]
    pub fn passed_on(&self, exports: bool) -> TraceContext {
        match self.parent {
            Some(span_id) if !(exports && self.context.sampled) => {
                TraceContext { span_id, ..self.context }
            }
            _ => self.context,
        }
    }

    /// `tracestate` as text.
    #[must_use]
    pub fn state_text(&self) -> Option<&str> {
        self.state.as_ref()?.to_str().ok()
    }
}

/// The values of a repeated header, joined with commas.
fn joined(headers: &HeaderMap, name: &HeaderName) -> Option<HeaderValue> {
    if !headers.has_rare(name) {
        return None;
    }
    let mut lines = headers.get_all(name).iter();
    let first = lines.next()?;
    let rest: Vec<&[u8]> = lines.map(HeaderValue::as_bytes).collect();
    if rest.is_empty() {
        return Some(first.clone());
    }
    let parts: Vec<&[u8]> = std::iter::once(first.as_bytes()).chain(rest).collect();
    HeaderValue::from_bytes(&parts.join(&b","[..])).ok()
}

/// The start time of an operation, on the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Started {
    wall: Wall,
    mono: Mono,
}

impl Started {
    /// The current time.
    #[must_use]
    pub fn now(world: &dyn World) -> Self {
        Self { wall: world.wall(), mono: world.mono() }
    }

    /// The start of the span of `trace`, at `mono`. Only a sampled span needs the wall clock, which is slow to read, so for any
    /// other [`Self::wall`] is 0.
    #[must_use]
    pub fn of_span(world: &dyn World, trace: &Trace, mono: Mono) -> Self {
        let wall = if trace.context.sampled {
            world.wall().minus(world.mono().since(mono))
        } else {
            Wall(0)
        };
        Self { wall, mono }
    }

    /// The time since the start.
    #[must_use]
    pub fn elapsed(self, world: &dyn World) -> Duration {
        world.mono().since(self.mono)
    }

    /// The start on the wall clock.
    #[must_use]
    pub fn wall(self) -> Wall {
        self.wall
    }
}

/// Adds the trace context of `headers` in binary form too, the only form that some gRPC clients know.
pub fn add_binary(headers: &mut HeaderMap) {
    if let Some(value) = headers.get(&TRACEPARENT).and_then(to_binary_header) {
        headers.insert(&GRPC_TRACE_BIN, value);
    }
}

/// The same for a list of headers.
pub(crate) fn push_binary(list: &mut Vec<(HeaderName, HeaderValue)>) {
    let parent = list.iter().find(|(name, _)| *name == TRACEPARENT);
    if let Some(value) = parent.and_then(|(_, value)| to_binary_header(value)) {
        list.push((GRPC_TRACE_BIN.clone(), value));
    }
}

/// The `grpc-trace-bin` for a `traceparent`.
fn to_binary_header(parent: &HeaderValue) -> Option<HeaderValue> {
    use base64::{Engine, engine::general_purpose};
    let TraceContext { trace_id, span_id, sampled } = TraceContext::parse(parent.to_str().ok()?)?;
    let mut bytes = [0; BINARY_BYTES];
    bytes[2..18].copy_from_slice(&trace_id.to_be_bytes());
    bytes[18] = 1;
    bytes[19..27].copy_from_slice(&span_id.to_be_bytes());
    bytes[27..].copy_from_slice(&[2, u8::from(sampled)]);

    let mut text = [0; 2 * BINARY_BYTES];
    let length = general_purpose::STANDARD_NO_PAD.encode_slice(bytes, &mut text).ok()?;
    HeaderValue::from_bytes(&text[..length]).ok()
}

/// `grpc-trace-bin`: version 0, then fields 0 (trace id, 16 bytes), 1 (span id, 8 bytes) and 2 (options, 1 byte).
fn from_binary_header(value: &HeaderValue) -> Option<TraceContext> {
    use base64::{Engine, engine::general_purpose};
    let text = value.as_bytes();
    let bytes = general_purpose::STANDARD_NO_PAD
        .decode(text)
        .or_else(|_| general_purpose::STANDARD.decode(text))
        .ok()?;
    let [0, 0, trace @ .., 2, options] = bytes.as_slice() else { return None };
    let (trace_id, rest) = trace.split_at_checked(16)?;
    let (1, span_id) = (*rest.first()?, rest.get(1..)?) else { return None };

    let trace_id = u128::from_be_bytes(trace_id.try_into().ok()?);
    let span_id = u64::from_be_bytes(span_id.try_into().ok()?);
    (trace_id != 0 && span_id != 0).then_some(TraceContext {
        trace_id,
        span_id,
        sampled: options & 1 == 1,
    })
}

#[cfg(test)]
mod tests {
    use super::{Sampling, Trace};
    use crate::names;
    use base64::{Engine, engine::general_purpose::STANDARD_NO_PAD};
    use http::{HeaderMap, HeaderValue};
    use outrigger_sim::SimWorld;

    const PARENT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(n, v)| (n.parse().unwrap(), HeaderValue::from_str(v).unwrap())).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn continues_an_incoming_trace() {
        let world = SimWorld::new(1);
        let given = headers(&[("traceparent", PARENT), ("tracestate", "a=1"), ("baggage", "b=2")]);
        let trace = Trace::from_headers(&*world, &given, 0.0);
        assert_eq!(trace.parent, Some(0x00f0_67aa_0ba9_02b7));
        assert!(trace.context.sampled && trace.context.span_id != 0x00f0_67aa_0ba9_02b7);

        let mut next = HeaderMap::new();
        trace.write(&mut next, false);
        assert_eq!(next[names::TRACEPARENT], PARENT, "a span that is not exported leaves a gap");
        trace.write(&mut next, true);
        assert_eq!(next[names::TRACEPARENT], trace.context.to_string());
        assert_eq!(
            (&next[names::TRACESTATE], &next[names::BAGGAGE]),
            (&"a=1".parse().unwrap(), &"b=2".parse().unwrap())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn an_overruling_sampler_ignores_the_callers_flag() {
        let world = SimWorld::new(1);
        let unsampled = PARENT.replace("-01", "-00");
        for (parent, rate, sampled) in [(unsampled.as_str(), 1.0, true), (PARENT, 0.0, false)] {
            let sampling = Sampling { rate, overrules_callers: true };
            let trace =
                Trace::from_headers(&*world, &headers(&[("traceparent", parent)]), sampling);
            assert_eq!(trace.context.sampled, sampled);
            let trace = Trace::from_event(&*world, Some(parent), None, sampling);
            assert_eq!((trace.context.sampled, trace.parent.is_some()), (sampled, true));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn repeated_headers_are_joined_and_unexported_spans_are_skipped() {
        let world = SimWorld::new(1);
        let mut given = headers(&[("traceparent", PARENT), ("tracestate", "a=1")]);
        given.append("tracestate", HeaderValue::from_static("b=2"));
        let trace = Trace::from_headers(&*world, &given, 0.0);
        assert_eq!(trace.state_text(), Some("a=1,b=2"));
        assert_eq!(trace.passed_on(false).to_string(), PARENT);
        assert_eq!(trace.passed_on(true), trace.context);
        let root = Trace::root(&*world, 1.0);
        assert_eq!(root.passed_on(false), root.context);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_the_binary_form() {
        let world = SimWorld::new(1);
        let mut bytes = vec![0, 0];
        bytes.extend([0x4b; 16]);
        bytes.push(1);
        bytes.extend([0x0f; 8]);
        bytes.extend([2, 1]);
        let encoded = STANDARD_NO_PAD.encode(&bytes);
        let trace = Trace::from_headers(&*world, &headers(&[("grpc-trace-bin", &encoded)]), 0.0);
        assert_eq!(trace.parent, Some(0x0f0f_0f0f_0f0f_0f0f));
        assert_eq!(trace.context.trace_id, u128::from_be_bytes([0x4b; 16]));

        let mut next = headers(&[("traceparent", PARENT)]);
        super::add_binary(&mut next);
        next.remove("traceparent");
        let trace = Trace::from_headers(&*world, &next, 0.0);
        assert_eq!(trace.parent, Some(0x00f0_67aa_0ba9_02b7), "as it is written");
        for cut in 0..bytes.len() {
            let encoded = STANDARD_NO_PAD.encode(&bytes[..cut]);
            let trace =
                Trace::from_headers(&*world, &headers(&[("grpc-trace-bin", &encoded)]), 0.0);
            assert_eq!(trace.parent, None, "{cut} bytes");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn starts_a_new_trace_without_a_valid_parent() {
        let world = SimWorld::new(1);
        let broken =
            headers(&[("traceparent", "00-zz"), ("tracestate", "a=1"), ("baggage", "b=2")]);
        let trace = Trace::from_headers(&*world, &broken, 1.0);
        assert!(trace.parent.is_none() && trace.state.is_none() && trace.baggage.is_some());
        assert!(trace.context.sampled);
        let sampled =
            |rate: f64| (0..10_000).filter(|_| Trace::root(&*world, rate).context.sampled).count();
        assert_eq!(sampled(0.0), 0);
        assert_eq!(sampled(1.0), 10_000);
        assert!((800..1200).contains(&sampled(0.1)), "{}", sampled(0.1));
    }
}
