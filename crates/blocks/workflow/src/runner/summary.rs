//! Keeps the [summary](crate::search) in the record of an instance up to date with its turns.

use super::state::Runner;
use crate::{
    events::{decoded, failure},
    record::Instance,
};
use outrigger_proto::workflows::HistoryEvent;

/// The type of the error of an instance that waits for an operator.
const NEEDS_OPERATOR: &str = "NeedsOperator";

impl Runner {
    /// Updates `record` after a turn that has appended `events` to the history, and whose claims are made.
    pub(super) fn summarize(&self, record: &mut Instance, events: &[HistoryEvent]) {
        let in_memory = self.events();
        let history = || {
            let past = in_memory.iter().flat_map(|events| events.past.iter());
            Vec::from_iter(past.filter_map(|event| decoded(event).ok()))
        };
        let rule = self.hub.extension().and_then(|extension| extension.operator_wait);
        let is_open = !record.has_ended() && !record.is_stalled;
        let wait = match rule {
            Some(rule) if is_open => rule(record),
            _ => None,
        };
        if let Some(wait) = &wait {
            record.failure = Some(failure(NEEDS_OPERATOR, wait.message.clone()));
            record.repair.get_or_insert_default().paused_us = wait.since_us;
        }

        if !record.summarize_turn(events) && in_memory.is_some() {
            record.summarize(&history());
        }

        let has_new_error = self.record().is_some_and(|stored| stored.failure != record.failure);
        if let Some(wait) = wait {
            if has_new_error || record.error().and_then(|error| error.step) != Some(&wait.step) {
                record.diagnose(&history(), Some(&wait.step));
            }
        } else if has_new_error && record.failure.is_some() && !record.has_ended() {
            // A turn that pauses its instance is not stored, so the failure of the step is still among the new events.
            let mut seen = history();
            seen.extend(in_memory.iter().flat_map(|events| &events.start).cloned());
            let new = self.inbox.events.iter().chain(&self.results);
            let new = new.filter(|new| new.is_for(&self.keys.engine, record));
            seen.extend(new.map(|new| new.event.clone()));
            record.diagnose(&seen, None);
        }
    }
}
