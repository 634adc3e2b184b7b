//! The state machine of the circuit breaker ([`super::Breaker`]).
//!
//! The state is behind a lock, except on the fast path: a closed breaker that uses rates over a time window admits and
//! counts calls without the lock. One atomic word says whether the fast path is on, and for which generation.

use super::{
    BreakerSettings, BreakerStatus, Counts, Forced, Open, Outcome, Phase, Rates, Trip, Window,
    settings::{RETRY_AFTER_MAX, TIMEOUT_DEFAULT},
    window::{LastCalls, LastTime, Mark, Sums},
};
use crate::rng::{mixed, unit};
use outrigger_kernel::{Mono, whole_nanos};
use parking_lot::Mutex;
use std::{
    sync::atomic::{
        AtomicU64,
        Ordering::{Acquire, Relaxed, Release},
    },
    time::Duration,
};

/// The generation and start time of an admitted call, passed back with its outcome.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admitted {
    pub(super) generation: u64,
    since: Mono,
}

/// The state that the clones of a breaker share.
pub struct Core {
    /// The generation that admits calls without the lock; 0 if the fast path is off.
    fast_path: AtomicU64,
    /// Failures since the last success.
    consecutive_failures: AtomicU64,
    slow_after_ns: AtomicU64,
    window: Option<LastTime>,
    settings: BreakerSettings,
    state: Mutex<BreakerState>,
}

#[derive(Default)]
pub(super) struct BreakerState {
    phase: Phase,
    /// 0 until the first call.
    generation: u64,
    /// When this generation ends by itself, if it does.
    ends: Option<Mono>,
    forced: Option<Forced>,
    /// Calls admitted in this generation, excluding those on the fast path.
    admitted: u64,
    counts: Counts,
    last: Option<LastCalls>,
    opened: u64,
    /// How often the breaker reopened without a stable closed period in between; the open time doubles with each.
    reopenings: u32,
    /// The last open time.
    open_for: Duration,
    closed_since: Mono,
    /// The end of the delay that the target asked for (`Retry-After`).
    not_before: Mono,
    ramp_until: Option<Mono>,
    /// The ramp's accumulated credit, in thousandths of a call.
    credit: u32,
    seed: u64,
}

impl Core {
    pub(super) fn new(mut settings: BreakerSettings, seed: u64) -> Self {
        settings.max_requests = settings.max_requests.max(1);
        if settings.timeout.is_zero() {
            settings.timeout = TIMEOUT_DEFAULT;
        }

        let mut window = None;
        let mut last = None;
        let mut slow_after = Duration::ZERO;
        if let Trip::Rates(rates) = settings.trip {
            slow_after = rates.slow_after;
            match rates.window {
                Window::Calls(calls) => last = Some(LastCalls::new(calls)),
                Window::Time(span) => window = Some(LastTime::new(span)),
            }
        }

        Self {
            fast_path: AtomicU64::new(0),
            consecutive_failures: AtomicU64::new(0),
            slow_after_ns: AtomicU64::new(slow_ns(slow_after)),
            window,
            settings,
            state: Mutex::new(BreakerState { last, seed, ..BreakerState::default() }),
        }
    }

    #[inline]
    pub(super) fn admit(&self, now: Mono) -> Result<Admitted, Open> {
        match self.fast_path.load(Acquire) {
            0 => self.admit_locked(now),
            generation => Ok(Admitted { generation, since: now }),
        }
    }

    #[cold]
    fn admit_locked(&self, now: Mono) -> Result<Admitted, Open> {
        let mut state = self.state.lock();
        if state.generation == 0 {
            self.enter(&mut state, Phase::Closed, now);
        }

        self.advance(&mut state, now);
        if let Some(open) = self.refusal(&state, now) {
            return Err(open);
        }
        if state.phase == Phase::Closed && state.forced.is_none() {
            self.admit_during_ramp(&mut state, now)?;
        }
        state.admitted += 1;
        Ok(Admitted { generation: state.generation, since: now })
    }

    #[inline]
    pub(super) fn settle(&self, admitted: Admitted, outcome: Outcome, now: Mono) {
        let slow = self.is_slow(admitted, now);
        if let Some(window) = &self.window
            && outcome == Outcome::Success
            && !slow
            && self.fast_path.load(Acquire) == admitted.generation
        {
            window.add(Mark::OK, now);
            if self.consecutive_failures.load(Relaxed) != 0 {
                self.consecutive_failures.store(0, Relaxed);
            }
            return;
        }
        self.settle_locked(admitted, outcome, slow, now);
    }

    #[cold]
    fn settle_locked(&self, admitted: Admitted, outcome: Outcome, slow: bool, now: Mono) {
        let mut state = self.state.lock();
        self.advance(&mut state, now);
        if admitted.generation != state.generation || state.forced == Some(Forced::Disabled) {
            return;
        }
        if let Outcome::Failure { retry_after: Some(wait) }
        | Outcome::Refused { retry_after: Some(wait) } = outcome
        {
            state.not_before = state.not_before.max(now.plus(wait.min(RETRY_AFTER_MAX)));
        }

        let bad = outcome != Outcome::Success || slow;
        self.count(&mut state, outcome, slow, now);
        if state.phase == Phase::HalfOpen {
            if bad {
                self.enter(&mut state, Phase::Open, now);
            } else if state.counts.total_successes >= self.settings.max_requests.into() {
                self.enter(&mut state, Phase::Closed, now);
            }
        } else if bad && state.forced.is_none() && self.trips(&state, now) {
            self.enter(&mut state, Phase::Open, now);
        }
    }

    fn count(&self, state: &mut BreakerState, outcome: Outcome, slow: bool, now: Mono) {
        let failed = outcome != Outcome::Success;
        let mark = Mark::new(failed, slow);
        if state.phase == Phase::Closed
            && let Some(window) = &self.window
        {
            window.add(mark, now);
        }

        if let Some(last) = &mut state.last {
            last.add(mark);
        }
        match outcome {
            Outcome::Success => {
                state.counts.total_successes += 1;
                state.counts.consecutive_successes += 1;
                self.consecutive_failures.store(0, Relaxed);
            }
            Outcome::Failure { .. } => {
                state.counts.total_failures += 1;
                state.counts.consecutive_successes = 0;
                self.consecutive_failures.fetch_add(1, Relaxed);
            }
            Outcome::Refused { .. } => state.counts.total_failures += 1,
        }
    }

    fn trips(&self, state: &BreakerState, now: Mono) -> bool {
        let consecutive_failures = self.consecutive_failures.load(Relaxed);
        match &self.settings.trip {
            Trip::ConsecutiveFailures(max) => consecutive_failures > *max,
            Trip::Custom { says, .. } => says(&self.counts(state, now)),
            Trip::Rates(rates) => rates.are_met(consecutive_failures, self.sums(state, now)),
        }
    }

    /// The sums of the window; zeros if there is no window.
    fn sums(&self, state: &BreakerState, now: Mono) -> Sums {
        let last = state.last.as_ref().map(LastCalls::sums);
        last.or(self.window.as_ref().map(|window| window.sums(now))).unwrap_or_default()
    }

    /// Begins a new generation in `phase` at `now`.
    fn enter(&self, state: &mut BreakerState, phase: Phase, now: Mono) {
        let BreakerSettings { interval, ramp, ref trip, .. } = self.settings;
        match phase {
            Phase::Open => {
                let was_stable =
                    state.phase == Phase::Closed && now.since(state.closed_since) >= state.open_for;
                let reopened = state.opened > 0 && !was_stable;
                state.reopenings = if reopened { state.reopenings.saturating_add(1) } else { 0 };
                state.opened += 1;
                state.open_for = self.open_for(state, now);
                state.ends = Some(now.plus(state.open_for));
            }
            Phase::Closed => {
                if state.phase == Phase::HalfOpen {
                    state.closed_since = now;
                    state.begin_ramp(now, ramp);
                }
                if let Some(window) = &self.window {
                    window.clear();
                }
                if let Some(last) = &mut state.last {
                    last.clear();
                }
                let forgets = !interval.is_zero() && !matches!(trip, Trip::Rates(_));
                state.ends = forgets.then(|| now.plus(interval));
            }
            Phase::HalfOpen => state.ends = None,
        }

        state.phase = phase;
        state.generation += 1;
        state.admitted = 0;
        state.counts = Counts::default();
        self.consecutive_failures.store(0, Relaxed);
        self.update_fast_path(state);
    }

    /// Switches the lock-free fast path on or off to match `state`.
    fn update_fast_path(&self, state: &BreakerState) {
        let fast_path = self.window.is_some()
            && state.phase == Phase::Closed
            && state.ramp_until.is_none()
            && !matches!(state.forced, Some(Forced::Open | Forced::Disabled));
        self.fast_path.store(if fast_path { state.generation } else { 0 }, Release);
    }

    /// The open time for an opening at `now`.
    fn open_for(&self, state: &BreakerState, now: Mono) -> Duration {
        let BreakerSettings { timeout, timeout_max, .. } = self.settings;
        let requested = state.not_before.since(now);
        if timeout_max <= timeout {
            return timeout.max(requested);
        }
        let grown = timeout.saturating_mul(1 << state.reopenings.min(20)).min(timeout_max);
        let drawn = unit(mixed(state.seed ^ mixed(state.opened)));
        (grown / 2).saturating_add(grown.mul_f64(drawn / 2.0)).max(requested)
    }

    /// Ends the generation, and the ramp, if its time is up.
    fn advance(&self, state: &mut BreakerState, now: Mono) {
        if state.ends.is_some_and(|ends| now >= ends) {
            let next = if state.phase == Phase::Open { Phase::HalfOpen } else { Phase::Closed };
            self.enter(state, next, now);
        }
        if state.ramp_until.is_some_and(|until| now >= until) {
            // Keep the generation, so that outcomes of calls admitted during the ramp still count.
            state.ramp_until = None;
            self.update_fast_path(state);
        }
    }

    fn refusal(&self, state: &BreakerState, at: Mono) -> Option<Open> {
        if let Some(forced) = state.forced {
            return (forced == Forced::Open).then_some(Open::Forced);
        }
        match state.phase {
            Phase::Closed => None,
            // Once the open time has passed, the breaker is half-open with all probes available.
            Phase::Open => {
                let wait = state.wait(at);
                if wait.is_zero() { None } else { Some(Open::Tripped { wait }) }
            }
            Phase::HalfOpen => {
                (state.admitted >= self.settings.max_requests.into()).then_some(Open::Probing)
            }
        }
    }

    pub(super) fn peek(&self, at: Mono) -> Result<(), Open> {
        match self.fast_path.load(Acquire) {
            0 => self.refusal(&self.state.lock(), at).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }

    pub(super) fn status(&self, now: Mono) -> BreakerStatus {
        let mut state = self.state.lock();
        self.advance(&mut state, now);
        BreakerStatus {
            phase: match state.forced {
                Some(Forced::Open) => Phase::Open,
                Some(_) => Phase::Closed,
                None => state.phase,
            },
            counts: self.counts(&state, now),
            opened: state.opened,
            forced: state.forced,
            ramping: self.ramp_share(&state, now),
            wait: if state.phase == Phase::Open { state.wait(now) } else { Duration::ZERO },
        }
    }

    fn counts(&self, state: &BreakerState, now: Mono) -> Counts {
        let consecutive_failures = self.consecutive_failures.load(Relaxed);
        let counts = Counts { consecutive_failures, ..state.counts };
        match self.settings.trip {
            Trip::Rates(_) if state.phase == Phase::Closed => {
                let Sums { calls, failed, .. } = self.sums(state, now);
                Counts {
                    requests: calls,
                    total_successes: calls.saturating_sub(failed),
                    total_failures: failed,
                    consecutive_successes: 0,
                    consecutive_failures,
                }
            }
            Trip::ConsecutiveFailures(_) if state.phase == Phase::Closed => {
                Counts { requests: counts.total_successes + counts.total_failures, ..counts }
            }
            _ => Counts { requests: state.admitted, ..counts },
        }
    }

    pub(super) fn force(&self, forced: Option<Forced>, now: Mono) {
        let mut state = self.state.lock();
        if state.forced == forced {
            return;
        }
        let reopened = state.forced == Some(Forced::Open) && forced.is_none();
        state.forced = forced;
        // Begin a new generation, so that outcomes of earlier calls are ignored.
        self.enter(&mut state, Phase::Closed, now);
        state.begin_ramp(now, if reopened { self.settings.ramp } else { Duration::ZERO });
        self.update_fast_path(&state);
    }

    pub(super) fn set_slow_after(&self, slow_after: Duration) {
        self.slow_after_ns.store(slow_ns(slow_after), Relaxed);
    }

    #[inline]
    fn is_slow(&self, admitted: Admitted, now: Mono) -> bool {
        now.0.saturating_sub(admitted.since.0) >= self.slow_after_ns.load(Relaxed)
    }

    /// Records a cancelled call as a failure if it was already slow. Returns whether it was.
    pub(super) fn cancelled(&self, admitted: Admitted, now: Mono) -> bool {
        let slow = self.is_slow(admitted, now);
        if slow {
            self.settle_locked(admitted, Outcome::FAILURE, true, now);
        }
        slow
    }

    pub(super) fn release(&self, admitted: Admitted) {
        let mut state = self.state.lock();
        if admitted.generation == state.generation {
            state.admitted = state.admitted.saturating_sub(1);
        }
    }

    pub(super) fn phase_and_generation(&self) -> (Phase, u64) {
        let state = self.state.lock();
        (state.phase, state.generation)
    }

    /// How many calls in a thousand are admitted at `now`, while ramping.
    fn ramp_share(&self, state: &BreakerState, now: Mono) -> Option<u32> {
        let left = state.ramp_until?.since(now);
        let third = self.settings.ramp / 3;
        match left {
            Duration::ZERO => None,
            left if left > third * 2 => Some(100),
            left if left > third => Some(250),
            _ => Some(500),
        }
    }

    /// Admits the ramp's share of the calls, evenly spread.
    fn admit_during_ramp(&self, state: &mut BreakerState, now: Mono) -> Result<(), Open> {
        let Some(share) = self.ramp_share(state, now) else { return Ok(()) };
        state.credit += share;
        if state.credit < 1_000 {
            return Err(Open::Ramping);
        }
        state.credit = (state.credit - 1_000).min(1_000);
        Ok(())
    }
}

impl BreakerState {
    fn begin_ramp(&mut self, now: Mono, ramp: Duration) {
        self.ramp_until = (!ramp.is_zero()).then(|| now.plus(ramp));
        self.credit = 1_000;
    }

    /// The time from `at` until this generation ends.
    fn wait(&self, at: Mono) -> Duration {
        self.ends.map_or(Duration::ZERO, |ends| ends.since(at))
    }
}

impl Rates {
    /// Whether the consecutive failures or the window's shares reach a threshold.
    fn are_met(&self, consecutive_failures: u64, sums: Sums) -> bool {
        self.consecutive > 0 && consecutive_failures >= self.consecutive.into()
            || sums.calls >= u64::from(self.calls_min.max(1))
                && (reaches(sums.failed, sums.calls, self.failure_share)
                    || reaches(sums.slow, sums.calls, self.slow_share))
    }
}

/// Whether `part` is at least `share` of `all`. Compares without dividing, so that exactly a half is not rounded.
#[expect(clippy::cast_precision_loss, reason = "sums of a window are small")]
fn reaches(part: u64, all: u64, share: f64) -> bool {
    part > 0 && part as f64 >= all as f64 * share
}

fn slow_ns(slow_after: Duration) -> u64 {
    if slow_after.is_zero() {
        return u64::MAX;
    }
    whole_nanos(slow_after)
}
