//! What follows a failed attempt: another one, the failure of the step, or a wait for an operator.

use super::{
    act::{Act, Tally},
    state::{Progress, Walk, in_micros},
};
use crate::{
    facts::{OperatorCommand, Try},
    task::{Failure, FailureKind, Task, Work, asked_pause},
};
use outrigger_calls::identity;
use outrigger_proto::workflows::{TimerOriginActivityRetry, create_timer_action::Origin};
use outrigger_work::planted::Bug;

/// The default number of attempts, for an action that can be given up and for one that cannot.
const ATTEMPTS: u32 = 5;
const REQUIRED_ATTEMPTS: u32 = 20;

/// The last attempt at an action, which has failed.
pub(super) struct LastAttempt<'a> {
    pub(super) attempt: &'a Try,
    /// The number of all attempts.
    pub(super) count: usize,
    /// The position and the time of its end.
    pub(super) position: usize,
    pub(super) at_us: u64,
    pub(super) failure: Failure,
}

impl LastAttempt<'_> {
    /// Whether no further attempt is made unasked.
    fn is_final(&self, act: &Act<'_>, tally: &Tally) -> bool {
        let by_default = if act.is_required(tally) { REQUIRED_ATTEMPTS } else { ATTEMPTS };
        matches!(self.failure.kind(), FailureKind::Unknown | FailureKind::Invalid)
            || tally.failures >= act.retries().attempts.unwrap_or(by_default)
    }

    fn backoff_us(&self, act: &Act<'_>, tally: &Tally) -> u64 {
        tally
            .backoff_us(&act.retries(), act.action.is_none(), self.at_us)
            .max(in_micros(asked_pause(self.failure.why())))
    }

    /// A key whose response is settled would get that response again.
    fn next_key(&self) -> NextKey {
        let is_settled = matches!(self.failure.kind(), FailureKind::Refused | FailureKind::Unknown);
        if is_settled || Bug::ChangeSagaKeys.is_planted() { NextKey::New } else { NextKey::Same }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NextKey {
    Same,
    New,
}

impl Walk<'_> {
    /// What follows the failure of an action that can be given up until `due_us`.
    pub(super) fn retry_or_fail(
        &mut self,
        act: &Act<'_>,
        last: &LastAttempt<'_>,
        tally: &Tally,
        due_us: u64,
    ) -> Progress {
        let Failure(kind, why) = &last.failure;
        if *kind == FailureKind::Refused {
            self.refuse(last.position, format!("the step {} was refused: {why}", act.name))
        } else if last.is_final(act, tally) {
            self.fail(last.position, format!("the step {} failed: {why}", act.name))
        } else if let Some(failed) =
            self.cancelled().or_else(|| self.timed_out(act.name, due_us, why))
        {
            failed
        } else {
            let backoff_us = last.backoff_us(act, tally).min(due_us.saturating_sub(last.at_us));
            self.retry_after(act, last, tally, last.next_key(), backoff_us)
        }
    }

    /// What follows the failure of one that cannot.
    pub(super) fn insist(
        &mut self,
        act: &Act<'_>,
        last: &LastAttempt<'_>,
        tally: &mut Tally,
    ) -> Progress {
        let facts = self.facts;
        let why = last.failure.why();
        let (seen_from, verdict) = match &tally.interruption {
            Some(interruption) => {
                (interruption.position, interruption.verdict(facts, act.name, last.count))
            }
            None => (last.attempt.position, facts.verdict(act.name, last.count)),
        };
        let skip = facts
            .commands(act.name)
            .find(|command| command.word == "skip" && command.position > seen_from);

        // A retry that has been followed by an attempt is no longer ahead of a skip.
        let is_spent = |command: &OperatorCommand<'_>| {
            command.word == "retry" && command.position < last.attempt.position
        };
        let order =
            skip.into_iter().chain(verdict).min_by_key(|order| (is_spent(order), order.position));
        match (order, &tally.interruption) {
            (Some(OperatorCommand { word: "skip", position: at }), _) => {
                tally.is_skipped = true;
                self.done(act.name, at, facts.given_output(at))
            }
            (Some(OperatorCommand { word: "fail", position: at }), _) => self.fail(
                at,
                format!("the step {} was given up by an operator after: {why}", act.name),
            ),
            (Some(_), None) => self.retry(act, last, tally, last.next_key()),
            // The response may have been stored since the last question.
            (Some(retry), Some(_)) if !is_spent(&retry) => {
                self.retry(act, last, tally, NextKey::Same)
            }
            (Some(_), Some(_)) if last.failure.is_interruption() => {
                self.retry(act, last, tally, NextKey::New)
            }
            (None, Some(interruption)) => {
                self.call_operator(act.name, &interruption.why, interruption.at_us);
                interruption.pause_us(facts.now_us).map_or(Progress::Waiting, |backoff_us| {
                    self.retry_after(act, last, tally, NextKey::Same, backoff_us)
                })
            }
            _ if order.is_none() && last.is_final(act, tally) => {
                self.call_operator(act.name, why, last.at_us);
                Progress::Waiting
            }
            _ => {
                self.note_failure(act.name, why, last.at_us);
                self.retry_after(act, last, tally, last.next_key(), last.backoff_us(act, tally))
            }
        }
    }

    fn retry_after(
        &mut self,
        act: &Act<'_>,
        last: &LastAttempt<'_>,
        tally: &Tally,
        key: NextKey,
        backoff_us: u64,
    ) -> Progress {
        let timer = format!("{} ({})", act.name, last.count);
        if self.fired(&timer).is_some() {
            return self.retry(act, last, tally, key);
        }
        let origin = TimerOriginActivityRetry { task_execution_id: last.attempt.key.clone() };
        self.timer(&timer, last.at_us + backoff_us, Some(Origin::ActivityRetry(origin)));
        Progress::Waiting
    }

    /// Schedules the task of the last attempt again. A call says which attempt it is, so that it leaves a failing canary.
    fn retry(
        &mut self,
        act: &Act<'_>,
        last: &LastAttempt<'_>,
        tally: &Tally,
        key: NextKey,
    ) -> Progress {
        let facts = self.facts;
        let mut text = last.attempt.task.clone();
        let tries = facts.tries.get(act.name).map_or(&[][..], Vec::as_slice);
        if let Ok(mut task) = serde_json::from_str::<Task>(&text) {
            let due_us =
                self.due_us(act, tries, task.timeout_ms.saturating_mul(1_000)).min(act.limit_us);
            task.until_ms = task.until_ms.and(Some(due_us.div_ceil(1_000)));
            if let Work::Call { headers, .. } = &mut task.work {
                // After an attempt that does not count, the number would stand still, perhaps at a turn of the new version.
                let number = if last.failure.kind().counts() {
                    u64::from(tally.failures.max(1)) + 1
                } else {
                    identity::ATTEMPT_FOR_OLD
                };
                headers.insert(identity::ATTEMPT.to_owned(), number.to_string());

                let first = tries.iter().find(|tried| tried.key == last.attempt.key);
                if key == NextKey::New {
                    headers.remove(identity::FIRST_SENT);
                } else if let Some(first) = first
                    && tally.interruption.is_some()
                {
                    headers
                        .insert(identity::FIRST_SENT.to_owned(), (first.at_us / 1_000).to_string());
                }
            }
            text = serde_json::to_string(&task).unwrap_or(text);
        }

        let key = match key {
            NextKey::Same => last.attempt.key.clone(),
            NextKey::New => format!("{}:{}:{}", facts.run, act.name, last.count + 1),
        };
        self.schedule(act.name, key, text)
    }
}
