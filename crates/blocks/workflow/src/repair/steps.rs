//! What a history says about its steps: how each has ended, and which are only further attempts at an earlier one.

use crate::events::{call_hash, is_turn_start, outcome_of, step_of};
use outrigger_proto::workflows::{
    HistoryEvent, history_event::EventType, timer_created_event::Origin,
};
use std::collections::{BTreeMap, HashMap, HashSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Activity,
    Child,
    Timer,
}

/// An activity, a child workflow or a timer. A *position* is the index of an event.
#[derive(Debug)]
pub(super) struct Step {
    pub(super) kind: Kind,
    /// The position of the event that starts it.
    pub(super) position: usize,
    /// The same for its first attempt under a retry policy.
    pub(super) began: usize,
    /// The position of the event that ends it.
    pub(super) outcome: Option<usize>,
    pub(super) has_failed: bool,
    /// The position of the last further outcome. A child that is retried alone reports each of its ends.
    pub(super) later_outcome: Option<usize>,
    /// After a failure: the position at which the code has set out to try it again.
    pub(super) retried_at: Option<usize>,
    next_attempt: Option<i32>,
}

/// The steps of a run.
#[derive(Debug, Default)]
pub(super) struct Steps {
    pub(super) by_number: BTreeMap<i32, Step>,
    /// The positions at which the code has done something new, in order. Further attempts and the pauses before them are left out.
    pub(super) advances: Vec<usize>,
}

/// The failed steps that have had no further attempt so far.
#[derive(Default)]
struct UnretriedFailures<'a> {
    /// By the hash of their name and input.
    by_call: HashMap<u64, Vec<i32>>,
    /// By their task execution id, or the id of the child.
    by_id: HashMap<&'a str, i32>,
}

impl Steps {
    pub(super) fn of(events: &[HistoryEvent]) -> Self {
        let mut steps = Self::default();
        let mut failed = UnretriedFailures::default();
        let mut unexplained_timers = Vec::new();
        for (position, event) in events.iter().enumerate() {
            if let Some((number, failure)) = outcome_of(event) {
                let Some(step) = steps.by_number.get_mut(&number) else { continue };
                if step.outcome.is_some() {
                    step.later_outcome = Some(position);
                    continue;
                }
                step.outcome = Some(position);
                step.has_failed = failure.is_some();

                let start = &events[step.position];
                if step.has_failed
                    && let Some(call) = call_of(start)
                {
                    failed.by_call.entry(call).or_default().push(number);
                    failed.by_id.insert(id_of(start), number);
                }
                continue;
            }
            if !is_action(event) {
                continue;
            }

            let mut began = position;
            let is_retry = match &event.event_type {
                Some(EventType::TimerCreated(timer)) if timer.origin.is_none() => {
                    unexplained_timers.push(position);
                    false
                }
                Some(EventType::TimerCreated(timer)) => {
                    steps.link_pause(&failed, timer.origin.as_ref(), position)
                }
                _ => {
                    let first = steps.link_attempt(&mut failed, events, position);
                    began = first.unwrap_or(position);
                    first.is_some()
                }
            };
            if !is_retry {
                steps.advances.push(position);
            }

            if let Some(kind) = kind_of(event) {
                let step = Step {
                    kind,
                    position,
                    began,
                    outcome: None,
                    has_failed: false,
                    later_outcome: None,
                    retried_at: None,
                    next_attempt: None,
                };
                steps.by_number.insert(event.event_id, step);
            }
        }
        steps.explain_timers(events, &unexplained_timers);
        steps
    }

    /// Returns whether the timer at `position` is the pause before a further attempt, and notes that for the failed attempt.
    fn link_pause(
        &mut self,
        failed: &UnretriedFailures<'_>,
        origin: Option<&Origin>,
        position: usize,
    ) -> bool {
        let id = match origin {
            Some(Origin::ActivityRetry(retry)) => &retry.task_execution_id,
            Some(Origin::ChildWorkflowRetry(retry)) => &retry.instance_id,
            _ => return false,
        };
        // The Go SDK names the first attempt of a child.
        let last = failed.by_id.get(id.as_str()).map(|number| self.last_attempt(*number));
        if let Some(step) = last.and_then(|number| self.by_number.get_mut(&number)) {
            step.retried_at.get_or_insert(position);
        }
        true
    }

    /// The same for a step that repeats the name and the input of one that has failed. Returns where it has [begun](Step::began).
    fn link_attempt(
        &mut self,
        failed: &mut UnretriedFailures<'_>,
        events: &[HistoryEvent],
        position: usize,
    ) -> Option<usize> {
        let event = &events[position];
        let same = failed.by_call.get_mut(&call_of(event)?)?;
        // The branches of a fan-out may all have one name and one input.
        let with_same_id = failed.by_id.get(id_of(event));
        let has_pause = |number: &i32| self.by_number[number].retried_at.is_some();
        let at = same.iter().rposition(|number| Some(number) == with_same_id);
        let at = at.or_else(|| same.iter().position(has_pause)).or(same.len().checked_sub(1));
        let step = self.by_number.get_mut(&same.remove(at?))?;
        let began = if step.retried_at.is_some() { step.began } else { position };
        step.retried_at.get_or_insert(position);
        step.next_attempt = Some(event.event_id);
        Some(began)
    }

    /// Some SDKs do not say what a timer is for. It is the pause before a further attempt if it is set in the turn of such a failure.
    fn explain_timers(&mut self, events: &[HistoryEvent], timers: &[usize]) {
        let attempts = self.by_number.values().filter(|step| step.next_attempt.is_some());
        let failures = attempts.filter_map(|step| step.outcome);
        let turns: HashSet<usize> = failures.map(|at| turn_start(events, at)).collect();
        if turns.is_empty() {
            return;
        }
        let pauses: HashSet<&usize> =
            timers.iter().filter(|at| turns.contains(&turn_start(events, **at))).collect();
        self.advances.retain(|position| !pauses.contains(position));
    }

    /// The last attempt at the step `number`.
    pub(super) fn last_attempt(&self, mut number: i32) -> i32 {
        // Code with a repeated number must not send this in a circle.
        while let Some(next) = self.by_number.get(&number).and_then(|step| step.next_attempt)
            && next > number
        {
            number = next;
        }
        number
    }

    /// Whether the step `number` is an advance.
    pub(super) fn is_advance(&self, number: i32) -> bool {
        let step = self.by_number.get(&number);
        step.is_some_and(|step| self.advances.binary_search(&step.position).is_ok())
    }

    /// The position of the first advance after `position`.
    pub(super) fn advance_after(&self, position: usize) -> Option<usize> {
        self.advances.get(self.advances.partition_point(|at| *at <= position)).copied()
    }
}

/// Whether the code has asked for `event`, and must ask for it again in a replay.
pub(super) fn is_action(event: &HistoryEvent) -> bool {
    kind_of(event).is_some()
        || matches!(
            event.event_type,
            Some(EventType::EventSent(_) | EventType::DetachedWorkflowInstanceCreated(_))
        )
}

/// The position at which the turn begins that has the event at `position`.
pub(super) fn turn_start(events: &[HistoryEvent], position: usize) -> usize {
    events[..=position].iter().rposition(is_turn_start).unwrap_or(0)
}

/// What the action `event` is called in messages.
pub(super) fn describe(event: &HistoryEvent) -> String {
    let name = match &event.event_type {
        Some(EventType::TaskScheduled(task)) => &task.name,
        Some(EventType::ChildWorkflowInstanceCreated(child)) => &child.name,
        Some(EventType::TimerCreated(timer)) => match &timer.origin {
            Some(Origin::ExternalEvent(awaited)) => &awaited.name,
            _ => "a timer",
        },
        Some(EventType::EventSent(sent)) => &sent.name,
        _ => "a workflow",
    };
    format!("step {} ({name:.200})", event.event_id)
}

fn kind_of(event: &HistoryEvent) -> Option<Kind> {
    match event.event_type.as_ref()? {
        EventType::TaskScheduled(_) => Some(Kind::Activity),
        EventType::ChildWorkflowInstanceCreated(_) => Some(Kind::Child),
        EventType::TimerCreated(_) => Some(Kind::Timer),
        _ => None,
    }
}

fn call_of(event: &HistoryEvent) -> Option<u64> {
    step_of(event).map(|(name, input)| call_hash(name, input))
}

/// The id by which an SDK refers to the step when it retries it.
fn id_of(event: &HistoryEvent) -> &str {
    match &event.event_type {
        Some(EventType::TaskScheduled(task)) => &task.task_execution_id,
        Some(EventType::ChildWorkflowInstanceCreated(child)) => &child.instance_id,
        _ => "",
    }
}
