//! The ledger's handling of failed messages: parking them, giving them up, and loading them again when they are due.
//!
//! A failed message is *parked*: copied into the tables of failed messages, and settled in the log. The floor moves on,
//! the front of the log can be deleted, and a poison message blocks nothing else however long it is retried.
//!
//! A full store has no space for copies and dead letters. Such messages are then *deferred*: they stay unsettled in the
//! log and are retried from memory, while acknowledgements are still committed. So consumers can drain a full store.

use super::{
    Ledger,
    changes::{Heavy, Purpose},
    pending::{Key, Pending},
};
use crate::tables::{Attempts, is_urgent};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::{Stamp, Write};

/// A message in the tables of failed messages.
#[derive(Clone, Debug)]
pub(super) struct Parked {
    pub(super) failed: u32,
    pub(super) first_failed_ms: u64,
    pub(super) bytes: usize,
    pub(super) key: Option<Key>,
}

impl Ledger {
    /// Adds a message that was parked before a restart; it may be retried at `due`.
    pub(crate) fn restore(&mut self, stamp: Stamp, record: &Attempts, due: Mono) {
        let key = Some(&*record.key).filter(|key| !key.is_empty()).map(|key| self.lanes().key(key));
        let bytes = usize::try_from(record.message_bytes).unwrap_or(usize::MAX);
        match &key {
            Some(key) if record.is_spilled() => return self.lanes().add_spilled(key, stamp, bytes),
            Some(key) => self.lanes().restore(key, stamp),
            None => {}
        }
        let parked =
            Parked { key, failed: record.failed, first_failed_ms: record.first_failed_ms, bytes };
        self.parked.insert(stamp, parked);
        self.parked_until.insert((due, stamp));
    }

    /// Adds the message that another writer parked, if `notice` names one, and deletes the notice with the next commit.
    pub(crate) fn noticed(&mut self, notice: Bytes, message: Option<(Stamp, Attempts, Mono)>) {
        if let Some((stamp, record, due)) = message
            && !self.parked.contains_key(&stamp)
            && !record.is_spilled()
        {
            self.restore(stamp, &record, due);
        }
        self.push_light(vec![Write::Delete { key: notice }], None);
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
        self.push_heavy(writes, Heavy { message, due: or_else, purpose: Purpose::GiveUp });
    }

    /// Parks `message` after the failure in `record`; it may be retried at `due`.
    pub(crate) fn park(&mut self, mut message: Pending, mut record: Attempts, due: Mono) {
        let bytes = message.value.len();
        let first_failed_ms = record.first_failed_ms;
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
        let [attempts, copy] = self.keys.park(message.stamp, &record, message.value.clone());

        // The first failure is noted in the message.
        let needs_copy = message.ordinal.is_some() || record.failed == 1;
        let writes = if needs_copy { vec![attempts, copy] } else { vec![attempts] };
        self.spill.is_worth_a_look = true;
        self.spill.unfailed.remove(&message.stamp);
        self.block(&message);
        self.push_heavy(writes, Heavy { message, due, purpose: Purpose::Retry });
    }

    fn unpark(&mut self, stamp: Stamp) -> Vec<Write> {
        self.parked.remove(&stamp);
        self.spill.unfailed.remove(&stamp);
        self.keys.unpark(stamp).into()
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

    /// Like [`Ledger::take_due`], for the parked messages whose next attempt `is_wanted`, whether it is due or not.
    pub(crate) fn take_parked(
        &mut self,
        limit: usize,
        is_wanted: impl Fn(Stamp, u32) -> bool,
    ) -> Vec<Stamp> {
        let is_taken = |&(_, stamp): &(Mono, Stamp)| {
            self.parked
                .get(&stamp)
                .is_some_and(|parked| is_wanted(stamp, parked.failed.saturating_add(1)))
        };
        self.parked_until.extract_if(.., is_taken).take(limit).map(|(_, stamp)| stamp).collect()
    }

    /// Whether a message that is to be loaded is still in the log; it is parked otherwise.
    pub(crate) fn is_in_log(&self, stamp: Stamp) -> bool {
        self.lanes.as_ref().and_then(|lanes| lanes.reads(stamp)).is_some()
    }

    /// Adds a loaded message; `value` is `None` if it is no longer stored.
    pub(crate) fn load(&mut self, stamp: Stamp, value: Option<Bytes>, now: Mono) {
        if self.is_in_log(stamp) {
            self.spill.is_worth_a_look = true;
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
                let ordinal = None;
                let failed = parked.failed;
                let deferred = None;
                let since = now;
                let urgent = is_urgent(&value);
                self.enter(Pending { stamp, ordinal, failed, deferred, since, key, urgent, value });
            }
            None => {
                let writes = self.unpark(stamp);
                self.push_light(writes, key.map(|key| (key, stamp)));
            }
        }
    }

    /// Reschedules a message whose load failed.
    pub(crate) fn due_again(&mut self, stamp: Stamp, due: Mono) {
        self.parked_until.insert((due, stamp));
    }

    /// Has `message` retried at `due`, although its failure is not stored.
    pub(super) fn defer(&mut self, mut message: Pending, due: Mono) {
        if message.ordinal.is_some() {
            self.parked.remove(&message.stamp);
            if message.deferred.is_none() {
                message.deferred = Some(message.value.len());
                self.deferred_count += 1;
                self.deferred_bytes += message.value.len();
            }
            self.deferred_until.insert((due, message.stamp), message);
        } else {
            let failed = message.failed;
            let parked =
                Parked { failed, first_failed_ms: 0, bytes: message.value.len(), key: message.key };
            self.parked.entry(message.stamp).or_insert(parked).failed = failed;
            self.parked_until.insert((due, message.stamp));
        }
    }

    /// Settles a parked message by deleting its rows.
    pub(super) fn settle_parked(&mut self, message: &Pending) {
        let writes = self.unpark(message.stamp);
        if let Some(key) = &message.key
            && self.lanes().is_next_parked(key)
        {
            // Deletes are committed in their order, so the next message cannot be settled without this one.
            self.push_light(writes, None);
            let turn = self.lanes().done(key);
            return self.follow(turn);
        }
        self.block(message);
        self.push_light(writes, message.key.clone().map(|key| (key, message.stamp)));
    }
}
