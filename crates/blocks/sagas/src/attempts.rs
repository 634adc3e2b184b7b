//! The attempts at one action: the first one, how each has ended, and what they add up to.

use crate::{
    facts::{End, Try, parsed},
    interrupted::Interruption,
    retries::LastAttempt,
    task::{Failure, FailureKind, PAYLOAD_BYTES_MAX, PENDING_FOR, Task, Work},
    walk::{Progress, Walk, in_micros},
};
use outrigger_proto::workflows::{ScheduleTaskAction, workflow_action::WorkflowActionType};
use outrigger_resources::{
    json::Json,
    saga::{Action, Retries, Target, Template},
};
use outrigger_work::{Pauses, planted::Bug};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The default first and longest pause after a failure.
const INTERVALS: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(60));
/// The shortest pause while the target is away.
const AWAY_MIN_US: u64 = 250_000;
/// The longest such pause: a minute at first, and a quarter of an hour after half a day, so that the history stays short.
const AWAY_MAX_US: (u64, u64) = (60_000_000, 900_000_000);

/// A timeout that is seen later than the first of these has passed while no runtime ran. The replies of that time may be unread, so
/// the step waits on for the second.
const CATCH_UP_US: (u64, u64) = (1_000_000, 60_000_000);

/// What follows if an action does not succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The saga compensates.
    Abortable,
    /// The same, once it is certain that the action has had no effect.
    Pivot,
    /// It is handed to an operator.
    Required,
}

/// An action at its place in a walk.
pub(crate) struct Act<'a> {
    pub(crate) name: &'a str,
    pub(crate) mode: Mode,
    /// `None` for what the document does not list as an action, such as a lock.
    pub(crate) action: Option<&'a Action>,
    pub(crate) timeout: Option<Duration>,
    /// The time by which the steps around it must have ended.
    pub(crate) limit_us: u64,
    pub(crate) scope: usize,
    pub(crate) compensates: Option<&'a str>,
}

impl Act<'_> {
    /// Whether it can no longer be given up.
    pub(crate) fn is_required(&self, tally: &Tally) -> bool {
        self.mode == Mode::Required || self.mode == Mode::Pivot && tally.is_open
    }

    pub(crate) fn retries(&self) -> Retries {
        self.action.map(|it| it.retry).unwrap_or_default()
    }
}

/// What the attempts so far add up to.
#[derive(Default)]
pub(crate) struct Tally {
    /// Whether any of them may have had an effect.
    pub(crate) may_have_effect: bool,
    /// Whether an operator has skipped the action.
    pub(crate) is_skipped: bool,
    /// Whether one may have had an effect, and no refusal has followed.
    is_open: bool,
    /// The failures that count, since an operator last had it retried.
    pub(crate) failures: u32,
    /// Since when the failures have been such as do not count.
    away_since_us: Option<u64>,
    pub(crate) interruption: Option<Interruption>,
}

impl Tally {
    fn add(&mut self, kind: FailureKind, at_us: u64) {
        self.may_have_effect |= kind.may_have_effect() && !Bug::ForgetUnknownSteps.is_planted();
        self.is_open = kind.may_have_effect() || self.is_open && kind != FailureKind::Refused;
        // A question about an interrupted attempt is no new attempt.
        self.failures += u32::from(kind.counts() && self.interruption.is_none());
        self.away_since_us = self.away_since_us.or(Some(at_us)).filter(|_| !kind.counts());
    }

    pub(crate) fn pause_us(&self, retry: &Retries, is_lock: bool, at_us: u64) -> u64 {
        if let Some(since_us) = self.away_since_us {
            let away_us = at_us.saturating_sub(since_us);
            // An attempt at a lock waits for the keys by itself, and they may be free during a pause.
            let share = if is_lock { 200 } else { 4 };
            return (away_us / share)
                .clamp(AWAY_MIN_US, (away_us / 50).clamp(AWAY_MAX_US.0, AWAY_MAX_US.1));
        }
        let first = retry.initial_interval.unwrap_or(INTERVALS.0);
        let longest = retry.max_interval.unwrap_or(INTERVALS.1.max(first));
        let pause_us = in_micros(Pauses::new(first, longest).after(self.failures));
        // The jitter: sagas that have failed together are not retried together.
        pause_us + at_us.wrapping_mul(7_919) % (pause_us / 8 + 1)
    }
}

/// `output`, unless the condition makes it a refusal. `scope` has it as a variable.
pub(crate) fn judged(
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
    /// Follows the attempts at an action, and asks for the next one if that is due. `work` is called for the first.
    pub(crate) fn act(
        &mut self,
        act: &Act<'_>,
        work: &dyn Fn(&Json) -> Result<Work, String>,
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
                if let Some(it) = &tally.interruption
                    && it.is_of(attempt)
                    && it.verdict(facts, act.name, index).is_none()
                {
                    self.note(act.name, &it.why, it.at_us, true);
                }
                let cancelled = is_abandoned.then(|| self.cancelled()).flatten();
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
            tally.add(failure.0, end.at_us);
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
                self.note(act.name, &failure.1, end.at_us, false);
            }
        }
        (self.begin(act, work, (due_us, timeout_us)), tally)
    }

    /// When the time for all attempts is over. The wait for a lock begins when a key is found pending, so an outage does not use it up.
    pub(crate) fn due_us(&self, act: &Act<'_>, tries: &[Try], timeout_us: u64) -> u64 {
        let first_us = tries.first().map_or(self.facts.now_us, |it| it.at_us);
        // A saga that compensates stays timed out, whichever release has decided that.
        if act.action.is_some() || self.facts.first_undo.is_some() {
            return first_us + timeout_us;
        }
        let is_pending = |it: &&Try| matches!(&it.end, Some(End { result: Err(Failure(_, why)), .. }) if why.starts_with(PENDING_FOR));
        tries
            .iter()
            .find(is_pending)
            .map_or(first_us + timeout_us.max(in_micros(TIMEOUT)), |it| it.at_us + timeout_us)
    }

    fn begin(
        &mut self,
        act: &Act<'_>,
        work: &dyn Fn(&Json) -> Result<Work, String>,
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
        let mut text = task(work(&self.scopes[act.scope]).unwrap_or_else(Work::Invalid));
        if text.len() > PAYLOAD_BYTES_MAX {
            text = task(Work::Invalid("its input is larger than 1 MiB".to_owned()));
        }
        self.schedule(act.name, format!("{}:{}", self.facts.run, act.name), text)
    }

    pub(crate) fn schedule(&mut self, name: &str, key: String, task: String) -> Progress {
        self.wanted.push(WorkflowActionType::ScheduleTask(ScheduleTaskAction {
            name: name.to_owned(),
            input: Some(task),
            task_execution_id: key,
            ..ScheduleTaskAction::default()
        }));
        Progress::Waiting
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
        let fails_if = act.action.and_then(|it| it.fails_if.as_ref());
        let scope = || self.scopes[act.scope].clone();
        let (Ok(_), Some(Target::Publish { reply_topic: Some(_), reply_when, .. })) =
            (result, act.action.map(|it| &it.target))
        else {
            let result =
                result.clone().and_then(|output| judged(fails_if, scope, parsed(output.as_ref())));
            return Some(End { position, at_us, result });
        };
        let name = reply_name(&attempt.key);
        // A reply counts after its timeout too, until the saga has gone on without it.
        let skip = facts.commands(act.name).find(|(word, _)| *word == "skip");
        let horizon = skip.map_or(self.horizon, |(_, at)| at.min(self.horizon));
        for reply in facts.events.iter().filter(|it| it.name == name && it.position < horizon) {
            let event = parsed(reply.data.as_ref());
            let output = event["data"].clone();
            let scope = scope().with("event", event);
            let scope = scope.with("output", output.clone());
            let result = match reply_when.as_ref().map_or(Ok(true), |when| when.holds(&scope)) {
                Ok(true) => judged(fails_if, || scope, output),
                Ok(false) => continue,
                Err(why) => Err(Failure(FailureKind::Unknown, why)),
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
        if seen_us > at_us + CATCH_UP_US.0 {
            timer += " after an outage";
            at_us = self.await_event(&timer, &name, seen_us + CATCH_UP_US.1);
        }
        let result = Err(Failure(FailureKind::Failed, "no reply has come in time".to_owned()));
        Some(End { position: self.fired(&timer)?, at_us, result })
    }
}

/// The name under which the reply to the attempts with this key is raised.
pub(crate) fn reply_name(key: &str) -> String {
    format!("reply to {}", key.split_once(':').unwrap_or_default().1)
}
