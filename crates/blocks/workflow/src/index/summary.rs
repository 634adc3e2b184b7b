//! Derives the [`Summary`](crate::Summary) of an instance from its history, and keeps it up to date with its turns.

use super::cause::diagnose;
use crate::record::{Instance, Waiting};
use outrigger_proto::workflows::HistoryEvent;
use std::collections::HashSet;

impl Instance {
    /// The events and steps that it waits for.
    pub(super) fn awaited(&self) -> &[Waiting] {
        match &self.summary {
            Some(summary) if !self.has_ended() => &summary.waits,
            _ => &[],
        }
    }

    fn needs_summary(&self) -> bool {
        self.failure.is_some() || !self.is_new && !self.has_ended()
    }

    /// Whether a release before 0.5 has stored it, so that only its history tells what a search asks.
    pub(crate) fn lacks_summary(&self) -> bool {
        self.summary.is_none() && self.needs_summary()
    }

    /// Derives the summary from the whole `history`.
    pub(crate) fn summarize(&mut self, history: &[HistoryEvent]) {
        self.summary = self.needs_summary().then(Box::default);
        if !self.has_ended()
            && let Some(summary) = &mut self.summary
        {
            summary.apply(history, &HashSet::new());
        }
        self.diagnose(history, None);
    }

    /// Finds the cause of its error, if it has one, among the `events` that its code has seen.
    pub(crate) fn diagnose(&mut self, events: &[HistoryEvent], waiting_at: Option<&str>) {
        let diagnosis =
            self.failure.as_ref().map(|failure| diagnose(self, failure, events, waiting_at));
        if let Some(summary) = &mut self.summary {
            summary.diagnosis = diagnosis;
        }
    }

    /// Brings the summary up to date after a turn that has appended `events`, and whose claims are made. Returns `false` if that
    /// takes the whole history.
    pub(crate) fn summarize_turn(&mut self, events: &[HistoryEvent]) -> bool {
        if !self.needs_summary() {
            self.summary = None;
            return true;
        }
        if self.has_ended() {
            return false;
        }
        if self.events as usize == events.len() {
            self.summary.get_or_insert_default();
        }

        let Some(summary) = &mut self.summary else { return false };
        let claimed = self.claims.iter().flat_map(|claim| &claim.activities);
        summary.apply(events, &claimed.copied().collect());
        if self.failure.is_none() {
            summary.diagnosis = None;
        }
        true
    }
}
