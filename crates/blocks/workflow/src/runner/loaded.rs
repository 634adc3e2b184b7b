//! What a runner has in memory of its instance: the record, the events of the run, and the start of the inbox.

use crate::{
    events::{decoded, is_control},
    index::Indexed,
    names::EngineName,
    record::{Instance, Sealed, Standing},
    tables::{Message, Origin},
};
use bytes::Bytes;
use outrigger_keyspace::{Stamp, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_work::Row;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
};

/// An instance in memory.
pub(super) struct Loaded {
    pub(super) record: Instance,
    /// Where the indexes have the stored record.
    pub(super) indexed: Option<Indexed>,
    /// Whether the stored record needs an owner, and so is marked.
    pub(super) is_needed: bool,
    /// `None` until a turn or an activity needs them.
    pub(super) events: Option<Events>,
}

/// The events of the current run.
#[derive(Default)]
pub(super) struct Events {
    /// The initial events, until the first turn.
    pub(super) start: Vec<HistoryEvent>,
    /// The history, encoded. A turn shares it, since a copy would cost more with each step of the workflow.
    pub(super) past: Arc<Vec<Bytes>>,
    /// The activities of this app that have no result yet, by number.
    pub(super) scheduled: BTreeMap<i32, ScheduledActivity>,
    /// The size of `start` and `past`.
    pub(super) bytes: usize,
}

/// An activity in the history.
pub(super) struct ScheduledActivity {
    pub(super) name: String,
    /// The index of its event in the history.
    pub(super) at: usize,
    /// The size of its request.
    pub(super) bytes: usize,
}

impl Events {
    /// The events of a run that has had no turn.
    pub(super) fn beginning_with(start: Vec<HistoryEvent>) -> Self {
        Self { bytes: start.iter().map(HistoryEvent::encoded_len).sum(), start, ..Self::default() }
    }

    /// Appends an event to the history.
    pub(super) fn push(&mut self, event: &HistoryEvent, encoded: Bytes) {
        self.bytes += encoded.len();
        let is_remote = event.router.as_ref().is_some_and(|router| router.target_app_id.is_some());
        if !is_remote && let Some(EventType::TaskScheduled(task)) = &event.event_type {
            let propagates = task.history_propagation_scope.unwrap_or_default() > 0;
            let bytes = if propagates { self.bytes } else { encoded.len() };
            let scheduled =
                ScheduledActivity { name: task.name.clone(), at: self.past.len(), bytes };
            self.scheduled.insert(event.event_id, scheduled);
        }
        Arc::make_mut(&mut self.past).push(encoded);
    }
}

/// An event that no turn has processed yet.
#[derive(Default)]
pub(super) struct NewEvent {
    pub(super) event: HistoryEvent,
    /// Whom it is for, as in a [`Message`].
    pub(super) run: String,
    first_run: String,
    origin: Option<Origin>,
    /// The app whose workflow has sent it, if that is another, until the access policy has been applied.
    pub(super) sender: String,
    pub(super) is_denied: bool,
    /// For the failure of an activity that the workers do not know: whether other processes may know it.
    pub(super) is_unknown: bool,
    /// For the start of a child workflow: the encoded history that its ancestors propagate.
    pub(super) ancestry: Bytes,
    /// For a start: what the instance inherits from the flow of the one that starts it.
    pub(super) heritage: Option<Box<Standing>>,
    /// The inbox key, if the event is stored.
    pub(super) row: Option<Bytes>,
    pub(super) bytes: usize,
}

impl NewEvent {
    /// The result of an activity of the run `run`.
    pub(super) fn result(event: HistoryEvent, run: String, is_unknown: bool) -> Self {
        Self { bytes: event.encoded_len(), event, run, is_unknown, ..Self::default() }
    }

    pub(super) fn is_from_parent(&self) -> bool {
        self.origin.is_some()
    }

    /// Whether the event is allowed, and meant for this instance of `engine`, and not for another that has had its id.
    pub(super) fn is_for(&self, engine: &EngineName, record: &Instance) -> bool {
        !self.is_denied
            && (self.run.is_empty() || self.run == record.run)
            && (self.first_run.is_empty() || self.first_run == record.first_run)
            && self.origin.as_ref().is_none_or(|origin| origin.has_started(engine, record))
    }
}

/// The part of an inbox that is in memory: its first events, and all that must not wait behind them.
#[derive(Default)]
pub(super) struct Inbox {
    /// Whether the store has the instance's mark.
    pub(super) is_marked: bool,
    /// Events for a turn.
    pub(super) events: Vec<NewEvent>,
    /// Whether more events for a turn follow.
    pub(super) has_backlog: bool,
    /// Terminations, suspensions and resumptions.
    pub(super) controls: VecDeque<NewEvent>,
    /// Requests of other workflows to start the instance.
    pub(super) starts: VecDeque<NewEvent>,
    /// An activity that another app requests.
    pub(super) request: Option<Request>,
    /// The last stamp up to which all messages have been read.
    pub(super) read: Stamp,
    /// The last stamp up to which controls and starts have been read.
    pub(super) seen: Stamp,
    /// The stamps after `read` whose events have been taken from behind a backlog.
    pub(super) taken_early: BTreeSet<Stamp>,
}

/// A stored request for an activity.
pub(super) struct Request {
    pub(super) row: Bytes,
    pub(super) revision: u64,
    pub(super) message: Message,
    pub(super) event: HistoryEvent,
}

impl Inbox {
    pub(super) fn bytes(&self) -> usize {
        self.events.iter().chain(&self.starts).map(|new| new.bytes).sum()
    }

    /// Whether the store has no message that has been seen.
    pub(super) fn is_empty(&self) -> bool {
        let has_urgent = !self.controls.is_empty() || !self.starts.is_empty();
        self.events.is_empty() && !self.has_backlog && !has_urgent && self.request.is_none()
    }

    /// Takes a message, unless it has been taken before. An event for a turn is returned instead, since it may have to wait.
    pub(super) fn add(
        &mut self,
        row: Row<(EngineName, String, Stamp), Message>,
    ) -> Result<Option<NewEvent>, StoreFault> {
        let Row { key: (.., stamp), value: message, stored_key, revision, bytes } = row;
        Sealed::refuse(message.sealed.as_deref())?;
        let is_seen = stamp <= self.seen;
        self.seen = self.seen.max(stamp);
        let event = decoded(&message.event)?;
        if message.requested_by.is_some() {
            self.request = Some(Request { row: stored_key, revision, message, event });
            return Ok(None);
        }

        let Message { run, first_run, origin, ancestry, sender, heritage, .. } = message;
        let row = Some(stored_key);
        let rest = NewEvent::default();
        let new = NewEvent {
            event,
            run,
            first_run,
            origin,
            sender,
            ancestry,
            heritage,
            row,
            bytes,
            ..rest
        };

        if is_control(&new.event) {
            if !is_seen {
                self.controls.push_back(new);
            }
        } else if matches!(new.event.event_type, Some(EventType::ExecutionStarted(_))) {
            if !is_seen {
                self.starts.push_back(new);
            }
        } else if !self.taken_early.contains(&stamp) {
            return Ok(Some(new));
        }
        Ok(None)
    }
}
