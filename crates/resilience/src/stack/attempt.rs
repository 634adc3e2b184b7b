//! One attempt in the policy stack: the permits it acquires before it begins, and the recording of its outcome.

use super::{CallState, Stack, Target};
use crate::{
    BreakerWatch, BudgetPermit, BulkheadPermit, BulkheadPermitRef, Class, Ended, Entry, GaveUp,
    Outcome, Pass, PermitRequest, Phase, Policy, Rank, RefusalReason, Refused, Report, Trip,
    Verdict, Waiter, reason, share_of,
};
use outrigger_kernel::{Deadline, Mono};
use std::time::Duration;

/// An attempt about to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attempt {
    /// The attempt number, from 1.
    pub number: u32,
    /// When the attempt is cancelled: at the caller's deadline or its own timeout, whichever is earlier.
    pub deadline: Deadline,
    /// Whether the attempt is a hedge.
    pub hedge: bool,
    /// The attempt's own timeout.
    pub limit: Duration,
}

impl Default for Attempt {
    fn default() -> Self {
        let deadline = Deadline(Mono(u64::MAX));
        Self { number: 1, deadline, hedge: false, limit: Duration::MAX }
    }
}

/// An attempt with everything it holds while in flight. If it is dropped before it is settled, it is recorded as
/// cancelled.
///
/// It is initialised in place: moving it would take longer than all decisions about a call.
pub(super) struct RunningAttempt<'a, T: Target> {
    stack: Stack<'a>,
    rank: Rank,
    permit: HeldPermit<'a>,
    pass: Option<Pass<'a>>,
    watched: Option<BreakerWatch<'a>>,
    withdrawals: Withdrawals<'a>,
    /// The attempt's endpoint; `None` before it has begun, and once it is settled.
    endpoint: Option<T::Place>,
    attempt: Attempt,
    started: Mono,
    /// Whether the attempt's deadline is earlier than the call's.
    ends_before_call: bool,
}

/// What an attempt has taken from the budgets; nothing for a first attempt.
#[derive(Default)]
pub(super) struct Withdrawals<'a> {
    /// From the budget that retries and hedges share.
    pub(super) common: Option<BudgetPermit<'a>>,
    /// From the hedges' own budget.
    pub(super) hedge: Option<BudgetPermit<'a>>,
}

/// A permit in the bulkhead, if there is one.
pub(super) enum HeldPermit<'a> {
    None,
    Owned(BulkheadPermit),
    /// The permit of a hedge, whose latency says nothing about the target's capacity.
    Borrowed {
        _permit: BulkheadPermitRef<'a>,
    },
}

/// How an attempt ended.
#[derive(Clone, Copy)]
pub(super) enum AttemptEnd {
    /// With an outcome.
    Report(Report),
    /// At its timeout, or the deadline.
    TimedOut,
    /// The other attempt responded first.
    Superseded,
    /// The caller cancelled the call.
    Cancelled,
}

impl<'a, T: Target> RunningAttempt<'a, T> {
    /// An attempt that has not begun.
    #[inline]
    pub(super) fn new(stack: Stack<'a>, rank: Rank) -> Self {
        Self {
            stack,
            rank,
            permit: HeldPermit::None,
            pass: None,
            watched: None,
            withdrawals: Withdrawals::default(),
            endpoint: None,
            attempt: Attempt::default(),
            started: Mono(0),
            ends_before_call: false,
        }
    }

    /// The attempt and its endpoint, while it is in flight.
    #[inline]
    pub(super) fn in_flight(&self) -> Option<(Attempt, &T::Place)> {
        self.endpoint.as_ref().map(|endpoint| (self.attempt, endpoint))
    }

    /// Stores the permit that the attempt has queued for.
    pub(super) fn set_permit(&mut self, permit: BulkheadPermit) {
        self.permit = HeldPermit::Owned(permit);
    }

    /// When the attempt began.
    #[inline]
    pub(super) fn began(&self) -> Mono {
        self.started
    }

    /// When the attempt times out.
    #[inline]
    pub(super) fn deadline(&self) -> Mono {
        self.attempt.deadline.0
    }

    /// Reports the outcome to all parts, once.
    #[inline]
    pub(super) fn settle(&mut self, end: AttemptEnd, now: Mono) -> Attempt {
        let Some(endpoint) = self.endpoint.take() else { return self.attempt };
        let Stack { policy, state, .. } = self.stack;
        let verdict = match end {
            AttemptEnd::Report(report) => verdict(policy, report.class),
            _ => None,
        };
        if let Some(pass) = self.pass.take() {
            report_to_breaker(pass, policy, end, verdict, now);
        }

        // A status that any endpoint would have returned does not count against this one.
        let health = match end {
            AttemptEnd::Report(Report {
                class: class @ (Class::Http(_) | Class::Grpc(_)), ..
            }) => Some(!class.is_server_fault()),
            _ => verdict,
        };
        report_to_endpoint::<T>(endpoint, end, health, self.attempt.hedge, now);

        let accepted = match end {
            AttemptEnd::Report(report) => Some(!report.overloaded()),
            AttemptEnd::TimedOut => Some(true),
            AttemptEnd::Superseded | AttemptEnd::Cancelled => None,
        };
        if let Some((throttle, accepted)) = state.throttle().zip(accepted) {
            throttle.ended(self.rank, accepted, now);
        }

        if let HeldPermit::Owned(permit) = std::mem::replace(&mut self.permit, HeldPermit::None) {
            permit.finish(ended(end, verdict), now);
        }
        self.withdrawals = Withdrawals::default();
        if let Some(latencies) = state.latencies() {
            match end {
                AttemptEnd::TimedOut => latencies.gave_up(now.since(self.started), now),
                AttemptEnd::Superseded => latencies.seen().record(now.since(self.started), now),
                _ if verdict == Some(true) => latencies.seen().record(now.since(self.started), now),
                _ => {}
            }
        }

        if matches!(end, AttemptEnd::TimedOut) && self.ends_before_call {
            self.stack.activated(crate::Part::Timeout);
        }
        if !matches!(end, AttemptEnd::Cancelled)
            && let Some(watched) = self.watched
        {
            watched.end(now);
        }
        self.attempt
    }
}

impl<T: Target> Drop for RunningAttempt<'_, T> {
    fn drop(&mut self) {
        if self.endpoint.is_some() {
            let now = self.stack.world.mono();
            self.settle(AttemptEnd::Cancelled, now);
        }
    }
}

impl<'a, T: Target> CallState<'a, T> {
    /// Asks the bulkhead for a permit, if there is time for an attempt. Returns a waiter if it has to queue.
    #[inline]
    pub(super) fn enter_bulkhead(
        &self,
        held: &mut RunningAttempt<'a, T>,
        now: Mono,
    ) -> Result<Option<Waiter>, GaveUp> {
        let state = self.stack.state;
        let left = self.context.deadline.remaining(now);
        let usual = state.latencies().and_then(|latencies| latencies.usual(now));
        if left.is_zero() || usual.is_some_and(|usual| left < usual) {
            let decision = if left.is_zero() { reason::DEADLINE } else { reason::HOPELESS };
            self.stack.report_decision(decision);
            return Err(GaveUp::DeadlinePassed { attempts: self.attempts.made() });
        }
        let Some(bulkhead) = state.bulkhead() else { return Ok(None) };
        // Do not queue for a permit while the breaker would refuse the call.
        if let Some(Err(open)) = state.breaker().map(|breaker| breaker.peek(now)) {
            self.stack.report_decision(reason::BREAKER_OPEN);
            return Err(open.into());
        }

        let deadline = Some(self.context.deadline);
        match bulkhead.enter(&PermitRequest { rank: self.rank, deadline, exempt: false }, now) {
            Ok(Entry::Seated(permit)) => {
                held.permit = HeldPermit::Owned(permit);
                Ok(None)
            }
            Ok(Entry::Queued(waiter)) => Ok(Some(waiter)),
            Err(refused) => Err(self.bulkhead_refused(refused)),
        }
    }

    #[cold]
    pub(super) fn bulkhead_refused(&self, Refused { why, retry_after }: Refused) -> GaveUp {
        let reason = match why {
            RefusalReason::Full => reason::BULKHEAD_FULL,
            RefusalReason::Waited => reason::BULKHEAD_WAITED,
            RefusalReason::TooLate => reason::BULKHEAD_TOO_LATE,
            RefusalReason::Shed => reason::BULKHEAD_SHED,
        };
        self.stack.report_decision(reason);
        GaveUp::NotAdmitted { reason, retry_after: Some(retry_after) }
    }

    /// Begins the next attempt, which has its bulkhead permit: asks the breaker and picks an endpoint.
    #[inline]
    pub(super) fn begin(
        &mut self,
        held: &mut RunningAttempt<'a, T>,
        now: Mono,
    ) -> Result<(), GaveUp> {
        let Stack { world, policy, state } = self.stack;
        held.watched = self.stack.watched(now);
        if let Some(breaker) = state.breaker() {
            let pass = breaker.enter(now);
            held.pass =
                Some(pass.inspect_err(|_| self.stack.report_decision(reason::BREAKER_OPEN))?);
        }
        let Some(endpoint) = self.target.pick(self.attempts.tried(), now, world) else {
            self.stack.report_decision(reason::NO_ENDPOINT);
            return Err(GaveUp::NotAdmitted { reason: reason::NO_ENDPOINT, retry_after: None });
        };

        let left = self.attempts.left(policy.retry.as_ref());
        let number = self.attempts.begin();
        held.withdrawals = Withdrawals { common: self.retry_withdrawal.take(), hedge: None };
        self.mark_running(held, endpoint, Attempt { number, ..self.limits(left, now) }, now);
        if let Some((hedge, latencies)) = policy.hedge.as_ref().zip(state.latencies()) {
            let delay = latencies.hedge_delay(hedge, now);
            self.attempts.hedge_after(delay, &self.stack.rules(now), &self.context, now);
        }
        Ok(())
    }

    /// Reports to the breaker a call that ends because the target was unreachable.
    pub(super) fn record_unreachable(&self, now: Mono) {
        let watched = self.stack.watched(now);
        if let Some(Ok(pass)) = self.stack.state.breaker().map(|breaker| breaker.enter(now)) {
            pass.report(Outcome::FAILURE, now);
        }
        if let Some(watched) = watched {
            watched.end(now);
        }
    }

    /// Begins the hedge of an attempt, if there is capacity for it at once.
    pub(super) fn begin_hedge(&mut self, now: Mono) -> Option<RunningAttempt<'a, T>> {
        let Stack { world, state, .. } = self.stack;
        let no_capacity = |stack: &Stack<'_>| stack.report_decision(reason::HEDGE_NO_PLACE);
        let closed = |breaker: &crate::Breaker| breaker.status(now).phase == Phase::Closed;
        if !state.breaker().is_none_or(closed) {
            no_capacity(&self.stack);
            return None;
        }
        let Ok(withdrawals) = self.pay_for_hedge(now) else {
            self.stack.report_decision(reason::HEDGE_BUDGET);
            return None;
        };
        let watched = self.stack.watched(now);
        let endpoint = self.target.pick(self.attempts.tried(), now, world);

        // With several endpoints, a second copy to the same one would wait behind the first.
        let endpoint = endpoint.filter(|endpoint| {
            T::id(endpoint).is_none_or(|id| !self.attempts.tried().contains(id))
        });
        let pass = state.breaker().map(|breaker| breaker.enter(now)).transpose().ok();
        let permit = match state.bulkhead() {
            None => Some(HeldPermit::None),
            Some(bulkhead) => {
                bulkhead.try_acquire().map(|_permit| HeldPermit::Borrowed { _permit })
            }
        };
        let (Some(endpoint), Some(pass), Some(permit)) = (endpoint, pass, permit) else {
            self.put_back(withdrawals);
            no_capacity(&self.stack);
            return None;
        };
        let number = self.attempts.begin_hedge();
        self.stack.report_decision(reason::HEDGE);

        let mut held = RunningAttempt::new(self.stack, self.rank);
        held.watched = watched;
        held.pass = pass;
        held.permit = permit;
        held.withdrawals = withdrawals;
        self.mark_running(
            &mut held,
            endpoint,
            Attempt { number, hedge: true, ..self.limits(1, now) },
            now,
        );
        Some(held)
    }

    /// Marks an attempt as in flight.
    #[inline]
    fn mark_running(
        &mut self,
        held: &mut RunningAttempt<'a, T>,
        endpoint: T::Place,
        attempt: Attempt,
        now: Mono,
    ) {
        if let Some(id) = T::id(&endpoint) {
            self.attempts.record_endpoint(id);
        }
        held.ends_before_call = attempt.deadline < self.context.deadline;
        held.endpoint = Some(endpoint);
        held.attempt = attempt;
        held.started = now;
    }

    /// Withdraws a token from the hedges' own budget and one from the common budget.
    fn pay_for_hedge(&self, now: Mono) -> Result<Withdrawals<'a>, crate::BudgetExhausted> {
        let state = self.stack.state;
        let hedge = state.hedges().map(|hedges| hedges.withdraw(now)).transpose()?;
        match state.budget().map(|budget| budget.withdraw(now)).transpose() {
            Ok(common) => Ok(Withdrawals { common, hedge }),
            Err(spent) => {
                self.put_back(Withdrawals { common: None, hedge });
                Err(spent)
            }
        }
    }

    /// Refunds the tokens of an attempt that is not made.
    pub(super) fn put_back(&self, Withdrawals { common, hedge }: Withdrawals<'a>) {
        let state = self.stack.state;
        if let Some((budget, permit)) = state.budget().zip(common) {
            budget.put_back(permit);
        }
        if let Some((budget, permit)) = state.hedges().zip(hedge) {
            budget.put_back(permit);
        }
    }

    /// The timeout and deadline of the next attempt, with `count` attempts left.
    #[inline]
    fn limits(&self, count: u32, now: Mono) -> Attempt {
        let Stack { policy, state, .. } = self.stack;
        let adaptive = policy.adaptive.as_ref().zip(state.latencies());
        let adaptive = adaptive.and_then(|(settings, latencies)| latencies.limit(settings, now));
        let mut limit = adaptive.or(policy.fixed_timeout()).unwrap_or(Duration::MAX);
        if policy.progressive {
            limit = limit.min(share_of(self.context.deadline.remaining(now), count));
        }
        let deadline = self.context.deadline.earliest(Deadline(now.plus(limit)));
        Attempt { deadline, limit, ..Attempt::default() }
    }
}

/// Whether the target succeeded; `None` if that is unknown.
#[inline]
fn verdict(policy: &Policy, class: Class) -> Option<bool> {
    match class {
        Class::Success => Some(true),
        Class::Failure | Class::Permanent => Some(false),
        // A status that the policy does not count as a failure is a success.
        Class::Http(_) | Class::Grpc(_) => Some(match (&policy.retry, &policy.breaker) {
            (Some(retry), _) => !retry.matching.has(class),
            (None, Some(breaker)) if !matches!(breaker.trip, Trip::Rates(_)) => false,
            (None, _) => !class.is_server_fault(),
        }),
        Class::Ignored => None,
    }
}

fn report_to_breaker(
    pass: Pass<'_>,
    policy: &Policy,
    end: AttemptEnd,
    verdict: Option<bool>,
    now: Mono,
) {
    match (end, verdict) {
        (_, Some(true)) => pass.report(Outcome::Success, now),
        // Recorded at the end of the call (`CallState::record_unreachable`).
        (AttemptEnd::Report(report), _) if report.was_unreachable() => drop(pass),
        (AttemptEnd::Report(report), Some(false)) => {
            let retry_after = report.retry_after();
            let refused = report.overloaded() && policy.restraint.is_some();
            let outcome = if refused {
                Outcome::Refused { retry_after }
            } else {
                Outcome::Failure { retry_after }
            };
            pass.report(outcome, now);
        }
        // Release the permit without an outcome.
        (AttemptEnd::Report(_), None) => drop(pass),
        (AttemptEnd::TimedOut, _) => pass.report(Outcome::FAILURE, now),
        // A policy without its own deadline learns of a hanging target only through cancelled calls.
        (AttemptEnd::Cancelled, _) if policy.restraint.is_none() => {
            pass.report(Outcome::FAILURE, now)
        }
        (AttemptEnd::Superseded | AttemptEnd::Cancelled, _) => pass.cancel(now),
    }
}

/// The outcome of an attempt as the adaptive concurrency limit counts it.
fn ended(end: AttemptEnd, verdict: Option<bool>) -> Ended {
    match (end, verdict) {
        (_, Some(true)) => Ended::Answered,
        (AttemptEnd::Report(report), Some(false)) if report.overloaded() => Ended::Dropped,
        (AttemptEnd::TimedOut, _) => Ended::Dropped,
        _ => Ended::Unknown,
    }
}

#[inline]
fn report_to_endpoint<T: Target>(
    endpoint: T::Place,
    end: AttemptEnd,
    verdict: Option<bool>,
    is_hedge: bool,
    now: Mono,
) {
    match (end, verdict) {
        (_, Some(true)) => T::ended(endpoint, Verdict::Success, now),
        (AttemptEnd::Report(report), Some(false)) if report.overloaded() => {
            T::ended(endpoint, Verdict::PushedBack(report.retry_after()), now);
        }
        (AttemptEnd::Report(_), Some(false)) | (AttemptEnd::TimedOut, _) => {
            T::ended(endpoint, Verdict::Failure, now);
        }
        (AttemptEnd::Superseded, _) if !is_hedge => T::overtaken(endpoint, now),
        (AttemptEnd::Report(_), None) | (AttemptEnd::Superseded | AttemptEnd::Cancelled, _) => {
            T::cancelled(endpoint, now)
        }
    }
}
