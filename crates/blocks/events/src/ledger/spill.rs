//! Spilling: when too many messages wait behind failing or slow ones, they are parked too, so that the log can be read past them.
//!
//! ```text
//!   held in its lane --read again--> copied and settled in the log, one commit --> only its stamp is in memory
//!          ^                                                                             |
//!          +------------------ loaded like a failed message, when its turn comes --------+
//! ```
//!
//! A spilled message is stored as a failed one that has had no attempt. So a dispatcher of any release delivers it in order.
//!
//! A new dispatcher begins with the parked messages. So all earlier messages of a key must be parked before one is spilled. A failed
//! message is; a slow one is parked for this purpose, while it is in flight.

use super::{
    Ledger, Pending,
    changes::{Heavy, Purpose},
    lanes::Lanes,
    parking::Parked,
    pending::Key,
};
use crate::tables::{Attempts, Cursor, Message, StoredStamp};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::{Record, Stamp};
use std::collections::{BTreeMap, BTreeSet};

/// Once messages are spilled, more follow from this part of the limit on. Every held message makes the cursor longer.
const EARLY_SPILL_DIVISOR: usize = 32;
/// While so many messages wait to be loaded, each key loads only its next one.
const BUSY_LOADS: usize = 1_024;
/// How many failing messages the cursor names.
const FAILING_LISTED: usize = 100;

/// How far the spilling of one group of messages has come.
#[derive(Default)]
pub(super) struct Spill {
    /// Whether messages were read or parked since no more could be spilled.
    pub(super) is_worth_a_look: bool,
    /// The messages that are being read, each with its size.
    reading: Vec<(Pending, usize)>,
    /// How many wait for their commit.
    committing: usize,
    /// The messages in flight whose copies wait for their commit.
    copying: BTreeSet<Stamp>,
    /// The parked messages in memory that have not failed: loaded spilled ones, and slow ones.
    pub(super) unfailed: BTreeSet<Stamp>,
}

impl Ledger {
    /// How many messages are spilled.
    pub(crate) fn spilled(&self) -> usize {
        self.lanes.as_ref().map_or(0, Lanes::spilled)
    }

    /// How many of the [parked](Ledger::parked) messages have not failed, but were spilled or slow.
    pub(crate) fn parked_without_failure(&self) -> usize {
        self.spill.unfailed.len()
    }

    pub(crate) fn is_spilling(&self) -> bool {
        !self.spill.reading.is_empty() || self.spill.committing > 0
    }

    /// Chooses messages to spill, if too many are held. The caller reads them from the log, and passes them to [`Ledger::spill`].
    pub(crate) fn begin_spill(&mut self, held_max: usize, is_overfull: bool) -> Vec<Stamp> {
        let limit = if is_overfull || self.spilled() > 0 {
            held_max / EARLY_SPILL_DIVISOR
        } else {
            held_max
        };

        // A deferred message has failed, and is not parked.
        let must_wait = self.is_spilling() || self.deferred_count > 0;
        if !self.spill.is_worth_a_look || must_wait || self.held() < limit.max(1) {
            return Vec::new();
        }
        for stamp in self.lanes().unload() {
            self.parked.remove(&stamp);
            self.spill.unfailed.remove(&stamp);
        }
        self.spill.reading = self.lanes().take_for_spill();
        self.spill.is_worth_a_look = !self.spill.reading.is_empty();
        self.spill.reading.iter().map(|(message, _)| message.stamp).collect()
    }

    /// Queues the copies of the chosen messages. A message whose value is missing from `values` stays in the log.
    pub(crate) fn spill(&mut self, mut values: Vec<Option<Bytes>>) {
        // A full store has meanwhile refused to park a failed message. The copies would overtake it after a restart, so all stay in the log.
        if self.deferred_count > 0 {
            values.clear();
        }

        let mut values = values.into_iter();
        for (mut message, bytes) in std::mem::take(&mut self.spill.reading) {
            let Some(value) = values.next() else {
                self.hold_again(message, bytes);
                continue;
            };
            // One that is no longer stored becomes an empty message, which is skipped in its turn.
            message.value = value.unwrap_or_default();
            self.spill.committing += 1;
            self.queue_copy(message, Purpose::Spill);
        }
    }

    fn queue_copy(&mut self, message: Pending, purpose: Purpose) {
        let stored = Message::decode_record(message.value.clone()).unwrap_or_default();
        let record = Attempts {
            not_before_ms: stored.published_at_ms,
            message_bytes: message.value.len() as u64,
            key: message.key.as_deref().unwrap_or_default().to_owned(),
            ..Attempts::default()
        };
        let writes = self.keys.park(message.stamp, &record, message.value.clone()).into();
        self.push_heavy(writes, Heavy { message, due: Mono(0), purpose });
    }

    /// Parks those of the `slow` messages in flight that others wait for. Once that is committed, a second call lets the others be
    /// spilled.
    pub(crate) fn park_slow<'a>(&mut self, slow: impl Iterator<Item = &'a Pending>) {
        let mut parked = BTreeMap::<&Key, usize>::new();
        for message in slow {
            let Some(key) = &message.key else { continue };
            if message.deferred.is_some() || !self.lanes().holds_unspillable(key) {
                continue;
            }
            if message.ordinal.is_none() || self.spill.unfailed.contains(&message.stamp) {
                *parked.entry(key).or_default() += 1;
            } else if self.spill.copying.insert(message.stamp) {
                self.queue_copy(message.clone(), Purpose::Slow);
            }
        }

        for (key, count) in parked {
            self.lanes().mark_slow(key, count);
            self.spill.is_worth_a_look = true;
        }
    }

    /// Whether one of `messages` is being parked in flight. Its verdict has to wait for that commit.
    pub(crate) fn is_parking_any(&self, messages: &[Pending]) -> bool {
        messages.iter().any(|message| self.spill.copying.contains(&message.stamp))
    }

    /// Notes in `messages` which of them were parked while they were in flight.
    pub(crate) fn note_parked(&self, messages: &mut [Pending]) {
        // A redriven copy has the stamp of its original, and is never parked in flight.
        let originals = messages.iter_mut().filter(|message| message.deferred.is_none());
        for message in originals.filter(|message| self.spill.unfailed.contains(&message.stamp)) {
            message.ordinal = None;
        }
    }

    pub(super) fn slow_committed(&mut self, message: Pending) {
        self.spill.copying.remove(&message.stamp);
        self.add_unfailed(message.stamp, message.value.len(), message.key);
    }

    pub(super) fn slow_refused(&mut self, stamp: Stamp) {
        self.spill.copying.remove(&stamp);
    }

    fn add_unfailed(&mut self, stamp: Stamp, bytes: usize, key: Option<Key>) {
        self.parked.insert(stamp, Parked { failed: 0, first_failed_ms: 0, bytes, key });
        self.spill.unfailed.insert(stamp);
    }

    /// Forgets all but the stamp of a message whose copy was committed.
    pub(super) fn spill_committed(&mut self, message: &Pending) {
        self.spill.committing -= 1;
        let Some(key) = &message.key else { return };
        self.lanes().add_spilled(key, message.stamp, message.value.len());
        let turn = self.lanes().unblock(key, message.stamp);
        self.follow(turn);
    }

    pub(super) fn spill_refused(&mut self, message: Pending) {
        self.spill.committing -= 1;
        let bytes = message.value.len();
        self.hold_again(message, bytes);
    }

    fn hold_again(&mut self, message: Pending, bytes: usize) {
        let turn = self.lanes().hold_again(message, bytes);
        self.follow(turn);
    }

    /// Has the next spilled messages of `key` loaded.
    pub(super) fn load_spilled(&mut self, key: &Key) {
        let only_one = self.parked_until.len() >= BUSY_LOADS;
        for (stamp, bytes) in self.lanes().take_spilled(key, only_one) {
            if self.parked.contains_key(&stamp) {
                // A redrive of the same message has replaced its copy.
                let turn = self.lanes().unblock(key, stamp);
                self.follow(turn);
                continue;
            }
            self.add_unfailed(stamp, bytes, Some(key.clone()));
            self.parked_until.insert((Mono(0), stamp));
        }
        self.cursor_dirty = true;
    }

    /// Lets the keys go on that have only spilled messages, once all are [restored](Ledger::restore).
    pub(crate) fn resume_spilled(&mut self, stored: &Cursor) {
        self.cursor_dirty |= stored.spilled != self.spilled() as u64;
        for turn in self.lanes.as_mut().map(Lanes::resume_spilled).unwrap_or_default() {
            self.follow(turn);
        }
    }

    /// A cursor with only what reports need to know of spilled messages.
    pub(super) fn spill_summary(&self) -> Cursor {
        let spilled = (self.spilled() + self.spill.committing) as u64;
        if spilled == 0 {
            return Cursor::default();
        }
        let failing = self.parked.iter().filter(|(_, parked)| parked.failed > 0);
        let failing =
            failing.map(|(stamp, _)| StoredStamp::from(*stamp)).take(FAILING_LISTED).collect();
        Cursor { spilled, failing, ..Cursor::default() }
    }
}
