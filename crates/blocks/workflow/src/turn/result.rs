//! [`Turn`]: all that one turn changes, and what every turn changes.

use crate::{
    events::target_of,
    names::EngineName,
    record::{Instance, PendingTimer, START_TIMER, TURN},
    tables::Message,
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
};

/// The instance and the time of a turn.
pub(crate) struct TurnContext<'a> {
    pub(crate) engine: &'a EngineName,
    pub(crate) instance: &'a str,
    pub(crate) now_us: u64,
    /// Generates a unique id.
    pub(crate) new_id: &'a (dyn Fn() -> String + Sync),
    /// The history before the turn.
    pub(crate) past: &'a [Bytes],
}

impl TurnContext<'_> {
    /// The engine that gets the request for the activity or the child workflow of `event`.
    pub(crate) fn target_of(&self, event: &HistoryEvent) -> EngineName {
        target_of(event).map_or_else(|| self.engine.clone(), EngineName::from_text)
    }
}

/// A message to an instance.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outgoing {
    pub(crate) engine: EngineName,
    pub(crate) instance: String,
    pub(crate) message: Message,
}

/// The result of a turn.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Turn {
    /// The instance's record after the turn.
    pub(crate) record: Instance,
    /// The events to append to the history.
    pub(crate) events: Vec<HistoryEvent>,
    pub(crate) outgoing: Vec<Outgoing>,
    /// The timers that the turn has set.
    pub(crate) timers: Vec<PendingTimer>,
    /// The timers to delete.
    pub(crate) cleared: Vec<PendingTimer>,
    /// For continue-as-new: the start event of the next run, followed by the events that are carried over.
    pub(crate) next_run: Vec<HistoryEvent>,
    /// If the run has ended by itself with activities that have no result: its record just before.
    pub(crate) unawaited: Option<Box<Instance>>,
}

impl Turn {
    /// A turn that appends `events` to the history, and with that begins the run if it is new.
    pub(crate) fn begin(
        context: &TurnContext<'_>,
        mut record: Instance,
        mut events: Vec<HistoryEvent>,
    ) -> Self {
        record.is_stalled = false;
        record.needs_turn = false;
        record.updated_us = context.now_us;
        record.stall_reason.clear();
        record.failure = None;
        if let Some(repair) = &mut record.repair {
            repair.gaps.clear();
            repair.paused_us = 0;
        }

        record.withdraw(TURN);
        if std::mem::take(&mut record.is_new) {
            record.set_state(OrchestrationStatus::Running);
            if record.started_us == 0 {
                record.started_us = context.now_us;
            }
        }

        if let Some(EventType::WorkflowStarted(started)) =
            events.first_mut().and_then(|event| event.event_type.as_mut())
        {
            started.version = record.version_in_force();
        }
        let cleared = record.timers.extract_if(.., |timer| timer.number == START_TIMER).collect();
        Self { record, events, cleared, ..Self::default() }
    }

    /// A change that no worker has seen. A run has no history before its first turn, so only its record changes.
    pub(super) fn without_worker(
        context: &TurnContext<'_>,
        mut record: Instance,
        events: Vec<HistoryEvent>,
    ) -> Self {
        record.updated_us = context.now_us;
        let events = if record.is_new { Vec::new() } else { events };
        Self { record, events, ..Self::default() }
    }
}

impl Instance {
    fn version_in_force(&self) -> Option<pb::WorkflowVersion> {
        let patches = self.patches.clone();
        let name = self.code_version.clone();
        (name.is_some() || !patches.is_empty()).then_some(pb::WorkflowVersion { patches, name })
    }
}
