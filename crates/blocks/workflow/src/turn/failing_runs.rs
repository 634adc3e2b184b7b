//! Follows an activity that keeps failing from one run of a workflow to the next, since continue-as-new deletes the history.

use crate::{
    events::{decoded, time_of},
    record::FailingActivity,
};
use bytes::Bytes;
use outrigger_proto::workflows::{HistoryEvent, TaskFailedEvent, history_event::EventType};
use std::collections::{BTreeMap, HashMap};

/// How many of the last events of a run are searched.
const EVENTS_MAX: usize = 1_000;
/// How much of an error message is kept.
const ERROR_BYTES_MAX: usize = 500;

/// The activity that has only failed in a run with the events `past` and `last`. It continues `before`, if that is among them.
pub(crate) fn after_run(
    before: Option<Box<FailingActivity>>,
    past: &[Bytes],
    last: &[HistoryEvent],
) -> Option<Box<FailingActivity>> {
    let past = &past[past.len().saturating_sub(EVENTS_MAX)..];
    let past: Vec<_> = past.iter().filter_map(|event| decoded(event).ok()).collect();
    // `None` once an activity has succeeded.
    let mut by_name = BTreeMap::new();
    for (name, failure, event) in outcomes(past.iter().chain(last)) {
        let first = || {
            let since_us = time_of(event);
            let new = || FailingActivity { name: name.to_owned(), since_us, ..Default::default() };
            Some(
                before
                    .as_deref()
                    .filter(|failing| failing.name == name)
                    .cloned()
                    .unwrap_or_else(new),
            )
        };
        match (by_name.entry(name).or_insert_with(first), failure) {
            (Some(known), Some(failure)) => {
                let error =
                    failure.failure_details.as_ref().map_or("", |details| &details.error_message);
                error[..error.floor_char_boundary(ERROR_BYTES_MAX)].clone_into(&mut known.error);
                known.times = known.times.saturating_add(1);
            }
            (known, _) => *known = None,
        }
    }
    by_name.into_values().flatten().max_by_key(|failing| failing.times).map(Box::new)
}

/// For each activity that has ended: its name, its failure if any, and the event that says so.
pub(crate) fn outcomes<'a>(
    events: impl Iterator<Item = &'a HistoryEvent>,
) -> impl Iterator<Item = (&'a str, Option<&'a TaskFailedEvent>, &'a HistoryEvent)> {
    let mut names = HashMap::new();
    events.filter_map(move |event| {
        let (number, failure) = match event.event_type.as_ref()? {
            EventType::TaskScheduled(task) => {
                names.insert(event.event_id, &*task.name);
                return None;
            }
            EventType::TaskCompleted(done) => (done.task_scheduled_id, None),
            EventType::TaskFailed(failed) => (failed.task_scheduled_id, Some(failed)),
            _ => return None,
        };
        Some((*names.get(&number)?, failure, event))
    })
}
