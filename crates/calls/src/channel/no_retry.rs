//! Retry suppression across hops: remembers the traces in which retries were exhausted, so that upstream hops do not retry
//! too.
//!
//! ```text
//!   web --[trace 7]--> shop --[trace 7]--> stock      tried three times, then given up
//!       <--500, outrigger-retry: no-- <--500--        so the runtime of web does not try it all again
//! ```
//!
//! Each hop that retries multiplies the attempts of the hop before it, unless that hop learns that retries are
//! exhausted. The runtime tells its app (`outrigger-retry: no`), but few apps forward the header. Nearly all forward
//! the trace context, so the app's runtime remembers for a few seconds the traces in which a call made by the app
//! exhausted its retries, and adds the header to the app's own failure responses in those traces.

use crate::{AppChannel, Body, CallError, marks::RETRY, outcome::grpc_class};
use http::{HeaderValue, Response};
use outrigger_kernel::{Mono, TraceContext, World};
use outrigger_resilience::Class;
use parking_lot::Mutex;
use std::{
    collections::HashSet,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

const NO: HeaderValue = HeaderValue::from_static("no");

/// The minimum time a trace is remembered; the maximum is twice that.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// The size at which a generation is rotated early.
const KEPT_MAX: usize = 4_096;

/// The traces in which a call recently exhausted its retries.
#[derive(Debug, Default)]
pub(crate) struct NoRetryTraces {
    /// Whether any trace is remembered; read without the lock.
    any: AtomicBool,
    traces: Mutex<Traces>,
}

/// Two generations of trace ids; the older one is dropped as a whole.
#[derive(Debug, Default)]
struct Traces {
    since: Mono,
    new: HashSet<u128>,
    old: HashSet<u128>,
}

impl Traces {
    fn age(&mut self, now: Mono) {
        let age = now.since(self.since);
        if age < KEPT_FOR && self.new.len() < KEPT_MAX {
            return;
        }
        self.old = std::mem::take(&mut self.new);
        if age >= KEPT_FOR * 2 {
            self.old.clear();
        }
        self.since = now;
    }
}

impl NoRetryTraces {
    fn add(&self, trace: u128, now: Mono) {
        let mut traces = self.traces.lock();
        traces.age(now);
        traces.new.insert(trace);
        self.any.store(true, Relaxed);
    }

    fn has(&self, trace: u128, now: Mono) -> bool {
        let mut traces = self.traces.lock();
        traces.age(now);
        self.any.store(!traces.new.is_empty() || !traces.old.is_empty(), Relaxed);
        traces.new.contains(&trace) || traces.old.contains(&trace)
    }
}

impl AppChannel {
    /// Records the result of a call that this channel's app made within `trace`. If the result says not to retry, the
    /// app's own failure responses in the same trace will say so too.
    pub fn remember_no_retry(
        &self,
        trace: &TraceContext,
        result: &Result<Response<Body>, CallError>,
    ) {
        let forbids_retry = match result {
            Ok(response) => response.headers().get(RETRY).is_some_and(|word| *word == NO),
            Err(error) => error.advice().contains(&(RETRY, NO)),
        };
        if forbids_retry {
            self.no_retry.add(trace.trace_id, self.world.mono());
        }
    }
}

impl NoRetryTraces {
    /// Adds `outrigger-retry: no` to a failure response of the app in a remembered trace, unless the app set the header
    /// itself.
    pub(crate) fn mark(
        &self,
        trace: Option<&HeaderValue>,
        response: &mut Response<Body>,
        world: &dyn World,
    ) {
        if !self.any.load(Relaxed) || !is_failure(response) {
            return;
        }
        let trace = trace.and_then(|value| TraceContext::parse(value.to_str().ok()?));
        if trace.is_some_and(|trace| self.has(trace.trace_id, world.mono())) {
            response.headers_mut().entry(RETRY).or_insert(NO);
        }
    }
}

/// Whether the response is a server error: 5xx, or a gRPC equivalent.
fn is_failure(response: &Response<Body>) -> bool {
    response.status().is_server_error()
        || matches!(grpc_class(response), Class::Grpc(2 | 4 | 8 | 13..=15))
}

#[cfg(test)]
mod tests {
    use super::{KEPT_FOR, KEPT_MAX, NoRetryTraces};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn remembered_traces_expire_and_are_bounded() {
        let traces = NoRetryTraces::default();
        let at = |seconds| Mono(1).plus(Duration::from_secs(seconds));
        traces.add(7, at(100));
        assert!(traces.has(7, at(100)) && !traces.has(8, at(100)));
        assert!(traces.has(7, at(100).plus(KEPT_FOR - Duration::from_millis(1))));
        assert!(!traces.has(7, at(100).plus(KEPT_FOR * 2)));
        assert!(!traces.any.load(super::Relaxed), "nothing is left to look for");

        for trace in 1..=100_000 {
            traces.add(trace, at(200));
        }
        let kept = (1..=100_000).filter(|trace| traces.has(*trace, at(200))).count();
        assert!((KEPT_MAX..=2 * KEPT_MAX).contains(&kept), "{kept}");
        assert!(traces.has(100_000, at(200)));
    }
}
