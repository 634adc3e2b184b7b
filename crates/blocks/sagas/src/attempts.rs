//! The attempts at one action: whether it is done, is tried again, has failed, or needs an operator.

use crate::{
    facts::{End, Try, parsed},
    task::{Failure, FailureKind, PAYLOAD_BYTES_MAX, Task, Work, asked_pause},
    walk::{Progress, Walk, in_micros},
};
use outrigger_proto::workflows::{
    ScheduleTaskAction, TimerOriginActivityRetry, create_timer_action::Origin,
    workflow_action::WorkflowActionType,
};
use outrigger_resources::{
    json::Json,
    saga::{Action, Retries, Target, Template},
};
use outrigger_work::{Pauses, planted::Bug};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(3_600);
/// The default number of attempts, for an action that can be given up and for one that cannot.
const ATTEMPTS: (u32, u32) = (5, 20);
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
    failures: u32,
    /// Since when the failures have been such as do not count.
    away_since_us: Option<u64>,
}

impl Tally {
    fn add(&mut self, kind: FailureKind, at_us: u64) {
        self.may_have_effect |= kind.may_have_effect() && !Bug::ForgetUnknownSteps.is_planted();
        self.is_open = kind.may_have_effect() || self.is_open && kind != FailureKind::Refused;
        self.failures += u32::from(kind.counts());
        self.away_since_us = self.away_since_us.or(Some(at_us)).filter(|_| !kind.counts());
    }

    fn pause_us(&self, retry: &Retries, is_lock: bool, at_us: u64) -> u64 {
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
        let (facts, mut tally) = (self.facts, Tally::default());
        let tries = facts.tries.get(act.name).map_or(&[][..], Vec::as_slice);
        let timeout_us = in_micros(act.timeout.unwrap_or(TIMEOUT));
        let due_us =
            (tries.first().map_or(facts.now_us, |it| it.at_us) + timeout_us).min(act.limit_us);
        for (index, attempt) in tries.iter().enumerate() {
            let Some(end) = self.end_of(act, (index, attempt), (due_us, timeout_us)) else {
                tally.may_have_effect = true;
                let is_abandoned = attempt.end.is_some() && act.mode == Mode::Abortable;
                self.is_busy |= attempt.end.is_none();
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
            if index + 1 == tries.len() {
                let last = (attempt, tries.len(), end.position, end.at_us);
                return (self.after_failure(act, last, &failure, &mut tally, due_us), tally);
            }
            if facts.verdict(act.name, index + 1).is_some() {
                tally.failures = 0;
            }
            if act.mode == Mode::Required || act.mode == Mode::Pivot && tally.is_open {
                self.note(act.name, &failure.1, end.at_us, false);
            }
        }
        (self.begin(act, work, (due_us, timeout_us)), tally)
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

    fn schedule(&mut self, name: &str, key: String, task: String) -> Progress {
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
        let (position, at_us, facts) = (*position, *at_us, self.facts);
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
            let (output, scope) = (event["data"].clone(), scope().with("event", event));
            let scope = scope.with("output", output.clone());
            let result = match reply_when.as_ref().map_or(Ok(true), |when| when.holds(&scope)) {
                Ok(true) => judged(fails_if, || scope, output),
                Ok(false) => continue,
                Err(why) => Err(Failure(FailureKind::Unknown, why)),
            };
            let (position, at_us) = (position.max(reply.position), at_us.max(reply.at_us));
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

    /// Decides what follows the last attempt, which is given with the number of all, and the position and time of its end.
    fn after_failure(
        &mut self,
        act: &Act<'_>,
        (last, count, position, at_us): (&Try, usize, usize, u64),
        Failure(kind, why): &Failure,
        tally: &mut Tally,
        mut due_us: u64,
    ) -> Progress {
        let (facts, retry) = (self.facts, act.action.map(|it| it.retry).unwrap_or_default());
        let is_required = act.mode == Mode::Required || act.mode == Mode::Pivot && tally.is_open;
        let attempts = retry.attempts.unwrap_or(if is_required { ATTEMPTS.1 } else { ATTEMPTS.0 });
        let is_final = matches!(kind, FailureKind::Unknown | FailureKind::Invalid)
            || tally.failures >= attempts;
        // A key whose answer is settled would get that answer again.
        let is_settled = matches!(kind, FailureKind::Refused | FailureKind::Unknown)
            || Bug::ChangeSagaKeys.is_planted();
        let key = if is_settled {
            format!("{}:{}:{}", facts.run, act.name, count + 1)
        } else {
            last.key.clone()
        };
        if is_required {
            due_us = u64::MAX;
            let mut skips = facts.commands(act.name).filter(|(word, _)| *word == "skip");
            let skip = skips.find(|(_, at)| *at > last.position);
            match skip.into_iter().chain(facts.verdict(act.name, count)).min_by_key(|(_, at)| *at) {
                Some(("skip", at)) => {
                    tally.is_skipped = true;
                    return self.done(act.name, at, Json::NULL);
                }
                Some(("fail", at)) => {
                    let why =
                        format!("the step {} was given up by an operator after: {why}", act.name);
                    return self.fail(at, why);
                }
                Some(_) => return self.schedule(act.name, key, last.task.clone()),
                None => self.note(act.name, why, at_us, is_final),
            }
            if is_final {
                return Progress::Waiting;
            }
        } else if *kind == FailureKind::Refused || is_final {
            let verb = if *kind == FailureKind::Refused { "was refused" } else { "failed" };
            return self.fail(position, format!("the step {} {verb}: {why}", act.name));
        } else if let Some(failed) =
            self.cancelled().or_else(|| self.timed_out(act.name, due_us, why))
        {
            return failed;
        }
        let timer = format!("{} ({count})", act.name);
        if self.fired(&timer).is_some() {
            return self.schedule(act.name, key, last.task.clone());
        }
        let origin =
            Origin::ActivityRetry(TimerOriginActivityRetry { task_execution_id: last.key.clone() });
        let pause_us =
            tally.pause_us(&retry, act.action.is_none(), at_us).max(in_micros(asked_pause(why)));
        self.timer(&timer, (at_us + pause_us).min(due_us), Some(origin));
        Progress::Waiting
    }
}

/// The name under which the reply to the attempts with this key is raised.
pub(crate) fn reply_name(key: &str) -> String {
    format!("reply to {}", key.split_once(':').unwrap_or_default().1)
}
