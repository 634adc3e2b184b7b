//! The load balancer's guard for one attempt at one endpoint: counts it as in flight and records its outcome.

use super::{
    Endpoint,
    outlier::Cause,
    set::{EndpointSet, Member},
};
use outrigger_kernel::Mono;
use std::{
    fmt,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

/// The outcome of a call, as the balancer counts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The endpoint responded, even if with a client error.
    Success,
    /// The call failed, or the client gave up on it.
    Failure,
    /// The endpoint pushed back (429 or 503), with its `Retry-After` if it sent one.
    PushedBack(Option<Duration>),
}

/// An endpoint with one call in flight. Dropping the pick ends the call without an outcome.
#[must_use = "a pick that is dropped at once picks nothing"]
pub struct Pick<T> {
    set: Arc<EndpointSet<T>>,
    index: usize,
    started: Mono,
}

impl<T> Pick<T> {
    pub(super) fn new(set: Arc<EndpointSet<T>>, index: usize, started: Mono) -> Self {
        let state = &set.members[index].state;
        state.in_flight.fetch_add(1, Relaxed);
        state.picks.store(state.picks.load(Relaxed).wrapping_add(1), Relaxed);
        Self { set, index, started }
    }

    /// The endpoint.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint<T> {
        &self.member().endpoint
    }

    /// The caller's handle for reaching the endpoint.
    #[must_use]
    pub fn value(&self) -> &T {
        &self.member().endpoint.value
    }

    /// The endpoint's id, for [`super::PickConstraints::tried`].
    #[must_use]
    pub fn id(&self) -> u64 {
        self.member().state.id
    }

    /// A handle to the endpoint that outlives the pick, for work that continues after the response.
    #[must_use]
    pub fn endpoint_handle(&self) -> EndpointHandle<T> {
        EndpointHandle { set: Arc::clone(&self.set), index: self.index }
    }

    /// Ends the call with `verdict`. Returns the cause if this ejects the endpoint.
    pub fn record(self, verdict: Verdict, now: Mono) -> Option<Cause> {
        let settings = &self.set.settings;
        let state = &self.member().state;
        let took = now.since(self.started);
        let sample = match verdict {
            Verdict::Success => took,
            // A fast failure says nothing about the latency of successful calls.
            Verdict::Failure => {
                took.max(state.latency(now, settings.decay).map_or(took, Duration::from_secs_f32))
            }
            Verdict::PushedBack(after) => took.max(after.unwrap_or(took).min(settings.penalty)),
        };
        state.record_latency(sample.as_secs_f32(), now, settings.decay);
        state.record_outcome(verdict == Verdict::Success, now, settings.decay);
        match verdict {
            Verdict::Success => {
                self.set.succeeded(self.index, took, now);
                None
            }
            Verdict::Failure => self.set.failed(self.index, now),
            Verdict::PushedBack(_) => self.set.pushed_back(self.index, now),
        }
    }

    /// Ends a call that its caller cancelled. Its latency is recorded only if it already exceeded the estimate.
    pub fn cancelled(self, now: Mono) {
        let settings = &self.set.settings;
        let state = &self.member().state;
        let took = now.since(self.started).as_secs_f32();
        if state.latency(now, settings.decay).is_some_and(|usual| took > usual) {
            state.record_latency(took, now, settings.decay);
        }
    }

    /// Ends a call whose hedge responded first. Its true latency is unknown, so twice the estimate is recorded, up to
    /// eight times the elapsed time: otherwise hedges would hide a slow endpoint, and the balancer would keep choosing
    /// it.
    pub fn overtaken(self, now: Mono) {
        let settings = &self.set.settings;
        let state = &self.member().state;
        let took = now.since(self.started).as_secs_f32();
        let estimate = state.latency(now, settings.decay).unwrap_or_default().max(took);
        state.record_latency((2.0 * estimate).min(8.0 * took).max(took), now, settings.decay);
    }

    fn member(&self) -> &Member<T> {
        &self.set.members[self.index]
    }
}

impl<T> Drop for Pick<T> {
    fn drop(&mut self) {
        self.member().state.in_flight.fetch_sub(1, Relaxed);
    }
}

/// A handle to an endpoint that was picked.
pub struct EndpointHandle<T> {
    set: Arc<EndpointSet<T>>,
    index: usize,
}

impl<T> EndpointHandle<T> {
    /// Counts a call in flight at the endpoint until the guard is dropped: for a response body that still streams after
    /// the call has ended. Take the guard before the call ends, so that the endpoint never appears idle in between.
    pub fn busy(&self) -> Busy<T> {
        self.set.members[self.index].state.in_flight.fetch_add(1, Relaxed);
        Busy(self.clone())
    }
}

impl<T> Clone for EndpointHandle<T> {
    fn clone(&self) -> Self {
        Self { set: Arc::clone(&self.set), index: self.index }
    }
}

impl<T> fmt::Debug for EndpointHandle<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EndpointHandle({})", self.set.members[self.index].endpoint.name)
    }
}

/// See [`EndpointHandle::busy`].
#[must_use = "dropped at once it counts no call in flight"]
#[derive(Debug)]
pub struct Busy<T>(EndpointHandle<T>);

impl<T> Drop for Busy<T> {
    fn drop(&mut self) {
        self.0.set.members[self.0.index].state.in_flight.fetch_sub(1, Relaxed);
    }
}

impl<T> fmt::Debug for Pick<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pick({})", self.endpoint().name)
    }
}
