//! Reads a workflow instance, its history and its inbox from the key space, and keeps them while they are current.

use super::{Runner, remote::Request};
use crate::{
    admission::SMALL_BYTES,
    flow::Standing,
    history::{self, decoded},
    tables::{INBOX, INSTANCES, Indexed, Instance, Message, Origin, STARTS},
    turn::is_control,
};
use bytes::Bytes;
use outrigger_keyspace::{Level, Snapshot, Stamp, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_work::{Limit, Row, Scan};
use prost::Message as _;
use std::{
    collections::{BTreeMap, HashSet, VecDeque},
    sync::Arc,
};

/// How much of an inbox is in memory, and so the most that one turn is given.
const INBOX_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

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
    /// The history, encoded.
    pub(super) past: Vec<Bytes>,
    /// The activities of this app that have no result yet, by number.
    pub(super) scheduled: BTreeMap<i32, Scheduled>,
    /// The size of `start` and `past`.
    pub(super) bytes: usize,
}

/// An activity in the history.
pub(super) struct Scheduled {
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
        if let (Some(EventType::TaskScheduled(task)), false) = (&event.event_type, is_remote) {
            let propagates = task.history_propagation_scope.unwrap_or_default() > 0;
            let bytes = if propagates { self.bytes } else { encoded.len() };
            let scheduled = Scheduled { name: task.name.clone(), at: self.past.len(), bytes };
            self.scheduled.insert(event.event_id, scheduled);
        }
        self.past.push(encoded);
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
    is_denied: bool,
    /// For the failure of an activity that the workers do not know: whether other processes may know it.
    pub(super) is_unknown: bool,
    /// For the start of a child workflow: the encoded history that its ancestors propagate.
    pub(super) ancestry: Bytes,
    /// For a start: what the instance inherits from the flow of the one that starts it.
    pub(super) heritage: Option<Box<Standing>>,
    /// The inbox key, if the event is stored.
    pub(super) row: Option<Bytes>,
    bytes: usize,
}

impl NewEvent {
    /// The result of an activity of the run `run`.
    pub(super) fn result(event: HistoryEvent, run: String, is_unknown: bool) -> Self {
        Self { bytes: event.encoded_len(), event, run, is_unknown, ..Self::default() }
    }

    /// Whether the event is allowed, and meant for this instance of `app`, and not for another that has had its id.
    pub(super) fn is_for(&self, app: &str, record: &Instance) -> bool {
        !self.is_denied
            && (self.run.is_empty() || self.run == record.run)
            && (self.first_run.is_empty() || self.first_run == record.first_run)
            && self.origin.as_ref().is_none_or(|origin| origin.has_started(app, record))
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
    read: Stamp,
    /// The last stamp up to which controls and starts have been read.
    pub(super) seen: Stamp,
}

impl Inbox {
    fn bytes(&self) -> usize {
        self.events.iter().chain(&self.starts).map(|new| new.bytes).sum()
    }

    /// Whether the store has no message that has been seen.
    pub(super) fn is_empty(&self) -> bool {
        let has_urgent = !self.controls.is_empty() || !self.starts.is_empty();
        self.events.is_empty() && !self.has_backlog && !has_urgent && self.request.is_none()
    }

    /// Takes a message, unless it has been taken before. An event for a turn is passed over unless it `is_next`.
    fn add(
        &mut self,
        row: Row<(String, String, Stamp), Message>,
        is_next: bool,
    ) -> Result<(), StoreFault> {
        let Row { key: (.., stamp), value: message, stored_key, revision, bytes } = row;
        crate::vault::Sealed::refuse(message.sealed.as_deref())?;
        let is_seen = stamp <= self.seen;
        self.seen = self.seen.max(stamp);
        let event = decoded(&message.event)?;
        if message.requested_by.is_some() {
            self.request = Some(Request { row: stored_key, revision, message, event });
            return Ok(());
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
            self.controls.extend((!is_seen).then_some(new));
        } else if matches!(new.event.event_type, Some(EventType::ExecutionStarted(_))) {
            self.starts.extend((!is_seen).then_some(new));
        } else if is_next {
            self.events.push(new);
        }
        Ok(())
    }
}

impl Runner {
    /// The size of the events in memory.
    pub(super) fn bytes(&self) -> usize {
        let events = self.loaded.as_ref().and_then(|loaded| loaded.events.as_ref());
        let results: usize = self.results.iter().map(|result| result.bytes).sum();
        events.map_or(0, |events| events.bytes) + self.inbox.bytes() + results
    }

    /// Discards all that was read from the store, so that the next step reads it again.
    pub(super) fn invalidate(&mut self) {
        self.restart_creation();
        (self.revision, self.loaded, self.inbox) = (0, None, Inbox::default());
        (self.is_stale, self.are_activities_settled) = (true, false);
    }

    /// Reads the record if it has changed, and the messages that are new. Returns whether the record had changed.
    pub(super) async fn refresh(&mut self) -> Result<bool, StoreFault> {
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        let found = snapshot.get_many(&[self.keys.record.clone(), self.keys.mark()]).await?;
        let [record, mark] = <[_; 2]>::try_from(found).unwrap_or_default();
        let has_changed = record.as_ref().map_or(0, |value| value.revision) != self.revision;
        // Without a record, no revision shows whether another process has taken messages.
        if has_changed || self.loaded.is_none() {
            self.invalidate();
            if let Some(value) = record {
                let record = INSTANCES.decode(value.bytes)?;
                let indexed = Some(record.indexed());
                let is_needed = record.needs_owner();
                self.revision = value.revision;
                self.loaded = Some(Loaded { record, indexed, is_needed, events: None });
            }
        }
        // Every message marks its instance, so an unmarked instance has an empty inbox.
        self.inbox.is_marked = mark.is_some();
        if self.inbox.is_marked {
            self.begin_reading().await;
            self.read_inbox(&*snapshot).await?;
            self.end_reading();
        }
        (self.is_stale, self.are_activities_settled) = (false, false);
        Ok(has_changed)
    }

    async fn read_inbox(&mut self, snapshot: &dyn Snapshot) -> Result<(), StoreFault> {
        let inbox = &mut self.inbox;
        let pair = self.keys.pair();
        let rows = INBOX_MAX.rows.saturating_sub(inbox.events.len());
        let room = Limit { rows, bytes: INBOX_MAX.bytes.saturating_sub(inbox.bytes()) };
        let mut next =
            Scan::new(snapshot, &INBOX, INBOX.range_after(&pair, inbox.read)).limit(room);
        while let Some(row) = next.next().await? {
            inbox.read = row.key.2;
            inbox.add(row, true)?;
        }
        inbox.has_backlog = next.has_more();
        if inbox.has_backlog {
            let mut rest = Scan::new(snapshot, &INBOX, INBOX.range_after(&pair, inbox.seen));
            while let Some(row) = rest.next().await? {
                inbox.add(row, false)?;
            }
        }
        Ok(())
    }

    /// Applies the access policy to the events that workflows of other apps have sent to the instance.
    pub(super) async fn screen_inbox(&mut self) -> Result<(), StoreFault> {
        let Some(loaded) = &self.loaded else { return Ok(()) };
        for new in self.inbox.controls.iter_mut().chain(&mut self.inbox.events) {
            let sender = std::mem::take(&mut new.sender);
            new.is_denied |= !self.hub.admits(&sender, &new.event, &loaded.record.name).await?;
        }
        Ok(())
    }

    /// Reads the events of the run, unless they are in memory. Returns `false` if the instance has changed meanwhile.
    pub(super) async fn load_events(&mut self) -> Result<bool, StoreFault> {
        if self.loaded.as_ref().is_none_or(|loaded| loaded.events.is_some()) {
            return Ok(true);
        }
        self.begin_reading().await;
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        let found = snapshot.get_many(&[self.keys.record.clone(), self.keys.start()]).await?;
        let [record, start] = <[_; 2]>::try_from(found).unwrap_or_default();
        let is_current = record.is_some_and(|value| value.revision == self.revision);
        let Some(loaded) = self.loaded.as_mut().filter(|_| is_current) else {
            self.invalidate();
            return Ok(false);
        };
        let start = start.map(|start| STARTS.decode(start.bytes)).transpose()?.unwrap_or_default();
        let start = start.events.iter().map(decoded).collect::<Result<_, _>>()?;
        let mut events = Events::beginning_with(start);
        if !loaded.record.is_new {
            let past = history::encoded(&*snapshot, &self.keys).await?;
            let pending: HashSet<i32> = loaded.record.activities.iter().copied().collect();
            for encoded in past {
                let event =
                    if pending.is_empty() { HistoryEvent::default() } else { decoded(&encoded)? };
                events.push(&event, encoded);
            }
            events.scheduled.retain(|number, _| pending.contains(number));
        }
        loaded.events = Some(events);
        self.end_reading();
        Ok(true)
    }

    async fn begin_reading(&mut self) {
        if self.reading.is_none() {
            self.reading = Arc::clone(&self.hub.readers).acquire_owned().await.ok();
        }
    }

    fn end_reading(&mut self) {
        if self.bytes() <= SMALL_BYTES && self.inbox.request.is_none() {
            self.reading = None;
        }
    }
}
