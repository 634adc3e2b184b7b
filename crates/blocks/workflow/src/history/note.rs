//! What the runtime leaves in a history, and no code sees: mostly what a retry has done, for people to read.
//!
//! A note is stored as an `ExecutionStalled` event, the only kind that all SDKs pass over.

use crate::events::unnumbered_event;
use outrigger_proto::workflows::{ExecutionStalledEvent, HistoryEvent, history_event::EventType};
use serde::{Deserialize, Serialize};

/// What the description of such an event begins with, before the note as JSON. It is parsed from stored histories.
const PREFIX: &str = "outrigger.retry ";

/// A line of the history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "note", rename_all = "camelCase")]
pub(crate) enum Note {
    /// It stands where the outcome of a step stood that has been retried. Without an error, the step had succeeded.
    Outcome { number: i32, is_child: bool, error: Option<String> },
    /// A step that began after the chosen one, and has been taken out of the history.
    Discarded { step: String },
    /// A durable function no longer waits for these timers, so they never fire.
    Withdrawn { timers: Vec<i32> },
    /// The retry itself, with the instance's error.
    Retried { by: String, what: String, error: Option<String> },
}

impl Note {
    /// The note that `event` holds, if it is one.
    pub(crate) fn of(event: &HistoryEvent) -> Option<Self> {
        let Some(EventType::ExecutionStalled(stalled)) = &event.event_type else { return None };
        serde_json::from_str(stalled.description().strip_prefix(PREFIX)?).ok()
    }

    /// The event that holds the note.
    pub(crate) fn at(&self, time_us: u64) -> HistoryEvent {
        let description = serde_json::to_string(self).map(|json| format!("{PREFIX}{json}")).ok();
        let stalled = ExecutionStalledEvent { description, ..ExecutionStalledEvent::default() };
        unnumbered_event(time_us, EventType::ExecutionStalled(stalled))
    }
}
