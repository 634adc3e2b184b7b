//! Turns the result of a turn into a [`Commit`]: its events, its timers, and all that follows from them.

use super::{announce::announce, commit::Commit, loaded::Events, state::Runner};
use crate::{
    events::decoded,
    family,
    functions::reserved::Reply,
    hub::Hub,
    record::{Instance, PURGE_TIMER, PendingTimer},
    tables::{Batch, Keys, Mark, NOTED, put},
    turn::Turn,
};
use bytes::Bytes;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, StoreFault, Write};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use prost::Message as _;
use std::mem::take;

impl Runner {
    /// Commits a turn as part of `commit`. `encoded` is the encoding of its first events. Returns `false` if the
    /// instance had changed meanwhile.
    ///
    /// Boxed, and its parts borrow the large arguments, so that no future has room for them more than once.
    pub(super) fn save<'a>(
        &'a mut self,
        mut turn: Turn,
        encoded: &'a [Bytes],
        mut commit: Commit,
    ) -> BoxFuture<'a, Result<bool, StoreFault>> {
        Box::pin(async move { self.commit_turn(&mut turn, encoded, &mut commit).await })
    }

    async fn commit_turn(
        &mut self,
        turn: &mut Turn,
        encoded: &[Bytes],
        commit: &mut Commit,
    ) -> Result<bool, StoreFault> {
        let Turn { record, events, outgoing, timers, cleared, next_run, unawaited } = turn;
        commit.outgoing.append(outgoing);
        if let Some(run) = unawaited.take() {
            if self.hub.keeps_events(record) {
                self.store_unseen_results(&run, commit);
            }
            self.detach_activities(*run, events, commit)?;
        }

        let is_first = self.record().is_some_and(|before| before.started_us < record.started_us);
        let is_new = self.record().is_none_or(|before| before.is_new);
        let past_bytes = if is_new { 0 } else { self.events().map_or(0, |events| events.bytes) };
        let bytes = past_bytes + encoded.iter().map(Bytes::len).sum::<usize>();
        if is_first && record.derived_tags.is_empty() {
            // The process that has created the instance may have had no document for it.
            self.hub.documents.derive_tags(record, events);
        }

        if record.is_function {
            let now_us = self.hub.now_us();
            let replies = events.iter().filter_map(Reply::of);
            commit.writes.extend(replies.map(|reply| self.keys.reply_write(&reply, now_us)));
        }

        self.hub.documents.derive_tags(record, next_run);
        let is_appended = next_run.is_empty();
        if is_appended {
            self.list_children(record, events, commit);
            self.append(record, events, encoded, commit);
        } else {
            Box::pin(self.continue_as_new(events, take(next_run), commit)).await?;
            record.events = 0;
        }

        if record.has_ended()
            && let Some(kept) = self.hub.retention_for(record.state())
        {
            let due_us = record.ended_us.saturating_add(kept.as_micros() as u64);
            let purge = PendingTimer { number: PURGE_TIMER, due_us };
            timers.push(purge);
            record.timers.push(purge);
        }

        let deleted = cleared.iter().map(|timer| Write::Delete { key: self.keys.timer(*timer) });
        commit
            .writes
            .extend(deleted.chain(timers.iter().map(|timer| self.keys.timer_write(*timer))));
        if is_first || record.has_ended() {
            record.keeps_id = self.hub.keeps_id(record);
        }

        let was_noted = self.record().is_some_and(|before| before.custom_status.is_some());
        commit.writes.extend(extension_writes(&self.hub, &self.keys, was_noted, record));
        commit.writes.extend(announce(&self.hub, &self.keys.instance, record, is_first));

        let taken = self.release_claims(record, commit);
        if commit.is_fenced {
            self.add_claims(record, &taken, commit);
        }
        self.summarize(record, events);
        commit.record = Some(take(record));
        if !self.commit_appending(commit, if is_appended { events } else { &[] }).await? {
            return Ok(false);
        }

        if let (Some(observer), Some(record)) = (self.hub.observer.get(), self.record()) {
            if is_first {
                observer.started(record);
            }
            if !encoded.is_empty() {
                observer.turn_ended(record, bytes, events);
            }
            if record.has_ended() {
                observer.ended(&self.keys.instance, record);
            }
        }
        self.created(Ok(()));
        Ok(true)
    }

    /// In an encrypted app, remembers the children that `events` ask for, so that other apps find them without the key.
    fn list_children(&self, record: &mut Instance, events: &[HistoryEvent], commit: &mut Commit) {
        if record.has_children && self.record().is_some_and(|before| !before.has_children) {
            record.lists_children = self.hub.vault.keys.is_encrypted();
        }
        if record.has_all_children_listed() {
            let new = events
                .iter()
                .filter_map(|event| family::requested_by(&self.keys, &record.run, event));
            commit.writes.extend(new.map(|(origin, child)| put(origin.key(), &child)));
        }
    }

    /// Appends `events` to the history, in `commit` and in memory.
    pub(super) fn append(
        &mut self,
        record: &mut Instance,
        events: &[HistoryEvent],
        encoded: &[Bytes],
        commit: &mut Commit,
    ) {
        if events.is_empty() {
            return;
        }
        let Some(loaded) = &mut self.loaded else { return };

        // Only the first event may have been changed since it was encoded: it gets the version of the code, if there is one.
        let has_no_version = |event: &HistoryEvent| matches!(&event.event_type, Some(EventType::WorkflowStarted(started)) if started.version.is_none());
        let encoded = events.iter().enumerate().map(|(at, event)| match encoded.get(at) {
            Some(encoded) if at > 0 || has_no_version(event) => encoded.clone(),
            _ => event.encode_to_vec().into(),
        });
        let batch = Batch { events: encoded.collect() };
        commit.writes.push(put(self.keys.batch(record.events), &batch));
        record.events = record.events.saturating_add(events.len() as u32);
        if loaded.record.is_new {
            let is_stored =
                self.creating.as_ref().is_none_or(|creating| creating.unstored.is_none());
            if is_stored {
                commit.writes.push(Write::Delete { key: self.keys.start() });
            }
            loaded.events = Some(Events::default());
        }

        if let Some(history) = &mut loaded.events {
            events
                .iter()
                .zip(batch.events)
                .for_each(|(event, encoded)| history.push(event, encoded));
        }
    }

    /// Replaces the history by the start of the next run. The run's children are remembered, as long as they exist.
    async fn continue_as_new(
        &mut self,
        last_events: &[HistoryEvent],
        next_run: Vec<HistoryEvent>,
        commit: &mut Commit,
    ) -> Result<(), StoreFault> {
        let Some(loaded) = &mut self.loaded else { return Ok(()) };
        let keys = &self.keys;
        let run = &loaded.record.run;
        let new = last_events.iter().filter_map(|event| family::requested_by(keys, run, event));
        commit.writes.extend(new.map(|(origin, child)| put(origin.key(), &child)));
        if loaded.record.has_children
            && let Some(events) = &loaded.events
        {
            let mut children = Vec::new();
            for event in events.past.iter() {
                children.extend(family::requested_by(keys, run, &decoded(event)?));
            }
            for (_, child) in &children {
                self.hub.directory().flush(keys, &child.keys()).await?;
            }

            let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
            for (origin, child) in children {
                if family::find(&*snapshot, &origin, &child).await?.is_some() {
                    commit.writes.push(put(origin.key(), &child));
                }
            }
        }

        let events = next_run.iter().map(|event| event.encode_to_vec().into()).collect();
        commit.writes.push(Write::DeleteRange { range: keys.history() });
        commit.writes.push(put(keys.start(), &Batch { events }));
        loaded.events = Some(Events::beginning_with(next_run));
        Ok(())
    }
}

/// The writes that go with a turn in an extension: they keep the index of custom statuses, and release its keys at the end.
fn extension_writes(hub: &Hub, keys: &Keys, was_noted: bool, record: &mut Instance) -> Vec<Write> {
    if hub.extension().is_none() {
        return Vec::new();
    }

    let has_ended = record.has_ended();
    let key = NOTED.key(&keys.pair());
    record.custom_status.take_if(|status| has_ended || status.is_empty());
    let mut writes = match (was_noted, record.custom_status.is_some()) {
        (false, true) => vec![put(key, &Mark {})],
        (true, false) => vec![Write::Delete { key }],
        _ => Vec::new(),
    };
    if has_ended {
        writes.extend(record.held.drain(..).map(|key| Write::Delete { key }));
    }
    writes
}
