//! The events that a call in the policy stack waits for: the end of an attempt, or a timer.

use super::{CallState, Target};
use outrigger_kernel::Mono;
use std::task::{Context, Poll, ready};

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

impl<T: Target> CallState<'_, T> {
    /// Polls for the next timer event; `first` and `second` are the deadlines of the attempts in flight.
    pub(super) fn poll_timers(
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
