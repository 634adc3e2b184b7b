//! Ordering by key: a lane holds the messages of one key, which are delivered one after the other. Pure: no clock, no
//! store.
//!
//! ```text
//!   read, or due again --> held, in the order of the log --> ready for delivery ----> in flight ----+
//!                           ^                                                                      |
//!                           +-- blocked: failed, or its end is not committed yet <-----------------+
//! ```
//!
//! A message is released when no message of its lane is in flight and no earlier one is held or blocked. So at most one
//! delivery has messages of a key, and a failed message blocks only later ones of its key. Held messages stay unsettled
//! in the log; beyond a byte limit only their positions stay in memory, and they are read again when their turn comes.
//! Too many of them behind failing or slow ones are spilled (`spilled.rs`).

mod spilled;
mod spilled_queue;

use super::pending::{Key, Pending};
use bytes::Bytes;
use outrigger_keyspace::Stamp;
use spilled_queue::SpilledQueue;
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

/// Most messages of one lane that are read again at once.
const READ_AGAIN_MESSAGES_MAX: usize = 64;
/// Most bytes of them; one message may exceed this.
const READ_AGAIN_BYTES_MAX: usize = 256 * 1024;

/// The next step after a lane has changed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Nothing.
    Wait,
    /// This message is ready for delivery.
    Of(Pending),
    /// These messages (stamp and size) must be read again and passed to [`Lanes::fill`].
    Read(Vec<(Stamp, usize)>),
    /// The next messages of this key are spilled, and must be [taken](Lanes::take_spilled) and loaded.
    Spilled(Key),
}

/// The lanes of one group.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: HashMap<Key, Lane>,
    /// The key and size of each message that is being read again.
    reading: HashMap<Stamp, (Key, usize)>,
    /// The keys whose held messages [could be spilled](Lane::is_stalled).
    stalled: BTreeSet<Key>,
    /// The sum over all lanes.
    load: Load,
    /// How many bytes may be held in memory.
    bytes_max: usize,
}

/// Counts of held messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    messages: usize,
    /// In memory.
    bytes: usize,
    /// Messages that could join the batch of a ready message of their key.
    followers: usize,
    /// Spilled messages, which do not count as held.
    spilled: usize,
}

#[derive(Default)]
struct Lane {
    /// Released messages without a verdict.
    out: usize,
    /// Whether the released message is still queued.
    waits: bool,
    /// Whether its messages in flight are slow, and parked.
    is_slow: bool,
    blocked: BTreeSet<Stamp>,
    held: VecDeque<Held>,
    spilled: SpilledQueue,
    /// The number and bytes of held messages that are in memory.
    in_memory_count: usize,
    in_memory_bytes: usize,
}

struct Held {
    /// Without its value, if that is not in memory.
    message: Pending,
    in_memory: bool,
    bytes: usize,
}

impl Lanes {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Interns `text`.
    pub(crate) fn key(&self, text: &str) -> Key {
        self.lanes.get_key_value(text).map_or_else(|| text.into(), |(key, _)| Arc::clone(key))
    }

    /// How many messages are held.
    pub(crate) fn held(&self) -> usize {
        self.load.messages
    }

    /// How many held messages could join the batch of an earlier message.
    pub(crate) fn followers(&self) -> usize {
        self.load.followers
    }

    /// Adds a message that was read, or is due for a retry.
    pub(crate) fn enter(&mut self, key: &Key, message: Pending) -> Turn {
        let room = self.bytes_max.saturating_sub(self.load.bytes);
        self.change(key, |lane| {
            lane.blocked.remove(&message.stamp);
            // Keep the value of the next message, to avoid a second read, and of a parked one, which the log may no
            // longer have.
            let stays = lane.held.is_empty() && lane.out == 0 || message.ordinal.is_none();
            lane.hold(message, if stays { usize::MAX } else { room });
        });
        self.next(key)
    }

    /// Records that the released message is in flight.
    pub(crate) fn taken(&mut self, key: &Key) {
        self.change(key, |lane| lane.waits = false);
    }

    /// Takes the lane's next message, for the batch that has the previous one.
    pub(crate) fn follow(&mut self, key: &Key) -> Option<Pending> {
        self.change(key, |lane| {
            let message = lane.pop().ok()?;
            lane.out += 1;
            Some(message)
        })
    }

    /// Requeues a message that got no verdict.
    pub(crate) fn put_back(&mut self, key: &Key, message: Pending) -> Turn {
        self.change(key, |lane| {
            lane.out -= 1;
            lane.hold(message, usize::MAX);
        });
        self.next(key)
    }

    /// Records that a message in flight was settled.
    pub(crate) fn done(&mut self, key: &Key) -> Turn {
        self.change(key, |lane| lane.out -= 1);
        self.next(key)
    }

    /// Ends the delivery of the message `stamp`, which blocks later messages until it enters again or is unblocked.
    pub(crate) fn block(&mut self, key: &Key, stamp: Stamp) {
        self.change(key, |lane| {
            lane.out -= 1;
            lane.blocked.insert(stamp);
        });
    }

    /// Blocks the lane for a message that failed before a restart.
    pub(crate) fn restore(&mut self, key: &Key, stamp: Stamp) {
        if !planted(Bug::ForgetFailed) {
            self.change(key, |lane| lane.blocked.insert(stamp));
        }
    }

    /// Unblocks the lane: the message `stamp` is settled.
    pub(crate) fn unblock(&mut self, key: &Key, stamp: Stamp) -> Turn {
        self.change(key, |lane| lane.blocked.remove(&stamp));
        self.next(key)
    }

    /// The size of the message `stamp`, if it is being read again from the log.
    pub(crate) fn reads(&self, stamp: Stamp) -> Option<usize> {
        self.reading.get(&stamp).map(|(_, bytes)| *bytes)
    }

    /// Adds the value of a message that was read again. If it is no longer stored, the message is removed and returned.
    pub(crate) fn fill(&mut self, stamp: Stamp, value: Option<Bytes>) -> (Turn, Option<Pending>) {
        let Some((key, _)) = self.reading.remove(&stamp) else { return (Turn::Wait, None) };
        let lost = self.change(&key, |lane| lane.fill(stamp, value));
        (self.next(&key), lost)
    }

    fn next(&mut self, key: &Key) -> Turn {
        let mut turn = self.change(key, |lane| lane.next(key));
        if let Turn::Read(held) = &mut turn {
            if self.load.bytes >= self.bytes_max {
                held.truncate(1);
            }
            // Each read is registered, and asked for only if it is not under way already.
            for (stamp, bytes) in std::mem::take(held) {
                let is_under_way = self.reading.insert(stamp, (Arc::clone(key), bytes)).is_some();
                if !is_under_way {
                    held.push((stamp, bytes));
                }
            }
        }
        turn
    }

    /// Changes a lane, and updates the totals.
    fn change<T>(&mut self, key: &Key, change: impl FnOnce(&mut Lane) -> T) -> T {
        let lane = self.lanes.entry(Arc::clone(key)).or_default();
        let before = lane.load();
        let was_stalled = lane.is_stalled();
        let result = change(lane);
        lane.is_slow &= lane.out > 0 && !lane.waits;
        match (was_stalled, lane.is_stalled()) {
            (false, true) => drop(self.stalled.insert(Arc::clone(key))),
            (true, false) => drop(self.stalled.remove(key)),
            _ => {}
        }

        let after = lane.load();
        if lane.out == 0
            && lane.blocked.is_empty()
            && lane.held.is_empty()
            && lane.spilled.is_empty()
        {
            self.lanes.remove(key);
        }

        let count = |sum: &mut usize, before, after| *sum = *sum - before + after;
        count(&mut self.load.messages, before.messages, after.messages);
        count(&mut self.load.bytes, before.bytes, after.bytes);
        count(&mut self.load.followers, before.followers, after.followers);
        count(&mut self.load.spilled, before.spilled, after.spilled);
        result
    }
}

impl Lane {
    fn load(&self) -> Load {
        let followers = if self.waits { self.in_memory_count } else { 0 };
        Load {
            messages: self.held.len(),
            bytes: self.in_memory_bytes,
            followers,
            spilled: self.spilled.len(),
        }
    }

    /// Holds `message`; its value only if it fits into `room` and all earlier values are in memory.
    fn hold(&mut self, mut message: Pending, room: usize) {
        let bytes = message.value.len();
        let at = self.held.partition_point(|held| held.message.stamp < message.stamp);
        // The messages in memory are a prefix of the queue.
        let follows = at < self.held.len() || self.in_memory_count == self.held.len();
        let in_memory = room == usize::MAX || (bytes <= room && follows);
        if in_memory {
            self.in_memory_count += 1;
            self.in_memory_bytes += bytes;
        } else {
            message.value = Bytes::new();
        }
        self.held.insert(at, Held { message, in_memory, bytes });
    }

    /// Takes the first message, if it is in memory and no earlier one is blocked; the error says what to do instead.
    fn pop(&mut self) -> Result<Pending, Turn> {
        let Some(first) = self.held.front() else { return Err(Turn::Wait) };
        let blocked = self.blocked.first().is_some_and(|blocked| *blocked < first.message.stamp);
        let is_behind_spilled =
            self.spilled.first().is_some_and(|spilled| spilled < first.message.stamp);
        if is_behind_spilled || (blocked && !planted(Bug::Overtake)) {
            return Err(Turn::Wait);
        }
        if !first.in_memory {
            return Err(Turn::Read(self.unread()));
        }
        let Some(held) = self.held.pop_front() else { return Err(Turn::Wait) };

        self.in_memory_count -= 1;
        self.in_memory_bytes -= held.bytes;
        Ok(held.message)
    }

    /// The first messages, which are not in memory.
    fn unread(&self) -> Vec<(Stamp, usize)> {
        let mut bytes = 0;
        let first = self.held.iter().take(READ_AGAIN_MESSAGES_MAX).take_while(|held| {
            let fits = bytes <= READ_AGAIN_BYTES_MAX;
            bytes += held.bytes;
            fits && !held.in_memory
        });
        first.map(|held| (held.message.stamp, held.bytes)).collect()
    }

    /// Releases the next message, if possible.
    fn next(&mut self, key: &Key) -> Turn {
        if self.out > 0 {
            return Turn::Wait;
        }
        if self.is_next_spilled() {
            return Turn::Spilled(Arc::clone(key));
        }

        match self.pop() {
            Ok(message) => {
                self.out = 1;
                self.waits = true;
                Turn::Of(message)
            }
            Err(turn) => turn,
        }
    }

    /// Stores the value of a held message; without a value, removes and returns the message.
    fn fill(&mut self, stamp: Stamp, value: Option<Bytes>) -> Option<Pending> {
        let at = self.held.binary_search_by_key(&stamp, |held| held.message.stamp).ok()?;
        let Some(value) = value else { return self.held.remove(at).map(|held| held.message) };
        let held = self.held.get_mut(at)?;
        held.in_memory = true;
        held.message.value = value;
        self.in_memory_count += 1;
        self.in_memory_bytes += held.bytes;
        None
    }
}

/// Bugs that tests can plant here, to show that they detect them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A failed message does not block later ones.
    Overtake,
    /// After a restart it is not known which keys wait for a failed message.
    ForgetFailed,
}

#[cfg(not(test))]
fn planted(_: Bug) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

#[cfg(test)]
fn planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}
