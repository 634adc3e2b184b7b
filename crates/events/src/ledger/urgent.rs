//! The ledger's handling of urgent (high-priority) messages that lie beyond its read position in the log.
//!
//! Each leaves the log as a failed one does, with a copy in the tables of failed messages, and is the next to be handed out. The
//! log is done with it in the same commit. When the reader comes to its place, it passes over it, as over any run that was
//! settled before a restart.

use super::{Ledger, Parked, Pending, changes::Heavy};
use crate::{
    ack_set::Span,
    limits::OVERTAKING_MAX,
    tables::{Attempts, stamped},
};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::{Record, Stamp, Write};

impl Ledger {
    /// How many more messages may leave the log unread.
    pub(crate) fn room_to_overtake(&self) -> usize {
        OVERTAKING_MAX.saturating_sub(self.restored.len() + self.overtaking)
    }

    /// Has the urgent message `stamp` leave the log, unless it was read or the group is done with it.
    pub(crate) fn overtake(&mut self, stamp: Stamp, value: Bytes, now: Mono) {
        let is_in = |span: &Span| (span.first..=span.last).contains(&stamp);
        if stamp <= self.read_to || self.restored.iter().any(is_in) {
            return;
        }
        let bytes = value.len();
        let parked = Parked { failed: 0, first_failed_ms: 0, bytes, key: None };
        self.parked.insert(stamp, parked);
        self.overtaking += 1;
        let message_bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let record = Attempts { message_bytes, ..Attempts::default() };
        let put =
            |prefix, value| Write::Put { key: stamped(prefix, stamp), value, expires_at: None };
        let writes = vec![
            put(&self.keys.attempts, record.encode_record()),
            put(&self.keys.parked, value.clone()),
        ];
        let message = Pending {
            stamp,
            ordinal: None,
            failed: 0,
            deferred: None,
            since: now,
            key: None,
            urgent: true,
            value,
        };
        self.changes.push_heavy(writes, Heavy { message, due: now, parks: true, unread: true });
    }

    /// It has left the log.
    pub(super) fn overtook(&mut self, message: Pending) {
        self.overtaking -= 1;
        self.settled_count += 1;
        let place = self.restored.partition_point(|span| span.first < message.stamp);
        self.restored.insert(place, Span::of(message.stamp));
        self.enter(message);
    }

    /// There was no room for its copy: it comes when the reader comes to it.
    pub(super) fn stays_in_log(&mut self, stamp: Stamp) {
        self.overtaking -= 1;
        self.parked.remove(&stamp);
    }
}
