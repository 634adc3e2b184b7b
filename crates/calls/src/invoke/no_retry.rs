//! Retry suppression across hops: remembers the traces in which retries were exhausted, so that upstream hops do not retry
//! too.
//!
//! ```text
//!   web --[trace 7]--> shop --[trace 7]--> stock      tried three times, then given up
//!       <--500, outrigger-retry: no-- <--500--        so the runtime of web does not try it all again
//! ```
//!
//! Each hop that retries multiplies the attempts of the one before, unless it is told that trying was done already. The
//! runtime tells its app (`outrigger-retry: no`), but few apps pass that on. Nearly all pass on the trace, so the runtime
//! beside the app remembers for a few seconds in which traces a call of the app was given up, and puts the header on the
//! app's own failures within them.

use super::{RETRY, grpc_class};
use crate::{AppChannel, Body, CallError};
use http::{HeaderValue, Response};
use outrigger_kernel::{Mono, TraceContext, World};
use outrigger_resilience::Class;
use std::{
    collections::HashSet,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

const NO: HeaderValue = HeaderValue::from_static("no");

/// For how long a trace is remembered at least; twice as long at most.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// After how many traces the older half is forgotten early.
const KEPT_MAX: usize = 4_096;

/// Traces in which a call was given up lately.
#[derive(Debug, Default)]
pub(crate) struct NoRetryTraces {
    /// Whether there are any.
    any: AtomicBool,
    traces: Mutex<Traces>,
}

/// Two generations: the older one goes as a whole.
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
        let mut traces = self.traces.lock().unwrap_or_else(PoisonError::into_inner);
        traces.age(now);
        traces.new.insert(trace);
        self.any.store(true, Relaxed);
    }

    fn has(&self, trace: u128, now: Mono) -> bool {
        let mut traces = self.traces.lock().unwrap_or_else(PoisonError::into_inner);
        traces.age(now);
        self.any.store(!traces.new.is_empty() || !traces.old.is_empty(), Relaxed);
        traces.new.contains(&trace) || traces.old.contains(&trace)
    }
}

impl AppChannel {
    /// Takes note of how a call ended that the app behind this channel made within `trace`. When the app is told not to
    /// make it again, those who called the app are told the same if it fails within the same trace.
    pub fn remember_no_retry(
        &self,
        trace: &TraceContext,
        ended: &Result<Response<Body>, CallError>,
    ) {
        let says_no = match ended {
            Ok(answer) => answer.headers().get(RETRY).is_some_and(|word| *word == NO),
            Err(error) => error.advice().contains(&(RETRY, NO)),
        };
        if says_no {
            self.no_retry.add(trace.trace_id, self.world.mono());
        }
    }
}

impl NoRetryTraces {
    /// Puts `outrigger-retry: no` on a failure of the app that goes back to a call which was given up. The app's own word
    /// stands.
    pub(super) fn mark(
        &self,
        trace: Option<&HeaderValue>,
        answer: &mut Response<Body>,
        world: &dyn World,
    ) {
        if !self.any.load(Relaxed) || !is_failure(answer) {
            return;
        }
        let trace = trace.and_then(|value| TraceContext::parse(value.to_str().ok()?));
        if trace.is_some_and(|trace| self.has(trace.trace_id, world.mono())) {
            answer.headers_mut().entry(RETRY).or_insert(NO);
        }
    }
}

/// Whether something is wrong with the app, rather than with what it was asked: 5xx and what is the same over gRPC.
fn is_failure(answer: &Response<Body>) -> bool {
    answer.status().is_server_error()
        || matches!(grpc_class(answer), Class::Grpc(2 | 4 | 8 | 13..=15))
}

#[cfg(test)]
mod tests {
    use super::{KEPT_FOR, KEPT_MAX, NoRetryTraces};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn traces_are_remembered_for_a_while_and_in_number() {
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
