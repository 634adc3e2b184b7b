//! Fault injection into attempts: next to the wire, so that all policies above take the faults for network failures.
//!
//! `outrigger_resilience::Faults` decides which calls are hit, and until when; this file applies the faults.

use crate::{Body, CallError, Phase, Timeouts, body, grpc_wire, http_client::Outgoing};
use bytes::{Bytes, BytesMut};
use http::{HeaderName, HeaderValue, Response, StatusCode, header::CONTENT_TYPE};
use http_body::{Frame, SizeHint};
use outrigger_kernel::{BoxFuture, Mono, World};
use outrigger_resilience::{
    Abort, Corruption, FaultPlan, FaultRule, FaultTotals, Faults, Pace, reason,
};
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

/// The header that marks an injected response.
const FAULT: HeaderName = HeaderName::from_static("outrigger-fault");

/// Which faults, and for how long.
#[derive(Clone, Debug, PartialEq)]
pub struct FaultSettings {
    /// The rules: which faults hit which calls.
    pub rules: Vec<FaultRule>,
    /// How long the faults stay active after they start; a day at most.
    pub lasts: Duration,
}

/// Active faults, until they expire or an operator stops them.
#[derive(Debug)]
pub struct FaultInjection {
    settings: FaultSettings,
    faults: Faults,
}

impl FaultInjection {
    /// Starts the faults at `now`.
    #[must_use]
    pub fn begin(settings: FaultSettings, now: Mono) -> Arc<Self> {
        let faults = Faults::default();
        faults.start(settings.rules.clone(), now, Some(settings.lasts));
        Arc::new(Self { settings, faults })
    }

    /// The settings.
    #[must_use]
    pub fn settings(&self) -> &FaultSettings {
        &self.settings
    }

    /// The time until the faults expire; `None` if they are no longer active.
    #[must_use]
    pub fn left(&self, now: Mono) -> Option<Duration> {
        self.faults.on_until(now).map(|until| until.since(now))
    }

    /// Stops the faults.
    pub fn stop(&self) {
        self.faults.stop();
    }

    /// The counts of faults injected so far.
    #[must_use]
    pub fn totals(&self) -> FaultTotals {
        self.faults.totals()
    }

    /// The faults to inject into an attempt.
    pub(crate) fn plan(&self, request: &Outgoing, world: &dyn World) -> FaultPlan {
        let now = world.mono();
        if self.faults.on_until(now).is_none() {
            return FaultPlan::default();
        }
        let header = |name: &str| request.head.headers.get(name)?.to_str().ok();
        self.faults.plan(now, world.random(), header)
    }
}

/// Marks a corrupted response, so that it is neither stored nor shared with other callers.
#[derive(Clone, Copy, Debug)]
struct FaultInjected;

/// Whether an injected fault, here or on another hop, has produced or corrupted this response.
pub(crate) fn is_fault_injected(response: &Response<Body>) -> bool {
    response.extensions().get::<FaultInjected>().is_some() || response.headers().contains_key(FAULT)
}

/// The metric reasons for the faults of a plan.
pub(crate) fn reasons(plan: &FaultPlan) -> impl Iterator<Item = &'static str> {
    [
        (!plan.delay.is_zero()).then_some(reason::FAULT_DELAY),
        (plan.abort.is_some() && !plan.drops).then_some(reason::FAULT_ABORT),
        plan.drops.then_some(reason::FAULT_DROP),
        plan.corrupt.is_some().then_some(reason::FAULT_CORRUPT),
        plan.pace.is_some().then_some(reason::FAULT_BANDWIDTH),
    ]
    .into_iter()
    .flatten()
}

/// Applies the faults that come before an attempt. Returns a result if they replace the attempt.
pub(crate) async fn before(
    plan: &FaultPlan,
    is_grpc: bool,
    target: &str,
    timeouts: Timeouts,
    world: &dyn World,
) -> Option<Result<Response<Body>, CallError>> {
    let ends = timeouts.ends(world);
    let target = target.to_owned();
    if !plan.delay.is_zero() {
        // Delay no longer than the call's timeout, so as not to hold its resources past that.
        let delay_max = ends.map_or(Duration::MAX, |ends| ends.remaining(world.mono()));
        world.sleep(plan.delay.min(delay_max)).await;
    }

    if plan.drops {
        match ends {
            Some(ends) => world.sleep(ends.remaining(world.mono())).await,
            // The policy stack enforces the deadline.
            None => std::future::pending().await,
        }
        return Some(Err(CallError::Timeout { target, waiting_for: Phase::Answer }));
    }

    Some(match plan.abort? {
        Abort::Reset => Err(CallError::Broken {
            target,
            nothing_sent: false,
            source: "an injected fault".into(),
        }),
        Abort::Http(status) if !is_grpc => Ok(aborted(status)),
        Abort::Grpc(code) if !is_grpc => Ok(aborted(http_of(code))),
        Abort::Http(status) => Ok(refused(grpc_of(status))),
        Abort::Grpc(code) => Ok(refused(code)),
    })
}

/// Applies the faults that affect the response body.
pub(crate) fn after(
    plan: &FaultPlan,
    mut response: Response<Body>,
    world: &Arc<dyn World>,
) -> Response<Body> {
    if plan.corrupt.is_none() && plan.pace.is_none() {
        return response;
    }
    if plan.corrupt.is_some() {
        response.extensions_mut().insert(FaultInjected);
    }
    response.map(|rest| {
        let world = Arc::clone(world);
        let corrupt = plan.corrupt;
        let pace = plan.pace;
        body::streamed(FaultyBody { rest, corrupt, pace, held: None, world })
    })
}

fn aborted(status: u16) -> Response<Body> {
    let mut response = Response::new(body::full("an injected fault"));
    *response.status_mut() =
        StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
    headers.insert(FAULT, HeaderValue::from_static("abort"));
    response
}

fn refused(code: u16) -> Response<Body> {
    let code = u8::try_from(code).ok().and_then(grpc_wire::Code::from_number);
    let mut response =
        grpc_wire::refusal(code.unwrap_or(grpc_wire::Code::Unknown), "an injected fault");
    response.headers_mut().insert(FAULT, HeaderValue::from_static("abort"));
    response
}

/// Maps an HTTP status to a gRPC status code, as the gRPC specification does.
fn grpc_of(status: u16) -> u16 {
    match status {
        400 => 13,
        401 => 16,
        403 => 7,
        404 => 12,
        429 | 502..=504 => 14,
        _ => 2,
    }
}

fn http_of(code: u16) -> u16 {
    match code {
        3 | 11 => 400,
        16 => 401,
        7 => 403,
        5 => 404,
        6 | 10 => 409,
        8 => 429,
        12 => 501,
        14 => 503,
        4 => 504,
        _ => 500,
    }
}

/// A response body that is corrupted or throttled.
struct FaultyBody {
    rest: Body,
    corrupt: Option<Corruption>,
    pace: Option<Pace>,
    /// A delayed frame, and its timer.
    held: Option<(Bytes, BoxFuture<'static, ()>)>,
    world: Arc<dyn World>,
}

impl FaultyBody {
    fn apply_corruption(&mut self, data: Bytes) -> Bytes {
        let Some(corruption) = &mut self.corrupt else { return data };
        let mut bytes = BytesMut::from(&data[..]);
        corruption.apply(&mut bytes);
        bytes.freeze()
    }
}

impl http_body::Body for FaultyBody {
    type Data = Bytes;
    type Error = crate::BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, crate::BoxError>>> {
        let this = &mut *self;
        loop {
            if let Some((data, wait)) = &mut this.held {
                ready!(wait.as_mut().poll(cx));
                let data = std::mem::take(data);
                this.held = None;
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }

            let frame = match ready!(Pin::new(&mut this.rest).poll_frame(cx)) {
                Some(Ok(frame)) => frame,
                other => return Poll::Ready(other),
            };
            let data = match frame.into_data() {
                Ok(data) => this.apply_corruption(data),
                Err(frame) => return Poll::Ready(Some(Ok(frame))),
            };
            let Some(pace) = &mut this.pace else {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            };
            let hold = pace.hold(data.len(), this.world.mono());
            this.held = Some((data, this.world.sleep(hold)));
        }
    }

    fn is_end_stream(&self) -> bool {
        self.held.is_none() && self.rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        match &self.held {
            // The delayed frame would have to be added; give no hint instead.
            Some(_) => SizeHint::default(),
            None => self.rest.size_hint(),
        }
    }
}
