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
//! A failed message is *parked*: copied into the tables of failed messages, and settled in the log. The floor moves on,
//! the front of the log can be deleted, and a poison message blocks nothing else however long it is retried.
//!
//! Messages with a key pass a [lane](crate::lanes) before they wait: one at a time, in the order of the log.
//!
//! A full store has no space for copies and dead letters. Such messages are then *deferred*: they stay unsettled in the
//! log and are retried from memory, while acknowledgements are still committed. So consumers can drain a full store.

mod changes;
mod urgent;

pub(crate) use changes::Plan;

use crate::{
    ack_set::{AckSet, Span, pack},
    lanes::{Key, Lanes, Turn},
    limits::{HELD_MAX, IN_FLIGHT_MAX, MESSAGE_BYTES_MAX, OVERTAKING_MAX, WINDOW_MAX},
    tables::{Attempts, Cursor, GroupKeys, is_urgent, key_of, stamped},
};
use bytes::Bytes;
use changes::{Changes, Heavy};
use outrigger_kernel::Mono;
use outrigger_keyspace::{Record, Stamp, Write, limits::TRANSACTION_BYTES_MAX};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A commit takes changes up to this many bytes, and one more.
const COMMIT_BYTES: usize = 2 * 1024 * 1024;
/// A cursor is never larger than this: it has at most one run more than messages are in flight, read ahead, held or
/// overtaken, and a run takes at most 26 bytes.
const CURSOR_BYTES: usize = 26 * (IN_FLIGHT_MAX + WINDOW_MAX + HELD_MAX + OVERTAKING_MAX);
// The change beyond the budget still has to fit: a message with its notes and keys, and the cursor.
const _: () =
    assert!(COMMIT_BYTES + CURSOR_BYTES + MESSAGE_BYTES_MAX + 64 * 1024 < TRANSACTION_BYTES_MAX);
/// Bytes that the key space counts for each key in addition to its length.
const KEY_OVERHEAD: usize = 32;

/// A message in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) stamp: Stamp,
    /// Its number in the log; `None` for a parked message, which is settled in the log.
    pub(crate) ordinal: Option<u64>,
    /// How many attempts failed so far.
    pub(crate) failed: u32,
    /// Its size when it was first deferred, if it ever was. Kept because the note of its first failure makes a message
    /// grow.
    pub(crate) deferred: Option<usize>,
    /// When it came into memory.
    pub(crate) since: Mono,
    /// Its ordering key.
    pub(crate) key: Option<Key>,
    /// Whether it is delivered before other messages.
    pub(crate) urgent: bool,
    /// As stored.
    pub(crate) value: Bytes,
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

/// A message in the tables of failed messages.
#[derive(Clone, Debug)]
struct Parked {
    failed: u32,
    first_failed_ms: u64,
    bytes: usize,
    key: Option<Key>,
}

/// The messages of one group on one partition.
pub(crate) struct Ledger {
    keys: GroupKeys,
    settled: AckSet,
    /// How many messages of the log are settled, since the beginning of the topic.
    pub(crate) settled_count: u64,
    /// Stored runs that the reader has not come to yet.
    restored: VecDeque<Span>,
    read_to: Stamp,
    next_ordinal: u64,
    waiting: Queue,
    due: Queue,
    urgent: Queue,
    /// How many urgent messages are being parked ahead of the read position.
    overtaking: usize,
    /// Whether `due` or `waiting` has the next turn.
    due_first: bool,
    /// `None` until the first message with a key.
    lanes: Option<Lanes>,
    /// Memory limit for messages that wait for earlier ones of their key.
    held_bytes: usize,
    parked: BTreeMap<Stamp, Parked>,
    /// Messages to load, by due time: parked messages, and messages of lanes that are not in memory.
    parked_until: BTreeSet<(Mono, Stamp)>,
    deferred_until: BTreeMap<(Mono, Stamp), Pending>,
    /// The number and bytes of deferred messages that are not settled yet. They count as read ahead, so that failures
    /// cannot fill memory while the store is full.
    deferred: (usize, usize),
    changes: Changes,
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
            restored: spans.into(),
            read_to: floor,
            next_ordinal: 0,
            waiting: Queue::default(),
            due: Queue::default(),
            urgent: Queue::default(),
            overtaking: 0,
            due_first: false,
            lanes: None,
            held_bytes,
            parked: BTreeMap::new(),
            parked_until: BTreeSet::new(),
            deferred_until: BTreeMap::new(),
            deferred: (0, 0),
            changes: Changes::default(),
            cursor_dirty: false,
            cursor_underway: false,
        }
    }

    fn lanes(&mut self) -> &mut Lanes {
        self.lanes.get_or_insert_with(|| Lanes::new(self.held_bytes))
    }

    /// Adds a message that was parked before a restart; it may be retried at `due`.
    pub(crate) fn restore(&mut self, stamp: Stamp, record: &Attempts, due: Mono) {
        let key = Some(&*record.key).filter(|key| !key.is_empty()).map(|key| self.lanes().key(key));
        if let Some(key) = &key {
            self.lanes().restore(key, stamp);
        }
        let parked = Parked {
            key,
            failed: record.failed,
            first_failed_ms: record.first_failed_ms,
            bytes: usize::try_from(record.message_bytes).unwrap_or(usize::MAX),
        };
        self.parked.insert(stamp, parked);
        self.parked_until.insert((due, stamp));
    }

    /// Adds the message that another writer parked, if `notice` names one, and deletes the notice with the next commit.
    pub(crate) fn noticed(&mut self, notice: Bytes, message: Option<(Stamp, Attempts, Mono)>) {
        if let Some((stamp, record, due)) = message
            && !self.parked.contains_key(&stamp)
        {
            self.restore(stamp, &record, due);
        }
        self.changes.push_light(vec![Write::Delete { key: notice }], None);
    }

    // Reading.

    /// The range to read next: after the first stamp, and before the second if there is one.
    pub(crate) fn unread(&self) -> (Stamp, Option<Stamp>) {
        (self.read_to, self.restored.front().map(|span| span.first))
    }

    /// Adds messages read from the range of [`Ledger::unread`]; `more` says that the range has more. Returns whether
    /// another read should follow at once.
    pub(crate) fn read(&mut self, messages: Vec<(Stamp, Bytes)>, more: bool, now: Mono) -> bool {
        for (stamp, value) in messages {
            let ordinal = Some(self.next_ordinal);
            self.next_ordinal += 1;
            self.read_to = stamp;
            let key = key_of(&value).map(|key| self.lanes().key(key));
            let (failed, deferred, since) = (0, None, now);
            let urgent = is_urgent(&value);
            self.enter(Pending { stamp, ordinal, failed, deferred, since, key, urgent, value });
        }
        if more {
            return true;
        }
        // The gap before a stored run is read; the run itself counts as one message that is settled already.
        let Some(span) = self.restored.pop_front() else { return false };
        self.settled.settle(self.next_ordinal, span);
        self.next_ordinal += 1;
        self.read_to = span.last;
        true
    }

    /// Queues a message for delivery, unless it has to wait for its key.
    fn enter(&mut self, message: Pending) {
        let turn = match message.key.clone() {
            Some(key) => self.lanes().enter(&key, message),
            None => Turn::Of(message),
        };
        match turn {
            Turn::Of(message) => self.queue(&message).push_back(message),
            turn => self.follow(turn),
        }
    }

    /// Queues or loads the next messages of a lane. They go first, being older than the queued messages.
    fn follow(&mut self, turn: Turn) {
        match turn {
            Turn::Wait => {}
            Turn::Of(message) => self.queue(&message).push_front(message),
            Turn::Read(held) => {
                self.parked_until.extend(held.into_iter().map(|(stamp, _)| (Mono(0), stamp)));
            }
        }
    }

    fn queue(&mut self, message: &Pending) -> &mut Queue {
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

    /// How many messages are ready for delivery.
    pub(crate) fn waiting(&self) -> usize {
        let followers = self.lanes.as_ref().map_or(0, Lanes::followers);
        self.urgent.len() + self.waiting.len() + self.due.len() + followers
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
    pub(crate) fn read_ahead(&self) -> (usize, usize) {
        let (changes, change_bytes) = self.changes.heavy();
        let (deferred, deferred_bytes) = self.deferred;
        (
            self.urgent.len() + self.waiting.len() + changes + deferred,
            self.urgent.bytes() + self.waiting.bytes() + change_bytes + deferred_bytes,
        )
    }

    /// The number and bytes of reloaded failed messages, plus the urgent messages, which may be such.
    pub(crate) fn due(&self) -> (usize, usize) {
        (self.urgent.len() + self.due.len(), self.urgent.bytes() + self.due.bytes())
    }

    /// How many messages are in the tables of failed messages, including those in memory.
    pub(crate) fn parked(&self) -> usize {
        self.parked.len()
    }

    /// Since when the oldest waiting message waits.
    pub(crate) fn waiting_since(&self) -> Option<Mono> {
        [self.urgent.since(), self.waiting.since(), self.due.since()].into_iter().flatten().min()
    }

    // Delivering and requeueing.

    /// Takes the next message to deliver: an urgent one, else alternately a new one and a retry, so that neither kind
    /// starves. `with` is the previous message of the same batch; later messages of its key may join that batch.
    pub(crate) fn take(&mut self, with: Option<&Pending>) -> Option<Pending> {
        let key = with.and_then(|message| message.key.as_ref());
        if let Some(message) = key.and_then(|key| self.lanes().follow(key)) {
            return Some(message);
        }
        self.due_first = !self.due_first;
        let (first, second) = if self.due_first {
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

    /// Requeues messages that got no verdict, at the front.
    pub(crate) fn put_back(&mut self, messages: Vec<Pending>) {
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
        match message.ordinal {
            Some(ordinal) => {
                self.changes.verdict_count += 1;
                self.settle_in_log(ordinal, message);
                self.cursor_dirty = true;
                if let Some(key) = &message.key {
                    let turn = self.lanes().done(key);
                    self.follow(turn);
                }
            }
            None => {
                let writes = self.unpark(message.stamp);
                self.block(message);
                let ends = message.key.clone().map(|key| (key, message.stamp));
                self.changes.push_light(writes, ends);
            }
        }
    }

    /// Blocks the key of `message` until its outcome is committed: otherwise a crash could redeliver it after later
    /// messages of the key.
    fn block(&mut self, message: &Pending) {
        if let Some(key) = &message.key {
            self.lanes().block(key, message.stamp);
        }
    }

    /// Settles `message`, after `failed` attempts, together with `writes`. If the store is full, it is retried at
    /// `or_else`.
    pub(crate) fn give_up(
        &mut self,
        mut message: Pending,
        failed: u32,
        mut writes: Vec<Write>,
        or_else: Mono,
    ) {
        if message.ordinal.is_none() {
            writes.extend(self.unpark(message.stamp));
        }
        message.failed = failed;
        self.block(&message);
        self.changes
            .push_heavy(writes, Heavy { message, due: or_else, parks: false, unread: false });
    }

    /// Parks `message` after the failure in `record`; it may be retried at `due`.
    pub(crate) fn park(&mut self, mut message: Pending, mut record: Attempts, due: Mono) {
        let (bytes, first_failed_ms) = (message.value.len(), record.first_failed_ms);
        let new = Parked { failed: 0, first_failed_ms, bytes, key: message.key.clone() };
        let parked = self.parked.entry(message.stamp).or_insert(new);
        if parked.first_failed_ms == 0 {
            parked.first_failed_ms = first_failed_ms;
        }
        parked.failed = record.failed;
        message.failed = record.failed;
        record.first_failed_ms = parked.first_failed_ms;
        record.message_bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        record.key = message.key.as_deref().unwrap_or_default().to_owned();
        let put = |prefix, value| Write::Put {
            key: stamped(prefix, message.stamp),
            value,
            expires_at: None,
        };
        let mut writes = vec![put(&self.keys.attempts, record.encode_record())];
        // The first failure is noted in the message.
        if message.ordinal.is_some() || record.failed == 1 {
            writes.push(put(&self.keys.parked, message.value.clone()));
        }
        self.block(&message);
        self.changes.push_heavy(writes, Heavy { message, due, parks: true, unread: false });
    }

    fn unpark(&mut self, stamp: Stamp) -> Vec<Write> {
        self.parked.remove(&stamp);
        vec![
            Write::Delete { key: stamped(&self.keys.attempts, stamp) },
            Write::Delete { key: stamped(&self.keys.parked, stamp) },
        ]
    }

    fn settle_in_log(&mut self, ordinal: u64, message: &Pending) {
        self.settled.settle(ordinal, Span::of(message.stamp));
        self.settled_count += 1;
        if let Some(bytes) = message.deferred {
            self.deferred.0 -= 1;
            self.deferred.1 -= bytes;
        }
    }

    // Redelivery.

    /// When the next message may be tried again.
    pub(crate) fn next_due(&self) -> Option<Mono> {
        let parked_until = self.parked_until.first().map(|&(due, _)| due);
        let deferred_until = self.deferred_until.first_key_value().map(|(&(due, _), _)| due);
        [parked_until, deferred_until].into_iter().flatten().min()
    }

    /// Requeues the deferred messages that are due, and returns up to `limit` due parked messages, of up to `bytes`
    /// plus one message. The caller loads each and passes it to [`Ledger::load`].
    pub(crate) fn take_due(&mut self, now: Mono, limit: usize, mut bytes: usize) -> Vec<Stamp> {
        while let Some(entry) = self.deferred_until.first_entry()
            && entry.key().0 <= now
        {
            let message = entry.remove();
            self.enter(Pending { since: now, ..message });
        }
        let mut stamps = Vec::new();
        while stamps.len() < limit
            && bytes > 0
            && let Some(&(due, stamp)) = self.parked_until.first()
            && due <= now
        {
            self.parked_until.pop_first();
            let in_log = self.lanes.as_ref().and_then(|lanes| lanes.reads(stamp));
            let size = in_log.or_else(|| Some(self.parked.get(&stamp)?.bytes));
            bytes = bytes.saturating_sub(size.unwrap_or(0));
            stamps.push(stamp);
        }
        stamps
    }

    /// Whether a message that is to be loaded is still in the log; it is parked otherwise.
    pub(crate) fn is_in_log(&self, stamp: Stamp) -> bool {
        self.lanes.as_ref().and_then(|lanes| lanes.reads(stamp)).is_some()
    }

    /// Adds a loaded message; `value` is `None` if it is no longer stored.
    pub(crate) fn load(&mut self, stamp: Stamp, value: Option<Bytes>, now: Mono) {
        if self.is_in_log(stamp) {
            let (turn, lost) = self.lanes().fill(stamp, value);
            if let Some((ordinal, message)) = lost.and_then(|lost| Some((lost.ordinal?, lost))) {
                self.settle_in_log(ordinal, &message);
                self.cursor_dirty = true;
            }
            return self.follow(turn);
        }
        let Some(parked) = self.parked.get(&stamp) else { return };
        let key = parked.key.clone();
        match value {
            Some(value) => {
                let (ordinal, failed, deferred, since) = (None, parked.failed, None, now);
                let urgent = is_urgent(&value);
                self.enter(Pending { stamp, ordinal, failed, deferred, since, key, urgent, value });
            }
            None => {
                let writes = self.unpark(stamp);
                self.changes.push_light(writes, key.map(|key| (key, stamp)));
            }
        }
    }

    /// Reschedules a message whose load failed.
    pub(crate) fn due_again(&mut self, stamp: Stamp, due: Mono) {
        self.parked_until.insert((due, stamp));
    }

    // Committing.

    /// The number of the last verdict.
    pub(crate) fn verdict_count(&self) -> u64 {
        self.changes.verdict_count
    }

    /// Whether there is anything to commit; changes that need space count only with `room`.
    pub(crate) fn is_dirty(&self, room: bool) -> bool {
        self.cursor_dirty || self.changes.any(room)
    }

    /// Whether messages wait for the next commit.
    pub(crate) fn is_awaited(&self) -> bool {
        self.changes.awaited
    }

    /// The number and bytes of uncommitted changes, not counting the cursor.
    pub(crate) fn backlog(&self) -> (usize, usize) {
        self.changes.backlog()
    }

    /// Plans the next commit, of up to `limit` changes. [`Ledger::saved`] or [`Ledger::refused`] must follow before the
    /// next plan.
    pub(crate) fn plan(&mut self, room: bool, limit: usize) -> Plan {
        let mut plan = self.changes.take(room, limit);
        // On a copy: these messages are settled only if the commit succeeds.
        let mut settled = self.settled.clone();
        let mut count = self.settled_count;
        for (ordinal, stamp) in self.changes.underway() {
            settled.settle(ordinal, Span::of(stamp));
            count += 1;
        }
        count += u64::try_from(self.changes.underway_unread().count()).unwrap_or(u64::MAX);
        plan.floor = settled.floor();
        self.cursor_underway = std::mem::take(&mut self.cursor_dirty);
        if self.cursor_underway || count > self.settled_count {
            let floor = settled.floor();
            let unread = self.changes.underway_unread().map(Span::of);
            let mut unread: Vec<Span> = self.restored.iter().copied().chain(unread).collect();
            unread.sort_by_key(|span| span.first);
            let spans = settled.spans().chain(unread);
            let runs = pack(floor, spans);
            let cursor = Cursor { floor: floor.into(), runs, settled: count };
            let (key, value) = (self.keys.cursor.clone(), cursor.encode_record());
            plan.writes.push(Write::Put { key, value, expires_at: None });
        }
        plan
    }

    /// Applies the last plan, which was committed.
    pub(crate) fn saved(&mut self) {
        for change in self.changes.done() {
            if let Some((key, stamp)) = change.ends {
                let turn = self.lanes().unblock(&key, stamp);
                self.follow(turn);
            }
            let Some(heavy) = change.heavy else { continue };
            if heavy.unread {
                self.overtook(heavy.message);
                continue;
            }
            if let Some(ordinal) = heavy.message.ordinal {
                self.settle_in_log(ordinal, &heavy.message);
            }
            if heavy.parks {
                self.parked_until.insert((heavy.due, heavy.message.stamp));
            }
        }
    }

    /// Rolls back the last plan, which was refused. The messages of its heavy changes are retried later; the rest goes
    /// into the next plan. With `all`, the queued heavy changes are rolled back too.
    pub(crate) fn refused(&mut self, all: bool) {
        self.cursor_dirty |= self.cursor_underway;
        for heavy in self.changes.back(all) {
            if heavy.unread {
                self.stays_in_log(heavy.message.stamp);
                continue;
            }
            let (mut message, due) = (heavy.message, heavy.due);
            if message.ordinal.is_some() {
                self.parked.remove(&message.stamp);
                if message.deferred.is_none() {
                    message.deferred = Some(message.value.len());
                    self.deferred.0 += 1;
                    self.deferred.1 += message.value.len();
                }
                self.deferred_until.insert((due, message.stamp), message);
            } else {
                let (failed, bytes) = (message.failed, message.value.len());
                let parked = Parked { failed, first_failed_ms: 0, bytes, key: message.key };
                self.parked.entry(message.stamp).or_insert(parked).failed = failed;
                self.parked_until.insert((due, message.stamp));
            }
        }
    }
}
