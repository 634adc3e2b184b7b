//! The state machine of one call in the policy stack: attempts, and the waits between them.
//!
//! ```text
//!   begin ----> a permit is free? --no--> QUEUED --admitted--+
//!      ^              | yes                              |
//!      |              v                                  |
//!      |           RUNNING <-----------------------------+
//!      |              | all attempts in flight have ended
//!      |              +--> succeeded, or no retry left: return
//!      |              v
//!      +------------ BACKOFF until the next attempt
//! ```
//!
//! The machine lives on the stack of the task that first polls the call, and ends there if the attempt completes at
//! once. Only a call that has to wait moves it to the heap, so the call's future is hardly larger than that of its
//! first attempt.

use super::{
    CallState, Called, Stack, Target,
    attempt::{AttemptEnd, RunningAttempt},
    event::{Event, Which},
};
use crate::{After, Attempt, CallContext, Class, GaveUp, Matching, Part, Report, Waiter, reason};
use outrigger_kernel::Mono;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

/// A call in progress. The future of its first attempt is pinned and stored elsewhere.
pub(super) struct Call<'a, T: Target, O, Fut> {
    pub(super) call_state: CallState<'a, T>,
    stage: Stage,
    /// The first attempt or the current retry.
    held: RunningAttempt<'a, T>,
    /// The hedge, if one is in flight.
    second: Option<Box<Hedged<'a, T, Fut>>>,
    /// The outcome of the last attempt that had one.
    outcome: Option<O>,
}

struct Hedged<'a, T: Target, Fut> {
    future: Pin<Box<Fut>>,
    held: RunningAttempt<'a, T>,
}

/// The stage of a call.
enum Stage {
    Queued(Waiter),
    Running,
    Backoff(Mono),
}

/// The next step when no attempt is in flight any more.
enum Next {
    Retry(Mono),
    /// The call is over, with the reason why there is no retry, if a retry was possible.
    Done {
        failed: bool,
        why: Option<&'static str>,
        last: Attempt,
    },
}

impl<'a, T: Target, O, Fut: Future<Output = O>> Call<'a, T, O, Fut> {
    #[inline]
    pub(super) fn new(stack: Stack<'a>, context: CallContext, target: &'a T) -> Self {
        let rank = context.rank();
        Self {
            call_state: CallState::new(stack, context, rank, target),
            stage: Stage::Running,
            held: RunningAttempt::new(stack, rank),
            second: None,
            outcome: None,
        }
    }

    /// Admits the call and begins its first attempt.
    #[inline]
    pub(super) fn start(
        &mut self,
        first: Pin<&mut Option<Fut>>,
        op: &mut impl FnMut(Attempt, &T::Place) -> Fut,
    ) -> Result<(), GaveUp> {
        let now = self.call_state.stack.world.mono();
        self.call_state.admit(now)?;
        self.enter_bulkhead(first, op, now)
    }

    /// Takes a permit for the next attempt, or queues for one.
    #[inline]
    fn enter_bulkhead(
        &mut self,
        first: Pin<&mut Option<Fut>>,
        op: &mut impl FnMut(Attempt, &T::Place) -> Fut,
        now: Mono,
    ) -> Result<(), GaveUp> {
        if let Some(waiter) = self.call_state.enter_bulkhead(&mut self.held, now)? {
            self.stage = Stage::Queued(waiter);
            return Ok(());
        }
        self.begin(first, op, now)
    }

    #[inline]
    fn begin(
        &mut self,
        mut first: Pin<&mut Option<Fut>>,
        op: &mut impl FnMut(Attempt, &T::Place) -> Fut,
        now: Mono,
    ) -> Result<(), GaveUp> {
        self.call_state.begin(&mut self.held, now)?;
        first.set(self.held.in_flight().map(|(attempt, endpoint)| op(attempt, endpoint)));
        self.stage = Stage::Running;
        Ok(())
    }

    /// Advances the call as far as possible.
    #[inline]
    pub(super) fn poll<V: Into<Report>>(
        &mut self,
        mut first: Pin<&mut Option<Fut>>,
        class: &impl Fn(&O) -> V,
        op: &mut impl FnMut(Attempt, &T::Place) -> Fut,
        cx: &mut Context<'_>,
    ) -> Poll<Called<O>> {
        let world = self.call_state.stack.world;
        loop {
            let progress = match &mut self.stage {
                Stage::Running => {
                    let event = ready!(self.next_event(first.as_mut(), cx));
                    match self.handle(event, first.as_mut(), class, op) {
                        None => {}
                        Some(Next::Retry(at)) => {
                            // The outcome may hold a connection.
                            self.outcome = None;
                            self.stage = Stage::Backoff(at);
                        }
                        Some(Next::Done { failed, why, last }) => {
                            let outcome = self.outcome.take();
                            let result = outcome.ok_or_else(|| self.call_state.timeout_error(last));
                            return Poll::Ready(self.call_state.done(result, why, failed));
                        }
                    }
                    Ok(())
                }
                Stage::Queued(waiter) => {
                    match ready!(waiter.poll_in_time(&mut self.call_state.timer, world, cx)) {
                        Ok(permit) => {
                            self.held.set_permit(permit);
                            self.begin(first.as_mut(), op, world.mono())
                        }
                        Err(refused) => Err(self.call_state.bulkhead_refused(refused)),
                    }
                }
                Stage::Backoff(at) => {
                    ready!(self.call_state.timer.poll(world, *at, cx));
                    self.enter_bulkhead(first.as_mut(), op, world.mono())
                }
            };
            if let Err(gave_up) = progress {
                return Poll::Ready(self.call_state.refused(gave_up));
            }
        }
    }

    /// Polls for the next event.
    #[inline]
    fn next_event(
        &mut self,
        mut first: Pin<&mut Option<Fut>>,
        cx: &mut Context<'_>,
    ) -> Poll<Event> {
        if let Some(future) = first.as_mut().as_pin_mut()
            && let Poll::Ready(outcome) = future.poll(cx)
        {
            self.outcome = Some(outcome);
            return Poll::Ready(Event::Ended(Which::First));
        }
        if let Some(second) = &mut self.second
            && let Poll::Ready(outcome) = second.future.as_mut().poll(cx)
        {
            self.outcome = Some(outcome);
            return Poll::Ready(Event::Ended(Which::Second));
        }

        let first = first.is_some().then(|| self.held.deadline());
        let second = self.second.as_ref().map(|second| second.held.deadline());
        self.call_state.poll_timers(first, second, cx)
    }

    /// Handles an event. Returns `None` while an attempt is still in flight.
    #[inline]
    fn handle<V: Into<Report>>(
        &mut self,
        event: Event,
        mut first: Pin<&mut Option<Fut>>,
        class: &impl Fn(&O) -> V,
        op: &mut impl FnMut(Attempt, &T::Place) -> Fut,
    ) -> Option<Next> {
        match event {
            Event::Hedge(now) => {
                let held = self.call_state.begin_hedge(now)?;
                let (attempt, endpoint) = held.in_flight()?;
                let future = Box::pin(op(attempt, endpoint));
                self.second = Some(Box::new(Hedged { future, held }));
                None
            }
            Event::TimedOut(which, now) => {
                let last = self.settle(which, first.as_mut(), AttemptEnd::TimedOut, now);
                if last.deadline < self.call_state.context.deadline {
                    self.call_state.stack.report_decision(reason::ATTEMPT_TIMEOUT);
                }
                self.ended(which, first, &Class::Failure.into(), last, now)
            }
            Event::Ended(which) => {
                let report = class(self.outcome.as_ref()?).into();
                let now = self.call_state.ended_at(&report, self.held.began());
                let last = self.settle(which, first.as_mut(), AttemptEnd::Report(report), now);
                self.ended(which, first, &report, last, now)
            }
        }
    }

    /// Decides the next step after an attempt has ended and all parts have recorded it.
    #[inline]
    fn ended(
        &mut self,
        which: Which,
        first: Pin<&mut Option<Fut>>,
        report: &Report,
        last: Attempt,
        now: Mono,
    ) -> Option<Next> {
        let after = match report.class {
            // Skip the retry decision for the common case.
            Class::Success => After::HandBack(None),
            _ => self.call_state.after(report, now),
        };
        let why = match after {
            After::Other => return None,
            After::Retry { at, pushed_back, .. } => {
                match self.call_state.pay_for_retry(report, at, now) {
                    Ok(()) => {
                        self.call_state.stack.activated(Part::Retry);
                        let decision =
                            if pushed_back { reason::RETRY_PUSHED_BACK } else { reason::RETRY };
                        self.call_state.stack.report_decision(decision);
                        return Some(Next::Retry(at));
                    }
                    Err(why) => Some(why),
                }
            }
            After::HandBack(why) => {
                self.supersede(which, first, now);
                if which == Which::Second && why.is_none() {
                    self.call_state.stack.report_decision(reason::HEDGE_WON);
                }
                why
            }
        };

        let failed = Matching::default().has(report.class) && why != Some(reason::RETRY_UNMATCHED)
            || report.class == Class::Permanent;
        if failed && let Some(why) = why {
            self.call_state.stack.report_decision(why);
        }
        if report.was_unreachable() {
            self.call_state.record_unreachable(now);
        }
        Some(Next::Done { failed, why, last })
    }

    /// Ends an attempt.
    #[inline]
    fn settle(
        &mut self,
        which: Which,
        mut first: Pin<&mut Option<Fut>>,
        end: AttemptEnd,
        now: Mono,
    ) -> Attempt {
        if which == Which::First {
            first.set(None);
            return self.held.settle(end, now);
        }
        let Some(second) = self.second.take() else { return Attempt::default() };
        let Hedged { future, mut held } = *second;
        drop(future);
        held.settle(end, now)
    }

    /// Cancels the attempt that lost to `winner`, if it is in flight.
    #[inline]
    fn supersede(&mut self, winner: Which, first: Pin<&mut Option<Fut>>, now: Mono) {
        let (loser, in_flight) = match winner {
            Which::First => (Which::Second, self.second.is_some()),
            Which::Second => (Which::First, first.is_some()),
        };
        if in_flight {
            self.settle(loser, first, AttemptEnd::Superseded, now);
        }
    }
}
