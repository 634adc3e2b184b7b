//! What the history of a saga says. A *position* is the index of an event, which orders the facts whatever the clocks have said.

use crate::task::{Failure, FailureKind, Task};
use bytes::Bytes;
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_resources::json::{Json, without_bom};
use outrigger_workflow::{
    COMMAND_PREFIX, micros,
    restored::{moved, moved_by},
};
use prost::Message;
use std::collections::BTreeMap;

/// What the name of a compensation adds to that of its step.
pub(crate) const UNDO: &str = ":undo";

#[derive(Debug, Default)]
pub(crate) struct Facts {
    pub(crate) id: String,
    pub(crate) run: String,
    pub(crate) name: String,
    pub(crate) version: String,
    pub(crate) input: Option<String>,
    /// The time of the turn. It never goes back, so what has timed out stays so.
    pub(crate) now_us: u64,
    /// The event number of the next task or timer.
    pub(crate) next_number: i32,
    /// The position at which compensation has begun.
    pub(crate) first_undo: Option<usize>,
    /// By the name of their action.
    pub(crate) tries: BTreeMap<String, Vec<Try>>,
    pub(crate) timers: BTreeMap<String, Timer>,
    pub(crate) events: Vec<RaisedEvent>,
}

/// An attempt that was scheduled.
#[derive(Debug)]
pub(crate) struct Try {
    pub(crate) position: usize,
    pub(crate) at_us: u64,
    pub(crate) key: String,
    pub(crate) task: String,
    pub(crate) end: Option<End<Option<String>>>,
}

/// How and when something has ended.
#[derive(Debug)]
pub(crate) struct End<T> {
    pub(crate) position: usize,
    pub(crate) at_us: u64,
    pub(crate) result: Result<T, Failure>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Timer {
    pub(crate) due_us: u64,
    /// The position at which it has fired.
    pub(crate) fired: Option<usize>,
    /// When a turn has seen that; 0 until then.
    pub(crate) seen_us: u64,
}

/// A signal, a reply, or an operator's command.
#[derive(Debug)]
pub(crate) struct RaisedEvent {
    pub(crate) position: usize,
    pub(crate) at_us: u64,
    pub(crate) name: String,
    pub(crate) data: Option<String>,
}

/// An order of an operator in the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OperatorCommand<'a> {
    /// `retry`, `skip`, `fail` or `cancel`.
    pub(crate) word: &'a str,
    pub(crate) position: usize,
}

/// A payload as JSON.
pub(crate) fn parsed(text: Option<&String>) -> Json {
    text.map_or(Json::NULL, |text| Json::or_text(without_bom(text.as_bytes())))
}

impl Facts {
    pub(crate) fn of<'a>(history: impl IntoIterator<Item = &'a Bytes>) -> Self {
        let mut facts = Self::default();
        // The name, and the index among its attempts, of each task and timer by number.
        let mut numbered = BTreeMap::new();
        let events =
            history.into_iter().filter_map(|encoded| HistoryEvent::decode(encoded.clone()).ok());
        for (position, event) in events.enumerate() {
            facts.next_number = facts.next_number.max(event.event_id + 1);
            facts.add(position, event, &mut numbered);
        }
        facts
    }

    fn add(
        &mut self,
        position: usize,
        event: HistoryEvent,
        numbered: &mut BTreeMap<i32, (String, usize)>,
    ) {
        let at_us = event.timestamp.as_ref().map_or(0, micros);
        let mut end = |number, result| {
            let (name, index) = numbered.get(&number)?;
            self.tries.get_mut(name)?.get_mut(*index)?.end = Some(End { position, at_us, result });
            Some(())
        };
        match event.event_type {
            Some(EventType::TaskCompleted(completed)) => {
                end(completed.task_scheduled_id, Ok(completed.result));
            }
            Some(EventType::TaskFailed(failed)) => {
                let details = failed.failure_details.unwrap_or_default();
                let failure =
                    Failure(FailureKind::named(&details.error_type), details.error_message);
                end(failed.task_scheduled_id, Err(failure));
            }
            Some(EventType::WorkflowStarted(_)) => self.now_us = self.now_us.max(at_us),
            Some(EventType::ExecutionStarted(started)) => {
                let instance = started.workflow_instance.unwrap_or_default();
                self.id = instance.instance_id;
                self.run = instance.execution_id.unwrap_or_default();
                self.name = started.name;
                self.version = started.version.unwrap_or_default();
                self.input = started.input;
            }
            Some(EventType::TaskScheduled(scheduled)) => {
                if scheduled.name.ends_with(UNDO) {
                    self.first_undo.get_or_insert(position);
                }
                let tries = self.tries.entry(scheduled.name.clone()).or_default();
                numbered.insert(event.event_id, (scheduled.name, tries.len()));
                let key = scheduled.task_execution_id;
                let task = scheduled.input.unwrap_or_default();
                tries.push(Try { position, at_us, key, task, end: None });
            }
            Some(EventType::TimerCreated(created)) => {
                let name = created.name.unwrap_or_default();
                let due_us = created.fire_at.as_ref().map_or(0, micros);
                numbered.insert(event.event_id, (name.clone(), 0));
                self.timers.insert(name, Timer { due_us, fired: None, seen_us: 0 });
            }
            Some(EventType::TimerFired(fired)) => {
                let timer =
                    numbered.get(&fired.timer_id).and_then(|(name, _)| self.timers.get_mut(name));
                if let Some(timer) = timer {
                    timer.fired = Some(position);
                    timer.seen_us = self.now_us.max(at_us);
                }
            }
            Some(EventType::EventRaised(raised)) => {
                self.events.push(RaisedEvent {
                    position,
                    at_us,
                    name: raised.name,
                    data: raised.input,
                });
            }
            Some(EventType::ExecutionResumed(resumed)) => {
                if let Some(by_us) = moved_by(&resumed) {
                    self.move_times(by_us);
                    self.now_us = at_us;
                }
            }
            _ => {}
        }
    }

    /// Moves all times so far, after the saga's clock has stood still. What had not timed out then has the same time left.
    fn move_times(&mut self, by_us: i64) {
        let shift = |time_us: &mut u64| *time_us = moved(*time_us, by_us);
        for attempt in self.tries.values_mut().flatten() {
            shift(&mut attempt.at_us);
            if let Some(end) = &mut attempt.end {
                shift(&mut end.at_us);
            }
            // A retry copies the task of the last attempt.
            if let Ok(mut task) = serde_json::from_str::<Task>(&attempt.task) {
                task.until_ms =
                    task.until_ms.map(|ms| moved(ms.saturating_mul(1_000), by_us).div_ceil(1_000));
                attempt.task = serde_json::to_string(&task).unwrap_or_default();
            }
        }

        for timer in self.timers.values_mut() {
            shift(&mut timer.due_us);
            if timer.fired.is_some() {
                shift(&mut timer.seen_us);
            }
        }
        self.events.iter_mut().for_each(|event| shift(&mut event.at_us));
    }

    /// How a `retry` or a `fail` names the last attempt at the action `name` that has ended.
    ///
    /// An order must not apply to an attempt that the operator has not seen end, since that may have an unknown outcome.
    pub(crate) fn last_ended(&self, name: &str) -> String {
        let tries = self.tries.get(name).into_iter().flatten();
        format!("{name}#{}", tries.filter(|attempt| attempt.end.is_some()).count())
    }

    /// The output of a step that the command at `position` skips: null, unless the operator has given one.
    pub(crate) fn given_output(&self, position: usize) -> Json {
        let command = self.events.iter().find(|event| event.position == position);
        parsed(command.and_then(|command| command.data.as_ref()))["result"].clone()
    }

    /// The first `retry` or `fail` of an operator who has seen the failure of the attempt `number` at the action `name`.
    pub(crate) fn verdict(&self, name: &str, number: usize) -> Option<OperatorCommand<'_>> {
        self.commands(&format!("{name}#{number}")).find(|command| command.word != "cancel")
    }

    /// The position of the first `cancel`.
    pub(crate) fn cancelled_at(&self) -> Option<usize> {
        let cancel = self.commands("").find(|command| command.word == "cancel");
        cancel.map(|command| command.position)
    }

    /// The position of the first `skip` of the action `name`.
    pub(crate) fn skipped_at(&self, name: &str) -> Option<usize> {
        let skip = self.commands(name).find(|command| command.word == "skip");
        skip.map(|command| command.position)
    }

    /// The commands of operators. All but `cancel` are for the action `name` only.
    pub(crate) fn commands<'a, 'n>(
        &'a self,
        name: &'n str,
    ) -> impl Iterator<Item = OperatorCommand<'a>> + use<'a, 'n> {
        self.events.iter().filter_map(move |event| {
            let word = event.name.strip_prefix(COMMAND_PREFIX)?;
            // A `skip` that gives a result has an object, and the others only the name.
            let action = match parsed(event.data.as_ref()) {
                data @ Json::Object(_) => data["step"].clone(),
                data => data,
            };
            let is_meant = word == "cancel" || action.into_text() == name;
            is_meant.then_some(OperatorCommand { word, position: event.position })
        })
    }
}
