//! Loads a workflow instance and its inbox from the key space.

use super::{NewEvent, Runner, StartRequest, activity_of};
use crate::{
    tables::{Batch, HISTORY, INBOX, INSTANCES, Instance, Message, PendingTimer, START_TIMER},
    time::micros,
    turn::run_of,
};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, Direction, Level, Record, Snapshot, StoreFault};
use outrigger_proto::workflows::{
    HistoryEvent, OrchestrationStatus, PropagatedHistory, history_event::EventType,
};
use prost::Message as _;

/// The maximum number of inbox messages in one read.
const INBOX_PAGE: usize = 1_000;

/// An instance in memory.
pub(crate) struct Loaded {
    pub(crate) record: Instance,
    /// The revision of the record in the store; 0 if it is not stored yet.
    pub(crate) revision: u64,
    /// The instance's status in the status index.
    pub(crate) listed: Option<u32>,
    /// The initial events of the run, until its first turn.
    pub(crate) start: Vec<HistoryEvent>,
    /// The history, encoded.
    pub(crate) past: Vec<Bytes>,
    /// The timers of the previous run.
    pub(crate) leftover: Vec<PendingTimer>,
    /// The inbox key of the start message, until that is deleted.
    pub(crate) row: Option<Bytes>,
}

pub(super) fn decoded(event: &Bytes) -> Result<HistoryEvent, StoreFault> {
    let event = HistoryEvent::decode(event.clone());
    event.map_err(|_| Corrupt("an event of a workflow cannot be read").into())
}

/// The events of a history, encoded.
pub(crate) async fn history(
    snapshot: &dyn Snapshot,
    app: &str,
    instance: &str,
) -> Result<Vec<Bytes>, StoreFault> {
    let mut range = HISTORY.range(&(app.to_owned(), instance.to_owned()));
    let mut events = Vec::new();
    loop {
        let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await?;
        if let Some(last) = page.entries.last().filter(|_| page.more) {
            range = range.after(&last.key);
        }
        for entry in page.entries {
            events.extend(Batch::decode_record(entry.value.bytes)?.events);
        }
        if !page.more {
            return Ok(events);
        }
    }
}

impl Loaded {
    /// A new instance, not yet stored, that starts with `event`. `None` if `event` is not a start event.
    pub(crate) fn beginning(event: HistoryEvent, ancestry: &Bytes, now_us: u64) -> Option<Self> {
        let Some(EventType::ExecutionStarted(begins)) = &event.event_type else { return None };
        let scheduled_us = begins.scheduled_start_timestamp.as_ref().map(micros);
        let mut record = Instance {
            name: begins.name.clone(),
            version: begins.version.clone().unwrap_or_default(),
            created_us: now_us,
            updated_us: now_us,
            scheduled_us: scheduled_us.unwrap_or_default(),
            run: run_of(begins),
            parent: begins.parent_instance.clone(),
            tags: begins.tags.clone(),
            is_new: true,
            trace: begins.parent_trace_context.clone(),
            ancestry: PropagatedHistory::decode(ancestry.clone())
                .ok()
                .filter(|_| !ancestry.is_empty()),
            ..Instance::default()
        };
        record.set_state(OrchestrationStatus::Pending);
        if record.scheduled_us > now_us {
            record.timers.push(PendingTimer { number: START_TIMER, due_us: record.scheduled_us });
        }
        let (start, past) = (vec![event], Vec::new());
        let (revision, listed, leftover, row) = (0, None, Vec::new(), None);
        Some(Self { record, revision, listed, start, past, leftover, row })
    }
}

impl Runner {
    /// Reads the instance, and starts its pending activities that are not in flight.
    pub(super) async fn load(&mut self) -> Result<(), StoreFault> {
        let keys = [self.keys.record.clone(), self.keys.start(), self.keys.mark()];
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        let found = snapshot.get_many(&keys).await?;
        let [record, start, mark] = <[_; 3]>::try_from(found).unwrap_or_default();
        self.is_marked = mark.is_some();
        // Every message marks its instance, so an unmarked instance has an empty inbox.
        self.has_unread &= self.is_marked;
        let Some(value) = record else {
            self.loaded = Some(None);
            return Ok(());
        };
        let record = INSTANCES.decode(value.bytes)?;
        let start = start.map(|start| Batch::decode_record(start.bytes)).transpose()?;
        let start = start.unwrap_or_default().events;
        let past = if record.has_ended() {
            Vec::new()
        } else {
            history(&*snapshot, &self.keys.app, &self.keys.instance).await?
        };
        let missing = record.activities.iter();
        let missing = missing.filter(|id| !self.in_flight.contains(&(record.run.clone(), **id)));
        // An activity whose result waits for the next turn has run, although the record still lists it.
        let has_result = |id: i32| {
            let mut results = self.unprocessed.iter().filter(|new| new.run == record.run);
            results.any(|new| activity_of(&new.event) == Some(id))
        };
        let missing: Vec<i32> = missing.copied().filter(|id| !has_result(*id)).collect();
        let loaded = Loaded {
            revision: value.revision,
            listed: record.indexed_status(),
            start: start.iter().map(decoded).collect::<Result<_, _>>()?,
            past,
            leftover: Vec::new(),
            row: None,
            record,
        };
        let mut scheduled = Vec::new();
        if !missing.is_empty() {
            for event in &loaded.past {
                let event = decoded(event)?;
                let is_task = matches!(event.event_type, Some(EventType::TaskScheduled(_)));
                if is_task && missing.contains(&event.event_id) {
                    scheduled.push(event);
                }
            }
        }
        self.loaded = Some(Some(loaded));
        scheduled.iter().for_each(|event| self.dispatch(event));
        Ok(())
    }

    /// Reads the messages that arrived since the last read.
    pub(super) async fn read_inbox(&mut self) -> Result<(), StoreFault> {
        let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
        let range = INBOX.range_after(&self.keys.pair(), self.read);
        let page = snapshot.scan(&range, INBOX_PAGE, Direction::Forward).await?;
        self.has_unread |= page.more;
        for entry in page.entries {
            let (_, _, stamp) = INBOX.decode_key(&entry.key)?;
            self.read = stamp;
            let message = Message::decode_record(entry.value.bytes)?;
            let event = decoded(&message.event)?;
            let (row, run) = (entry.key, message.run);
            if let Some(caller) = message.requested_by {
                self.serve(row, caller, event);
            } else if matches!(event.event_type, Some(EventType::ExecutionStarted(_))) {
                let ancestry = message.ancestry;
                let (is_unique, response, row) = (false, None, Some(row));
                self.start_requests.push_back(StartRequest {
                    event,
                    is_unique,
                    response,
                    row,
                    ancestry,
                });
            } else {
                self.unprocessed.push(NewEvent { event, run, row: Some(row) });
            }
        }
        Ok(())
    }
}
