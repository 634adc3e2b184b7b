//! Attempt scheduler: one state machine for the first attempt of a call, its retries and its hedged requests.
//!
//! Retries inside hedges, or hedges inside retries, multiply: two times three is six attempts, and 216 over three hops.
//! Here both draw on one count and one budget, so there are never more than `max` attempts, nor more than two at once.
//!
//! ```text
//!             begin                   ended: failed, may be retried
//!   READY ------------> RUNNING ---------------------------------------> WAITING (until)
//!                       |  ^  |  ended: success or no retry                 |
//!       hedge_at passed |  |  +----------------------> OVER                 | begin
//!                       v  |                                                v
//!                     RUNNING twice <-----------------------------------  RUNNING
//!                       ended: failed, the other one goes on: nothing to decide yet
//! ```
//!
//! The machine does not wait and holds no future; its driver asks [`Attempts::wake_at`] when to come back.

use crate::{CallContext, Report, Restraint, Retry, reason};
use outrigger_kernel::Mono;
use std::time::Duration;

/// The shortest wait between two attempts. A policy without a delay must not turn into a busy loop.
pub const RETRY_DELAY_MIN: Duration = Duration::from_millis(1);

/// How many endpoints a call remembers having tried.
pub const TRIED_MAX: usize = 6;

/// The ids of the endpoints that a call has tried, up to the last [`TRIED_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tried {
    ids: [u64; TRIED_MAX],
    length: u8,
}

impl Tried {
    /// Adds an endpoint. If the list is full, the oldest id is dropped.
    pub fn push(&mut self, id: u64) {
        if self.contains(id) {
            return;
        }
        let length = usize::from(self.length);
        if length == TRIED_MAX {
            self.ids.rotate_left(1);
            self.ids[TRIED_MAX - 1] = id;
        } else {
            self.ids[length] = id;
            self.length += 1;
        }
    }

    /// The ids, oldest first.
    #[must_use]
    #[inline]
    pub fn ids(&self) -> &[u64] {
        &self.ids[..self.length.into()]
    }

    /// Whether the endpoint `id` was tried.
    #[must_use]
    #[inline]
    pub fn contains(&self, id: u64) -> bool {
        self.ids().contains(&id)
    }
}

/// What to do after an attempt has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum After {
    /// Return the outcome to the caller, with the reason why there is no retry, if a retry was possible.
    HandBack(Option<&'static str>),
    /// Another attempt is in flight: wait for its outcome.
    Other,
    /// Retry after a delay.
    Retry {
        /// When the retry begins.
        at: Mono,
        /// The delay until `at`.
        wait: Duration,
        /// Whether the callee asked for the delay.
        pushed_back: bool,
    },
}

/// The inputs of a retry decision.
#[derive(Clone, Copy, Debug)]
pub struct Rules<'a> {
    /// The retry policy; `None` disables retries.
    pub retry: Option<&'a Retry>,
    /// Restrictions on retries.
    pub restraint: Option<&'a Restraint>,
    /// The median duration of an attempt, if known. No attempt begins with less time left.
    pub usual: Option<Duration>,
}

/// The attempts of one call. The default has none.
///
/// ```
/// use outrigger_kernel::{Deadline, Mono};
/// use outrigger_resilience::{After, Attempts, CallContext, Class, Retry, Rules};
/// use std::time::Duration;
///
/// let retry = Retry { max_retries: Some(1), ..Retry::default() };
/// let rules = Rules { retry: Some(&retry), restraint: None, usual: None };
/// let context = CallContext::until(Deadline(Mono(0).plus(Duration::from_secs(60))));
/// let mut attempts = Attempts::default();
///
/// assert_eq!(attempts.begin(), 1);
/// let after = attempts.ended(&rules, &context, &Class::Failure.into(), Mono(0), || 0);
/// assert!(matches!(after, After::Retry { wait, .. } if wait == Duration::from_secs(5)));
/// assert_eq!(attempts.begin(), 2);
/// let after = attempts.ended(&rules, &context, &Class::Failure.into(), Mono(0), || 0);
/// assert!(matches!(after, After::HandBack(Some("retry.exhausted"))));
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Attempts {
    made: u32,
    running: u8,
    /// The delay before the last retry.
    waited: Duration,
    hedge_at: Option<Mono>,
    hedged: bool,
    tried: Tried,
}

impl Attempts {
    /// No attempts yet. A constant is copied into place, whereas `default()` is written and then moved.
    pub(crate) const NONE: Self = Self {
        made: 0,
        running: 0,
        waited: Duration::ZERO,
        hedge_at: None,
        hedged: false,
        tried: Tried { ids: [0; TRIED_MAX], length: 0 },
    };

    /// The number of attempts made.
    #[must_use]
    #[inline]
    pub fn made(&self) -> u32 {
        self.made
    }

    /// The number of attempts in flight.
    #[must_use]
    #[inline]
    pub fn running(&self) -> u8 {
        self.running
    }

    /// Whether a hedged request was sent.
    #[must_use]
    #[inline]
    pub fn hedged(&self) -> bool {
        self.hedged
    }

    /// The endpoints that the attempts were sent to.
    #[must_use]
    #[inline]
    pub fn tried(&self) -> &Tried {
        &self.tried
    }

    /// Records the endpoint that an attempt was sent to.
    #[inline]
    pub fn record_endpoint(&mut self, endpoint: u64) {
        self.tried.push(endpoint);
    }

    /// Counts a new attempt and returns its number, from 1.
    #[inline]
    pub fn begin(&mut self) -> u32 {
        self.made = self.made.saturating_add(1);
        self.running = self.running.saturating_add(1);
        self.made
    }

    /// Undoes the count of the last attempt, which could not be started.
    pub fn undo_begin(&mut self) {
        self.made = self.made.saturating_sub(1);
        self.running = self.running.saturating_sub(1);
    }

    /// The number of attempts left, including the next; 2 if retries are unlimited.
    #[must_use]
    #[inline]
    pub fn left(&self, retry: Option<&Retry>) -> u32 {
        match retry {
            None => 1,
            Some(Retry { max_retries: None, .. }) => 2,
            Some(Retry { max_retries: Some(max), .. }) => {
                max.saturating_add(1).saturating_sub(self.made).max(1)
            }
        }
    }

    /// Schedules a hedge for `delay` after `now`, when a first attempt or retry began, if the call may be hedged. A
    /// call has at most one hedge.
    pub fn hedge_after(
        &mut self,
        delay: Option<Duration>,
        rules: &Rules<'_>,
        context: &CallContext,
        now: Mono,
    ) {
        let allowed = context.idempotency.repeatable()
            && !context.hedge
            && !self.hedged
            && rules.retry.is_none_or(|retry| retry.max_retries.is_none_or(|max| self.made <= max));
        if !allowed {
            self.hedge_at = None;
            return;
        }
        let at = delay.map(|delay| now.plus(delay));
        let useful =
            |at: &Mono| context.deadline.remaining(*at) > rules.usual.unwrap_or(Duration::ZERO);
        self.hedge_at = at.filter(useful);
    }

    /// Whether the hedge is due. Returns true only once.
    pub fn hedge_due(&mut self, now: Mono) -> bool {
        let due = self.running == 1 && self.hedge_at.is_some_and(|at| now >= at);
        if due {
            self.hedge_at = None;
        }
        due
    }

    /// Counts the hedge and returns its attempt number.
    pub fn begin_hedge(&mut self) -> u32 {
        self.hedged = true;
        self.begin()
    }

    /// When the driver must wake up, unless an attempt ends earlier.
    #[must_use]
    #[inline]
    pub fn wake_at(&self) -> Option<Mono> {
        self.hedge_at
    }

    /// Decides the next step after an attempt ended with `report`. `random` supplies 64 random bits for the backoff.
    pub fn ended(
        &mut self,
        rules: &Rules<'_>,
        context: &CallContext,
        report: &Report,
        now: Mono,
        random: impl FnOnce() -> u64,
    ) -> After {
        self.running = self.running.saturating_sub(1);
        self.hedge_at = None;
        let Some(retry) = rules.retry.filter(|retry| retry.matching.has(report.class)) else {
            // Without retries, one failed copy is no reason to cancel the other.
            let failed = rules.retry.is_none() && crate::Matching::default().has(report.class);
            if failed && self.running > 0 {
                return After::Other;
            }
            return After::HandBack(failed_unmatched(rules, report));
        };
        if self.running > 0 {
            return After::Other;
        }

        let forbidden = rules.restraint.and_then(|restraint| restraint.forbids(context, report));
        if forbidden.is_some() {
            return After::HandBack(forbidden);
        }
        if retry.max_retries.is_some_and(|max| self.made > max) {
            return After::HandBack(Some(reason::RETRY_EXHAUSTED));
        }

        let RetryDelay { wait, pushed_back } = self.delay(retry, rules.restraint, report, random());
        let left = context.deadline.remaining(now);
        // A retry exactly at the deadline is too late: it would have no time.
        if wait.saturating_add(rules.usual.unwrap_or(Duration::ZERO)) >= left {
            return After::HandBack(Some(reason::RETRY_TOO_LATE));
        }
        self.waited = wait;
        After::Retry { at: now.plus(wait), wait, pushed_back }
    }

    fn delay(
        &self,
        retry: &Retry,
        restraint: Option<&Restraint>,
        report: &Report,
        random: u64,
    ) -> RetryDelay {
        let backoff = match restraint {
            Some(restraint) if report.overloaded() => &restraint.overloaded,
            _ => &retry.backoff,
        };
        let wait = backoff.next(self.made, self.waited, random).max(RETRY_DELAY_MIN);
        match report.retry_after() {
            // Add the backoff to the requested delay, so that callers do not all retry at once.
            Some(requested) if restraint.is_some() => {
                RetryDelay { wait: requested.saturating_add(wait), pushed_back: true }
            }
            _ => RetryDelay { wait, pushed_back: false },
        }
    }
}

struct RetryDelay {
    wait: Duration,
    /// Whether `wait` includes a delay that the target has asked for.
    pushed_back: bool,
}

fn failed_unmatched(rules: &Rules<'_>, report: &Report) -> Option<&'static str> {
    let failed = crate::Matching::default().has(report.class);
    (failed && rules.retry.is_some()).then_some(reason::RETRY_UNMATCHED)
}

#[cfg(test)]
mod tests;
