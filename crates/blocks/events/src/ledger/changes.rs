//! The ledger's uncommitted changes, in two queues, and how they are batched into commits.
//!
//! A change has its own writes; acknowledging a message in the log only moves the cursor and is not a change. A change
//! is *light* if it only deletes, and *heavy* if it needs space: the copy of a failed message, or a dead letter.
//! Each queue is committed in its order. Between the two, order does not matter, since changes concern different messages.

use super::{Ledger, Pending, Plan, Rollback, pending::Key};
use crate::{
    limits::{HELD_MAX, IN_FLIGHT_MAX, MESSAGE_BYTES_MAX, OVERTAKING_MAX, WINDOW_MAX},
    tables::full_size,
    volume::Volume,
};
use outrigger_kernel::Mono;
use outrigger_keyspace::{Stamp, Write, limits::TRANSACTION_BYTES_MAX};
use std::collections::VecDeque;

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

/// The writes that follow from one verdict.
pub(super) struct Change {
    /// The number of the verdict.
    verdict: u64,
    writes: Vec<Write>,
    bytes: usize,
    pub(super) heavy: Option<Heavy>,
    /// The message whose key is unblocked once this is committed.
    pub(super) ends: Option<(Key, Stamp)>,
}

/// The message of a heavy change.
pub(super) struct Heavy {
    pub(super) message: Pending,
    /// When it may be retried: after it was parked, or because the store was full.
    pub(super) due: Mono,
    pub(super) purpose: Purpose,
}

/// What a heavy change does with its message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// It is parked after a failure.
    Retry,
    /// It becomes a dead letter.
    GiveUp,
    /// It is urgent, and is parked ahead of the read position.
    Overtake,
    /// It is parked because it waits for its key.
    Spill,
    /// It is parked while it is in flight, so that later messages of its key can be spilled.
    Slow,
}

/// The size of `writes` as the key space counts it.
fn size(writes: &[Write]) -> usize {
    let sizes = writes.iter().map(|write| match write {
        Write::Put { key, value, .. } => key.len() + value.len(),
        Write::Delete { key } | Write::Add { key, .. } => key.len() + 8,
        Write::PutStamped { prefix, suffix, value, .. } => {
            prefix.len() + Stamp::BYTES + suffix.len() + value.len()
        }
        Write::DeleteRange { range } => {
            range.start.len() + range.end.as_ref().map_or(0, bytes::Bytes::len)
        }
    });
    sizes.map(|bytes| bytes + KEY_OVERHEAD).sum()
}

/// The queued changes, and those of the running commit.
#[derive(Default)]
pub(super) struct Changes {
    light: VecDeque<Change>,
    heavy: VecDeque<Change>,
    /// The bytes of both queues.
    bytes: usize,
    underway: Vec<Change>,
    /// Whether the next commit should start at once: it unblocks a key, or changes did not fit into the last one.
    pub(super) awaited: bool,
}

impl Ledger {
    /// Queues the change of the next verdict, which a full store accepts too.
    pub(super) fn push_light(&mut self, writes: Vec<Write>, ends: Option<(Key, Stamp)>) {
        self.push(writes, None, ends);
    }

    /// Queues the change of the next verdict, which needs space.
    pub(super) fn push_heavy(&mut self, writes: Vec<Write>, heavy: Heavy) {
        let message = &heavy.message;
        let ends = match &message.key {
            Some(key) if heavy.purpose == Purpose::GiveUp => Some((key.clone(), message.stamp)),
            _ => None,
        };
        self.push(writes, Some(heavy), ends);
    }

    fn push(&mut self, writes: Vec<Write>, heavy: Option<Heavy>, ends: Option<(Key, Stamp)>) {
        self.verdict_count += 1;
        let changes = self.changes.get_or_insert_default();
        let bytes = size(&writes);
        changes.bytes += bytes;
        changes.awaited |= ends.is_some()
            || heavy
                .as_ref()
                .is_some_and(|heavy| matches!(heavy.purpose, Purpose::Overtake | Purpose::Spill));
        let queue = if heavy.is_some() { &mut changes.heavy } else { &mut changes.light };
        queue.push_back(Change { verdict: self.verdict_count, writes, bytes, heavy, ends });
    }
}

impl Changes {
    pub(super) fn any(&self, room: bool) -> bool {
        !self.light.is_empty() || (room && !self.heavy.is_empty())
    }

    pub(super) fn backlog(&self) -> Volume {
        Volume { count: self.light.len() + self.heavy.len(), bytes: self.bytes }
    }

    /// The number of queued heavy changes, and the bytes of all queued changes.
    pub(super) fn heavy(&self) -> Volume {
        Volume { count: self.heavy.len(), bytes: self.bytes }
    }

    /// Adds the changes of one commit to `plan`, up to `limit` of them.
    pub(super) fn take(&mut self, room: bool, limit: usize, plan: &mut Plan) {
        let mut bytes = 0;
        while self.underway.len() < limit && bytes <= COMMIT_BYTES {
            let heavy = if room { &mut self.heavy } else { &mut VecDeque::new() };
            let Some(mut change) = self.light.pop_front().or_else(|| heavy.pop_front()) else {
                break;
            };
            // A dead letter for a granted topic gets the payload of its claim check back.
            let letter =
                change.heavy.as_ref().filter(|heavy| matches!(heavy.purpose, Purpose::GiveUp));
            bytes += change.bytes.max(letter.map_or(0, |letter| full_size(&letter.message.value)));
            self.bytes -= change.bytes;
            plan.makes_room &= change.heavy.is_none();

            // A refused heavy change is rebuilt from its message; a light one keeps its writes.
            let writes = if change.heavy.is_some() {
                std::mem::take(&mut change.writes)
            } else {
                change.writes.clone()
            };
            plan.writes.extend(writes);
            self.underway.push(change);
        }

        let first = [self.light.front(), self.heavy.front()].into_iter().flatten();
        let first = first.map(|change| change.verdict).min();
        self.awaited = first.is_some();
        plan.covers = first.map_or(plan.covers, |verdict| verdict.saturating_sub(1));
    }

    /// The messages that the running commit settles in the log.
    pub(super) fn underway(&self) -> impl Iterator<Item = (u64, Stamp)> {
        let heavy = self.underway.iter().filter_map(|change| change.heavy.as_ref());
        heavy.filter_map(|heavy| Some((heavy.message.ordinal?, heavy.message.stamp)))
    }

    /// The messages that the running commit settles ahead of the read position.
    pub(super) fn underway_unread(&self) -> impl Iterator<Item = Stamp> {
        let heavy = self.underway.iter().filter_map(|change| change.heavy.as_ref());
        heavy.filter(|heavy| heavy.purpose == Purpose::Overtake).map(|heavy| heavy.message.stamp)
    }

    /// Takes the changes of the commit that succeeded.
    pub(super) fn done(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.underway)
    }

    /// Returns the heavy changes that are rolled back after a refused commit. Its light changes go first into the next commit.
    pub(super) fn back(&mut self, rollback: Rollback) -> Vec<Heavy> {
        let mut refused = Vec::new();
        self.awaited = true;
        for change in std::mem::take(&mut self.underway).into_iter().rev() {
            match change.heavy {
                Some(heavy) => refused.push(heavy),
                None => {
                    self.bytes += change.bytes;
                    self.light.push_front(change);
                }
            }
        }

        if rollback == Rollback::AlsoQueued {
            for change in std::mem::take(&mut self.heavy) {
                self.bytes -= change.bytes;
                refused.extend(change.heavy);
            }
        }
        refused
    }
}
