//! An action at its place in a walk, and what the attempts at it add up to.

use super::state::{Walk, in_micros};
use crate::{
    facts::{End, Try},
    interrupted::Interruption,
    task::{Failure, FailureKind, PENDING_FOR},
};
use outrigger_resources::{
    json::Json,
    saga::{Action, Retries, Template},
};
use outrigger_work::{LoopBackoff, planted::Bug};
use std::time::Duration;

pub(super) const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The default first and longest backoff after a failure.
const INITIAL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The shortest backoff while the target is unavailable.
const OUTAGE_BACKOFF_MIN_US: u64 = 250_000;
/// The longest such backoff: a minute at first, and a quarter of an hour after half a day, so that the history stays short.
const OUTAGE_BACKOFF_MAX_EARLY_US: u64 = 60_000_000;
const OUTAGE_BACKOFF_MAX_LATE_US: u64 = 900_000_000;

/// What follows if an action does not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// The saga compensates.
    Abortable,
    /// The same, once it is certain that the action has had no effect.
    Pivot,
    /// It is handed to an operator.
    Required,
}

/// An action at its place in a walk.
pub(super) struct Act<'a> {
    pub(super) name: &'a str,
    pub(super) mode: Mode,
    /// `None` for what the document does not list as an action, such as a lock.
    pub(super) action: Option<&'a Action>,
    pub(super) timeout: Option<Duration>,
    /// The time by which the steps around it must have ended.
    pub(super) limit_us: u64,
    pub(super) scope: usize,
    pub(super) compensates: Option<&'a str>,
}

impl Act<'_> {
    /// Whether it can no longer be given up.
    pub(super) fn is_required(&self, tally: &Tally) -> bool {
        self.mode == Mode::Required || self.mode == Mode::Pivot && tally.is_open
    }

    pub(super) fn retries(&self) -> Retries {
        self.action.map(|action| action.retry).unwrap_or_default()
    }
}

/// What the attempts so far add up to.
#[derive(Default)]
pub(super) struct Tally {
    /// Whether any of them may have had an effect.
    pub(super) may_have_effect: bool,
    /// Whether an operator has skipped the action.
    pub(super) is_skipped: bool,
    /// Whether one may have had an effect, and no refusal has followed.
    pub(super) is_open: bool,
    /// The failures that count, since an operator last had it retried.
    pub(super) failures: u32,
    /// Since when the failures have been such as do not count.
    outage_since_us: Option<u64>,
    pub(super) interruption: Option<Interruption>,
}

impl Tally {
    pub(super) fn add(&mut self, kind: FailureKind, at_us: u64) {
        self.may_have_effect |= kind.may_have_effect() && !Bug::ForgetUnknownSteps.is_planted();
        self.is_open = kind.may_have_effect() || self.is_open && kind != FailureKind::Refused;
        // A question about an interrupted attempt is no new attempt.
        self.failures += u32::from(kind.counts() && self.interruption.is_none());
        if kind.counts() {
            self.outage_since_us = None;
        } else {
            self.outage_since_us.get_or_insert(at_us);
        }
    }

    pub(super) fn backoff_us(&self, retry: &Retries, is_lock: bool, at_us: u64) -> u64 {
        if let Some(since_us) = self.outage_since_us {
            let outage_us = at_us.saturating_sub(since_us);
            // An attempt at a lock waits for the keys by itself, and they may be free during a backoff.
            let share = if is_lock { 200 } else { 4 };
            let max_us =
                (outage_us / 50).clamp(OUTAGE_BACKOFF_MAX_EARLY_US, OUTAGE_BACKOFF_MAX_LATE_US);
            return (outage_us / share).clamp(OUTAGE_BACKOFF_MIN_US, max_us);
        }

        let first = retry.initial_interval.unwrap_or(INITIAL_INTERVAL);
        let longest = retry.max_interval.unwrap_or(MAX_INTERVAL.max(first));
        let backoff_us = in_micros(LoopBackoff::new(first, longest).after(self.failures));
        // The jitter: sagas that have failed together are not retried together.
        backoff_us + at_us.wrapping_mul(7_919) % (backoff_us / 8 + 1)
    }
}

/// `output`, unless the condition makes it a refusal. `scope` has it as a variable.
pub(super) fn judged(
    fails_if: Option<&Template>,
    scope: impl FnOnce() -> Json,
    output: Json,
) -> Result<Json, Failure> {
    let Some(condition) = fails_if else { return Ok(output) };
    match condition.holds(&scope().with("output", output.clone())) {
        Ok(false) => Ok(output),
        Ok(true) => Err(Failure(
            FailureKind::Refused,
            format!("`{condition}` holds for {:.300}", output.to_string()),
        )),
        Err(why) => Err(Failure(
            FailureKind::Unknown,
            format!(
                "{why}. It has answered {:.300}, so a retry may repeat its effect",
                output.to_string()
            ),
        )),
    }
}

impl Walk<'_> {
    /// When the time for all attempts is over. The wait for a lock begins when a key is found pending, so an outage does not use it up.
    pub(super) fn due_us(&self, act: &Act<'_>, tries: &[Try], timeout_us: u64) -> u64 {
        let first_us = tries.first().map_or(self.facts.now_us, |first| first.at_us);
        // A saga that compensates stays timed out, whichever release has decided that.
        if act.action.is_some() || self.facts.first_undo.is_some() {
            return first_us + timeout_us;
        }
        let is_pending = |tried: &&Try| matches!(&tried.end, Some(End { result: Err(Failure(_, why)), .. }) if why.starts_with(PENDING_FOR));
        tries
            .iter()
            .find(is_pending)
            .map_or(first_us + timeout_us.max(in_micros(TIMEOUT)), |pending| {
                pending.at_us + timeout_us
            })
    }
}
