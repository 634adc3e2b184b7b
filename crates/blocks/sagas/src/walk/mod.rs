//! A turn of a saga: a walk over its steps that follows the facts as far as they go, and asks for what is missing.
//!
//! Each turn walks from the start. After a failure the walk asks for nothing more; once no attempt is in flight, the steps that it has
//! passed are compensated. Signals and timers that come after that are not seen, so every later walk passes the same steps.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the steps, forward and backward |
//! | `attempts.rs`, `retries.rs` | the attempts at one action; whether it is retried, given up, or handed to an operator |
//! | `act.rs`, `state.rs` | what those share: an action with its attempts so far; the state of a walk |

mod act;
mod attempts;
mod retries;
mod state;

pub(crate) use attempts::reply_name;
pub use state::Status;

use crate::{
    facts::{Facts, UNDO, parsed},
    task::{Failure, InvalidWork, PAYLOAD_BYTES_MAX, Work},
};
use act::{Act, Mode, judged};
use outrigger_kernel::Wall;
use outrigger_proto::workflows::{
    self as pb, OrchestrationStatus, workflow_action::WorkflowActionType,
};
use outrigger_resources::{
    json::Json,
    saga::{Definition, Step, StepKind, Target, Template},
    spellings,
};
use outrigger_server::{clock, names};
use serde_json::json;
use state::{Compensable, NEVER_US, Progress, Setback, Walk, in_micros};
use std::fmt::Display;
use std::time::Duration;

/// How long a step waits for keys that another saga has marked, by default.
const LOCK_WAIT: Duration = Duration::from_secs(60);

/// The result of a turn.
#[derive(Debug)]
pub(crate) struct Decision {
    pub(crate) actions: Vec<WorkflowActionType>,
    pub(crate) status: Status,
    pub(crate) is_past_pivot: bool,
    /// Whether the pivot has been tried, and its outcome is not known.
    pub(crate) is_pivot_open: bool,
    pub(crate) is_compensating: bool,
}

fn declared_key(step: &Step) -> Option<&Template> {
    let StepKind::Act(action) = &step.kind else { return None };
    let Target::Call { headers, .. } = &action.target else { return None };
    let mut keys =
        headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case(names::IDEMPOTENCY_KEY));
    keys.next_back().map(|(_, key)| key)
}

/// Where a step stands.
#[derive(Clone, Copy)]
struct Place<'p> {
    /// The names of the steps that run its saga, each followed by a slash.
    prefix: &'p str,
    /// The index of its saga's variables.
    scope: usize,
    /// When it must have ended.
    limit_us: u64,
}

/// Decides a turn.
pub(crate) fn decide(saga: &Definition, facts: &Facts) -> Decision {
    let mut walk = Walk {
        facts,
        horizon: usize::MAX,
        scopes: Vec::new(),
        wanted: Vec::new(),
        is_busy: false,
        is_past_pivot: false,
        is_pivot_open: false,
        reached: 0,
        failure: None,
        begun: Vec::new(),
        status: Status::default(),
    };

    let deadline_us = saga
        .deadline
        .map(|deadline| walk.timer("deadline", facts.now_us + in_micros(deadline), None));
    let limit_us = match deadline_us {
        Some(due_us) if saga.compensates_at_deadline => due_us,
        _ => NEVER_US,
    };
    walk.horizon = facts.first_undo.unwrap_or(usize::MAX);

    let progress = walk.saga(saga, parsed(facts.input.as_ref()), ("", limit_us));
    walk.horizon = usize::MAX;
    let progress = match progress {
        Progress::Done(output) => walk.cancelled().unwrap_or(Progress::Done(output)),
        other => other,
    };
    let is_compensating = walk.failure.is_some();

    if let Some(setback) = walk.failure.take() {
        walk.wanted.clear();
        if !walk.is_busy {
            walk.compensate(setback);
        }
    } else if let Progress::Done(output) = progress {
        let result = Some(output.to_string()).filter(|result| result.len() <= PAYLOAD_BYTES_MAX);
        walk.end(OrchestrationStatus::Completed, result, None);
    }

    let Walk { wanted: actions, mut status, is_past_pivot, is_pivot_open, .. } = walk;
    if let Some(due_us) = deadline_us.filter(|due_us| *due_us <= facts.now_us) {
        status.is_overdue = !(is_compensating && saga.compensates_at_deadline);
        if status.is_overdue && status.step.is_empty() {
            status.since = clock::rfc3339(Wall(due_us / 1_000));
        }
    }
    Decision { actions, status, is_past_pivot, is_pivot_open, is_compensating }
}

impl<'a> Walk<'a> {
    fn saga(
        &mut self,
        saga: &'a Definition,
        input: Json,
        (prefix, limit_us): (&str, u64),
    ) -> Progress {
        fn names(steps: &[Step]) -> Vec<(String, Json)> {
            let of_step = |step: &Step| match &step.kind {
                StepKind::Parallel(steps) | StepKind::Sequence(steps) => names(steps),
                _ => vec![(step.name.clone(), Json::NULL)],
            };
            steps.iter().flat_map(of_step).collect()
        }

        let variables =
            Json::from(json!({ "saga": { "id": self.facts.id, "name": self.facts.name } }));
        let steps = Json::Object(names(&saga.steps).into_iter().collect());
        let place = Place { prefix, scope: self.scopes.len(), limit_us };
        self.scopes.push(variables.with("input", input).with("steps", steps));
        match (self.sequence(&saga.steps, place), &saga.output) {
            (Progress::Done(_), None) => Progress::Done(self.scopes[place.scope]["steps"].clone()),
            (Progress::Done(_), Some(output)) => match output.value(&self.scopes[place.scope]) {
                Ok(output) => Progress::Done(output),
                Err(why) => self.invalid(&format!("{prefix}saga:output"), place, &why),
            },
            (other, _) => other,
        }
    }

    fn sequence(&mut self, steps: &'a [Step], place: Place<'_>) -> Progress {
        let mut progress = steps.iter().map(|step| self.step(step, place));
        progress
            .find(|progress| !matches!(progress, Progress::Done(_)))
            .unwrap_or(Progress::Done(Json::NULL))
    }

    fn step(&mut self, step: &'a Step, place: Place<'_>) -> Progress {
        let name = &format!("{}{}", place.prefix, step.name);
        match step.when.as_ref().map_or(Ok(true), |when| when.holds(&self.scopes[place.scope])) {
            Ok(true) => {}
            Ok(false) => return Progress::Done(Json::NULL),
            Err(why) => return self.invalid(&format!("{name}:when"), place, &why),
        }

        if let Some(locks) = &step.locks {
            let name = format!("{name}:lock");
            let timeout = locks.wait.or(Some(LOCK_WAIT));
            let act = Act { timeout, ..self.plain(&name, place) };
            let (locking, _) = self.act(&act, &|scope| Work::lock(locks, scope));
            if matches!(locking, Progress::Waiting | Progress::Failed) {
                return locking;
            }
        }

        let before = self.begun.len();
        let mut may_have_effect = false;
        let progress = match &step.kind {
            StepKind::Act(action) => {
                let mut act = Act {
                    action: Some(action),
                    timeout: action.timeout,
                    ..self.plain(name, place)
                };
                if step.is_pivot && !self.is_past_pivot {
                    act.mode = Mode::Pivot;
                }

                let (progress, tally) = self.act(&act, &|scope| Work::of(action, scope));
                may_have_effect = tally.may_have_effect;
                self.is_pivot_open |= act.mode == Mode::Pivot
                    && may_have_effect
                    && matches!(progress, Progress::Waiting);
                progress
            }
            StepKind::Signal { name: signal, fails_if } => {
                self.signal(step, (name, signal), fails_if.as_ref(), place)
            }
            _ => self.inner(step, name, place),
        };

        if let Progress::Done(output) = &progress {
            self.is_past_pivot |= step.is_pivot;
            may_have_effect = true;
            if let Json::Object(scope) = &mut self.scopes[place.scope]
                && let Some(Json::Object(outputs)) = scope.get_mut("steps")
                && let Some(variable) = outputs.get_mut(&step.name)
            {
                variable.clone_from(output);
            }
        }

        if may_have_effect && let Some(compensation) = &step.compensation {
            // It stands for the compensations of the steps inside.
            self.begun.truncate(before);
            self.begun.push(Compensable {
                name: name.clone(),
                key: declared_key(step),
                compensation,
                scope: place.scope,
            });
        }
        progress
    }

    /// A step whose timeout is a limit for what is inside it.
    fn inner(&mut self, step: &'a Step, name: &str, mut place: Place<'_>) -> Progress {
        let of_saga = match &step.kind {
            StepKind::Saga { definition, .. } if definition.compensates_at_deadline => {
                definition.deadline
            }
            _ => None,
        };
        if !self.is_past_pivot
            && let Some(timeout) = step.timeout.into_iter().chain(of_saga).min()
        {
            let due_us = self.timer(
                &format!("{name}:timeout"),
                self.facts.now_us + in_micros(timeout),
                None,
            );
            place.limit_us = place.limit_us.min(due_us);
        }

        let scope = &self.scopes[place.scope];
        match &step.kind {
            StepKind::Sleep(time) => self.sleep(name, time, place),
            StepKind::Saga { input, definition, .. } => {
                match input
                    .as_ref()
                    .map_or_else(|| Ok(scope["input"].clone()), |template| template.value(scope))
                {
                    Ok(input) => {
                        self.saga(definition, input, (&format!("{name}/"), place.limit_us))
                    }
                    Err(why) => self.invalid(name, place, &why),
                }
            }
            StepKind::Parallel(steps) => {
                let branches: Vec<_> = steps.iter().map(|step| self.step(step, place)).collect();
                branches
                    .into_iter()
                    .find(|progress| !matches!(progress, Progress::Done(_)))
                    .unwrap_or(Progress::Done(Json::NULL))
            }
            _ => self.sequence(step.inner(), place),
        }
    }

    fn sleep(&mut self, name: &str, time: &Template, place: Place<'_>) -> Progress {
        let text = match time.text(&self.scopes[place.scope]) {
            Ok(text) => text,
            Err(why) => return self.invalid(name, place, &why),
        };
        let end_us = if let Ok(delay) = spellings::duration(&text) {
            self.facts.now_us + in_micros(delay)
        } else if let Some(instant) = clock::instant(&text) {
            instant.0.saturating_mul(1_000)
        } else {
            let why = format!("{text:.100} is neither a duration nor a time with its zone");
            return self.invalid(name, place, &why);
        };

        let limit_us = if self.is_past_pivot { NEVER_US } else { place.limit_us };
        let due_us = self.timer(name, end_us.min(limit_us), None);
        match self.fired(name) {
            Some(position) if due_us < limit_us => self.done(name, position, Json::NULL),
            Some(position) => self.fail(position, format!("the step {name} has timed out")),
            None => self.cancelled().unwrap_or(Progress::Waiting),
        }
    }

    fn signal(
        &mut self,
        step: &Step,
        (name, signal): (&str, &str),
        fails_if: Option<&Template>,
        place: Place<'_>,
    ) -> Progress {
        let facts = self.facts;
        let fired = self.fired(name);
        let before = match fired {
            Some(position) if !self.is_past_pivot => position,
            _ => self.horizon,
        };
        let is_meant = |name: &str| name.to_lowercase() == signal.to_lowercase();
        let mut failure = None;
        for event in
            facts.events.iter().filter(|event| event.position < before && is_meant(&event.name))
        {
            let is_late =
                facts.cancelled_at().is_some_and(|at| at < event.position.max(self.reached));
            if is_late && let Some(cancelled) = self.cancelled() {
                return cancelled;
            }

            match judged(fails_if, || self.scopes[place.scope].clone(), parsed(event.data.as_ref()))
            {
                Ok(output) => return self.done(name, event.position, output),
                Err(Failure(_, why)) if self.is_past_pivot => failure = Some((why, event.at_us)),
                Err(Failure(_, why)) => {
                    return self
                        .refuse(event.position, format!("the step {name} was refused: {why}"));
                }
            }
        }

        let limit_us = if self.is_past_pivot { NEVER_US } else { place.limit_us };
        let due_us = step
            .timeout
            .map_or(limit_us, |timeout| limit_us.min(facts.now_us + in_micros(timeout)));
        let due_us = self.await_event(name, signal, due_us);
        let late = || format!("the signal {signal} has not come in time");
        if !self.is_past_pivot {
            let timed_out =
                fired.map(|at| self.fail(at, format!("the step {name} has timed out: {}", late())));
            return timed_out.or_else(|| self.cancelled()).unwrap_or(Progress::Waiting);
        }

        if let Some((why, at_us)) = failure.or_else(|| fired.map(|_| (late(), due_us))) {
            if let Some(at) = facts.skipped_at(name) {
                return self.done(name, at, facts.given_output(at));
            }
            self.call_operator(name, &why, at_us);
        }
        Progress::Waiting
    }

    /// An action without settings of its own.
    fn plain<'n>(&self, name: &'n str, Place { scope, limit_us, .. }: Place<'_>) -> Act<'n> {
        let mode = if self.is_past_pivot { Mode::Required } else { Mode::Abortable };
        Act { name, mode, action: None, timeout: None, limit_us, scope, compensates: None }
    }

    /// Fails like an action, because an expression has no value.
    fn invalid(&mut self, name: &str, place: Place<'_>, why: &dyn Display) -> Progress {
        self.act(&self.plain(name, place), &|_| Err(InvalidWork::Expression(why.to_string()))).0
    }

    fn compensate(&mut self, setback: Setback) {
        let mut report = setback.why;
        for Compensable { name, key, compensation, scope } in
            std::mem::take(&mut self.begun).into_iter().rev()
        {
            let undone = self.facts.tries.get(&name).and_then(|tries| tries.last());
            let key = key.and_then(|key| key.text(&self.scopes[scope]).ok());
            let act = Act {
                name: &format!("{name}{UNDO}"),
                mode: Mode::Required,
                action: Some(compensation),
                timeout: compensation.timeout,
                limit_us: NEVER_US,
                scope,
                compensates: Some(
                    key.as_deref().unwrap_or(undone.map_or("", |undone| &undone.key)),
                ),
            };
            let (Progress::Done(_), tally) = self.act(&act, &|scope| Work::of(compensation, scope))
            else {
                return;
            };
            report += &format!(
                "; {name} {}",
                if tally.is_skipped { "is left to the operator" } else { "is compensated" }
            );
        }

        let error_type = "Compensated".to_owned();
        let failure = pb::TaskFailureDetails {
            error_type,
            error_message: report,
            is_non_retriable: setback.is_refusal,
            ..Default::default()
        };
        self.end(OrchestrationStatus::Failed, None, Some(failure));
    }

    fn end(
        &mut self,
        status: OrchestrationStatus,
        result: Option<String>,
        failure_details: Option<pb::TaskFailureDetails>,
    ) {
        let end = pb::CompleteWorkflowAction {
            workflow_status: status.into(),
            result,
            failure_details,
            ..Default::default()
        };
        self.wanted = vec![WorkflowActionType::CompleteWorkflow(end)];
    }
}
