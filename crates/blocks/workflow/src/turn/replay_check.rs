//! Finds out whether a worker's code agrees with the stored history. If it does not, its response is no result.
//!
//! The code that wrote the history asked for its last step, and waited at its end. The SDKs do not report how far they have
//! replayed, so code that ends earlier looks like a workflow that fails or completes. Python's SDK may even drop such a completion,
//! and those for Go and Java take any activity for the stored one. So the worker gets the turn again, with a part of the
//! history and no new event.

use super::refusal::{LastWorker, endings};
use crate::events::decoded;
use bytes::Bytes;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus, history_event::EventType, workflow_action::WorkflowActionType,
};
use std::{fmt, mem::discriminant};

/// A replay without new events, in which the right code does not end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReplayCheck {
    /// How many events of the history are replayed.
    pub(crate) events: usize,
    /// The step that follows them in the history. The code must ask for it.
    next: Option<Step>,
    /// Whether the code may call that step by another name.
    allows_renaming: bool,
}

/// What identifies a step across deploys. Its input may change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Activity(String),
    Child(String),
    Timer,
}

impl ReplayCheck {
    /// The checks that `response` needs before it counts.
    pub(crate) fn all_for(
        response: &pb::WorkflowResponse,
        past: &[Bytes],
        last_worker: LastWorker,
    ) -> Result<Vec<Self>, StoreFault> {
        let is_known_code = last_worker == LastWorker::Same;
        let ending = endings(response).next();
        // The same code can raise in a replay too, if it reads a setting that has changed.
        let has_failed = ending.is_some_and(|ending| ending.failure_details.is_some());
        if is_known_code && !has_failed {
            return Ok(Vec::new());
        }

        let end = end_of_last_turn(past)?;
        let allows_renaming = last_worker == LastWorker::Unrecorded;
        let before_last_step = Self::before_last_step(&past[..end], allows_renaming)?;

        // Code that ends right after its last step shows that before the step too. Java's does not if it has only returned
        // without waiting for the step, which is right: that SDK completes such a workflow in the next turn.
        let ends_with_step =
            before_last_step.as_ref().is_some_and(|before| before.events + 1 == end);
        let mut checks = Vec::new();
        if ending.is_some() && end > 0 && !ends_with_step {
            checks.push(Self { events: end, next: None, allows_renaming });
        }
        if !is_known_code || ends_with_step {
            checks.extend(before_last_step);
        }
        Ok(checks)
    }

    fn before_last_step(past: &[Bytes], allows_renaming: bool) -> Result<Option<Self>, StoreFault> {
        for (at, event) in past.iter().enumerate().rev() {
            if let Some(step) = decoded(event)?.event_type.and_then(Step::stored) {
                return Ok(Some(Self { events: at, next: Some(step), allows_renaming }));
            }
        }
        Ok(None)
    }

    /// Why the instance stalls, if `response` to this check shows that the code has changed.
    pub(crate) fn objection(&self, response: &pb::WorkflowResponse) -> Option<String> {
        let what = how_it_ends(response).or_else(|| self.wrong_step(response))?;
        Some(format!(
            "ReplayError: restore the workflow's code, or terminate the instance: while it replays the stored history, the code {what}"
        ))
    }

    fn wrong_step(&self, response: &pb::WorkflowResponse) -> Option<String> {
        let stored = self.next.as_ref()?;
        // Not by its number, which Python's SDK corrects only when it meets the stored step.
        let asked = Vec::from_iter(response.actions.iter().filter_map(Step::asked));
        let is_same_kind = |step: &Step| discriminant(step) == discriminant(stored);
        if asked.contains(stored) || self.allows_renaming && asked.iter().any(is_same_kind) {
            return None;
        }
        Some(match asked.first() {
            Some(other) => format!("asks for {other} instead of {stored}"),
            None => format!("does not reach {stored}"),
        })
    }
}

/// What the code does, if `response` ends the run.
pub(crate) fn how_it_ends(response: &pb::WorkflowResponse) -> Option<String> {
    Some(match endings(response).next()? {
        pb::CompleteWorkflowAction { failure_details: Some(failure), .. } => {
            format!("fails with {}: {:.1000}", failure.error_type, failure.error_message)
        }
        ending if ending.workflow_status() == OrchestrationStatus::ContinuedAsNew => {
            "continues as new".to_owned()
        }
        _ => "returns".to_owned(),
    })
}

impl Step {
    pub(crate) fn stored(event: EventType) -> Option<Self> {
        match event {
            EventType::TaskScheduled(task) => Some(Self::Activity(task.name)),
            EventType::ChildWorkflowInstanceCreated(child) => Some(Self::Child(child.name)),
            EventType::TimerCreated(_) => Some(Self::Timer),
            _ => None,
        }
    }

    pub(crate) fn asked(action: &pb::WorkflowAction) -> Option<Self> {
        match action.workflow_action_type.as_ref()? {
            WorkflowActionType::ScheduleTask(task) => Some(Self::Activity(task.name.clone())),
            WorkflowActionType::CreateChildWorkflow(child) => Some(Self::Child(child.name.clone())),
            WorkflowActionType::CreateTimer(_) => Some(Self::Timer),
            _ => None,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Activity(name) => write!(f, "the activity {name:.200}"),
            Self::Child(name) => write!(f, "the child workflow {name:.200}"),
            Self::Timer => f.write_str("a timer or a wait for an event"),
        }
    }
}

/// The length of `past` without the stalls and suspensions at its end, which no worker has seen.
///
/// Release 0.2 stored events during a suspension. Code may rightly end over those once it is resumed, so they are left out too.
pub(crate) fn end_of_last_turn(past: &[Bytes]) -> Result<usize, StoreFault> {
    let mut is_suspended = false;
    let mut end = past.len();
    for (at, event) in past.iter().enumerate().rev() {
        match decoded(event)?.event_type {
            Some(EventType::ExecutionResumed(_)) => is_suspended = true,
            Some(EventType::ExecutionSuspended(_)) => is_suspended = false,
            Some(EventType::WorkflowStarted(_) | EventType::ExecutionStalled(_)) => {}
            _ if is_suspended => {}
            _ => break,
        }
        end = at;
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::{ReplayCheck, Step};
    use crate::events::{failure, unnumbered_event};
    use crate::turn::refusal::LastWorker;
    use bytes::Bytes;
    use outrigger_proto::workflows::{
        self as pb, history_event::EventType, workflow_action::WorkflowActionType as Action,
    };
    use prost::Message as _;

    fn history(words: &str) -> Vec<Bytes> {
        let event = |word| match word {
            "turn" => EventType::WorkflowStarted(Default::default()),
            "start" => EventType::ExecutionStarted(Default::default()),
            "step" => EventType::TaskScheduled(Default::default()),
            "charge" => EventType::TaskScheduled(pb::TaskScheduledEvent {
                name: "charge".to_owned(),
                ..Default::default()
            }),
            "result" => EventType::TaskCompleted(Default::default()),
            "suspend" => EventType::ExecutionSuspended(Default::default()),
            "resume" => EventType::ExecutionResumed(Default::default()),
            "stall" => EventType::ExecutionStalled(Default::default()),
            other => panic!("{other}"),
        };
        let events = words.split_whitespace().map(|word| unnumbered_event(0, event(word)));
        events.map(|event| event.encode_to_vec().into()).collect()
    }

    /// The actions are numbered backwards, since Go's SDK sends them in any order.
    fn response(words: &str) -> pb::WorkflowResponse {
        let action = |word| match word {
            "step" => Action::ScheduleTask(Default::default()),
            "timer" => Action::CreateTimer(Default::default()),
            "return" => Action::CompleteWorkflow(Default::default()),
            error => Action::CompleteWorkflow(pb::CompleteWorkflowAction {
                failure_details: Some(failure(error, "why".to_owned())),
                ..Default::default()
            }),
        };

        let numbered = words.split_whitespace().zip((0..9).rev());
        let actions = numbered.map(|(word, id)| pb::WorkflowAction {
            id,
            router: None,
            workflow_action_type: Some(action(word)),
        });
        pb::WorkflowResponse { actions: actions.collect(), ..Default::default() }
    }

    #[test]
    fn how_many_events_are_replayed() {
        let waits = "turn start step turn result";
        let was_suspended = format!("{waits} turn suspend turn result turn resume");
        for (past, actions, is_known_code, expected) in [
            (waits, "return", true, &[][..]),
            (waits, "", true, &[]),
            (waits, "KeyError", true, &[5]),
            ("turn start step", "KeyError", true, &[2]),
            (waits, "return", false, &[5, 2]),
            (waits, "step", false, &[2]),
            (waits, "", false, &[2]),
            ("", "KeyError", false, &[]),
            ("turn start", "", false, &[]),
            ("turn start", "KeyError", false, &[2]),
            ("turn start step stall", "return", false, &[2]),
            (&was_suspended, "return", false, &[5, 2]),
        ] {
            let last_worker = if is_known_code { LastWorker::Same } else { LastWorker::Other };
            let checks = ReplayCheck::all_for(&response(actions), &history(past), last_worker);
            let events = Vec::from_iter(checks.unwrap().iter().map(|check| check.events));
            assert_eq!(events, expected, "{past} -> {actions}");
        }
    }

    #[test]
    fn only_a_history_of_an_earlier_release_may_have_another_name_for_its_step() {
        let past = history("turn start charge");
        let renamed = response("step");
        for (last_worker, stalls) in [(LastWorker::Other, true), (LastWorker::Unrecorded, false)] {
            let checks = ReplayCheck::all_for(&renamed, &past, last_worker).unwrap();
            assert_eq!(checks[0].objection(&renamed).is_some(), stalls);
            assert!(checks[0].objection(&response("timer")).is_some());
        }
    }

    #[test]
    fn the_objection_names_what_the_code_did_first() {
        let whole = ReplayCheck { events: 5, next: None, allows_renaming: false };
        let before_step = ReplayCheck { next: Some(Step::Activity(String::new())), ..whole };
        let objection = |check: &ReplayCheck, actions| check.objection(&response(actions));
        assert_eq!(objection(&whole, ""), None);
        assert_eq!(objection(&before_step, "timer step"), None);
        assert!(objection(&before_step, "").unwrap().contains("does not reach the activity"));
        assert!(objection(&before_step, "timer").unwrap().contains("asks for a timer"));
        assert!(objection(&before_step, "return step").unwrap().ends_with("returns"));
        assert!(objection(&whole, "Later KeyError").unwrap().ends_with("KeyError: why"));
    }
}
