//! The clock of an instance that a [restore](crate::restored) has stopped: it goes on when the instance is resumed.

use super::result::Turn;
use crate::{
    events::unnumbered_event,
    record::{Instance, PURGE_TIMER, STOPPED_AT, WAS_RUNNING},
    time::moved,
};
use outrigger_proto::workflows::{ExecutionResumedEvent, HistoryEvent, history_event::EventType};

/// The reason of a resumption that moves the timers, before the number of microseconds. It is parsed from stored histories.
const MOVED_BY: &str = "its timers are moved by microseconds: ";
/// The output of a termination by which an operator completes a stopped instance.
pub(crate) const COMPLETED: &str = "\"completed by an operator after a restore\"";

/// By how many microseconds a resumption has moved the timers of its instance, if it has.
#[must_use]
pub fn moved_by(resumption: &ExecutionResumedEvent) -> Option<i64> {
    resumption.input.as_ref()?.strip_prefix(MOVED_BY)?.parse().ok()
}

impl Instance {
    /// The suspension that its history lacks. SDKs fail a workflow that is resumed without one.
    pub(crate) fn take_suspension(&mut self, now_us: u64) -> Option<HistoryEvent> {
        self.tags.remove(WAS_RUNNING)?;
        Some(unnumbered_event(now_us, EventType::ExecutionSuspended(Default::default())))
    }
}

impl Turn {
    /// If this turn resumes a stopped instance, gives its timers the time that they had left.
    pub(crate) fn restart_clock(mut self, now_us: u64) -> Self {
        let stopped_at = self.record.tags.remove(STOPPED_AT).and_then(|text| text.parse().ok());
        let event = self.events.last_mut().and_then(|event| event.event_type.as_mut());
        if let (Some(stopped_us), Some(EventType::ExecutionResumed(resumption))) =
            (stopped_at, event)
        {
            let by_us = now_us.cast_signed().saturating_sub_unsigned(stopped_us);
            resumption.input = Some(format!("{MOVED_BY}{by_us}"));
            for timer in self.record.timers.iter_mut().filter(|timer| timer.number < PURGE_TIMER) {
                self.cleared.push(*timer);
                timer.due_us = moved(timer.due_us, by_us);
                self.timers.push(*timer);
            }
        }
        self
    }
}
