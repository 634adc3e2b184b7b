//! The attempts at one action: the first one, and how each has ended.

use super::{
    act::{Act, Mode, TIMEOUT, Tally, judged},
    retries::LastAttempt,
    state::{Progress, Walk, in_micros},
};
use crate::{
    facts::{End, Try, parsed},
    interrupted::Interruption,
    task::{Failure, FailureKind, InvalidWork, PAYLOAD_BYTES_MAX, Task, Work},
};
use outrigger_resources::{json::Json, saga::Target};

/// A timeout that is seen this much too late has passed while no runtime ran.
const OUTAGE_AFTER_US: u64 = 1_000_000;
/// The replies of that time may be unread, so the step waits on for this long.
const CATCH_UP_US: u64 = 60_000_000;

impl Walk<'_> {
    /// Follows the attempts at an action, and asks for the next one if that is due. `work` is called for the first.
    pub(super) fn act(
        &mut self,
        act: &Act<'_>,
        work: &dyn Fn(&Json) -> Result<Work, InvalidWork>,
    ) -> (Progress, Tally) {
        let facts = self.facts;
        let mut tally = Tally::default();
        let tries = facts.tries.get(act.name).map_or(&[][..], Vec::as_slice);
        let timeout_us = in_micros(act.timeout.unwrap_or(TIMEOUT));
        let due_us = self.due_us(act, tries, timeout_us).min(act.limit_us);
        for (index, attempt) in tries.iter().enumerate() {
            let Some(end) = self.end_of(act, (index, attempt), (due_us, timeout_us)) else {
                tally.may_have_effect = true;
                let is_abandoned = attempt.end.is_some() && act.mode == Mode::Abortable;
                self.is_busy |= attempt.end.is_none();
                if let Some(interruption) = &tally.interruption
                    && interruption.is_of(attempt)
                    && interruption.verdict(facts, act.name, index).is_none()
                {
                    self.call_operator(act.name, &interruption.why, interruption.at_us);
                }
                let cancelled = if is_abandoned { self.cancelled() } else { None };
                return (cancelled.unwrap_or(Progress::Waiting), tally);
            };

            let failure = match end.result {
                Ok(output) => {
                    tally.may_have_effect = true;
                    return (self.done(act.name, end.position, output), tally);
                }
                Err(Failure(FailureKind::Conflict, why)) => Failure(
                    if tally.is_open { FailureKind::Failed } else { FailureKind::Refused },
                    why,
                ),
                Err(failure) => failure,
            };
            tally.add(failure.kind(), end.at_us);
            tally.interruption = Interruption::after(
                tally.interruption.take(),
                index + 1,
                attempt,
                &failure,
                end.at_us,
            );
            if index + 1 == tries.len() {
                let last = LastAttempt {
                    attempt,
                    count: tries.len(),
                    position: end.position,
                    at_us: end.at_us,
                    failure,
                };

                let progress = if act.is_required(&tally) {
                    self.insist(act, &last, &mut tally)
                } else {
                    self.retry_or_fail(act, &last, &tally, due_us)
                };
                return (progress, tally);
            }

            if facts.verdict(act.name, index + 1).is_some() {
                tally.failures = 0;
            }
            if act.is_required(&tally) {
                self.note_failure(act.name, failure.why(), end.at_us);
            }
        }
        (self.begin(act, work, (due_us, timeout_us)), tally)
    }

    fn begin(
        &mut self,
        act: &Act<'_>,
        work: &dyn Fn(&Json) -> Result<Work, InvalidWork>,
        (due_us, timeout_us): (u64, u64),
    ) -> Progress {
        if act.mode != Mode::Required
            && let Some(failed) = self.cancelled().or_else(|| self.timed_out(act.name, due_us, ""))
        {
            return failed;
        }

        let task = |work| {
            let until_ms = (act.mode == Mode::Abortable).then_some(due_us.div_ceil(1_000));
            let compensates = act.compensates.map(str::to_owned);
            let task = Task { work, timeout_ms: timeout_us.div_ceil(1_000), until_ms, compensates };
            serde_json::to_string(&task).unwrap_or_default()
        };

        let work =
            work(&self.scopes[act.scope]).unwrap_or_else(|why| Work::Invalid(why.to_string()));
        let mut text = task(work);
        if text.len() > PAYLOAD_BYTES_MAX {
            text = task(Work::Invalid("its input is larger than 1 MiB".to_owned()));
        }
        self.schedule(act.name, format!("{}:{}", self.facts.run, act.name), text)
    }

    /// How an attempt has ended, with its reply if it expects one; `None` if it has not.
    fn end_of(
        &mut self,
        act: &Act<'_>,
        (index, attempt): (usize, &Try),
        (due_us, timeout_us): (u64, u64),
    ) -> Option<End<Json>> {
        let End { position, at_us, result } = attempt.end.as_ref()?;
        let position = *position;
        let at_us = *at_us;
        let facts = self.facts;
        let fails_if = act.action.and_then(|action| action.fails_if.as_ref());
        let scope = || self.scopes[act.scope].clone();
        let (Ok(_), Some(Target::Publish { reply_topic: Some(_), reply_when, .. })) =
            (result, act.action.map(|action| &action.target))
        else {
            let result =
                result.clone().and_then(|output| judged(fails_if, scope, parsed(output.as_ref())));
            return Some(End { position, at_us, result });
        };
        let name = reply_name(&attempt.key);

        // A reply counts after its timeout too, until the saga has gone on without it.
        let horizon = facts.skipped_at(act.name).map_or(self.horizon, |at| at.min(self.horizon));
        for reply in
            facts.events.iter().filter(|event| event.name == name && event.position < horizon)
        {
            let event = parsed(reply.data.as_ref());
            let output = event["data"].clone();
            let scope = scope().with("event", event);
            let scope = scope.with("output", output.clone());
            let result = match reply_when.as_ref().map_or(Ok(true), |when| when.holds(&scope)) {
                Ok(true) => judged(fails_if, || scope, output),
                Ok(false) => continue,
                Err(why) => Err(Failure(FailureKind::Unknown, why.to_string())),
            };
            let position = position.max(reply.position);
            let at_us = at_us.max(reply.at_us);
            return Some(End { position, at_us, result });
        }

        let mut timer = format!("{name} ({})", index + 1);
        let due_us = if act.mode == Mode::Abortable { due_us } else { at_us + timeout_us };
        let mut at_us = self.await_event(&timer, &name, due_us);
        self.fired(&timer)?;
        let seen_us = facts.timers.get(&timer)?.seen_us;
        if seen_us > at_us + OUTAGE_AFTER_US {
            timer += " after an outage";
            at_us = self.await_event(&timer, &name, seen_us + CATCH_UP_US);
        }
        let result = Err(Failure(FailureKind::Failed, "no reply has come in time".to_owned()));
        Some(End { position: self.fired(&timer)?, at_us, result })
    }
}

/// The name under which the reply to the attempts with this key is raised.
pub(crate) fn reply_name(key: &str) -> String {
    format!("reply to {}", key.split_once(':').unwrap_or_default().1)
}
