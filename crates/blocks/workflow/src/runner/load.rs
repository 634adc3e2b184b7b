//! Reads a workflow instance, its history and its inbox from the key space, and keeps them while they are current.

use super::{
    loaded::{Events, Inbox, Loaded},
    state::Runner,
};
use crate::{
    events::decoded,
    functions::reserved::is_cancellation,
    history,
    tables::{INBOX, INSTANCES, STARTS},
    workers::SMALL_BYTES,
};
use outrigger_keyspace::{Level, Snapshot, StoreFault};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_work::{Limit, Scan};
use std::{collections::HashSet, sync::Arc};

/// How much of an inbox is in memory, and so the most that one turn is given.
const INBOX_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };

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
        let pair = self.keys.pair();
        let rows = INBOX_MAX.rows.saturating_sub(inbox.events.len());
        let room = Limit { rows, bytes: INBOX_MAX.bytes.saturating_sub(inbox.bytes()) };
        let mut next =
            Scan::new(snapshot, &INBOX, INBOX.range_after(&pair, inbox.read)).limit(room);
        while let Some(row) = next.next().await? {
            inbox.read = row.key.2;
            inbox.add(row, true)?;
            // A function that an error has paused can still be cancelled.
            self.retries |= inbox.events.last().is_some_and(|new| is_cancellation(&new.event));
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
            self.reading = Arc::clone(&self.hub.readers).acquire_owned().await.ok();
        }
    }

    fn end_reading(&mut self) {
        if self.bytes() <= SMALL_BYTES && self.inbox.request.is_none() {
            self.reading = None;
        }
    }
}
