//! The commits of a runner, and what follows them: waking the recipients of messages, and starting activities.
//!
//! Every commit depends on the record being as it was read, and an owner's commit on its fence.

use super::{
    attempt,
    state::{Next, Runner, Unstored},
};
use crate::{
    events::decoded,
    extension::REPEATED,
    hub::Signal,
    index::Indexed,
    partitions::owner_key,
    record::Instance,
    tables::{Batch, INBOX, Keys, put},
    transaction::COMMIT_WITHIN,
    turn::{Outgoing, propagated_history},
    workers::Ticket,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{
    Direction, StoreFault, TransactError, Tx, Write, accepted::continuing,
    limits::TRANSACTION_AGE_MAX,
};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_work::Slot;
use prost::Message as _;
use std::{mem::take, sync::Arc, time::Duration};

/// Room for the writes of a usual turn, so that their list need not grow.
const USUAL_WRITES: usize = 8;
/// How many of the messages that have arrived during a turn are searched for a result.
const LATE_MESSAGES_MAX: usize = 1_000;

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
    /// The steps of a durable function that have failed or are withdrawn. One of them may have committed its result with the app's state
    /// just now, so the commit is valid only while the inbox has no such result.
    pub(super) given_up: Vec<i32>,
    /// A message that must still exist, and if given, with this revision.
    pub(super) required: Option<(Bytes, Option<u64>)>,
    /// Whether the inbox keeps a message that is not in memory.
    pub(super) keeps_mark: bool,
}

impl Commit {
    /// Whether `event` is the result of a step that this commit [gives up](Commit::given_up).
    pub(super) fn gives_up(&self, event: &HistoryEvent) -> bool {
        matches!(&event.event_type, Some(EventType::TaskCompleted(done)) if self.given_up.contains(&done.task_scheduled_id))
    }
}

/// Why a commit has not happened.
enum Failure {
    /// The store is not as the runner has read it.
    Changed,
    /// The slot has another owner.
    Fenced(Arc<Slot>),
    Store(StoreFault),
}

impl From<StoreFault> for Failure {
    fn from(fault: StoreFault) -> Self {
        Self::Store(fault)
    }
}

impl Runner {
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
    ///
    /// Boxed, so that the futures of its many callers stay small.
    pub(super) fn commit(&mut self, mut commit: Commit) -> BoxFuture<'_, Result<bool, StoreFault>> {
        Box::pin(async move { self.commit_appending(&mut commit, &[]).await })
    }

    /// The same for a commit whose events, `appended`, are the last of the history in memory. It uses `commit` up.
    pub(super) async fn commit_appending(
        &mut self,
        commit: &mut Commit,
        appended: &[HistoryEvent],
    ) -> Result<bool, StoreFault> {
        let is_needed = commit.record.as_ref().or(self.record()).is_some_and(Instance::needs_owner);
        let to_itself = commit
            .outgoing
            .iter()
            .any(|out| out.instance == self.keys.instance && out.engine == self.keys.engine);
        let keeps_mark = is_needed || commit.keeps_mark || to_itself || !self.inbox.is_empty();
        let indexed = commit.record.as_ref().map(Instance::indexed);
        let (slots, woken) = self.complete(commit, indexed.as_ref(), keeps_mark);
        let own_slot = self.hub.ownership.slot_number(&self.keys.instance);
        if commit.is_fenced && slots.iter().all(|slot| slot.number != own_slot) {
            self.invalidate();
            return Ok(false);
        }

        let deadline = Deadline::after(&**self.hub.world(), COMMIT_WITHIN);
        let body = |tx| self.transact(tx, commit, &slots, keeps_mark);
        let committed = if self.is_starting_from_inbox() {
            Box::pin(continuing(self.hub.space.transact(deadline, body))).await
        } else {
            self.hub.space.transact(deadline, body).await
        };
        let (has_unread, committed) = match committed.map_err(TransactError::into_error) {
            Ok(committed) => committed,
            // Its partition has left the main store, which this commit was the first to see. So it had the fence of the wrong slot.
            Err(Failure::Store(fault))
                if !fault.is_uncertain()
                    && self.hub.ownership.slot_number(&self.keys.instance) != own_slot =>
            {
                self.invalidate();
                return Ok(false);
            }
            Err(Failure::Store(fault)) => {
                if fault.is_uncertain() {
                    self.wake_when_decided(woken);
                }
                return Err(fault);
            }
            Err(failure) => {
                if let Failure::Fenced(slot) = failure {
                    slot.draining.cancel();
                }
                self.invalidate();
                return Ok(false);
            }
        };
        self.inbox.is_marked = keeps_mark || has_unread;
        self.is_stale |= has_unread || self.inbox.has_backlog && !commit.rows.is_empty();
        if let (Some(record), Some(loaded)) = (commit.record.take(), &mut self.loaded) {
            loaded.indexed = indexed;
            loaded.is_needed = is_needed;
            loaded.record = record;
            self.revision = committed.revision;
            if let Some(creating) = &mut self.creating {
                creating.unstored = None;
            }
        }

        woken.iter().for_each(|instance| self.hub.signal(instance, Signal::Wake));
        // If the app has got its first map during the commit, these messages have become parcels, and no notice comes with them.
        let partition =
            |instance: &str| self.hub.directory().partition_of(&self.keys.engine, instance);
        if woken.iter().any(|instance| partition(instance) != partition(&self.keys.instance)) {
            self.wake_when_decided(woken.clone());
        }
        self.dispatch(take(&mut commit.started), appended)?;
        Ok(true)
    }

    /// Adds the writes that follow from the rest of `commit`. `indexed` is the place of its record.
    ///
    /// Returns the slots whose fences it carries, in order, and their instances that get messages. Those are woken from here, and the
    /// instances of other slots by a notice.
    fn complete(
        &self,
        commit: &mut Commit,
        indexed: Option<&Indexed>,
        keeps_mark: bool,
    ) -> (Vec<Arc<Slot>>, Vec<String>) {
        let keys = &self.keys;
        let mut writes = Vec::with_capacity(USUAL_WRITES);
        if let (Some(record), Some(loaded)) = (&commit.record, &self.loaded) {
            if let Some(Unstored { cleanup, row }) =
                self.creating.as_ref().and_then(|creating| creating.unstored.clone())
            {
                writes.extend(cleanup);
                if record.is_new && record.run == loaded.record.run {
                    writes.extend(self.creation_writes(record));
                }
                commit.rows.extend(row.clone());
                commit.required = row.map(|row| (row, None));
            }

            writes.push(put(keys.record.clone(), record));
            if !record.has_same_offers(&loaded.record) {
                writes.push(keys.offers_write(record));
            }
            keys.add_index_writes(loaded.indexed.as_ref(), indexed, &mut writes);

            let before = (!self.is_unstored()).then_some(&loaded.record);
            writes.extend(self.hub.documents.flows.writes(keys, before, record));
            if record.needs_owner() && (!loaded.is_needed || record.lane() != loaded.record.lane())
            {
                writes.push(keys.mark_write_in(record.lane()));
            }
        }
        writes.append(&mut commit.writes);
        writes.extend(commit.rows.iter().map(|row| Write::Delete { key: row.clone() }));

        let owned_slot = self.hub.ownership.slot_of(keys);
        let has_timers = commit.record.as_ref().is_some_and(|record| !record.timers.is_empty());
        if owned_slot.is_none() && (keeps_mark || has_timers) {
            writes.push(keys.notice_write());
        }

        let mut slots = Vec::from_iter(owned_slot);
        let mut woken = Vec::new();
        for Outgoing { engine, instance, mut message } in commit.outgoing.drain(..) {
            if engine != keys.engine {
                message.sender = keys.engine.to_text();
            }

            let to = Keys::new(&engine, &instance);
            // The sender's lane is the best guess: most messages stay within a family of instances.
            writes.extend(to.enqueue_writes_in(self.lane(), &message));
            // A message to another partition arrives after this commit.
            let [source, destination] = [keys, &to]
                .map(|keys| self.hub.directory().partition_of(&keys.engine, &keys.instance));
            if engine == keys.engine
                && source == destination
                && let Some(slot) = self.hub.ownership.slot_of(&to)
            {
                match slots.binary_search_by_key(&slot.number, |known| known.number) {
                    Ok(at) => slots[at] = slot,
                    Err(at) => slots.insert(at, slot),
                }
                woken.push(instance);
            } else {
                writes.push(to.notice_write());
            }
        }
        commit.writes = writes;
        (slots, woken)
    }

    /// The writes that store the start event and the timers of a new instance, for a commit without its first turn.
    fn creation_writes(&self, record: &Instance) -> Vec<Write> {
        let start = self.events().map_or(&[][..], |events| &events.start);
        let events = start.iter().map(|event| event.encode_to_vec().into()).collect();
        let timers = record.timers.iter().map(|timer| self.keys.timer_write(*timer));
        timers.chain([put(self.keys.start(), &Batch { events })]).collect()
    }

    /// Checks the conditions of `commit`, and writes it. Returns whether the inbox was found to have unread messages.
    async fn transact(
        &self,
        tx: Tx,
        commit: &Commit,
        slots: &[Arc<Slot>],
        keeps_mark: bool,
    ) -> Result<bool, TransactError<Failure>> {
        let changed = || Err(TransactError::Refused(Failure::Changed));
        let revision =
            async |key| Ok::<_, TransactError<_>>(tx.get_raw(key).await?.map(|row| row.revision));
        if commit.is_blind {
            // Writes for a partition that has not been read would arrive only after the runner has looked for them.
            tx.get_raw(&owner_key(&self.keys)).await?;
        } else if revision(&self.keys.record).await?.unwrap_or(0) != self.revision {
            return changed();
        }

        if let Some((row, expected)) = &commit.required
            && revision(row)
                .await?
                .is_none_or(|stored| expected.is_some_and(|expected| expected != stored))
        {
            return changed();
        }

        if commit.record.is_some()
            && let Some(receipt) = self.receipt()
            && !receipt.add_to(&tx).await?
        {
            return changed();
        }
        for slot in slots {
            if !self.hub.ownership.holds(slot, &tx).await? {
                return Err(TransactError::Refused(Failure::Fenced(Arc::clone(slot))));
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
        if !commit.given_up.is_empty() && Box::pin(self.has_late_result(&tx, commit)).await? {
            return changed();
        }

        commit.writes.iter().cloned().for_each(|write| tx.write(write));
        if unmarks && !has_unread {
            tx.write(Write::Delete { key: self.keys.mark() });
        }
        if commit
            .writes
            .iter()
            .all(|write| matches!(write, Write::Delete { .. } | Write::DeleteRange { .. }))
        {
            tx.making_room();
        }
        Ok(has_unread)
    }

    /// Whether the unseen messages of the inbox may have the result of a step that `commit` gives up.
    async fn has_late_result(
        &self,
        tx: &Tx,
        commit: &Commit,
    ) -> Result<bool, TransactError<Failure>> {
        let unread = INBOX.range_after(&self.keys.pair(), self.inbox.seen);
        let run = self.record().map_or("", |record| &record.run);
        let late = tx.scan(&unread, LATE_MESSAGES_MAX, Direction::Forward).await?;
        for row in late.entries {
            let message = INBOX.decode(row.value.bytes)?;
            if message.run == run
                && decoded(&message.event).is_ok_and(|event| commit.gives_up(&event))
            {
                return Ok(true);
            }
        }
        // If there are too many to search, the turn runs again after all have been seen.
        Ok(late.more)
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

    /// Hands claimed activities to workers. Each is given by the index of its event in the history.
    fn dispatch(
        &self,
        started: Vec<(usize, Ticket)>,
        appended: &[HistoryEvent],
    ) -> Result<(), StoreFault> {
        let Some(loaded) = &self.loaded else { return Ok(()) };
        let engine = &self.keys.engine;
        let id = &self.keys.instance;
        let record = &loaded.record;
        let past = loaded.events.as_ref().map_or(&[][..], |events| &events.past);
        for (at, ticket) in started {
            let Some(encoded) = past.get(at) else { continue };
            // Most activities start with the turn that schedules them, and a copy of an event is cheaper than decoding it.
            let event = match appended.len().checked_sub(past.len() - at) {
                Some(index) => appended[index].clone(),
                None => decoded(encoded)?,
            };
            debug_assert_eq!(event, decoded(encoded)?);
            let HistoryEvent { event_id: number, timestamp, event_type, .. } = event;
            let Some(EventType::TaskScheduled(task)) = event_type else { continue };
            let history =
                propagated_history(engine, id, record, task.history_propagation_scope, past, &[]);
            let mut request = attempt::request((id, &record.run), number, task, history);
            let mut interruptions = record.interruptions.get(&number).copied().unwrap_or(0);
            // An extension decides by itself what follows an interruption.
            if self.hub.extension().is_some() && interruptions > 0 {
                interruptions = 0;
                request.version = Some(REPEATED.to_owned());
            }
            attempt::start_activity(&self.hub, id, ticket, request, timestamp, interruptions);
        }
        Ok(())
    }
}
