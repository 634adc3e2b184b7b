//! The load balancer's endpoint set, and the ejection of its endpoints.
//!
//! Readers take a snapshot, writers replace it whole. A snapshot holds the settings as well, so that a call is
//! evaluated under the settings it began with.

use super::{
    BalanceSettings, Endpoint,
    member::EndpointState,
    outlier::{Cause, IntervalReport, find_outliers},
    pool::Pool,
};
use crate::rng::mixed;
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

/// A snapshot of the endpoints and the settings.
pub(super) struct EndpointSet<T> {
    pub(super) settings: BalanceSettings,
    pub(super) members: Vec<Member<T>>,
    pub(super) all: Pool,
    /// The pools of the local zone and of all other zones, if neither is empty.
    pub(super) zones: Option<Zones>,
    pub(super) shared: Arc<BalancerShared>,
}

pub(super) struct Zones {
    pub(super) local: Pool,
    pub(super) others: Pool,
}

pub(super) struct Member<T> {
    pub(super) endpoint: Arc<Endpoint<T>>,
    pub(super) name_hash: u64,
    pub(super) state: Arc<EndpointState>,
}

/// The state that survives replacements of the set.
#[derive(Debug, Default)]
pub(super) struct BalancerShared {
    pub(super) turn: AtomicU64,
    /// The end of the latest ejection; 0 if no endpoint is ejected.
    pub(super) ejected_until: AtomicU64,
    next_evaluation: AtomicU64,
    ids: AtomicU64,
    ejecting: Mutex<()>,
    ejected_consecutive: AtomicU64,
    ejected_failing: AtomicU64,
    ejected_slow: AtomicU64,
}

impl BalancerShared {
    pub(super) fn next_id(&self) -> u64 {
        self.ids.fetch_add(1, Relaxed) + 1
    }

    pub(super) fn totals(&self) -> BalanceTotals {
        BalanceTotals {
            ejected_consecutive: self.ejected_consecutive.load(Relaxed),
            ejected_failing: self.ejected_failing.load(Relaxed),
            ejected_slow: self.ejected_slow.load(Relaxed),
        }
    }
}

/// A balancer's counters since its creation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BalanceTotals {
    /// Ejections because of failures in a row.
    pub ejected_consecutive: u64,
    /// Ejections because of more failures than the others.
    pub ejected_failing: u64,
    /// Ejections because of slowness.
    pub ejected_slow: u64,
}

/// The status of one endpoint.
#[derive(Clone, Debug, PartialEq)]
pub struct EndpointStatus {
    /// Its name.
    pub name: Arc<str>,
    /// Its weight.
    pub weight: u32,
    /// Its zone.
    pub zone: Option<Arc<str>>,
    /// Calls in flight.
    pub in_flight: u32,
    /// How often it was picked.
    pub picks: u64,
    /// Its expected latency; `None` before the first sample.
    pub latency: Option<Duration>,
    /// The share of recent failures.
    pub failing: f32,
    /// For how much longer it is ejected, if it is.
    pub ejected_for: Option<Duration>,
    /// The share of its weight that slow start has reached.
    pub risen: f32,
}

impl<T> EndpointSet<T> {
    pub(super) fn new(
        mut settings: BalanceSettings,
        members: Vec<Member<T>>,
        shared: Arc<BalancerShared>,
    ) -> Self {
        settings.decay = settings.decay.max(Duration::from_millis(1));
        let pool = |wanted: &dyn Fn(&Member<T>) -> bool| {
            let numbered = (0_u32..).zip(&members).filter(|(_, member)| wanted(member));
            Pool::new(numbered.map(|(index, member)| (index, member.endpoint.weight)))
        };
        let zones = settings.locality.as_ref().and_then(|locality| {
            let is_local =
                |member: &Member<T>| member.endpoint.zone.as_ref() == Some(&locality.zone);
            let local = pool(&is_local);
            let others = pool(&|member| !is_local(member));
            if local.is_empty() || others.is_empty() {
                return None;
            }
            Some(Zones { local, others })
        });
        let all = pool(&|_| true);
        Self { settings, members, all, zones, shared }
    }

    /// Records a successful call to the endpoint `index`.
    pub(super) fn succeeded(&self, index: usize, took: Duration, now: Mono) {
        let state = &self.members[index].state;
        if self.settings.outliers.is_none() {
            return;
        }
        state.window.success(took);
        if state.consecutive_failures.load(Relaxed) != 0 {
            state.consecutive_failures.store(0, Relaxed);
        }

        let until = state.ejected_until.load(Relaxed);
        // The success of a call that was in flight during the ejection does not end it.
        if until != 0 && now.0 >= until {
            state.ejected_until.store(0, Relaxed);
            state.probation.store(false, Relaxed);
            state.begin_slow_start(now);
            self.clear_ejection_marker();
        }
    }

    /// Records a failed call to the endpoint `index`. Returns the cause if this ejects the endpoint.
    pub(super) fn failed(&self, index: usize, now: Mono) -> Option<Cause> {
        let settings = self.settings.outliers.as_ref()?;
        let state = &self.members[index].state;
        state.window.failure();
        let failures = state.consecutive_failures.fetch_add(1, Relaxed).saturating_add(1);
        let limit = settings.consecutive_failures;
        if self.is_on_probation(index, now) || (limit > 0 && failures >= limit) {
            return self.eject(index, Cause::ConsecutiveFailures, now);
        }
        None
    }

    /// Records a pushback from the endpoint `index`. That is no fault of the endpoint, and ejecting it would only
    /// burden the others; but it is not the success that ends a probation either.
    pub(super) fn pushed_back(&self, index: usize, now: Mono) -> Option<Cause> {
        if !self.is_on_probation(index, now) {
            return None;
        }
        self.eject(index, Cause::ConsecutiveFailures, now)
    }

    fn is_on_probation(&self, index: usize, now: Mono) -> bool {
        let state = &self.members[index].state;
        state.probation.load(Relaxed) && now.0 >= state.ejected_until.load(Relaxed)
    }

    fn eject(&self, index: usize, cause: Cause, now: Mono) -> Option<Cause> {
        let settings = self.settings.outliers.as_ref()?;
        let _one_at_a_time = self.shared.ejecting.lock();
        let state = &self.members[index].state;
        if now.0 < state.ejected_until.load(Relaxed) {
            return None;
        }
        let is_ejected = |member: &&Member<T>| member.state.ejected_until.load(Relaxed) > now.0;
        if self.members.iter().filter(is_ejected).count()
            >= settings.ejected_max(self.members.len())
        {
            return None;
        }

        let times = state.ejections.fetch_add(1, Relaxed).saturating_add(1);
        let until = now.plus(settings.ejection_time(times, mixed(now.0 ^ state.id)));
        state.probation.store(true, Relaxed);
        state.ejected_until.store(until.0.max(1), Relaxed);
        state.consecutive_failures.store(0, Relaxed);
        self.shared.ejected_until.fetch_max(until.0.max(1), Relaxed);

        let total = match cause {
            Cause::ConsecutiveFailures => &self.shared.ejected_consecutive,
            Cause::Failing => &self.shared.ejected_failing,
            Cause::Slow => &self.shared.ejected_slow,
        };
        total.fetch_add(1, Relaxed);
        Some(cause)
    }

    /// Clears the ejection marker once no endpoint is ejected, so that picks skip the check for panic mode.
    fn clear_ejection_marker(&self) {
        // The lock keeps a concurrent ejection from being cleared too.
        let _one_at_a_time = self.shared.ejecting.lock();
        if self.members.iter().all(|member| member.state.ejected_until.load(Relaxed) == 0) {
            self.shared.ejected_until.store(0, Relaxed);
        }
    }

    /// Looks for outliers once per interval, in the first pick after the interval's end.
    pub(super) fn evaluate_if_due(&self, now: Mono) {
        let Some(settings) = &self.settings.outliers else { return };
        let due = self.shared.next_evaluation.load(Relaxed);
        if now.0 < due {
            return;
        }
        let next = now.plus(settings.interval.max(Duration::from_millis(100))).0;
        if self.shared.next_evaluation.compare_exchange(due, next, Relaxed, Relaxed).is_err() {
            return;
        }

        let reports: Vec<IntervalReport> =
            (0..self.members.len()).map(|index| self.report(index)).collect();
        for (index, cause) in find_outliers(&reports, settings) {
            self.eject(index, cause, now);
        }
        for member in &self.members {
            let state = &member.state;
            let lowered = state.ejections.load(Relaxed).saturating_sub(1);
            if state.ejected_until.load(Relaxed) == 0 {
                state.ejections.store(lowered, Relaxed);
            }
        }
    }

    fn report(&self, index: usize) -> IntervalReport {
        let (failures, successes, p90) = self.members[index].state.window.take();
        IntervalReport { index, failures, successes, p90 }
    }
}

impl<T> Member<T> {
    pub(super) fn duplicate(&self) -> Self {
        let endpoint = Arc::clone(&self.endpoint);
        let state = Arc::clone(&self.state);
        Self { endpoint, name_hash: self.name_hash, state }
    }

    pub(super) fn status(&self, settings: &BalanceSettings, now: Mono) -> EndpointStatus {
        let endpoint = &self.endpoint;
        let state = &self.state;
        let latency = state.latency(now, settings.decay);
        let until = Mono(state.ejected_until.load(Relaxed));
        EndpointStatus {
            name: Arc::clone(&endpoint.name),
            weight: endpoint.weight,
            zone: endpoint.zone.clone(),
            in_flight: state.in_flight.load(Relaxed),
            picks: state.picks.load(Relaxed),
            latency: latency.and_then(|seconds| Duration::try_from_secs_f32(seconds).ok()),
            failing: state.failing(now, settings.decay),
            ejected_for: Some(until.since(now)).filter(|left| !left.is_zero()),
            risen: state.slow_start_share(now, settings.slow_start),
        }
    }
}
