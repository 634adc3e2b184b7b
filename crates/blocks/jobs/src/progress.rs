//! What becomes of a job when it is due, and after a call. A result of `None` means that the job has ended.

use crate::{
    tables::{Claim, Job, LastCall, Missed, NEVER, RUNNING, Run},
    timetable::CatchUp,
};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::Schedule;
use outrigger_work::planted::Bug;

/// How long after a job's end a call may start that was due by then. No call starts at its very time.
const END_TOLERANCE_MS: u64 = 1_000;
/// How long a job is put off if its schedule cannot be read.
const UNREADABLE_PAUSE_MS: u64 = 60_000;
/// The most that is stored of the reason for a failure.
const REASON_CHARS_MAX: usize = 1_000;

/// Why the call of a job did not succeed, with the reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CallFailure {
    /// The app received nothing. It is no attempt: the job stays due.
    #[error("{0}")]
    Away(String),
    /// The call was not [confirmed](crate::Confirm). It is no attempt: whether the job is still due is decided again.
    #[error("the call was withdrawn")]
    Withdrawn,
    /// The call failed, and is retried as the job's failure policy says.
    #[error("{0}")]
    Failed(String),
    /// The call failed, and a retry would be useless.
    #[error("{0}")]
    Final(String),
}

impl Job {
    /// When the next call is due, which may be in the past; `None` if there is none. During a call it is the time that
    /// follows if the call succeeds.
    #[must_use]
    pub fn next_time(&self) -> Option<Wall> {
        let next_ms = match self.claim {
            None => self.next_ms,
            Some(_) => self.next_run(self.current_run(), self.called.saturating_add(1))?,
        };
        (self.lasts_until(next_ms) && next_ms != NEVER).then_some(Wall(next_ms))
    }

    /// The time that its next or current call is for. Retries keep it.
    pub(crate) fn scheduled_time(&self) -> Wall {
        Wall(self.current_run().due_ms)
    }

    fn catch_up(&self) -> CatchUp {
        match self.missed() {
            Missed::Once => CatchUp::Once,
            Missed::All => CatchUp::All,
            Missed::None => CatchUp::Never,
        }
    }

    /// The time of its row in the table of timers.
    pub(crate) fn timer_ms(&self) -> u64 {
        if self.claim.is_some() { RUNNING } else { self.next_ms }
    }

    /// The job when it is due: with `claim` if it is to be called.
    pub(crate) fn when_due(self, claim: &Claim) -> Option<Self> {
        let now = claim.since_ms;
        if self.has_expired(now) {
            return None;
        }

        // This host may lack the schedule's time zone. Without a next time the job would end after the call.
        if !self.schedule.is_empty()
            && let Err(why) = Schedule::parse(&self.schedule)
        {
            let failure = Some(format!("the schedule cannot be read on this host: {why}"));
            let last = Some(LastCall { ended_ms: now, failure, ..LastCall::default() });
            return Some(Self { next_ms: now + UNREADABLE_PAUSE_MS, last, ..self });
        }

        if self.is_skipped(now) {
            let skipped = Run { due_ms: self.next_ms, started_ms: now, failures: 0 };
            return Some(Self { next_ms: self.next_run(skipped, self.called)?, ..self });
        }
        Some(Self { claim: Some(claim.clone()), ..self })
    }

    /// Whether the job ends before a call that would start at `now_ms`.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        !self.lasts_until(self.next_ms.max(now_ms.saturating_sub(END_TOLERANCE_MS)))
    }

    /// Whether a call at `now_ms` would be too late for the job's policy.
    pub(crate) fn is_skipped(&self, now_ms: u64) -> bool {
        self.run.is_none() && self.catch_up().too_late(Wall(self.next_ms), Wall(now_ms)).is_some()
    }

    /// The job after the process that called it has vanished. The call is repeated, and counts as no failure.
    pub(crate) fn interrupted(self) -> Self {
        Self { run: Some(self.current_run()), claim: None, ..self }
    }

    /// The record of a call that ended at `now`; `None` if it was no attempt.
    #[must_use]
    pub fn last_call(&self, result: &Result<(), CallFailure>, now: Wall) -> Option<LastCall> {
        let failure = match result {
            Ok(()) => None,
            Err(CallFailure::Away(_) | CallFailure::Withdrawn) => return None,
            Err(CallFailure::Failed(why) | CallFailure::Final(why)) => {
                Some(why.chars().take(REASON_CHARS_MAX).collect())
            }
        };

        let attempt = self.current_run().failures.saturating_add(1);
        let earlier = self.last.as_ref().filter(|last| last.failed_in_a_row > 0);
        let (failed_in_a_row, failing_since_ms) = match (&failure, earlier) {
            (None, _) => (0, 0),
            (_, None) => (attempt, now.0),
            (_, Some(earlier)) => {
                (earlier.failed_in_a_row.saturating_add(1), earlier.failing_since_ms)
            }
        };
        Some(LastCall { ended_ms: now.0, attempt, failure, failed_in_a_row, failing_since_ms })
    }

    /// The job after a call that lasted from `started` to `now`.
    #[must_use]
    pub fn after_attempt(
        self,
        result: &Result<(), CallFailure>,
        (started, now): (Wall, Wall),
    ) -> Option<Self> {
        Self { claim: Some(Claim { since_ms: started.0, ..Claim::default() }), ..self }
            .after_call(result, now)
    }

    /// The job after a call that ended at `now`.
    fn after_call(self, result: &Result<(), CallFailure>, now: Wall) -> Option<Self> {
        let Some(last) = self.last_call(result, now) else {
            return Some(Self { claim: None, ..self });
        };
        let attempt = last.attempt;
        let may_retry = matches!(result, Err(CallFailure::Failed(_)));
        let mut run = self.current_run();
        let policy = self.failure_policy.unwrap_or_default();
        let job = Self { claim: None, last: Some(last), ..self };
        let retry_ms = now.0.saturating_add(policy.pause_ms.max(1)).min(RUNNING - 1);
        let has_retries = policy.retries.is_none_or(|retries| attempt <= retries);
        if may_retry && has_retries && job.lasts_until(retry_ms) {
            let run = Some(Run { failures: attempt, ..run });
            return Some(Self { next_ms: retry_ms, run, ..job });
        }

        if Bug::IntervalFromEnd.is_planted() {
            run.due_ms = now.0;
            run.started_ms = now.0;
        }
        let called = job.called.saturating_add(1);
        Some(Self { next_ms: job.next_run(run, called)?, called, run: None, ..job })
    }

    fn current_run(&self) -> Run {
        let started_ms = self.claim.as_ref().map_or(self.next_ms, |claim| claim.since_ms);
        self.run.unwrap_or(Run { due_ms: self.next_ms, started_ms, failures: 0 })
    }

    /// The time of the run after `run`, when there have been `called` runs. A run stands for all times up to its start,
    /// unless each missed one is to be caught up on.
    fn next_run(&self, run: Run, called: u32) -> Option<u64> {
        if self.repeats > 0 && called >= self.repeats {
            return None;
        }
        let schedule = Schedule::parse(&self.schedule).ok()?;
        let Wall(next_ms) =
            self.catch_up().following(&schedule, Wall(run.due_ms), Wall(run.started_ms))?;
        let is_dropped = Bug::DropLastJobCall.is_planted() && next_ms == self.ends_ms;
        (self.lasts_until(next_ms) && !is_dropped).then_some(next_ms)
    }

    pub(crate) fn lasts_until(&self, time_ms: u64) -> bool {
        self.ends_ms == 0 || time_ms <= self.ends_ms
    }
}
