//! Retry policy: whether to try again, and when.
//!
//! [`Retry`] sets the number of retries, the backoff, and the failures to retry. It treats every call as idempotent.
//! [`Restraint`] makes retries safe to enable by default:
//!
//! | rule | why |
//! |---|---|
//! | only requests that were not sent, or are idempotent | an order is not placed twice |
//! | a callee that says "do not retry" is obeyed | in a chain only the hop next to the failure retries: 1.1 attempts at the leaf, not 27 |
//! | a callee that says "later" is obeyed, up to `pushback_max` | it knows its load |
//! | overload is waited out with a backoff of its own (1 s) | 50 ms later it is as overloaded as before |
//! | a hedge is not retried | its call has another attempt in flight |
//!
//! Sources: gRPC A6 (pushback, unsent requests), AWS SDK retry behaviour of 2026 (two base delays), the site reliability
//! handbook of Google ("overloaded; don't retry").

use crate::{Backoff, CallContext, Class, Matching, Pushback, Reach, Report, reason};
use std::time::Duration;

/// Whether to try again, and when.
///
/// The default is that of the resource format: constant backoff of 5 s, unlimited retries, any failure. Unlimited
/// retries still end at the caller's deadline.
///
/// ```
/// use outrigger_resilience::{Backoff, Class, Matching, Retry};
/// use std::time::Duration;
///
/// let retry = Retry {
///     backoff: Backoff::Constant { delay: Duration::from_secs(1) },
///     max_retries: Some(2),
///     matching: Matching::parse("500-599", "")?,
/// };
/// assert_eq!(retry.next(2, Class::Http(503), 0), Some(Duration::from_secs(1)));
/// assert_eq!(retry.next(3, Class::Http(503), 0), None, "two retries are all there are");
/// assert_eq!(retry.next(1, Class::Http(404), 0), None, "not a status worth a retry");
/// # Ok::<(), outrigger_resilience::MatchingError>(())
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Retry {
    /// How long to wait before each retry.
    pub backoff: Backoff,
    /// The maximum number of retries after the first attempt; `None` for unlimited.
    pub max_retries: Option<u32>,
    /// The failures that are retried.
    pub matching: Matching,
}

impl Default for Retry {
    fn default() -> Self {
        Self {
            backoff: Backoff::Constant { delay: Duration::from_secs(5) },
            max_retries: None,
            matching: Matching::default(),
        }
    }
}

impl Retry {
    /// The delay before retry number `attempt` (from 1) after an attempt that ended in `class`; `None` for no retry.
    #[must_use]
    pub fn next(&self, attempt: u32, class: Class, random: u64) -> Option<Duration> {
        let allowed = self.max_retries.is_none_or(|max| attempt <= max);
        (allowed && self.matching.has(class)).then(|| self.backoff.delay(attempt, random))
    }
}

/// The restrictions that keep retries safe.
///
/// ```
/// use outrigger_kernel::{Deadline, Mono};
/// use outrigger_resilience::{CallContext, Class, Idempotency, Reach, Report, Restraint, reason};
///
/// let restraint = Restraint::default();
/// let order = CallContext::until(Deadline(Mono(u64::MAX)));
/// let lost = Report::from(Class::Failure);
/// assert_eq!(restraint.forbids(&order, &lost), Some(reason::RETRY_UNSAFE));
/// assert_eq!(restraint.forbids(&order, &Report { reach: Reach::NotSent, ..lost }), None);
/// assert_eq!(restraint.forbids(&order.idempotent(Idempotency::Key), &lost), None);
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Restraint {
    /// The backoff after an attempt that met overload.
    pub overloaded: Backoff,
    /// The longest delay that a callee can ask for; if it asks for more, the call ends at once.
    pub pushback_max: Duration,
}

impl Default for Restraint {
    fn default() -> Self {
        Self {
            overloaded: Backoff::FullJitter {
                base: Duration::from_secs(1),
                max: Duration::from_secs(5),
            },
            pushback_max: Duration::from_secs(20),
        }
    }
}

impl Restraint {
    /// The reason why an attempt that ended with `report` must not be retried, if there is one.
    #[must_use]
    pub fn forbids(&self, context: &CallContext, report: &Report) -> Option<&'static str> {
        if report.reach == Reach::Sent && !context.idempotency.repeatable() {
            return Some(reason::RETRY_UNSAFE);
        }
        match report.pushback {
            Pushback::No => Some(reason::RETRY_REFUSED),
            Pushback::After(wait) if wait > self.pushback_max => Some(reason::RETRY_REFUSED),
            _ if context.hedge => Some(reason::RETRY_OF_HEDGE),
            _ => None,
        }
    }
}
