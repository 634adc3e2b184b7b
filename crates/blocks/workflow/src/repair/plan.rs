//! Decides which steps a retry runs again, and how much of the history stays.
//!
//! A failure is *open* if the code has done nothing new since. Nothing then depends on it, so it can be taken back. Any other failure
//! has been *handled*, and only an operator can tell what the steps after it have undone.

use super::{
    RetryError,
    steps::{Kind, Step, Steps, describe, is_action, outcome_of, turn_start},
};
use outrigger_proto::workflows::{HistoryEvent, TaskFailureDetails, history_event::EventType};
use std::collections::BTreeSet;

/// All that has happened to a run.
pub(super) struct Past {
    /// Its history, followed by the events in its inbox.
    pub(super) events: Vec<HistoryEvent>,
    /// How many of them are its history.
    pub(super) stored: usize,
    pub(super) steps: Steps,
    /// The position of the event that ends the run.
    end: Option<usize>,
}

/// What a retry does with one instance.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Plan {
    /// How many events stay in the history. Of the others, the steps are discarded, and the rest is delivered again.
    pub(super) cut: usize,
    /// The steps whose outcome is taken back.
    pub(super) again: BTreeSet<i32>,
    /// The step that an operator has chosen, which is among them.
    pub(super) chosen: Option<i32>,
}

impl Past {
    pub(super) fn new(events: Vec<HistoryEvent>, stored: usize) -> Self {
        let is_end = |event: &HistoryEvent| {
            matches!(event.event_type, Some(EventType::ExecutionCompleted(_)))
        };
        let end = events[..stored].iter().rposition(is_end);
        Self { steps: Steps::of(&events), events, stored, end }
    }

    /// The plan for the steps that have caused the instance's `error`.
    pub(super) fn plan(&self, error: &TaskFailureDetails) -> Result<Plan, RetryError> {
        let cut = self.before_failing_turn();
        let (mut open, handled): (Vec<_>, Vec<_>) =
            self.final_failures(cut).partition(|(_, step)| self.next_after(step, cut).is_none());
        let is_quoted = |step: &Step| self.error_of(step).is_some_and(|it| quotes(error, it));
        if !open.iter().any(|(_, step)| is_quoted(step)) {
            // Java's error for a fan-out only counts the failures.
            let blames_some_step = error.error_type.contains("TaskFailed");
            let cause = handled.iter().rev().find(|(_, step)| is_quoted(step));
            let cause = cause.or(handled.last().filter(|_| blames_some_step && open.is_empty()));
            if let Some((_, step)) = cause {
                let next = self.next_after(step, cut).unwrap_or(step.position);
                let failed = describe(&self.events[step.position]);
                return Err(RetryError::Handled { failed, next: describe(&self.events[next]) });
            }
            open.retain(|(_, step)| blames_some_step || !self.may_have_gone_on(step));
        }
        Ok(Plan { cut, again: open.into_iter().map(|(number, _)| number).collect(), chosen: None })
    }

    /// The plan for going on from the step `from`.
    pub(super) fn plan_from(&self, from: u32) -> Result<Plan, RetryError> {
        let steps = &self.steps.by_number;
        let given = i32::try_from(from).ok().filter(|number| steps.contains_key(number));
        let given = given.ok_or(RetryError::NoStep(from))?;
        // Each attempt has a number of its own, and any of them means the step.
        let last = self.steps.last_attempt(given);
        let chosen = if steps[&last].has_failed { last } else { given };
        let step = &steps[&chosen];
        let next = step.outcome.and_then(|outcome| self.steps.advance_after(outcome));
        let first_dependent = next.into_iter().chain(step.retried_at).min();
        let cut = match first_dependent {
            Some(position) => turn_start(&self.events, position),
            None => self.before_failing_turn(),
        };
        let open =
            self.final_failures(cut).filter(|(_, step)| self.next_after(step, cut).is_none());
        let again = open.map(|(number, _)| number).chain([chosen]).collect();
        Ok(Plan { cut, again, chosen: Some(chosen) })
    }

    /// The plan for a running instance to wait for its failed child `number` again; `None` if its code has gone on.
    pub(super) fn plan_waiting(&self, number: i32) -> Option<Plan> {
        let cut = self.stored;
        let (_, step) = self.final_failures(cut).find(|(failed, _)| *failed == number)?;
        let is_open = self.next_after(step, cut).is_none() && !self.may_have_gone_on(step);
        is_open.then(|| Plan { cut, again: BTreeSet::from([number]), chosen: None })
    }

    /// The length of the history without the turn in which the code has failed.
    ///
    /// That turn runs anew, so that the code sees the present time, and so that its end is not taken for a replay that has diverged.
    fn before_failing_turn(&self) -> usize {
        let Some(end) = self.end else { return self.stored };
        let start = turn_start(&self.events, end);
        // The Go SDK starts steps in that turn too. They have run, so the turn has to stay.
        match self.events[start..self.stored].iter().rposition(is_action) {
            Some(last) => end.max(start + last) + 1,
            None => start,
        }
    }

    /// The steps before `cut` that have failed, and that the code does not try again by itself before `cut`.
    fn final_failures(&self, cut: usize) -> impl Iterator<Item = (i32, &Step)> {
        let steps = self.steps.by_number.iter().map(|(number, step)| (*number, step));
        steps.filter(move |(_, step)| {
            step.has_failed && step.position < cut && step.retried_at.is_none_or(|at| at >= cut)
        })
    }

    /// The position of the first advance between the end of `step` and `cut`.
    fn next_after(&self, step: &Step, cut: usize) -> Option<usize> {
        self.steps.advance_after(step.outcome?).filter(|position| *position < cut)
    }

    /// Whether an event has arrived after the failure of `step`. Code that has caught the failure may have waited for that event, and
    /// the SDKs for JavaScript and Java store no step for such a wait.
    fn may_have_gone_on(&self, step: &Step) -> bool {
        let seen = &self.events[..self.end.unwrap_or(self.stored)];
        let later = step.outcome.and_then(|outcome| seen.get(outcome..)).unwrap_or_default();
        later.iter().any(|event| matches!(event.event_type, Some(EventType::EventRaised(_))))
    }

    /// Why `step` has failed, if it has.
    pub(super) fn error_of(&self, step: &Step) -> Option<&TaskFailureDetails> {
        outcome_of(&self.events[step.outcome?])?.1
    }

    /// The step of `plan` that gets a result which is given by hand.
    pub(super) fn recipient(&self, plan: &Plan) -> Result<i32, RetryError> {
        let only = plan.again.first().copied().filter(|_| plan.again.len() == 1);
        let number = plan.chosen.or(only);
        number
            .filter(|number| self.steps.by_number[number].kind != Kind::Timer)
            .ok_or(RetryError::ResultWithoutStep)
    }
}

/// Whether the `error` of an instance passes on the error of a step. The SDKs link the two by nothing but the message.
pub(super) fn quotes(error: &TaskFailureDetails, cause: &TaskFailureDetails) -> bool {
    // The error of a paused instance is shortened.
    const QUOTED_BYTES_MAX: usize = 200;
    let message = &cause.error_message;
    let start = &message[..message.floor_char_boundary(QUOTED_BYTES_MAX)];
    !start.is_empty() && error.error_message.contains(start)
}
