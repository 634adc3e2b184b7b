//! The error of an instance, and its cause: what the failures of one bug have in common, and those of two bugs do not. Pure.
//!
//! The type of a workflow's own error says little, since the SDKs wrap every failure of a step in one type. So the cause is taken from
//! the step that has failed: its name, the type of its error, the [pattern](crate::index::pattern) of its message, and the place in the code.

use super::pattern::Data;
use crate::{
    events::{is_declined, outcome_of, quotes, step_of},
    record::{Diagnosis, Instance},
};
use outrigger_proto::workflows::{HistoryEvent, TaskFailureDetails, history_event::EventType};
use std::fmt;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The type of a stall whose reason names none.
const STALLED: &str = "Stalled";
/// How much of the name of a step or a type is kept.
const NAME_CHARS_MAX: usize = 200;
/// How much of a message is shown in lists.
const HEADLINE_CHARS_MAX: usize = 300;
/// What the SDKs put before the message of a step: Python and JavaScript after the number of the task, then Go and Java.
const WRAPPERS: [&str; 3] =
    [" failed: ", "task failed with an error: ", ") failed with an unhandled exception: "];

/// The id of a cause. It is shown as twelve hexadecimal digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CauseId(pub(crate) u64);

impl CauseId {
    const DIGITS: usize = 12;

    fn of(parts: &[&str]) -> Self {
        Self(hash(parts) >> (64 - 4 * Self::DIGITS))
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let id = Self(u64::from_str_radix(text, 16).ok()?);
        (id.to_string() == text).then_some(id)
    }
}

impl fmt::Display for CauseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:0digits$x}", self.0, digits = Self::DIGITS)
    }
}

/// Why an instance has failed, or cannot go on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstanceError<'a> {
    pub(crate) cause: CauseId,
    pub(crate) error_type: &'a str,
    /// The type that the workflow's code has raised, which may be the SDK's wrapper.
    raised_type: &'a str,
    pub(crate) step: Option<&'a str>,
    pub(crate) message: &'a str,
    pub(crate) at_us: u64,
    /// Whether the app has decided against the work, as for a declined card.
    pub(crate) is_declined: bool,
}

impl InstanceError<'_> {
    /// The types by which it is found.
    pub(super) fn types(&self) -> [&str; 2] {
        [self.error_type, self.raised_type]
    }

    /// Whether it comes from a step that is not called `name`.
    pub(crate) fn blames_other_than(&self, name: &str) -> bool {
        self.step.is_some_and(|step| step != format!("{name:.NAME_CHARS_MAX$}"))
    }

    /// The first line of its message, without the SDK's wrappers.
    pub(crate) fn headline(&self) -> String {
        let line = unwrapped(self.message).lines().next().unwrap_or_default();
        format!("{line:.HEADLINE_CHARS_MAX$}")
    }
}

impl Instance {
    /// Its error, if it has failed, is stalled, or waits for an operator.
    pub(crate) fn error(&self) -> Option<InstanceError<'_>> {
        match &self.failure {
            Some(failure) => Some(self.error_of(failure)),
            None if self.is_stalled && !self.has_ended() => Some(self.stall()),
            None => None,
        }
    }

    fn error_of<'a>(&'a self, failure: &'a TaskFailureDetails) -> InstanceError<'a> {
        let diagnosis = self.summary.as_ref().and_then(|summary| summary.diagnosis.as_ref());
        InstanceError {
            cause: CauseId(diagnosis.map_or_else(
                || diagnose(self, failure, &[], None).cause,
                |diagnosis| diagnosis.cause,
            )),
            error_type: diagnosis
                .and_then(|diagnosis| diagnosis.error_type.as_deref())
                .unwrap_or(&failure.error_type),
            raised_type: &failure.error_type,
            step: diagnosis.and_then(|diagnosis| diagnosis.step.as_deref()),
            message: &failure.error_message,
            at_us: self.halted_us().unwrap_or(self.updated_us),
            is_declined: diagnosis.is_some_and(|diagnosis| diagnosis.is_declined),
        }
    }

    fn stall(&self) -> InstanceError<'_> {
        let is_type = |(head, _): &(&str, &str)| !head.contains(' ');
        let parts = self.stall_reason.split_once(": ").filter(is_type);
        let (error_type, message) = parts.unwrap_or((STALLED, &self.stall_reason));
        InstanceError {
            cause: CauseId::of(&[
                &self.name,
                STALLED,
                &Data::default().pattern(&self.stall_reason),
            ]),
            error_type,
            raised_type: STALLED,
            step: None,
            message,
            at_us: self.updated_us,
            is_declined: false,
        }
    }
}

/// Finds the cause of the `failure` of `instance` in its `history`. An extension names the step at which it waits for an operator.
///
/// This names one step, also one whose failure the code has handled, and a wrong guess only misfiles the instance. The plan of a
/// [retry](crate::repair) asks another question, which failures can be taken back safely. Both go by [`quotes`].
pub(super) fn diagnose(
    instance: &Instance,
    failure: &TaskFailureDetails,
    history: &[HistoryEvent],
    waiting_at: Option<&str>,
) -> Diagnosis {
    let mut failures = history.iter().rev().filter_map(step_failure);
    // Code that compensates runs other steps before it passes the error on.
    let passed_on = failures.find(|(_, of_step)| passes_on(failure, of_step));
    // Code that raises an error of its own right after a failure has probably caught that.
    let caught = || history.iter().rev().find(|event| is_news(event)).and_then(step_failure);
    let failed = passed_on.or_else(caught);
    let step = failed.and_then(|(number, _)| {
        history.iter().rev().filter(|event| event.event_id == number).find_map(step_of)
    });

    let mut data = Data::default();
    if let Some((_, Some(input))) = step {
        data.add_json(input);
    }

    for event in history {
        if let Some(EventType::ExecutionStarted(started)) = &event.event_type {
            data.add_json(started.input.as_deref().unwrap_or_default());
            if let Some(instance) = &started.workflow_instance {
                data.add(&instance.instance_id);
            }
        }
    }
    instance.tags.values().for_each(|value| data.add(value));

    let of_step = failed.map(|(_, details)| details);
    let own_failure = passed_on.is_none().then_some(failure);
    let fingerprint = |details: &TaskFailureDetails| {
        let message = unwrapped(&details.error_message).lines().next().unwrap_or_default();
        let place =
            Data::default().pattern(&place(details.stack_trace.as_deref().unwrap_or_default()));
        format!("{}\n{}\n{place}", details.error_type, data.pattern(message))
    };

    let [of_step_print, own_print] =
        [of_step, own_failure].map(|details| details.map(fingerprint).unwrap_or_default());
    let step = waiting_at.or(step.map(|(name, _)| name));
    let is_refusal = is_declined(failure) || passed_on.is_some_and(|(_, cause)| is_declined(cause));
    let shortened = |name: &str| format!("{name:.NAME_CHARS_MAX$}");
    Diagnosis {
        cause: CauseId::of(&[&instance.name, step.unwrap_or_default(), &of_step_print, &own_print])
            .0,
        step: step.map(shortened),
        error_type: passed_on.map(|(_, details)| shortened(&details.error_type)),
        is_declined: is_refusal && waiting_at.is_none(),
    }
}

/// The event number of the activity or child workflow whose failure `event` reports, and that failure.
fn step_failure(event: &HistoryEvent) -> Option<(i32, &TaskFailureDetails)> {
    let (number, failure) = outcome_of(event)?;
    Some((number, failure?))
}

/// Whether `event` is something that the code of a workflow reacts to.
fn is_news(event: &HistoryEvent) -> bool {
    matches!(
        event.event_type,
        Some(
            EventType::TaskCompleted(_)
                | EventType::TaskFailed(_)
                | EventType::ChildWorkflowInstanceCompleted(_)
                | EventType::ChildWorkflowInstanceFailed(_)
                | EventType::TimerFired(_)
                | EventType::EventRaised(_)
        )
    )
}

/// Whether the workflow's `failure` repeats that of a step.
fn passes_on(failure: &TaskFailureDetails, of_step: &TaskFailureDetails) -> bool {
    let are_both_empty =
        of_step.error_message.is_empty() && unwrapped(&failure.error_message).is_empty();
    are_both_empty || quotes(failure, of_step)
}

/// A message without what the SDKs have put before it, for each workflow that has passed it on.
fn unwrapped(message: &str) -> &str {
    let [after_number, by_go, by_java] = WRAPPERS;
    let numbered = message.rsplit_once(" task #").and_then(|(_, rest)| {
        rest.trim_start_matches(|character: char| character.is_ascii_digit())
            .strip_prefix(after_number)
    });
    let mut rest = numbered.unwrap_or(message);
    for wrapper in [by_go, by_java] {
        rest = rest.rsplit_once(wrapper).map_or(rest, |(_, inner)| inner);
    }
    rest.trim()
}

/// The innermost frame of a stack trace, without its file and line number, which change with a deploy.
fn place(stack_trace: &str) -> String {
    // Python has it last: `File "shop.py", line 7, in charge`, and the line of code below.
    if let Some((_, frame)) = stack_trace.rsplit_once("  File \"") {
        let frame = frame.split_once(", in ").map_or("", |(_, rest)| rest);
        return Vec::from_iter(frame.lines().take(2)).join(" ");
    }
    // JavaScript and Java have it first: `at charge (shop.js:7:3)`.
    let frame = stack_trace.lines().find_map(|line| line.trim_start().strip_prefix("at "));
    frame.and_then(|frame| frame.split_once('(')).map_or("", |(function, _)| function).to_owned()
}

/// A type as it is compared: in lower case, and without its package.
pub(super) fn short_type(error_type: &str) -> String {
    error_type.rsplit('.').next().unwrap_or_default().to_lowercase()
}

pub(super) fn same_type(one: &str, other: &str) -> bool {
    short_type(one) == short_type(other)
}

/// A hash of several strings. It is part of keys, so it must never change.
pub(crate) fn hash(parts: &[&str]) -> u64 {
    parts.iter().fold(0, |seed, part| xxh3_64_with_seed(part.as_bytes(), seed))
}
