//! An action whose key the target has reported as interrupted. The target's runtime may only be cut off, and store the response later.
//!
//! So the saga keeps asking with the same key, also while it is listed for an operator, and once more after an operator's `retry`.

use crate::{
    facts::{Facts, OperatorCommand, Try},
    task::{Failure, FailureKind},
};
use outrigger_server::errors::catalogue;

/// For how long it asks by itself: longer than a runtime tries to store a response.
const ASKED_FOR_US: u64 = 900_000_000;
/// The shortest pause between two questions, and the share of the time so far that a pause lasts beyond that.
const PAUSE_MIN_US: u64 = 5_000_000;
const PAUSE_DIVISOR: u64 = 4;

impl Failure {
    /// Whether the target has reported the key as interrupted. A history has that only in the response which the reason quotes.
    pub(crate) fn is_interruption(&self) -> bool {
        self.kind() == FailureKind::Unknown
            && self.why().contains(catalogue::IDEMPOTENCY_INTERRUPTED.code)
    }
}

/// The first attempt that was told so, since when no attempt has told more.
#[derive(Clone, Debug)]
pub(crate) struct Interruption {
    /// The number of that attempt, from 1.
    number: usize,
    /// Where it was scheduled.
    pub(crate) position: usize,
    pub(crate) at_us: u64,
    pub(crate) why: String,
    key: String,
}

impl Interruption {
    /// What is left of the interruption `before` when the attempt `number` has failed at `at_us`.
    pub(crate) fn after(
        before: Option<Self>,
        number: usize,
        attempt: &Try,
        failure: &Failure,
        at_us: u64,
    ) -> Option<Self> {
        let before = before.filter(|before| before.is_of(attempt));
        if failure.is_interruption() {
            return before.or_else(|| {
                Some(Self {
                    number,
                    position: attempt.position,
                    at_us,
                    why: failure.why().to_owned(),
                    key: attempt.key.clone(),
                })
            });
        }

        match failure.kind() {
            FailureKind::Unavailable | FailureKind::UnderWay | FailureKind::Denied => before,
            _ => None,
        }
    }

    pub(crate) fn is_of(&self, attempt: &Try) -> bool {
        self.key == attempt.key
    }

    /// The last `retry` or `fail` of an operator, after `count` attempts at the action `name`. The saga's questions make none lapse.
    pub(crate) fn verdict<'a>(
        &self,
        facts: &'a Facts,
        name: &str,
        count: usize,
    ) -> Option<OperatorCommand<'a>> {
        (self.number..=count).rev().find_map(|number| facts.verdict(name, number))
    }

    /// The pause before the next question; `None` if it is too late for one.
    pub(crate) fn pause_us(&self, now_us: u64) -> Option<u64> {
        let waited_us = now_us.saturating_sub(self.at_us);
        (waited_us < ASKED_FOR_US).then_some((waited_us / PAUSE_DIVISOR).max(PAUSE_MIN_US))
    }
}
