//! Keeps the [summary](crate::search) in the record of an instance up to date with its turns.

use super::Runner;
use crate::{history::decoded, tables::Instance};
use outrigger_proto::workflows::HistoryEvent;

impl Runner {
    /// Updates `record` after a turn that has appended `events` to the history, and whose claims are made.
    pub(super) fn summarize(&self, record: &mut Instance, events: &[HistoryEvent]) {
        let known = self.loaded.as_ref().and_then(|loaded| loaded.events.as_ref());
        let history = || {
            let past = known.iter().flat_map(|it| &it.past);
            Vec::from_iter(past.filter_map(|event| decoded(event).ok()))
        };
        if !record.summarize_turn(events) && known.is_some() {
            record.summarize(&history());
        }
        let has_new_error = self.record().is_some_and(|stored| stored.failure != record.failure);
        if has_new_error && record.failure.is_some() && !record.has_ended() {
            // A turn that pauses its instance is not stored, so the failure of the step is still among the new events.
            let mut seen = history();
            seen.extend(known.iter().flat_map(|it| &it.start).cloned());
            let new = self.inbox.events.iter().chain(&self.results);
            let new = new.filter(|new| new.is_for(&self.keys.app, record));
            seen.extend(new.map(|new| new.event.clone()));
            record.diagnose(&seen);
        }
    }
}
