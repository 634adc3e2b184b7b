//! Decides which steps a retry runs again, and how much of the history stays.
//!
//! A failure is *open* if the code has done nothing new since. Nothing then depends on it, so it can be taken back. Any other failure
//! has been *handled*, and only an operator can tell what the steps after it have undone.

use super::steps::{Kind, Step, Steps, describe, is_action, turn_start};
use crate::{
    events::{outcome_of, quotes, step_of},
    retry::RetryError,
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

    /// The plan for the steps that have caused the instance's `error`, and for the other failed branches of their fan-out.
    ///
    /// | the error | result |
    /// |---|---|
    /// | quotes a handled failure, and no open one of the latest turn | refused |
    /// | quotes an open failure, or follows one that the code has not turned away from | those of the latest turn, and the quoted ones, run again |
    /// | has another cause | only the code runs again |
    pub(super) fn plan(&self, error: &TaskFailureDetails) -> Result<Plan, RetryError> {
        let cut = self.before_failing_turn();
        let latest = self.latest_turn(cut);
        let (open, handled): (Vec<_>, Vec<_>) =
            self.final_failures(cut).partition(|(_, step)| self.next_after(step, cut).is_none());
        let is_quoted =
            |step: &Step| self.error_of(step).is_some_and(|step_error| quotes(error, step_error));

        // Java's error for a fan-out only counts the failures.
        let blames_some_step = error.error_type.contains("TaskFailed");
        let is_last_cause = |step: &Step| step.began >= latest && is_quoted(step);
        if !open.iter().any(|(_, step)| is_last_cause(step)) {
            let mut cause = handled.iter().rev().find(|(_, step)| is_quoted(step));
            if cause.is_none() && blames_some_step && open.is_empty() {
                cause = handled.last();
            }
            if let Some((_, step)) = cause {
                let next = self.next_after(step, cut).unwrap_or(step.position);
                let failed = describe(&self.events[step.position]);
                return Err(RetryError::Handled { failed, next: describe(&self.events[next]) });
            }
        }

        // Code may raise an error of its own for that of a step.
        let may_be_cause = |step: &Step| {
            let was_seen = self.end.is_none() || step.outcome < self.end;
            step.began >= latest && was_seen && (blames_some_step || !self.may_have_gone_on(step))
        };
        let has_cause = open.iter().any(|(_, step)| is_quoted(step) || may_be_cause(step));
        let again = open
            .into_iter()
            .filter(|(_, step)| has_cause && (step.began >= latest || is_quoted(step)));
        Ok(Plan { cut, again: again.map(|(number, _)| number).collect(), chosen: None })
    }

    /// The plan for going on from the step `from`.
    pub(super) fn plan_from(&self, from: u32) -> Result<Plan, RetryError> {
        let steps = &self.steps.by_number;
        let attempt = i32::try_from(from).ok().filter(|number| steps.contains_key(number));
        let attempt = attempt.ok_or(RetryError::NoStep(from))?;

        // Each attempt has a number of its own, and any of them means the step.
        let chosen = self.steps.last_attempt(attempt);
        let step = &steps[&chosen];
        let next = step.outcome.and_then(|outcome| self.steps.advance_after(outcome));
        let first_dependent = next.into_iter().chain(step.retried_at).min();
        let cut = match first_dependent {
            Some(position) => turn_start(&self.events, position),
            None => self.before_failing_turn(),
        };
        let latest = self.latest_turn(cut);
        let open = self
            .final_failures(cut)
            .filter(|(_, step)| step.began >= latest && self.next_after(step, cut).is_none());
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

    /// Where the last turn before `cut` begins in which the code has done something new.
    ///
    /// The code may have given up a step that is older, as after a timeout. So such a step is retried only if the error names it.
    fn latest_turn(&self, cut: usize) -> usize {
        let last = self.steps.advances.iter().rfind(|position| **position < cut);
        last.map_or(0, |position| turn_start(&self.events, *position))
    }

    /// Whether the code may have turned away from `step` without starting another: a timer of its own has fired before the failure,
    /// or an event has arrived after it. The SDKs for JavaScript and Java store no step for the wait for an event.
    fn may_have_gone_on(&self, step: &Step) -> bool {
        let Some(outcome) = step.outcome else { return false };
        let is_timeout = |event: &HistoryEvent| match &event.event_type {
            Some(EventType::TimerFired(fired)) => self.steps.is_advance(fired.timer_id),
            _ => false,
        };
        let is_event =
            |event: &HistoryEvent| matches!(event.event_type, Some(EventType::EventRaised(_)));
        let later = self.events.get(outcome..self.end.unwrap_or(self.stored)).unwrap_or_default();
        self.events[step.began..outcome].iter().any(is_timeout) || later.iter().any(is_event)
    }

    /// Why `step` has failed, if it has.
    pub(super) fn error_of(&self, step: &Step) -> Option<&TaskFailureDetails> {
        outcome_of(&self.events[step.outcome?])?.1
    }

    /// What the step `number` is called in messages.
    pub(super) fn describe(&self, number: i32) -> String {
        describe(&self.events[self.steps.by_number[&number].position])
    }

    /// The same for the action `event`, with how it has ended.
    pub(super) fn describe_with_outcome(&self, event: &HistoryEvent) -> String {
        let outcome = match self.steps.by_number.get(&event.event_id) {
            Some(step) if step.has_failed => ", which had failed",
            Some(step) if step.outcome.is_some() => ", which was done",
            _ => "",
        };
        format!("{}{outcome}", describe(event))
    }

    /// The name of the activity or child workflow `number`.
    pub(super) fn name_of(&self, number: i32) -> &str {
        step_of(&self.events[self.steps.by_number[&number].position]).map_or("", |(name, _)| name)
    }

    /// The step of `plan` that gets a result which is given by hand.
    pub(super) fn recipient(&self, plan: &Plan) -> Result<i32, RetryError> {
        let only = if plan.again.len() == 1 { plan.again.first().copied() } else { None };
        let number = plan.chosen.or(only);
        number
            .filter(|number| self.steps.by_number[number].kind != Kind::Timer)
            .ok_or(RetryError::ResultWithoutStep)
    }
}

#[cfg(test)]
mod tests {
    use super::Past;
    use crate::{
        events::{event, failure},
        retry::RetryError,
    };
    use outrigger_proto::workflows::{
        self as pb, history_event::EventType, timer_created_event::Origin,
    };

    /// `|` begins a turn. `1a` starts the activity `a` as step 1, and `1+` and `1-` end it; its error is `a is down`. `2t` is a timer,
    /// `2r` the pause before a retry of `a`, `2u` a timer without a purpose, and `2!` fires them.
    fn past(words: &str) -> Past {
        let words: Vec<&str> = words.split(' ').collect();
        let timer = |origin| {
            EventType::TimerCreated(pb::TimerCreatedEvent { origin, ..Default::default() })
        };
        let events = words.iter().map(|word| {
            let (id, rest) = word.split_at(1);
            let number = id.parse().unwrap_or(-1);
            let name = words.iter().find_map(|word| word.strip_prefix(id)).unwrap();
            let event_type = match (id, rest) {
                ("|", _) => EventType::WorkflowStarted(Default::default()),
                ("#", _) => EventType::EventRaised(Default::default()),
                (".", _) => EventType::ExecutionCompleted(Default::default()),
                (_, "t") => timer(Some(Origin::CreateTimer(Default::default()))),
                (_, "r") => timer(Some(Origin::ActivityRetry(pb::TimerOriginActivityRetry {
                    task_execution_id: "a".to_owned(),
                }))),
                (_, "u") => timer(None),
                (_, "!") => {
                    EventType::TimerFired(pb::TimerFiredEvent { timer_id: number, fire_at: None })
                }
                (_, "+") => EventType::TaskCompleted(pb::TaskCompletedEvent {
                    task_scheduled_id: number,
                    ..Default::default()
                }),
                (_, "-") => EventType::TaskFailed(pb::TaskFailedEvent {
                    task_scheduled_id: number,
                    failure_details: Some(failure("Down", format!("{name} is down"))),
                    ..Default::default()
                }),
                _ => EventType::TaskScheduled(pb::TaskScheduledEvent {
                    name: name.to_owned(),
                    task_execution_id: name.to_owned(),
                    ..Default::default()
                }),
            };
            event(number, 0, event_type)
        });
        Past::new(events.collect(), words.len())
    }

    #[test]
    fn which_steps_run_again_unasked() {
        for (what, words, error, expected) in [
            ("uncaught", "| 1a | 1- .", "a is down", Some(&[1][..])),
            ("wrapped", "| 1a | 1- .", "own", Some(&[1])),
            ("a branch fails later", "| 1a 2b | 1- . 2-", "a is down", Some(&[1, 2])),
            ("a policy", "| 1a | 1- 2r | 2! 3a | 3- .", "a is down", Some(&[3])),
            ("attempts follow", "| 1a 2b | 2- 1- 3r | 3! 4a | 4+ .", "b is down", Some(&[2])),
            ("in an older SDK", "| 1a 2b | 2- | 1- 3u | 3! 4a | 4+ .", "own", Some(&[2])),
            ("an attempt is due", "| 1a 2b | 1- 3r | 2- .", "b is down", Some(&[2])),
            ("awaited late", "| 1a 2b | 2+ 3c | 3+ | 1- .", "a is down", Some(&[1])),
            ("the compensation fails", "| 1a | 1- 2b | 2- .", "a is down, b is down", Some(&[2])),
            ("compensated", "| 1a | 1- 2b | 2+ .", "a is down", None),
            ("without waiting", "| 1a | 1- 2b . 2+", "a is down", None),
            ("and a branch fails", "| 1a 2b | 1- 3c | 2- 3+ .", "a is down, b is down", None),
            ("ignored", "| 1a | 1- 2b | 2+ .", "own", Some(&[])),
            ("replaced by an event", "| 1a | 1- | # .", "own", Some(&[])),
            ("timed out", "| 1a 2t | 2! 1- .", "own", Some(&[])),
            ("timed out earlier", "| 1a 2t | 2! . 1-", "own", Some(&[])),
            ("replaced by another", "| 1a 2t | 2! 3b | 1- | 3- .", "b is down", Some(&[3])),
        ] {
            let again = match past(words).plan(&failure("Error", error.to_owned())) {
                Err(RetryError::Handled { .. }) => None,
                plan => Some(Vec::from_iter(plan.unwrap().again)),
            };
            assert_eq!(again.as_deref(), expected, "{what}");
        }
    }

    #[test]
    fn a_chosen_step_discards_only_what_began_after_its_last_attempt() {
        let past = past("| 1a 2b | 1- 3r | 3! 4a | 4- | 2+ 5c | 5+ .");
        for from in [1, 4] {
            let plan = past.plan_from(from).unwrap();
            assert_eq!((plan.cut, plan.chosen), (11, Some(4)));
        }
    }
}
