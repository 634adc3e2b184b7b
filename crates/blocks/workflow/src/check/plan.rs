//! Where a history is cut for its replays, and what the code must ask for at each cut.
//!
//! This is the [check of a turn](crate::turn::ReplayCheck), made for every stored turn and not only for the last: the SDKs for Go and
//! Java take any activity for the stored one, and none of the SDKs says where a replay has gone wrong.

use super::{
    recording::Recording,
    report::{Divergence, DivergenceKind},
};
use crate::{
    events::{begins_rerun, error_text, is_declined},
    functions::messages::{TurnOutcome, TurnResult},
    record::Instance,
    time::due,
    turn::{
        Step, end_of_last_turn, how_it_ends,
        refusal::{self, LastWorker, Refusal, endings},
    },
};
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, StalledReason, create_timer_action, history_event::EventType,
    timer_created_event, workflow_action::WorkflowActionType,
};
use std::{collections::HashSet, fmt};

/// After this many turns, a history is cut only where a loop does something new. Otherwise the cost would grow with its square.
const EVERY_TURN_MAX: usize = 32;

/// A step, with what the SDKs for Python and Go say about a timer.
#[derive(Clone, Debug)]
struct NumberedStep {
    number: i32,
    step: Step,
    purpose: Purpose,
}

#[derive(Clone, Debug)]
enum Purpose {
    Unknown,
    Delay,
    /// A wait for this event. Older SDKs store no step for one without a timeout, and newer ones replay such histories.
    Event {
        name: String,
        has_timeout: bool,
    },
}

impl NumberedStep {
    fn stored(event: &HistoryEvent) -> Option<Self> {
        let event_type = event.event_type.as_ref()?;
        let purpose = match event_type {
            EventType::TimerCreated(timer) => match &timer.origin {
                Some(timer_created_event::Origin::ExternalEvent(awaited)) => {
                    Purpose::event(awaited, timer.fire_at.as_ref())
                }
                Some(_) => Purpose::Delay,
                None => Purpose::Unknown,
            },
            _ => Purpose::Unknown,
        };
        Some(Self { number: event.event_id, step: Step::stored(event_type.clone())?, purpose })
    }

    fn asked(action: &pb::WorkflowAction) -> Option<Self> {
        let purpose = match &action.workflow_action_type {
            Some(WorkflowActionType::CreateTimer(timer)) => match &timer.origin {
                Some(create_timer_action::Origin::ExternalEvent(awaited)) => {
                    Purpose::event(awaited, timer.fire_at.as_ref())
                }
                Some(_) => Purpose::Delay,
                None => Purpose::Unknown,
            },
            _ => Purpose::Unknown,
        };
        Some(Self { number: action.id, step: Step::asked(action)?, purpose })
    }

    /// Not by number, which Python's SDK corrects only when it meets the stored step.
    fn is_like(&self, other: &Self) -> bool {
        self.step == other.step
            && match (&self.purpose, &other.purpose) {
                (Purpose::Event { name, .. }, Purpose::Event { name: other, .. }) => {
                    name.to_lowercase() == other.to_lowercase()
                }
                (Purpose::Event { .. }, Purpose::Delay)
                | (Purpose::Delay, Purpose::Event { .. }) => false,
                _ => true,
            }
    }

    fn is_optional(&self) -> bool {
        matches!(self.purpose, Purpose::Event { has_timeout: false, .. })
    }
}

impl Purpose {
    fn event(
        awaited: &pb::TimerOriginExternalEvent,
        until: Option<&prost_types::Timestamp>,
    ) -> Self {
        Self::Event { name: awaited.name.clone(), has_timeout: due(until).is_some() }
    }
}

impl fmt::Display for NumberedStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.purpose {
            Purpose::Event { name, .. } => write!(f, "the wait for the event {name:.200}"),
            Purpose::Delay => f.write_str("a timer"),
            Purpose::Unknown => self.step.fmt(f),
        }
    }
}

/// One replay.
#[derive(Clone, Debug)]
pub(super) struct Cut {
    /// How many events of the history are replayed.
    pub(super) events: usize,
    /// How many steps those have.
    steps_before: usize,
    /// How many steps the turn at the cut has stored. None if the cut is the end of the history.
    steps: usize,
    /// The version and the patches that are in force there.
    version: pb::WorkflowVersion,
    /// Whether it is replayed only to find the first of the turns that diverge.
    pub(super) is_repetition: bool,
}

/// The replays of one instance.
pub(super) struct Plan<'a> {
    recording: &'a Recording,
    /// In the order of the history.
    steps: Vec<NumberedStep>,
    pub(super) cuts: Vec<Cut>,
    /// Whether the history stops before the code does, as that of a rerun may.
    is_open_ended: bool,
}

impl<'a> Plan<'a> {
    pub(super) fn of(recording: &'a Recording) -> Result<Self, StoreFault> {
        let events = recording.decoded()?;
        let end =
            if recording.is_new { 0 } else { end_of_last_turn(&recording.first(events.len()))? };
        let mut steps = Vec::new();
        let mut cuts: Vec<Cut> = Vec::new();
        let mut version = pb::WorkflowVersion::default();
        let mut turn_has_steps = false;
        let mut is_rerun = false;
        for (at, event) in events[..end].iter().enumerate() {
            if let Some(EventType::WorkflowStarted(turn)) = &event.event_type {
                version = turn.version.clone().unwrap_or(version);
                turn_has_steps = false;
            }

            let Some(step) = NumberedStep::stored(event) else { continue };
            match cuts.last_mut() {
                Some(cut) if turn_has_steps => cut.steps += 1,
                _ => cuts.push(Cut {
                    events: at,
                    steps_before: steps.len(),
                    steps: 1,
                    version: version.clone(),
                    is_repetition: false,
                }),
            }

            turn_has_steps = true;
            is_rerun = begins_rerun(event);
            steps.push(step);
        }
        mark_repetitions(&mut cuts, &steps);

        // After a turn with steps, the cut before them has shown all. Java's SDK may even complete rightly in the next.
        if !turn_has_steps {
            let steps_before = steps.len();
            cuts.push(Cut { events: end, steps_before, steps: 0, version, is_repetition: false });
        }
        let is_open_ended = recording.needs_turn || is_rerun && turn_has_steps;
        Ok(Self { recording, steps, cuts, is_open_ended })
    }

    /// How the code's `response` at `cut` differs from the history, if it does.
    pub(super) fn judge(&self, cut: &Cut, response: &pb::WorkflowResponse) -> Option<Divergence> {
        let record = Instance {
            name: self.recording.workflow_name.clone(),
            code_version: cut.version.name.clone(),
            patches: cut.version.patches.clone(),
            // With this, a missing workflow has a reason also before the first turn.
            started_us: 1,
            ..Instance::default()
        };

        let changed = |reason| self.divergence(cut, DivergenceKind::Changed, reason);
        let refusal = match refusal::of_turn(&record, response, LastWorker::Same) {
            Some(Refusal::Stall(StalledReason::VersionNotAvailable, why)) => {
                return Some(Divergence::at_start(DivergenceKind::Missing, why));
            }
            Some(Refusal::Stall(_, why)) => Some(why),
            Some(Refusal::Unknown) | None => None,
        };

        // There is no history to contradict. But a failure in the first turn is final, so it is reported unless the app means it.
        let may_end = self.recording.is_new
            && endings(response)
                .all(|ending| ending.failure_details.as_ref().is_none_or(is_declined));
        if may_end {
            return None;
        }
        match how_it_ends(response) {
            Some(ending) => Some(changed(format!("the code {ending}"))),
            None => self.wrong_step(cut, response).or_else(|| refusal.map(changed)),
        }
    }

    /// The same for a durable function that has replayed the whole history.
    pub(super) fn judge_function(&self, result: TurnResult) -> Option<Divergence> {
        let error = result.error.unwrap_or_default();
        match result.outcome {
            TurnOutcome::Diverged => {
                let stored = self.steps.iter().find(|step| Some(step.number) == result.number);
                Some(match stored {
                    Some(step) => step.diverges(error.message),
                    None => self.after_last_step(error.message),
                })
            }
            TurnOutcome::Raised => {
                let error = error_text(&error.into_failure());
                Some(self.after_last_step(format!("the code fails with {error}")))
            }
            _ => None,
        }
    }

    fn wrong_step(&self, cut: &Cut, response: &pb::WorkflowResponse) -> Option<Divergence> {
        // Go's SDK sends its actions in any order, and they are stored like that.
        let mut asked = Vec::from_iter(response.actions.iter().filter_map(NumberedStep::asked));
        asked.sort_by_key(|step| step.number);

        // A step that the code asks for now may have been stored only in a later turn, after a rerun or an earlier deploy.
        let mut stored = Vec::from_iter(&self.steps[cut.steps_before..]);
        stored.sort_by_key(|step| step.number);

        let is_open_ended = self.is_open_ended && stored.len() == cut.steps;
        let mut matched = 0;
        let mut other = None;
        for step in &asked {
            if stored.get(matched).is_some_and(|next| next.is_like(step)) {
                matched += 1;
                other = None;
            } else if step.is_optional() || is_open_ended {
                other = other.or(Some(step));
            } else {
                return Some(match stored.get(matched) {
                    Some(next) => next.diverges(format!("the code asks for {step}")),
                    None => self.after_last_step(format!("the code also asks for {step}")),
                });
            }
        }

        if matched >= cut.steps {
            return None;
        }

        let next = stored.get(matched)?;
        Some(next.diverges(match other {
            Some(step) => format!("the code asks for {step}"),
            None => "the code does not ask for it".to_owned(),
        }))
    }

    fn after_last_step(&self, reason: String) -> Divergence {
        let kind = DivergenceKind::Changed;
        let Some(last) = self.steps.iter().max_by_key(|step| step.number) else {
            return Divergence::at_start(kind, reason);
        };
        let place = format!("after step {} ({last})", last.number);
        Divergence { kind, step: Some(last.number), place, reason }
    }

    /// A divergence at the first step of `cut`.
    pub(super) fn divergence(&self, cut: &Cut, kind: DivergenceKind, reason: String) -> Divergence {
        let steps = &self.steps[cut.steps_before..][..cut.steps];
        let found = match steps.iter().min_by_key(|step| step.number) {
            Some(first) => first.diverges(reason),
            None => self.after_last_step(reason),
        };
        Divergence { kind, ..found }
    }
}

impl NumberedStep {
    fn diverges(&self, reason: String) -> Divergence {
        let place = format!("at step {} ({self})", self.number);
        Divergence { kind: DivergenceKind::Changed, step: Some(self.number), place, reason }
    }
}

/// Marks the late turns whose steps have followed the same step before. The last turn is never one.
fn mark_repetitions(cuts: &mut [Cut], steps: &[NumberedStep]) {
    let mut seen = HashSet::new();
    let last = cuts.len().saturating_sub(1);
    for (at, cut) in cuts[..last].iter_mut().enumerate() {
        let around = &steps[cut.steps_before.saturating_sub(1)..cut.steps_before + cut.steps];
        let is_new = seen.insert(Vec::from_iter(around.iter().map(NumberedStep::to_string)));
        cut.is_repetition = at >= EVERY_TURN_MAX && !is_new;
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::{EVERY_TURN_MAX, Plan};
    use crate::{
        check::recording::{Encoded, Recording},
        events::{event, failure, turn_started},
        time::timestamp,
    };
    use outrigger_proto::workflows::{
        self as pb, create_timer_action, history_event::EventType, timer_created_event,
        workflow_action::WorkflowActionType as Action,
    };
    use prost::Message as _;

    fn awaited(name: &str) -> pb::TimerOriginExternalEvent {
        pb::TimerOriginExternalEvent { name: name.to_owned() }
    }

    /// A history from words: `start=INPUT`, `turn`, `wait:EVENT`, `NUMBER=RESULT`, or the name of an activity.
    pub(in crate::check) fn recording(words: &str) -> Recording {
        let mut events = vec![turn_started(0)];
        let mut numbers = 0..;
        for word in words.split_whitespace() {
            let (name, data) = word.split_once('=').unwrap_or((word, "null"));
            let data = Some(data.to_owned());
            events.push(if name == "turn" {
                turn_started(0)
            } else if name == "start" {
                let start = pb::ExecutionStartedEvent { input: data, ..Default::default() };
                event(-1, 0, EventType::ExecutionStarted(start))
            } else if let Ok(task_scheduled_id) = name.parse() {
                let done = pb::TaskCompletedEvent {
                    task_scheduled_id,
                    result: data,
                    ..Default::default()
                };
                event(-1, 0, EventType::TaskCompleted(done))
            } else if let Some(name) = name.strip_prefix("wait:") {
                let origin = Some(timer_created_event::Origin::ExternalEvent(awaited(name)));
                let timer = pb::TimerCreatedEvent { origin, ..Default::default() };
                event(numbers.next().unwrap(), 0, EventType::TimerCreated(timer))
            } else {
                let task = pb::TaskScheduledEvent { name: name.to_owned(), ..Default::default() };
                event(numbers.next().unwrap(), 0, EventType::TaskScheduled(task))
            });
        }
        let events = events.iter().map(|event| Encoded(event.encode_to_vec().into())).collect();
        Recording { events, ..Recording::default() }
    }

    /// The actions are sent backwards, since Go's SDK sends them in any order.
    fn response(words: &str) -> pb::WorkflowResponse {
        let action = |word: &str| match word {
            "return" => Action::CompleteWorkflow(Default::default()),
            "raise" => Action::CompleteWorkflow(pb::CompleteWorkflowAction {
                failure_details: Some(failure("KeyError", "currency".to_owned())),
                ..Default::default()
            }),
            _ if word.starts_with("wait:") => Action::CreateTimer(pb::CreateTimerAction {
                origin: Some(create_timer_action::Origin::ExternalEvent(awaited(&word[5..]))),
                fire_at: Some(timestamp(u64::MAX)),
                ..Default::default()
            }),
            name => Action::ScheduleTask(pb::ScheduleTaskAction {
                name: name.to_owned(),
                ..Default::default()
            }),
        };

        let mut actions = Vec::new();
        for (word, id) in words.split_whitespace().zip(0..) {
            let workflow_action_type = Some(action(word));
            actions.insert(0, pb::WorkflowAction { id, router: None, workflow_action_type });
        }
        pb::WorkflowResponse { actions, ..Default::default() }
    }

    fn verdict(recording: &Recording, cut: usize, actions: &str) -> String {
        let plan = Plan::of(recording).unwrap();
        let divergence = plan.judge(&plan.cuts[cut], &response(actions));
        divergence
            .map(|divergence| format!("{}: {}", divergence.place, divergence.reason))
            .unwrap_or_default()
    }

    #[test]
    fn what_the_code_must_ask_for_at_a_cut() {
        let fan_out = "start a b turn 0=1";
        let waits = "start wait:packed";
        for (history, cut, actions, expected) in [
            (fan_out, 0, "a b", ""),
            (fan_out, 0, "b a", "at step 0 (the activity a): the code asks for the activity b"),
            (fan_out, 0, "a", "at step 1 (the activity b): the code does not ask for it"),
            (fan_out, 0, "a b c", "after step 1 (the activity b): the code also asks for"),
            (fan_out, 1, "", ""),
            (fan_out, 1, "c", "after step 1 (the activity b): the code also asks for"),
            (fan_out, 1, "return", "after step 1 (the activity b): the code returns"),
            (waits, 0, "wait:PACKED", ""),
            (waits, 0, "wait:sent", "at step 0 (the wait for the event packed): the code asks"),
            // An older SDK has stored no step for the wait.
            ("start a", 0, "wait:packed a", ""),
            // The code has asked for both at once ever since an earlier deploy.
            ("start a turn 0=1 b", 0, "a b", ""),
        ] {
            let verdict = verdict(&recording(history), cut, actions);
            let is_expected = verdict.starts_with(expected);
            assert!(
                is_expected && verdict.is_empty() == expected.is_empty(),
                "{actions}: {verdict}"
            );
        }
    }

    #[test]
    fn code_may_go_on_where_no_code_has_been() {
        let due = Recording { needs_turn: true, ..recording("start a turn 0=1") };
        assert_eq!(verdict(&due, 1, "b"), "");
        let new = Recording { is_new: true, ..recording("start") };
        assert_eq!(verdict(&new, 0, "a"), "");
        assert_eq!(verdict(&new, 0, "return"), "");
        assert_eq!(
            verdict(&new, 0, "raise"),
            "at the start: the code fails with KeyError: currency"
        );
    }

    #[test]
    fn a_long_loop_is_cut_where_it_does_something_new() {
        let recording = recording(&format!("start {} b turn a turn a", "a turn ".repeat(100)));
        let plan = Plan::of(&recording).unwrap();
        let replayed = plan.cuts.iter().filter(|cut| !cut.is_repetition);
        assert_eq!(replayed.count(), EVERY_TURN_MAX + 3);
    }
}
