//! The state machine of the circuit breaker ([`super::Breaker`]).
//!
//! Its state is behind a lock, except for the fast path: while a closed breaker judges by rates over a
//! window of time, calls are admitted and counted as well without it. One word says whether that holds, and for which generation.

use super::{
    BreakerSettings, BreakerStatus, Counts, Forced, Open, Outcome, Phase, Rates, Trip, Window,
    settings::{RETRY_AFTER_MAX, TIMEOUT_DEFAULT},
    window::{LastCalls, LastTime, Mark, Sums},
};
use crate::rng::{mixed, unit};
use outrigger_kernel::Mono;
use std::{
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{
            AtomicU64,
            Ordering::{Acquire, Relaxed, Release},
        },
    },
    time::Duration,
};

/// What an admitted call brings back.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admitted {
    pub(super) generation: u64,
    since: Mono,
}

/// The state that the clones of a breaker share.
pub struct Core {
    /// The generation that takes calls without the lock; 0 for none.
    unlocked: AtomicU64,
    /// Failures since the last success.
    row: AtomicU64,
    slow_after_ns: AtomicU64,
    window: Option<LastTime>,
    settings: BreakerSettings,
    state: Mutex<BreakerState>,
}

#[derive(Default)]
pub(super) struct BreakerState {
    phase: Phase,
    /// 0 until the first call: before it there is nothing to forget.
    generation: u64,
    /// When this generation ends by itself, if it does.
    ends: Option<Mono>,
    forced: Option<Forced>,
    /// Calls admitted in this generation; those admitted without the lock are none of them.
    admitted: u64,
    counts: Counts,
    last: Option<LastCalls>,
    opened: u64,
    /// How often it opened without having been well in between; what the open time grows by.
    relapses: u32,
    /// How long it was open last.
    open_for: Duration,
    closed_since: Mono,
    /// Until when the other side asked to be left alone.
    not_before: Mono,
    ramp_until: Option<Mono>,
    /// What the calls of the ramp have saved up, in thousandths of a call.
    credit: u32,
    seed: u64,
}

impl Core {
    pub(super) fn new(mut settings: BreakerSettings, seed: u64) -> Self {
        settings.max_requests = settings.max_requests.max(1);
        if settings.timeout.is_zero() {
            settings.timeout = TIMEOUT_DEFAULT;
        }
        let (mut window, mut last, mut slow_after) = (None, None, Duration::ZERO);
        if let Trip::Rates(rates) = settings.trip {
            slow_after = rates.slow_after;
            match rates.window {
                Window::Calls(calls) => last = Some(LastCalls::new(calls)),
                Window::Time(span) => window = Some(LastTime::new(span)),
            }
        }
        Self {
            unlocked: AtomicU64::new(0),
            row: AtomicU64::new(0),
            slow_after_ns: AtomicU64::new(slow_ns(slow_after)),
            window,
            settings,
            state: Mutex::new(BreakerState { last, seed, ..BreakerState::default() }),
        }
    }

    #[inline]
    pub(super) fn admit(&self, now: Mono) -> Result<Admitted, Open> {
        match self.unlocked.load(Acquire) {
            0 => self.admit_slowly(now),
            generation => Ok(Admitted { generation, since: now }),
        }
    }

    #[cold]
    fn admit_slowly(&self, now: Mono) -> Result<Admitted, Open> {
        let mut state = self.state();
        if state.generation == 0 {
            self.enter(&mut state, Phase::Closed, now);
        }
        self.age(&mut state, now);
        if let Some(open) = self.refusal(&state, now) {
            return Err(open);
        }
        if state.phase == Phase::Closed && state.forced.is_none() {
            self.ramp_on(&mut state, now)?;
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
            && self.unlocked.load(Acquire) == admitted.generation
        {
            window.add(Mark::OK, now);
            if self.row.load(Relaxed) != 0 {
                self.row.store(0, Relaxed);
            }
            return;
        }
        self.settle_slowly(admitted, outcome, slow, now);
    }

    #[cold]
    fn settle_slowly(&self, admitted: Admitted, outcome: Outcome, slow: bool, now: Mono) {
        let mut state = self.state();
        self.age(&mut state, now);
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
        let mark = Mark::new(outcome != Outcome::Success, slow);
        if let Some(window) = self.window.as_ref().filter(|_| state.phase == Phase::Closed) {
            window.add(mark, now);
        }
        state.last.iter_mut().for_each(|last| last.add(mark));
        match outcome {
            Outcome::Success => {
                state.counts.total_successes += 1;
                state.counts.consecutive_successes += 1;
                self.row.store(0, Relaxed);
            }
            Outcome::Failure { .. } => {
                state.counts.total_failures += 1;
                state.counts.consecutive_successes = 0;
                self.row.fetch_add(1, Relaxed);
            }
            Outcome::Refused { .. } => state.counts.total_failures += 1,
        }
    }

    fn trips(&self, state: &BreakerState, now: Mono) -> bool {
        let row = self.row.load(Relaxed);
        match &self.settings.trip {
            Trip::ConsecutiveFailures(most) => row > *most,
            Trip::Custom { says, .. } => says(&self.counts(state, now)),
            Trip::Rates(rates) => rates.are_met(row, self.sums(state, now)),
        }
    }

    /// What the window holds; nothing where there is none.
    fn sums(&self, state: &BreakerState, now: Mono) -> Sums {
        let last = state.last.as_ref().map(LastCalls::sums);
        last.or(self.window.as_ref().map(|window| window.sums(now))).unwrap_or_default()
    }

    /// Begins a new generation in `phase` at `now`.
    fn enter(&self, state: &mut BreakerState, phase: Phase, now: Mono) {
        let BreakerSettings { interval, ramp, ref trip, .. } = self.settings;
        match phase {
            Phase::Open => {
                let was_well =
                    state.phase == Phase::Closed && now.since(state.closed_since) >= state.open_for;
                let relapsed = state.opened > 0 && !was_well;
                state.relapses = if relapsed { state.relapses.saturating_add(1) } else { 0 };
                state.opened += 1;
                state.open_for = self.open_for(state, now);
                state.ends = Some(now.plus(state.open_for));
            }
            Phase::Closed => {
                if state.phase == Phase::HalfOpen {
                    state.closed_since = now;
                    state.ramp_from(now, ramp);
                }
                self.window.iter().for_each(LastTime::clear);
                state.last.iter_mut().for_each(LastCalls::clear);
                let forgets = !interval.is_zero() && !matches!(trip, Trip::Rates(_));
                state.ends = forgets.then(|| now.plus(interval));
            }
            Phase::HalfOpen => state.ends = None,
        }
        state.phase = phase;
        state.generation += 1;
        (state.admitted, state.counts) = (0, Counts::default());
        self.row.store(0, Relaxed);
        self.show(state);
    }

    /// Says whether calls need the lock.
    fn show(&self, state: &BreakerState) {
        let unlocked = self.window.is_some()
            && state.phase == Phase::Closed
            && state.ramp_until.is_none()
            && !matches!(state.forced, Some(Forced::Open | Forced::Disabled));
        self.unlocked.store(if unlocked { state.generation } else { 0 }, Release);
    }

    /// How long to stay open now.
    fn open_for(&self, state: &BreakerState, now: Mono) -> Duration {
        let BreakerSettings { timeout, timeout_max, .. } = self.settings;
        let asked = state.not_before.since(now);
        if timeout_max <= timeout {
            return timeout.max(asked);
        }
        let grown = timeout.saturating_mul(1 << state.relapses.min(20)).min(timeout_max);
        let drawn = unit(mixed(state.seed ^ mixed(state.opened)));
        (grown / 2).saturating_add(grown.mul_f64(drawn / 2.0)).max(asked)
    }

    /// Ends the generation, and the ramp, if its time is up.
    fn age(&self, state: &mut BreakerState, now: Mono) {
        if state.ends.is_some_and(|ends| now >= ends) {
            let next = if state.phase == Phase::Open { Phase::HalfOpen } else { Phase::Closed };
            self.enter(state, next, now);
        }
        if state.ramp_until.is_some_and(|until| now >= until) {
            // Same generation: what the ramp's calls have to say still counts.
            state.ramp_until = None;
            self.show(state);
        }
    }

    fn refusal(&self, state: &BreakerState, at: Mono) -> Option<Open> {
        if let Some(forced) = state.forced {
            return (forced == Forced::Open).then_some(Open::Forced);
        }
        match state.phase {
            Phase::Closed => None,
            // Nothing left to wait: by then it is half-open and has all its probes to give.
            Phase::Open => Some(state.wait(at))
                .filter(|wait| !wait.is_zero())
                .map(|wait| Open::Tripped { wait }),
            Phase::HalfOpen => {
                (state.admitted >= self.settings.max_requests.into()).then_some(Open::Probing)
            }
        }
    }

    pub(super) fn peek(&self, at: Mono) -> Result<(), Open> {
        match self.unlocked.load(Acquire) {
            0 => self.refusal(&self.state(), at).map_or(Ok(()), Err),
            _ => Ok(()),
        }
    }

    pub(super) fn status(&self, now: Mono) -> BreakerStatus {
        let mut state = self.state();
        self.age(&mut state, now);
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
        let consecutive_failures = self.row.load(Relaxed);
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
        let mut state = self.state();
        if state.forced == forced {
            return;
        }
        let reopened = state.forced == Some(Forced::Open) && forced.is_none();
        state.forced = forced;
        // A new generation, in which calls from before count for nothing.
        self.enter(&mut state, Phase::Closed, now);
        state.ramp_from(now, if reopened { self.settings.ramp } else { Duration::ZERO });
        self.show(&state);
    }

    pub(super) fn set_slow_after(&self, slow_after: Duration) {
        self.slow_after_ns.store(slow_ns(slow_after), Relaxed);
    }

    #[inline]
    fn is_slow(&self, admitted: Admitted, now: Mono) -> bool {
        now.0.saturating_sub(admitted.since.0) >= self.slow_after_ns.load(Relaxed)
    }

    /// Records a call given up on if it had been slow already; whether it did.
    pub(super) fn cancelled(&self, admitted: Admitted, now: Mono) -> bool {
        let slow = self.is_slow(admitted, now);
        if slow {
            self.settle_slowly(admitted, Outcome::FAILURE, true, now);
        }
        slow
    }

    pub(super) fn give_back(&self, admitted: Admitted) {
        let mut state = self.state();
        if admitted.generation == state.generation {
            state.admitted = state.admitted.saturating_sub(1);
        }
    }

    pub(super) fn shown(&self) -> (Phase, u64) {
        let state = self.state();
        (state.phase, state.generation)
    }

    fn state(&self) -> MutexGuard<'_, BreakerState> {
        // A panic inside a custom trip leaves the machine between two consistent states, either of which will do.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Admits the share of the ramp, evenly spread over the calls.
    fn ramp_on(&self, state: &mut BreakerState, now: Mono) -> Result<(), Open> {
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
    fn ramp_from(&mut self, now: Mono, ramp: Duration) {
        self.ramp_until = (!ramp.is_zero()).then(|| now.plus(ramp));
        self.credit = 1_000;
    }

    /// How long it goes on as it is.
    fn wait(&self, at: Mono) -> Duration {
        self.ends.map_or(Duration::ZERO, |ends| ends.since(at))
    }
}

impl Rates {
    /// Whether so many failures in a row, or the shares of the window, are too many.
    fn are_met(&self, row: u64, sums: Sums) -> bool {
        self.consecutive > 0 && row >= self.consecutive.into()
            || sums.calls >= u64::from(self.calls_min.max(1))
                && (reaches(sums.failed, sums.calls, self.failure_share)
                    || reaches(sums.slow, sums.calls, self.slow_share))
    }
}

/// Whether `part` of `all` is at least this share; compared without dividing, so that exactly a half is a half.
fn reaches(part: u64, all: u64, share: f64) -> bool {
    #[expect(clippy::cast_precision_loss, reason = "sums of a window are small")]
    let (part, all) = (part as f64, all as f64);
    part > 0.0 && part >= all * share
}

fn slow_ns(slow_after: Duration) -> u64 {
    if slow_after.is_zero() {
        return u64::MAX;
    }
    u64::try_from(slow_after.as_nanos()).unwrap_or(u64::MAX)
}
