//! [`Walk`]: how far a walk has come and what it asks for.

use crate::facts::{Facts, UNDO};
use outrigger_kernel::{Wall, whole_micros};
use outrigger_proto::workflows::{
    self as pb, ScheduleTaskAction, create_timer_action::Origin,
    workflow_action::WorkflowActionType,
};
use outrigger_resources::{
    json::Json,
    saga::{Action, Template},
};
use outrigger_server::clock;
use outrigger_workflow::timestamp;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The time of a timer that never fires: the end of the year 9999.
pub(super) const NEVER_US: u64 = 253_402_300_799_000_000;

pub(super) fn in_micros(duration: Duration) -> u64 {
    whole_micros(duration).min(NEVER_US)
}

/// The custom status of a saga that is in trouble.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Status {
    /// The action that has failed and cannot be given up; empty if there is none.
    pub step: String,
    /// Why it has failed.
    pub cause: String,
    /// Whether it is no longer tried.
    pub needs_operator: bool,
    /// Whether it is the pivot.
    pub is_pivot: bool,
    /// Whether the saga is past its deadline.
    pub is_overdue: bool,
    /// The time of the last failure, or else of the deadline.
    pub since: String,
}

/// How far a step has come.
pub(super) enum Progress {
    Done(Json),
    Waiting,
    Failed,
}

/// Why a saga compensates.
pub(super) struct Setback {
    pub(super) position: usize,
    pub(super) why: String,
    /// Whether a service or a person has decided against it, which is no outage.
    pub(super) is_refusal: bool,
}

/// A step that has to be compensated if the saga fails.
pub(super) struct Compensable<'a> {
    pub(super) name: String,
    /// The idempotency key that the document gives its call.
    pub(super) key: Option<&'a Template>,
    pub(super) compensation: &'a Action,
    pub(super) scope: usize,
}

pub(super) struct Walk<'a> {
    pub(super) facts: &'a Facts,
    /// The position from which signals, replies and timers are not seen.
    pub(super) horizon: usize,
    /// The variables of the saga, and of each that it runs.
    pub(super) scopes: Vec<Json>,
    pub(super) wanted: Vec<WorkflowActionType>,
    /// Whether an attempt is in flight.
    pub(super) is_busy: bool,
    pub(super) is_past_pivot: bool,
    pub(super) is_pivot_open: bool,
    /// The position at which the steps so far were done.
    pub(super) reached: usize,
    /// The first failure.
    pub(super) failure: Option<Setback>,
    pub(super) begun: Vec<Compensable<'a>>,
    pub(super) status: Status,
}

impl Walk<'_> {
    pub(super) fn done(&mut self, name: &str, position: usize, output: Json) -> Progress {
        self.reached = self.reached.max(position);
        if self.status.step == name {
            self.status = Status::default();
        }
        Progress::Done(output)
    }

    pub(super) fn fail(&mut self, position: usize, why: String) -> Progress {
        self.set_back(Setback { position, why, is_refusal: false })
    }

    pub(super) fn refuse(&mut self, position: usize, why: String) -> Progress {
        self.set_back(Setback { position, why, is_refusal: true })
    }

    fn set_back(&mut self, setback: Setback) -> Progress {
        if self.failure.as_ref().is_none_or(|first| setback.position < first.position) {
            self.failure = Some(setback);
        }
        self.status = Status::default();
        Progress::Failed
    }

    /// Fails if an operator has cancelled the saga, and it can still be undone.
    pub(super) fn cancelled(&mut self) -> Option<Progress> {
        let position = self.facts.cancelled_at()?;
        (!self.is_past_pivot).then(|| self.refuse(position, "the saga was cancelled".to_owned()))
    }

    /// Fails if it is too late for the action `name`, which has last failed for the reason `why`.
    pub(super) fn timed_out(&mut self, name: &str, due_us: u64, why: &str) -> Option<Progress> {
        let separator = if why.is_empty() { "" } else { ": " };
        (due_us <= self.facts.now_us).then(|| {
            self.fail(usize::MAX, format!("the step {name} has timed out{separator}{why}"))
        })
    }

    /// Sets the status to a failure of an action that cannot be given up, and is still tried. One that needs an operator comes first.
    pub(super) fn note_failure(&mut self, name: &str, why: &str, at_us: u64) {
        if !self.status.needs_operator {
            let step = name.to_owned();
            let cause = why.to_owned();
            let since = clock::rfc3339(Wall(at_us / 1_000));
            let is_pivot = !self.is_past_pivot && !name.ends_with(UNDO);
            self.status = Status { step, cause, is_pivot, since, ..Status::default() };
        }
    }

    /// The same for an action that waits for an operator.
    pub(super) fn call_operator(&mut self, name: &str, why: &str, at_us: u64) {
        self.note_failure(name, why, at_us);
        self.status.needs_operator = true;
    }

    /// The position at which a timer has fired.
    pub(super) fn fired(&self, name: &str) -> Option<usize> {
        self.facts.timers.get(name)?.fired.filter(|position| *position < self.horizon)
    }

    /// When the timer `name` is due. If it is not set yet, it is set to `due_us`.
    pub(super) fn timer(&mut self, name: &str, due_us: u64, origin: Option<Origin>) -> u64 {
        if let Some(timer) = self.facts.timers.get(name) {
            return timer.due_us;
        }
        let origin = origin.or(Some(Origin::CreateTimer(Default::default())));
        let fire_at = Some(timestamp(due_us.min(NEVER_US)));
        let name = Some(name.to_owned());
        self.wanted.push(WorkflowActionType::CreateTimer(pb::CreateTimerAction {
            fire_at,
            name,
            origin,
        }));
        due_us.min(NEVER_US)
    }

    /// The same for the timeout of a wait for the event `event`.
    pub(super) fn await_event(&mut self, name: &str, event: &str, due_us: u64) -> u64 {
        let origin = Origin::ExternalEvent(pb::TimerOriginExternalEvent { name: event.to_owned() });
        self.timer(name, due_us, Some(origin))
    }

    pub(super) fn schedule(&mut self, name: &str, key: String, task: String) -> Progress {
        self.wanted.push(WorkflowActionType::ScheduleTask(ScheduleTaskAction {
            name: name.to_owned(),
            input: Some(task),
            task_execution_id: key,
            ..ScheduleTaskAction::default()
        }));
        Progress::Waiting
    }
}
