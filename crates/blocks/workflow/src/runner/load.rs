//! Reads a workflow instance, its history and its inbox from the key space, and keeps them while they are current.

use super::{
    loaded::{Events, Inbox, Loaded, NewEvent},
    state::Runner,
};
use crate::{
    events::{decoded, is_result_of_step},
    functions::reserved::is_cancellation,
    history,
    record::Instance,
    tables::{INBOX, INSTANCES, STARTS},
    workers::SMALL_BYTES,
};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_work::{Limit, Scan};
use std::{collections::HashSet, sync::Arc};

/// How much of an inbox is in memory, and so the most that one turn is given. A durable function may get as much again of the
/// results of its steps, and of cancellations.
const INBOX_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

/// What the `events` of one kind leave of [`INBOX_MAX`].
fn room_for(is_of_kind: fn(&HistoryEvent) -> bool, events: &[NewEvent]) -> Limit {
    events.iter().filter(|new| is_of_kind(&new.event)).fold(INBOX_MAX, room_after)
}

fn room_after(room: Limit, new: &NewEvent) -> Limit {
    Limit { rows: room.rows.saturating_sub(1), bytes: room.bytes.saturating_sub(new.bytes) }
}

impl Runner {
    /// The size of the events in memory.
    pub(super) fn bytes(&self) -> usize {
        let results: usize = self.results.iter().map(|result| result.bytes).sum();
        self.events().map_or(0, |events| events.bytes) + self.inbox.bytes() + results
    }

    /// Discards all that was read from the store, so that the next step reads it again.
    pub(super) fn invalidate(&mut self) {
        self.restart_creation();
        self.revision = 0;
        self.loaded = None;
        self.inbox = Inbox::default();
        self.is_stale = true;
        self.are_activities_settled = false;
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
        self.is_stale = false;
        self.are_activities_settled = false;
        Ok(has_changed)
    }

    async fn read_inbox(&mut self, snapshot: &dyn Snapshot) -> Result<(), StoreFault> {
        let inbox = &mut self.inbox;
        let known = inbox.events.len();
        let rows = INBOX_MAX.rows.saturating_sub(known);
        let room = Limit { rows, bytes: INBOX_MAX.bytes.saturating_sub(inbox.bytes()) };
        let unread = INBOX.range_after(&self.keys.pair(), inbox.read);
        let mut next = Scan::new(snapshot, &INBOX, unread).limit(room);
        while let Some(row) = next.next().await? {
            inbox.read = row.key.2;
            if let Some(new) = inbox.add(row)? {
                inbox.events.push(new);
            }
        }
        inbox.taken_early.retain(|stamp| *stamp > inbox.read);

        inbox.has_backlog = next.has_more();
        if inbox.has_backlog {
            Box::pin(self.read_backlog(snapshot)).await?;
        }
        // A function that an error has paused can still be cancelled.
        self.retries |= self.inbox.events[known..].iter().any(|new| is_cancellation(&new.event));
        Ok(())
    }

    /// Takes from the rest of the inbox what must not wait. For a durable function, that includes two kinds of event: its cancellations,
    /// since a paused one never works its backlog off; and the results of its steps, which may have committed state and so must not
    /// lose a race. The history has events in the order in which turns were given them, so a replay takes the same path.
    async fn read_backlog(&mut self, snapshot: &dyn Snapshot) -> Result<(), StoreFault> {
        let may_be_function = self.record().is_none_or(Instance::may_be_function);
        let inbox = &mut self.inbox;
        // Each kind has its own room, so that the results of a large fan-out do not keep a cancellation out.
        let mut for_cancellations = room_for(is_cancellation, &inbox.events);
        let mut for_results = room_for(is_result_of_step, &inbox.events);

        let unseen = INBOX.range_after(&self.keys.pair(), inbox.seen);
        let mut rest = Scan::new(snapshot, &INBOX, unseen);
        while let Some(row) = rest.next().await? {
            let stamp = row.key.2;
            let Some(new) = inbox.add(row)? else { continue };
            let room = if is_cancellation(&new.event) {
                &mut for_cancellations
            } else if is_result_of_step(&new.event) {
                &mut for_results
            } else {
                continue;
            };
            if may_be_function && room.rows > 0 && room.bytes > 0 {
                *room = room_after(*room, &new);
                inbox.taken_early.insert(stamp);
                inbox.events.push(new);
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
        let loaded = match &mut self.loaded {
            Some(loaded) if is_current => loaded,
            _ => {
                self.invalidate();
                return Ok(false);
            }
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
            let readers = Arc::clone(&self.hub.share_of(&self.keys.instance).readers);
            self.reading = readers.acquire_owned().await.ok();
        }
    }

    fn end_reading(&mut self) {
        if self.bytes() <= SMALL_BYTES && self.inbox.request.is_none() {
            self.reading = None;
        }
    }
}
