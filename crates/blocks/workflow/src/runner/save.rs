//! The commits of a runner, and what follows them: waking the recipients of messages, and starting activities.
//!
//! Every commit depends on the record being as it was read, and an owner's commit on its fence.

use super::{Next, Runner, Signal, load::Events, start::Unstored};
use crate::{
    admission::Ticket,
    family,
    history::decoded,
    tables::{Batch, INBOX, Instance, Keys, PURGE_TIMER, PendingTimer, put},
    turn::{Outgoing, Turn, TurnContext},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{
    Direction, Level, StoreFault, TransactError, Tx, Write, accepted::continuing,
    limits::TRANSACTION_AGE_MAX,
};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_work::Slot;
use prost::Message as _;
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// How long a commit is retried on conflicts.
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// A change of one instance, with the messages that it sends.
#[derive(Default)]
pub(super) struct Commit {
    /// The new record, if it changes.
    pub(super) record: Option<Instance>,
    pub(super) writes: Vec<Write>,
    /// The messages of the inbox that are consumed.
    pub(super) rows: Vec<Bytes>,
    pub(super) outgoing: Vec<Outgoing>,
    /// The activities to start afterwards: the index of each in the history, and its ticket.
    pub(super) started: Vec<(usize, Ticket)>,
    /// Whether only the owner may commit this.
    pub(super) is_fenced: bool,
    /// Whether the commit is valid whatever has happened to the record.
    pub(super) is_blind: bool,
    /// Whether the commit is valid only while the inbox has no unread message.
    pub(super) has_read_inbox: bool,
    /// A message that must still exist, and if given, with this revision.
    pub(super) required: Option<(Bytes, Option<u64>)>,
    /// Whether the inbox keeps a message that is not in memory.
    pub(super) keeps_mark: bool,
}

/// Why a commit has not happened.
enum Outdated {
    /// The store is not as the runner has read it.
    Changed,
    /// The slot has another owner.
    Fenced(Arc<Slot>),
    Store(StoreFault),
}

impl From<StoreFault> for Outdated {
    fn from(fault: StoreFault) -> Self {
        Self::Store(fault)
    }
}

impl Runner {
    /// Calls `f` with the instance and the time of a turn.
    pub(super) fn with_context<T>(&self, f: impl FnOnce(&TurnContext<'_>) -> T) -> T {
        let events = self.loaded.as_ref().and_then(|loaded| loaded.events.as_ref());
        f(&TurnContext {
            app: &self.keys.app,
            instance: &self.keys.instance,
            now_us: self.hub.now_us(),
            new_id: &|| self.hub.new_id(),
            past: events.map_or(&[], |events| &events.past),
        })
    }

    /// Commits a turn as part of `commit`. `encoded` is the encoding of its first events. Returns `false` if the
    /// instance had changed meanwhile.
    pub(super) async fn save(
        &mut self,
        turn: Turn,
        encoded: &[Bytes],
        mut commit: Commit,
    ) -> Result<bool, StoreFault> {
        let Turn { mut record, events, outgoing, mut timers, cleared, next_run, unawaited } = turn;
        commit.outgoing.extend(outgoing);
        if let Some(run) = unawaited {
            if self.hub.keeps_events(&record) {
                self.store_unseen_results(&run, &mut commit);
            }
            self.detach_activities(*run, &events, &mut commit)?;
        }
        let is_first = self.record().is_some_and(|it| it.started_us < record.started_us);
        let past = self.loaded.iter().filter(|it| !it.record.is_new).flat_map(|it| &it.events);
        let bytes = past.map(|it| it.bytes).chain(encoded.iter().map(Bytes::len)).sum();
        if is_first && record.derived_tags.is_empty() {
            // The process that has created the instance may have had no document for it.
            self.hub.derive_tags(&mut record, &events);
        }
        self.hub.derive_tags(&mut record, &next_run);
        if next_run.is_empty() {
            self.list_children(&mut record, &events, &mut commit);
            self.append(&mut record, &events, encoded, &mut commit);
        } else {
            self.continue_as_new(&events, next_run, &mut commit).await?;
            record.events = 0;
        }
        if record.has_ended()
            && let Some(kept) = self.hub.retention_for(record.state())
        {
            let due_us = record.ended_us.saturating_add(kept.as_micros() as u64);
            timers.push(PendingTimer { number: PURGE_TIMER, due_us });
            record.timers.extend(timers.last());
        }
        let deleted = cleared.iter().map(|timer| Write::Delete { key: self.keys.timer(*timer) });
        commit.writes.extend(deleted.chain(timers.iter().map(|it| self.keys.timer_write(*it))));
        if is_first || record.has_ended() {
            record.keeps_id = self.hub.keeps_id(&record);
        }
        let was_noted = self.record().is_some_and(|it| it.custom_status.is_some());
        commit.writes.extend(self.hub.extension_writes(&self.keys, was_noted, &mut record));
        commit.writes.extend(self.hub.announce(&self.keys.instance, &mut record, is_first));
        let taken = self.release_claims(&mut record, &mut commit);
        if commit.is_fenced {
            self.add_claims(&mut record, &taken, &mut commit);
        }
        self.summarize(&mut record, &events);
        commit.record = Some(record);
        if !self.commit(commit).await? {
            return Ok(false);
        }
        if let (Some(observer), Some(record)) = (self.hub.observer.get(), self.record()) {
            if is_first {
                observer.started(record);
            }
            if !encoded.is_empty() {
                observer.turn_ended(record, bytes, &events);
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
            record.lists_children = self.hub.vault.is_encrypted();
        }
        if record.has_all_children_listed() {
            let new =
                events.iter().filter_map(|it| family::requested_by(&self.keys, &record.run, it));
            commit.writes.extend(new.map(|(origin, child)| put(origin.key(), &child)));
        }
    }

    /// Appends `events` to the history, in `commit` and in memory.
    fn append(
        &mut self,
        record: &mut Instance,
        events: &[HistoryEvent],
        encoded: &[Bytes],
        commit: &mut Commit,
    ) {
        let Some(loaded) = self.loaded.as_mut().filter(|_| !events.is_empty()) else { return };
        // Only the first event has been changed since it was encoded.
        let encoded = events.iter().enumerate().map(|(at, event)| match encoded.get(at) {
            Some(encoded) if at > 0 => encoded.clone(),
            _ => event.encode_to_vec().into(),
        });
        let batch = Batch { events: encoded.collect() };
        commit.writes.push(put(self.keys.batch(record.events), &batch));
        record.events = record.events.saturating_add(events.len() as u32);
        if loaded.record.is_new {
            let is_stored = self.creating.as_ref().is_none_or(|it| it.unstored.is_none());
            commit.writes.extend(is_stored.then(|| Write::Delete { key: self.keys.start() }));
            loaded.events = Some(Events::default());
        }
        if let Some(known) = &mut loaded.events {
            events.iter().zip(batch.events).for_each(|(event, encoded)| known.push(event, encoded));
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
        if let (true, Some(events)) = (loaded.record.has_children, &loaded.events) {
            let snapshot = self.hub.space.snapshot(Level::Linearizable).await?;
            for event in &events.past {
                if let Some((origin, child)) = family::requested_by(keys, run, &decoded(event)?)
                    && family::find(&*snapshot, &origin, &child).await?.is_some()
                {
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

    /// Deletes the mark of an idle instance if it is no longer needed.
    pub(super) async fn tidy(&mut self) -> Result<Next, StoreFault> {
        let is_needed = self.record().is_some_and(Instance::needs_owner) || !self.inbox.is_empty();
        if self.inbox.is_marked && !is_needed {
            self.commit(Commit::default()).await?;
        }
        Ok(if self.is_stale { Next::Again } else { Next::Wait })
    }

    /// Commits, and brings the state in memory up to date. Returns `false` if the store had changed meanwhile, which
    /// the next step reads again.
    pub(super) async fn commit(&mut self, mut commit: Commit) -> Result<bool, StoreFault> {
        let is_needed = commit.record.as_ref().or(self.record()).is_some_and(Instance::needs_owner);
        let to_itself = commit
            .outgoing
            .iter()
            .any(|out| out.instance == self.keys.instance && out.app == self.keys.app);
        let keeps_mark = is_needed || commit.keeps_mark || to_itself || !self.inbox.is_empty();
        let (slots, woken) = self.complete(&mut commit, keeps_mark);
        if commit.is_fenced && !slots.contains_key(&self.keys.slot) {
            self.invalidate();
            return Ok(false);
        }
        let deadline = Deadline::after(&**self.hub.world(), COMMIT_WITHIN);
        let body = |tx| self.transact(tx, &commit, &slots, keeps_mark);
        let committed = if self.is_starting_from_inbox() {
            Box::pin(continuing(self.hub.space.transact(deadline, body))).await
        } else {
            self.hub.space.transact(deadline, body).await
        };
        let (has_unread, committed) = match committed.map_err(TransactError::into_error) {
            Ok(committed) => committed,
            Err(Outdated::Store(fault)) => {
                if fault.is_uncertain() {
                    self.wake_when_decided(woken);
                }
                return Err(fault);
            }
            Err(outdated) => {
                if let Outdated::Fenced(slot) = outdated {
                    slot.draining.cancel();
                }
                self.invalidate();
                return Ok(false);
            }
        };
        self.inbox.is_marked = keeps_mark || has_unread;
        self.is_stale |= has_unread || self.inbox.has_backlog && !commit.rows.is_empty();
        if let (Some(record), Some(loaded)) = (commit.record, &mut self.loaded) {
            (loaded.indexed, loaded.is_needed) = (Some(record.indexed()), is_needed);
            (loaded.record, self.revision) = (record, committed.revision);
            self.creating.iter_mut().for_each(|creating| creating.unstored = None);
        }
        woken.iter().for_each(|instance| self.hub.signal(instance, Signal::Wake));
        self.dispatch(commit.started)?;
        Ok(true)
    }

    /// Adds the writes that follow from the rest of `commit`. Returns the slots whose fences it carries, and their
    /// instances that get messages. Those are woken from here, and the instances of other slots by a notice.
    fn complete(
        &self,
        commit: &mut Commit,
        keeps_mark: bool,
    ) -> (BTreeMap<u32, Arc<Slot>>, Vec<String>) {
        let keys = &self.keys;
        let mut writes = Vec::new();
        if let (Some(record), Some(loaded)) = (&commit.record, &self.loaded) {
            if let Some(Unstored { cleanup, row }) =
                self.creating.iter().flat_map(|it| it.unstored.clone()).next()
            {
                writes = cleanup;
                if record.is_new && record.run == loaded.record.run {
                    writes.extend(self.creation_writes(record));
                }
                commit.rows.extend(row.clone());
                commit.required = row.map(|row| (row, None));
            }
            writes.push(put(keys.record.clone(), record));
            if record.offer_state() != loaded.record.offer_state() {
                writes.push(keys.offers_write(record.offers.len(), record.is_stalled));
            }
            writes.extend(keys.index_writes(loaded.indexed.clone(), Some(record.indexed())));
            let before = (!self.is_unstored()).then_some(&loaded.record);
            writes.extend(self.hub.flows.writes(keys, before, record));
            if record.needs_owner() && (!loaded.is_needed || record.lane() != loaded.record.lane())
            {
                writes.push(keys.mark_write_in(record.lane()));
            }
        }
        writes.append(&mut commit.writes);
        writes.extend(commit.rows.iter().map(|row| Write::Delete { key: row.clone() }));
        let own = self.hub.slot(keys.slot);
        let has_timers = commit.record.as_ref().is_some_and(|record| !record.timers.is_empty());
        writes.extend((own.is_none() && (keeps_mark || has_timers)).then(|| keys.notice_write()));
        let mut slots: BTreeMap<_, _> = own.into_iter().map(|slot| (slot.number, slot)).collect();
        let mut woken = Vec::new();
        for Outgoing { app, instance, mut message } in commit.outgoing.drain(..) {
            if app != keys.app {
                message.sender.clone_from(&keys.app);
            }
            let to = Keys::new(&app, &instance);
            // The sender's lane is the best guess: most messages stay within a family of instances.
            writes.extend(to.enqueue_writes_in(self.lane(), &message));
            if let Some(slot) = self.hub.slot(to.slot).filter(|_| app == keys.app) {
                slots.insert(to.slot, slot);
                woken.push(instance);
            } else {
                writes.push(to.notice_write());
            }
        }
        commit.writes = writes;
        (slots, woken)
    }

    /// Checks the conditions of `commit`, and writes it. Returns whether the inbox was found to have unread messages.
    async fn transact(
        &self,
        tx: Tx,
        commit: &Commit,
        slots: &BTreeMap<u32, Arc<Slot>>,
        keeps_mark: bool,
    ) -> Result<bool, TransactError<Outdated>> {
        let changed = || Err(TransactError::Refused(Outdated::Changed));
        let revision =
            async |key| Ok::<_, TransactError<_>>(tx.get_raw(key).await?.map(|it| it.revision));
        if !commit.is_blind && revision(&self.keys.record).await?.unwrap_or(0) != self.revision {
            return changed();
        }
        if let Some((row, expected)) = &commit.required
            && revision(row).await?.is_none_or(|found| expected.is_some_and(|it| it != found))
        {
            return changed();
        }
        if let Some(receipt) = self.receipt().filter(|_| commit.record.is_some())
            && !receipt.add_to(&tx).await?
        {
            return changed();
        }
        for slot in slots.values() {
            if !slot.fence.holds(&tx).await? {
                return Err(TransactError::Refused(Outdated::Fenced(Arc::clone(slot))));
            }
        }
        let unmarks = self.inbox.is_marked && !keeps_mark;
        let mut has_unread = false;
        if unmarks || commit.has_read_inbox {
            let unread = INBOX.range_after(&self.keys.pair(), self.inbox.seen);
            has_unread = !tx.scan(&unread, 1, Direction::Forward).await?.entries.is_empty();
        }
        if has_unread && commit.has_read_inbox {
            return changed();
        }
        commit.writes.iter().cloned().for_each(|write| tx.write(write));
        if unmarks && !has_unread {
            tx.write(Write::Delete { key: self.keys.mark() });
        }
        if commit
            .writes
            .iter()
            .all(|it| matches!(it, Write::Delete { .. } | Write::DeleteRange { .. }))
        {
            tx.making_room();
        }
        Ok(has_unread)
    }

    /// Wakes this instance and `others` once a commit with an unknown outcome can no longer happen.
    fn wake_when_decided(&self, mut others: Vec<String>) {
        let hub = Arc::clone(&self.hub);
        others.push(self.keys.instance.clone());
        let waking = async move {
            hub.world().sleep(TRANSACTION_AGE_MAX + Duration::from_secs(1)).await;
            others.iter().for_each(|instance| hub.signal(instance, Signal::Wake));
        };
        drop(self.hub.world().spawn("workflow commit", Box::pin(waking)));
    }
}
