//! The events that a call in the policy stack waits for: the end of an attempt, or a timer.

use super::{CallState, Target, call::Call};
use outrigger_kernel::Mono;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};

/// One of the two attempts that can be in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Which {
    /// The first attempt or a retry.
    First,
    /// Its hedge.
    Second,
}

/// An event that advances a call.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// An attempt has ended, and its outcome is stored in the call.
    Ended(Which),
    /// An attempt has timed out.
    TimedOut(Which, Mono),
    /// The hedge is due.
    Hedge(Mono),
}

impl<T: Target, O, Fut: Future<Output = O>> Call<'_, T, O, Fut> {
    /// Polls for the next event.
    #[inline]
    pub(super) fn next(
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
        self.call_state.next(first, second, cx)
    }
}

impl<T: Target> CallState<'_, T> {
    /// Polls for the next timer event; `first` and `second` are the deadlines of the attempts in flight.
    fn next(
        &mut self,
        first: Option<Mono>,
        second: Option<Mono>,
        cx: &mut Context<'_>,
    ) -> Poll<Event> {
        let world = self.stack.world;
        loop {
            let hedge = self.attempts.wake_at();
            let at = [first, second, hedge].into_iter().flatten().min();
            let Some(at) = at else { return Poll::Pending };
            ready!(self.timer.poll(world, at, cx));
            // Treat a timer that fires slightly early as on time.
            let now = world.mono().max(at);
            if first.is_some_and(|first| now >= first) {
                return Poll::Ready(Event::TimedOut(Which::First, now));
            }
            if second.is_some_and(|second| now >= second) {
                return Poll::Ready(Event::TimedOut(Which::Second, now));
            }
            if self.attempts.hedge_due(now) {
                return Poll::Ready(Event::Hedge(now));
            }
        }
    }
}
