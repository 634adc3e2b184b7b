//! The ledger's handling of urgent (high-priority) messages that lie beyond its read position in the log.
//!
//! Each is parked like a failed message, and settled in the log by the same commit; it is then delivered next. The
//! reader later skips its position, as it skips any run that was settled before a restart.

use super::{
    Ledger, Pending,
    changes::{Heavy, Purpose},
    parking::Parked,
};
use crate::{
    limits::OVERTAKING_MAX,
    tables::{Attempts, Span},
};
use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::Stamp;

impl Ledger {
    /// How many more urgent messages may be parked ahead of the read position.
    pub(crate) fn room_to_overtake(&self) -> usize {
        OVERTAKING_MAX.saturating_sub(self.restored.len() + self.overtaking)
    }

    /// Parks the urgent message `stamp`, unless it was read or settled already.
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
        let writes = self.keys.park(stamp, &record, value.clone()).into();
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
        self.push_heavy(writes, Heavy { message, due: now, purpose: Purpose::Overtake });
    }

    /// Queues an urgent message whose copy was committed.
    pub(super) fn overtook(&mut self, message: Pending) {
        self.overtaking -= 1;
        self.settled_count += 1;
        let place = self.restored.partition_point(|span| span.first < message.stamp);
        self.restored.insert(place, Span::of(message.stamp));
        self.enter(message);
    }

    /// Forgets an urgent message whose copy was refused: it is delivered in log order.
    pub(super) fn stays_in_log(&mut self, stamp: Stamp) {
        self.overtaking -= 1;
        self.parked.remove(&stamp);
    }
}
