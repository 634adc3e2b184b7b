//! The policy stack: applies the parts of a policy around a call, in order.
//!
//! | | part | counts | why it is here |
//! |---|---|---|---|
//! | 1 | fallback, cache, single flight | calls | outside: a hit costs no quota, and nothing below sees a call that is not made |
//! | 2 | overall deadline | calls | bounds everything below, queues and waits included |
//! | 3 | rate limit | calls | users pay for their calls, not for retries |
//! | 4 | client throttle, by criticality | calls | the cheapest refusal comes before any queue |
//! | 5 | [`Attempts`]: retries and hedges, one budget | attempts | one count, so nothing multiplies |
//! | 6 | breaker of the target | attempts | before each attempt, so an open one ends the retrying |
//! | 7 | bulkhead: a permit, after a bounded wait | attempts | held on the wire only, never while waiting for a retry |
//! | 8 | pick of an endpoint | attempts | anew each time: a retry and a hedge go elsewhere |
//! | 9 | attempt timeout | attempts | inside of 6 to 8, so that they record it |
//! | 10 | injected faults | attempts | inside the attempt itself: they must look like the network to all above |
//!
//! Parts 1 and 10 are machines of their own (`fallback.rs`, `cache/`, `flight.rs`, `fault.rs`), since they have to know
//! the type of a response. The rest is [`Stack::call`]. The breaker of part 6 is the target's; the balancer ejects a
//! single bad endpoint, so that one of ten cannot cut off the other nine. A part that the [`Policy`] leaves out costs a
//! check of an `Option`.
//!
//! **What each part records.** However an attempt ends, breaker, permit, endpoint and latencies record it once:
//!
//! | | answered | failed | overload | timed out | lost to its hedge | caller gone |
//! |---|---|---|---|---|---|---|
//! | breaker | success | failure | refusal | failure | slow, if it was | slow, if it was; failure without [`crate::Restraint`] |
//! | endpoint | latency | failure | pushed back | failure | latency, if long | latency, if long |
//! | latencies | yes | no | no | yes | yes | no |
//! | budget | paid in by each call, taken from by each further attempt | | | | | |
//!
//! The breaker does not record an attempt that did not reach the target ([`crate::Reach::NotSent`]) and is retried,
//! only the end of the call. So retries get a call past a restart even with a breaker.
//!
//! **Time.** The clock is read when a call begins and when an attempt ends. There is one timer for the call, made when
//! something has to be waited for.
//!
//! A call whose first attempt completes at once allocates nothing. A call that has to wait allocates its machine
//! (`call.rs`) and its timer, and a hedge needs allocations of its own.
//!
//! **Moving.** The machines decide within nanoseconds; moving freshly written data takes longer. So the parts of a call
//! are initialised in place, and its future is small.

mod attempt;
mod call;
mod event;
mod gave_up;
mod target;

pub use attempt::Attempt;
pub use gave_up::GaveUp;
pub use target::{Balanced, Target};

use crate::{
    After, Attempts, BreakerWatch, BudgetExhausted, BudgetPermit, CallContext, Class,
    InFlightGuard, Part, Policy, PolicyState, Pushback, Rank, Report, Rules, reason, timer::Timer,
    watch,
};
use attempt::Withdrawals;
use call::Call;
use outrigger_kernel::{Deadline, Mono, World};
use std::{
    future::{Future, poll_fn},
    pin::pin,
    task::Poll,
};

/// A policy and its state, ready to be applied to calls.
#[derive(Clone, Copy)]
pub struct Stack<'a> {
    world: &'a dyn World,
    policy: &'a Policy,
    state: &'a PolicyState,
}

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Called<O> {
    /// The last outcome, whatever its class, or why there is none.
    pub result: Result<O, GaveUp>,
    /// How many attempts were made.
    pub attempts: u32,
    /// Whether a hedge was sent.
    pub hedged: bool,
    /// Why there was no further attempt, if one was possible; a label of [`crate::reason`].
    pub reason: Option<&'static str>,
    /// The pushback for the caller: `No` after a failure under a policy with [`crate::Restraint`], which has already
    /// retried as far as is safe. This keeps the upstream hops from retrying as well.
    pub pushback: Pushback,
}

/// The state of one call across its attempts.
struct CallState<'a, T: Target> {
    stack: Stack<'a>,
    context: CallContext,
    rank: Rank,
    target: &'a T,
    attempts: Attempts,
    timer: Timer,
    /// Counts the call as in flight in the budget.
    in_flight: Option<InFlightGuard<'a>>,
    /// The budget withdrawal for the next attempt.
    retry_withdrawal: Option<BudgetPermit<'a>>,
}

impl<'a> Stack<'a> {
    /// A stack of `policy` with the state of one target.
    #[must_use]
    pub fn new(world: &'a dyn World, policy: &'a Policy, state: &'a PolicyState) -> Self {
        Self { world, policy, state }
    }

    /// Makes a call: `op` begins an attempt, `class` classifies its outcome.
    ///
    /// ```
    /// use outrigger_kernel::{Deadline, World};
    /// use outrigger_resilience::{CallContext, Class, Idempotency, Policy, PolicyState, Stack};
    /// use std::{sync::Arc, time::Duration};
    ///
    /// # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
    /// # runtime.block_on(async {
    /// let world: Arc<dyn World> = outrigger_sim::SimWorld::new(7);
    /// let policy = Policy::recommended();
    /// let state = PolicyState::new(&policy);
    /// let deadline = Deadline::after(&*world, Duration::from_secs(10));
    /// let context = CallContext::until(deadline).idempotent(Idempotency::Method);
    /// let class = |status: &u16| if *status < 400 { Class::Success } else { Class::Http(*status) };
    ///
    /// let stack = Stack::new(&*world, &policy, &state);
    /// let called = stack.call(context, &(), class, |attempt, ()| async move {
    ///     if attempt.number == 1 { 503 } else { 200 }
    /// });
    /// let called = called.await;
    /// assert_eq!((called.result, called.attempts), (Ok(200), 2));
    /// # });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn call<O, V, C, T, F, Fut>(
        &self,
        context: CallContext,
        target: &'a T,
        class: C,
        mut op: F,
    ) -> impl Future<Output = Called<O>>
    where
        V: Into<Report>,
        C: Fn(&O) -> V,
        T: Target,
        F: FnMut(Attempt, &T::Place) -> Fut,
        Fut: Future<Output = O>,
    {
        let stack = *self;
        async move {
            let mut first = pin!(None);
            let mut waiting = None::<Box<Call<'_, T, O, Fut>>>;
            poll_fn(|cx| {
                // A single variable for the result, so that it is written in place and not moved.
                let polled;
                if let Some(call) = &mut waiting {
                    polled = call.poll(first.as_mut(), &class, &mut op, cx);
                } else {
                    let mut call = Call::new(stack, context, target);
                    polled = match call.start(first.as_mut(), &mut op) {
                        Ok(()) => call.poll(first.as_mut(), &class, &mut op, cx),
                        Err(gave_up) => Poll::Ready(call.call_state.refused(gave_up)),
                    };
                    if polled.is_pending() {
                        waiting = Some(Box::new(call));
                    }
                }
                polled
            })
            .await
        }
    }

    /// The inputs of a retry decision.
    #[inline]
    fn rules(&self, now: Mono) -> Rules<'a> {
        Rules {
            retry: self.policy.retry.as_ref(),
            restraint: self.policy.restraint.as_ref(),
            usual: self.state.latencies().and_then(|latencies| latencies.usual(now)),
        }
    }

    #[inline]
    fn watched(&self, now: Mono) -> Option<BreakerWatch<'a>> {
        let watch = self.state.watch()?;
        Some(BreakerWatch::begin(Some(&**watch), self.state.breaker(), now))
    }

    #[inline]
    fn report_decision(&self, reason: &'static str) {
        if let Some(watch) = self.state.watch() {
            watch.decided(reason);
        }
    }

    #[inline]
    fn activated(&self, part: Part) {
        if let Some(watch) = self.state.watch() {
            watch.activated(part);
        }
    }
}

impl std::fmt::Debug for Stack<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stack").field("policy", self.policy).field("state", self.state).finish()
    }
}

impl<'a, T: Target> CallState<'a, T> {
    #[inline]
    fn new(stack: Stack<'a>, context: CallContext, rank: Rank, target: &'a T) -> Self {
        Self {
            stack,
            context,
            rank,
            target,
            attempts: Attempts::NONE,
            timer: Timer::default(),
            in_flight: None,
            retry_withdrawal: None,
        }
    }

    /// Applies the overall timeout, rate limit and throttle, and deposits into the budgets: once per call.
    #[inline]
    fn admit(&mut self, now: Mono) -> Result<(), GaveUp> {
        let Stack { world, policy, state } = self.stack;
        if let Some(overall) = policy.overall {
            self.context.deadline = self.context.deadline.earliest(Deadline(now.plus(overall)));
        }
        watch::begin(state.watch(), policy);

        let limited = match &policy.share {
            Some(share) => Some(share.decide(1, now)),
            None => state.rate().map(|rate| rate.decide(1, now)),
        };
        if let Some(decision) = limited.filter(|decision| !decision.allowed) {
            self.stack.report_decision(reason::RATE_LIMITED);
            let retry_after = decision.retry_after;
            return Err(GaveUp::NotAdmitted { reason: reason::RATE_LIMITED, retry_after });
        }

        if let Some(throttle) = state.throttle()
            && throttle.admit(self.rank, world.random(), now).is_err()
        {
            self.stack.report_decision(reason::THROTTLED);
            return Err(GaveUp::NotAdmitted { reason: reason::THROTTLED, retry_after: None });
        }
        self.in_flight = state.budget().map(|budget| budget.begin(now));
        if let Some(hedges) = state.hedges() {
            hedges.deposit(now);
        }
        Ok(())
    }

    /// The time at which an attempt ended. Reading the clock costs as much as all the rest of a call, so if no part
    /// needs the time, this returns `began`.
    #[inline]
    fn ended_at(&self, report: &Report, began: Mono) -> Mono {
        let state = self.stack.state;
        let succeeded = report.class == Class::Success;
        let needs_time = state.breaker().is_some()
            || state.bulkhead().is_some()
            || state.throttle().is_some()
            || state.latencies().is_some()
            || !self.attempts.tried().ids().is_empty();
        if succeeded && !needs_time { began } else { self.stack.world.mono() }
    }

    /// Decides the next step after an attempt that did not succeed.
    fn after(&mut self, report: &Report, now: Mono) -> After {
        let rules = self.stack.rules(now);
        let world = self.stack.world;
        self.attempts.ended(&rules, &self.context, report, now, || world.random())
    }

    /// Withdraws a retry at `at` from the budget, if the breaker and the budget allow it.
    fn pay_for_retry(&mut self, report: &Report, at: Mono, now: Mono) -> Result<(), &'static str> {
        let Stack { policy, state, .. } = self.stack;
        // The callee asks for another endpoint, but there is only one.
        let one_endpoint = self.attempts.tried().ids().is_empty();
        if policy.restraint.is_some() && report.pushback == Pushback::Elsewhere && one_endpoint {
            return Err(reason::RETRY_REFUSED);
        }
        if state.breaker().is_some_and(|breaker| breaker.peek(at).is_err()) {
            return Err(reason::RETRY_BREAKER);
        }

        self.retry_withdrawal = match state.budget().map(|budget| budget.withdraw(now)) {
            None => None,
            Some(Ok(permit)) => Some(permit),
            Some(Err(BudgetExhausted::Rate)) => return Err(reason::RETRY_BUDGET),
            Some(Err(BudgetExhausted::Concurrency)) => return Err(reason::RETRY_BUSY),
        };
        Ok(())
    }

    /// Ends a call whose first or next attempt was not admitted.
    #[cold]
    fn refused<O>(&mut self, gave_up: GaveUp) -> Called<O> {
        // Refund the retry that is not made.
        let common = self.retry_withdrawal.take();
        self.put_back(Withdrawals { common, hedge: None });
        self.done(Err(gave_up), None, true)
    }

    fn timeout_error(&self, attempt: Attempt) -> GaveUp {
        let attempts = self.attempts.made();
        if attempt.deadline < self.context.deadline {
            return GaveUp::TimedOut { after: attempt.limit, attempts };
        }
        self.stack.report_decision(reason::DEADLINE);
        GaveUp::DeadlinePassed { attempts }
    }

    #[inline]
    fn done<O>(
        &self,
        result: Result<O, GaveUp>,
        reason: Option<&'static str>,
        failed: bool,
    ) -> Called<O> {
        let marked = failed && self.stack.policy.restraint.is_some();
        Called {
            result,
            attempts: self.attempts.made(),
            hedged: self.attempts.hedged(),
            reason,
            pushback: if marked { Pushback::No } else { Pushback::None },
        }
    }
}

#[cfg(test)]
mod tests;
