//! The ledger: the delivery state of a consumer group's messages, and the changes to commit. Pure: no clock, no store.
//!
//! ```text
//!   log --read--> waiting --take--> in flight --+- acknowledged -> settled           (cursor)
//!                    ^                          +- given up -----> settled           (cursor + dead letter)
//!                    +-------- put back --------+
//!                                               +- failed -------> parked, and settled in the log
//!                                                                    |               (cursor + attempts + message)
//!            take <-- due <--load--  ... pause over ...  <-----------+
//! ```
//!
//! Messages with a key pass a [lane](lanes) before they wait: one at a time, in the order of the log.
//!
//! This file handles a message that is acknowledged at its first attempt. `parking.rs` handles failed messages,
//! `spill.rs` those that wait behind them, and `urgent.rs` those that overtake a backlog. `changes.rs` queues the writes of all
//! three, and `committed.rs` follows up their commit. `ack_set.rs` holds which messages are settled, and `drops.rs` corrects the count of those
//! that the topic has dropped at its limit.

mod ack_set;
mod changes;
mod committed;
mod drops;
pub(crate) mod lanes;
mod parking;
mod pending;
mod spill;
mod urgent;

pub(crate) use pending::Pending;

use crate::{
    delivery::ReadyMessages,
    tables::{Cursor, GroupKeys, Members, Span, is_urgent, key_of, pack},
    volume::Volume,
};
use ack_set::AckSet;
use bytes::Bytes;
use changes::Changes;
use lanes::{Lanes, Turn};
use outrigger_kernel::Mono;
use outrigger_keyspace::{Record, Stamp, Write};
use parking::Parked;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The writes of one commit.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub(crate) writes: Vec<Write>,
    /// The floor that this commit makes durable.
    pub(crate) floor: Stamp,
    /// All verdicts up to this one are durable with it.
    pub(crate) covers: u64,
    /// Whether no write needs space, so that a full store accepts the commit.
    pub(crate) makes_room: bool,
}

/// The part of the log that is read next.
pub(crate) struct Unread {
    pub(crate) after: Stamp,
    /// Where the next run of settled messages begins, if there is one.
    pub(crate) before: Option<Stamp>,
}

/// Messages that wait, and how many bytes they take.
#[derive(Debug, Default)]
struct Queue {
    messages: VecDeque<Pending>,
    bytes: usize,
}

impl Queue {
    fn push_back(&mut self, message: Pending) {
        self.bytes += message.value.len();
        self.messages.push_back(message);
    }

    fn push_front(&mut self, message: Pending) {
        self.bytes += message.value.len();
        self.messages.push_front(message);
    }

    fn pop_front(&mut self) -> Option<Pending> {
        let message = self.messages.pop_front()?;
        self.bytes -= message.value.len();
        Some(message)
    }

    fn len(&self) -> usize {
        self.messages.len()
    }

    fn bytes(&self) -> usize {
        self.bytes
    }

    /// Since when the first waits.
    fn since(&self) -> Option<Mono> {
        self.messages.front().map(|message| message.since)
    }
}

/// Which heavy changes are rolled back when a commit is refused.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rollback {
    /// Those of that commit.
    OnlyRefused,
    /// Those that are queued for later commits too.
    AlsoQueued,
}

/// The messages of one group on one partition.
pub(crate) struct Ledger {
    keys: GroupKeys,
    settled: AckSet,
    /// How many messages of the log are settled, since the beginning of the topic.
    pub(crate) settled_count: u64,
    /// The last message that the topic has dropped at its limit. Those up to it are skipped, and the log may have gaps.
    pub(crate) dropped_to: Option<Stamp>,
    /// `None` unless the topic drops at its limit, and counts what this group misses.
    handled: Option<Box<drops::Handled>>,
    /// Stored runs that the reader has not come to yet.
    restored: VecDeque<Span>,
    /// Every message up to this one has been read, or lies in a stored run.
    read_to: Stamp,
    /// Messages are numbered as they are read. Unlike stamps, the numbers have no gaps, so `settled` can tell neighbours.
    next_ordinal: u64,
    /// Ready messages that come from the log, and were never deferred.
    waiting: Queue,
    /// The other ready messages: parked ones that were loaded, and deferred ones whose pause is over.
    due: Queue,
    /// Ready messages of either kind that go before the rest.
    urgent: Queue,
    /// How many urgent messages are being parked ahead of the read position.
    overtaking: usize,
    /// Whether `due` went before `waiting` in the last turn. The next turn has the other order.
    was_due_first: bool,
    /// `None` until the first message with a key.
    lanes: Option<Lanes>,
    /// Memory limit for messages that wait for earlier ones of their key.
    held_bytes: usize,
    spill: spill::Spill,
    /// The parked messages without their values, including those whose copy is not committed yet. Spilled ones are in `lanes` until they are loaded.
    parked: BTreeMap<Stamp, Parked>,
    /// Messages to load, by due time: parked messages, and messages of lanes that are not in memory.
    parked_until: BTreeSet<(Mono, Stamp)>,
    /// Failed messages that the store did not take, by the time of their retry. They are still unsettled in the log.
    deferred_until: BTreeMap<(Mono, Stamp), Pending>,
    /// The number and bytes of deferred messages that are not settled yet. They count as read ahead, so that failures
    /// cannot fill memory while the store is full.
    deferred_count: usize,
    deferred_bytes: usize,
    /// The number of the last verdict.
    verdict_count: u64,
    /// `None` until the first verdict that does more than move the cursor.
    changes: Option<Changes>,
    /// Whether the next commit has to write the cursor, even if none of its changes settles a message.
    cursor_dirty: bool,
    /// Whether the running commit has the cursor, which must be written again if the commit is refused.
    cursor_underway: bool,
}

impl Ledger {
    /// The ledger of a group at `cursor`; `spans` are the cursor's unpacked runs. Messages that wait for their key may
    /// take `held_bytes` of memory.
    pub(crate) fn new(
        keys: GroupKeys,
        cursor: &Cursor,
        spans: Vec<Span>,
        held_bytes: usize,
    ) -> Self {
        let floor = Stamp::from(cursor.floor);
        Self {
            keys,
            settled: AckSet::new(floor),
            settled_count: cursor.settled,
            dropped_to: None,
            handled: None,
            restored: spans.into(),
            read_to: floor,
            next_ordinal: 0,
            waiting: Queue::default(),
            due: Queue::default(),
            urgent: Queue::default(),
            overtaking: 0,
            was_due_first: false,
            lanes: None,
            held_bytes,
            spill: spill::Spill::default(),
            parked: BTreeMap::new(),
            parked_until: BTreeSet::new(),
            deferred_until: BTreeMap::new(),
            deferred_count: 0,
            deferred_bytes: 0,
            verdict_count: 0,
            changes: None,
            cursor_dirty: false,
            cursor_underway: false,
        }
    }

    fn lanes(&mut self) -> &mut Lanes {
        self.lanes.get_or_insert_with(|| Lanes::new(self.held_bytes))
    }

    // Reading.

    pub(crate) fn unread(&self) -> Unread {
        Unread { after: self.read_to, before: self.restored.front().map(|span| span.first) }
    }

    /// Adds messages read from the range of [`Ledger::unread`]; `has_more` says that the range has more. Returns whether
    /// another read should follow at once.
    pub(crate) fn read(
        &mut self,
        messages: Vec<(Stamp, Bytes)>,
        has_more: bool,
        now: Mono,
    ) -> bool {
        self.spill.is_worth_a_look = true;
        for (stamp, value) in messages {
            let ordinal = self.next_ordinal;
            self.next_ordinal += 1;
            self.read_to = stamp;

            let key = key_of(&value).map(|key| self.lanes().key(key));
            if let Some(key) = &key
                && (self.parked.contains_key(&stamp) || self.lanes().is_spilled(key, stamp))
            {
                // The group was replayed. The parked copy has the message's place in its lane.
                self.settled.settle(ordinal, Span::of(stamp));
                self.settled_count += 1;
                self.cursor_dirty = true;
                continue;
            }

            self.enter(Pending {
                stamp,
                ordinal: Some(ordinal),
                failed: 0,
                deferred: None,
                since: now,
                key,
                urgent: is_urgent(&value),
                value,
            });
        }

        if has_more {
            return true;
        }
        // The gap before a stored run is read; the run itself counts as one message that is settled already.
        let Some(span) = self.restored.pop_front() else { return false };
        self.settled.settle(self.next_ordinal, span);
        self.next_ordinal += 1;
        self.read_to = span.last;
        true
    }

    /// Counts as settled the messages that were dropped before they were read. The log must have been read to its end, at which the
    /// topic had `published` so many.
    pub(crate) fn recount(&mut self, published: u64) {
        let unsettled = self.next_ordinal - self.settled.count();
        let settled_count = published.saturating_sub(unsettled);
        self.cursor_dirty |= settled_count != self.settled_count;
        self.settled_count = settled_count;
    }

    /// Queues a message for delivery, unless it has to wait for its key.
    fn enter(&mut self, message: Pending) {
        let turn = match message.key.clone() {
            Some(key) => self.lanes().enter(&key, message),
            None => Turn::Of(message),
        };
        match turn {
            Turn::Of(message) => self.queue_for(&message).push_back(message),
            turn => self.follow(turn),
        }
    }

    /// Queues or loads the next messages of a lane. They go first, being older than the queued messages.
    fn follow(&mut self, turn: Turn) {
        match turn {
            Turn::Wait => {}
            Turn::Of(message) => self.queue_for(&message).push_front(message),
            Turn::Spilled(key) => self.load_spilled(&key),
            Turn::Read(held) => {
                // They wait only to be read again, so they are due at once.
                self.parked_until.extend(held.into_iter().map(|(stamp, _)| (Mono(0), stamp)));
            }
        }
    }

    fn queue_for(&mut self, message: &Pending) -> &mut Queue {
        if message.urgent {
            return &mut self.urgent;
        }
        let is_fresh = message.ordinal.is_some() && message.deferred.is_none();
        if is_fresh { &mut self.waiting } else { &mut self.due }
    }

    /// How many messages were read and are not in flight.
    pub(crate) fn in_memory(&self) -> usize {
        self.urgent.len() + self.waiting.len() + self.due.len() + self.held()
    }

    /// The messages that are ready for delivery. Their bytes leave out those that follow another of their key.
    pub(crate) fn ready(&self) -> ReadyMessages {
        let queues = [&self.urgent, &self.waiting, &self.due];
        let followers = self.lanes.as_ref().map_or(0, Lanes::followers);
        ReadyMessages {
            messages: queues.map(Queue::len).iter().sum::<usize>() + followers,
            bytes: queues.map(Queue::bytes).iter().sum(),
            since: queues.into_iter().filter_map(Queue::since).min(),
        }
    }

    /// How many messages wait for others of their key.
    pub(crate) fn held(&self) -> usize {
        self.lanes.as_ref().map_or(0, Lanes::held)
    }

    /// Whether urgent messages are being parked. The log must not be read meanwhile, or they would be delivered twice.
    pub(crate) fn is_overtaking(&self) -> bool {
        self.overtaking > 0
    }

    /// The number and bytes of messages that were read ahead and are not in flight.
    pub(crate) fn read_ahead(&self) -> Volume {
        let changes = self.changes.as_ref().map(Changes::heavy).unwrap_or_default();
        Volume {
            count: self.urgent.len() + self.waiting.len() + changes.count + self.deferred_count,
            bytes: self.urgent.bytes() + self.waiting.bytes() + changes.bytes + self.deferred_bytes,
        }
    }

    /// The number and bytes of reloaded failed messages, plus the urgent messages, which may be such.
    pub(crate) fn due(&self) -> Volume {
        Volume {
            count: self.urgent.len() + self.due.len(),
            bytes: self.urgent.bytes() + self.due.bytes(),
        }
    }

    /// How many messages are in the tables of failed messages, including those in memory.
    pub(crate) fn parked(&self) -> usize {
        self.parked.len()
    }

    // Delivering and requeueing.

    /// Takes the next message to deliver: an urgent one, else alternately a new one and a retry, so that neither kind
    /// starves. `previous` is the last message of the same batch; later messages of its key may join that batch.
    pub(crate) fn take(&mut self, previous: Option<&Pending>) -> Option<Pending> {
        if let Some(Pending { key: Some(key), .. }) = previous
            && let Some(follower) = self.lanes().follow(key)
        {
            return Some(follower);
        }

        self.was_due_first = !self.was_due_first;
        let (first, second) = if self.was_due_first {
            (&mut self.due, &mut self.waiting)
        } else {
            (&mut self.waiting, &mut self.due)
        };
        let message = self.urgent.pop_front().or_else(|| first.pop_front());
        let message = message.or_else(|| second.pop_front())?;
        if let Some(key) = &message.key {
            self.lanes().taken(key);
        }
        Some(message)
    }

    /// The message that a delivery would begin with.
    pub(crate) fn peek(&self) -> Option<&Pending> {
        // The reverse of the order in `take`, which changes the turn first.
        let (first, second) = if self.was_due_first {
            (&self.waiting, &self.due)
        } else {
            (&self.due, &self.waiting)
        };
        [&self.urgent, first, second].into_iter().find_map(|queue| queue.messages.front())
    }

    /// Requeues messages that got no verdict, at the front.
    pub(crate) fn put_back(&mut self, messages: Vec<Pending>) {
        // Each goes before the last, so this keeps their order.
        for message in messages.into_iter().rev() {
            let turn = match message.key.clone() {
                Some(key) => self.lanes().put_back(&key, message),
                None => Turn::Of(message),
            };
            self.follow(turn);
        }
    }

    // Verdicts.

    /// Settles `message` without a dead letter.
    pub(crate) fn settle(&mut self, message: &Pending) {
        let Some(ordinal) = message.ordinal else { return self.settle_parked(message) };
        self.verdict_count += 1;
        self.settle_in_log(ordinal, message);
        self.cursor_dirty = true;

        if let Some(key) = &message.key {
            let turn = self.lanes().done(key);
            self.follow(turn);
        }
    }

    fn settle_in_log(&mut self, ordinal: u64, message: &Pending) {
        self.settled.settle(ordinal, Span::of(message.stamp));
        self.settled_count += 1;
        if let Some(bytes) = message.deferred {
            self.deferred_count -= 1;
            self.deferred_bytes -= bytes;
        }
    }

    /// When the next message may be tried again.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        let parked_until = self.parked_until.first().map(|&(due, _)| due);
        let deferred_until = self.deferred_until.first_key_value().map(|(&(due, _), _)| due);
        [parked_until, deferred_until].into_iter().flatten().min()
    }

    // Committing.

    /// The number of the last verdict.
    pub(crate) fn verdict_count(&self) -> u64 {
        self.verdict_count
    }

    /// Whether there is anything to commit.
    pub(crate) fn is_dirty(&self) -> bool {
        self.has_commit(true)
    }

    /// Whether [`Ledger::plan`] would have anything to write. Changes that need space count only if the store `has_room`.
    pub(crate) fn has_commit(&self, has_room: bool) -> bool {
        self.cursor_dirty || self.changes.as_ref().is_some_and(|changes| changes.any(has_room))
    }

    /// Has the cursor committed although it is unchanged.
    pub(crate) fn touch(&mut self) {
        self.cursor_dirty = true;
    }

    /// Queues the list of the group's members for the next commit.
    pub(crate) fn set_members(&mut self, members: &Members) {
        let key = self.keys.members.clone();
        let value = members.encode_record();
        self.push_light(vec![Write::Put { key, value, expires_at: None }], None);
    }

    /// Whether messages wait for the next commit.
    pub(crate) fn is_awaited(&self) -> bool {
        self.changes.as_ref().is_some_and(|changes| changes.awaited)
    }

    /// The number and bytes of uncommitted changes, not counting the cursor.
    pub(crate) fn backlog(&self) -> Volume {
        self.changes.as_ref().map(Changes::backlog).unwrap_or_default()
    }

    /// Plans the next commit, of up to `limit` changes. [`Ledger::saved`] or [`Ledger::refused`] must follow before the
    /// next plan.
    pub(crate) fn plan(&mut self, has_room: bool, limit: usize) -> Plan {
        let mut plan = Plan { covers: self.verdict_count, makes_room: true, ..Plan::default() };
        if let Some(handled) = &mut self.handled {
            handled.begin_commit();
        }

        // On copies: the messages of the changes are settled only if the commit succeeds.
        let mut settled = self.settled.clone();
        let mut settled_count = self.settled_count;
        let mut runs_ahead: Vec<Span> = self.restored.iter().copied().collect();
        if let Some(changes) = &mut self.changes {
            changes.take(has_room, limit, &mut plan);
            for (ordinal, stamp) in changes.underway() {
                settled.settle(ordinal, Span::of(stamp));
                settled_count += 1;
            }
            for stamp in changes.underway_unread() {
                runs_ahead.push(Span::of(stamp));
                settled_count += 1;
            }
        }

        plan.floor = settled.floor();
        self.cursor_underway = std::mem::take(&mut self.cursor_dirty);
        if self.cursor_underway || settled_count > self.settled_count {
            let floor = settled.floor();
            // Urgent messages were added at the end, wherever they lie among the stored runs.
            runs_ahead.sort_by_key(|span| span.first);
            let spans = settled.spans().chain(runs_ahead);
            let runs = pack(floor, spans);
            let cursor = Cursor {
                floor: floor.into(),
                runs,
                settled: settled_count,
                ..self.spill_summary()
            };
            let key = self.keys.cursor.clone();
            let value = cursor.encode_record();
            plan.writes.push(Write::Put { key, value, expires_at: None });
        }
        plan
    }

    /// Applies the last plan, which was committed.
    pub(crate) fn saved(&mut self) {
        for change in self.changes.as_mut().map(Changes::done).unwrap_or_default() {
            self.apply(change);
        }
    }
}
