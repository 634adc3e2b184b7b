//! Ordering by key: a lane holds the messages of one key, which are delivered one after the other. Pure: no clock, no
//! store.
//!
//! ```text
//!   read, or due again --> held, in the order of the log --> next to be handed out --> handed out --+
//!                           ^                                                                      |
//!                           +-- blocked: failed, or its end is not committed yet <-----------------+
//! ```
//!
//! A message is let through when nothing of its lane is handed out and nothing before it is held or blocked. So at most one
//! delivery has messages of a key, and one that fails holds up those behind it and no others. What is held stays unsettled in
//! the log; beyond a number of bytes only its place is in memory, and it is read again when its turn comes.

use crate::ledger::Pending;
use bytes::Bytes;
use outrigger_keyspace::Stamp;
use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

/// By which messages belong together.
pub(crate) type Key = Arc<str>;

/// Most messages of one lane read again at once, and most bytes of them, the first aside.
const READ_AGAIN: (usize, usize) = (64, 256 * 1024);

/// What a change of a lane leads to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// Nothing.
    Wait,
    /// This message is the next to be handed out.
    Of(Pending),
    /// These have to be read again, and given to [`Lanes::fill`]; with their bytes.
    Read(Vec<(Stamp, usize)>),
}

/// The lanes of one group.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: HashMap<Key, Lane>,
    /// What is being read again, and its bytes.
    reading: HashMap<Stamp, (Key, usize)>,
    /// Of all lanes.
    load: Load,
    /// How many bytes may be held in memory.
    bytes_max: usize,
}

/// What lanes hold.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Load {
    messages: usize,
    /// In memory.
    bytes: usize,
    /// Messages that could be handed out together with one that waits for it.
    followers: usize,
}

#[derive(Default)]
struct Lane {
    /// Messages that were let through and are not judged.
    out: usize,
    /// Whether that is one which still waits to be handed out.
    waits: bool,
    blocked: BTreeSet<Stamp>,
    held: VecDeque<Held>,
    /// How many of these are in memory, and their bytes.
    here: (usize, usize),
}

struct Held {
    /// Without its value, if that is not in memory.
    message: Pending,
    is_here: bool,
    bytes: usize,
}

impl Lanes {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// `text` as a key.
    pub(crate) fn key(&self, text: &str) -> Key {
        self.lanes.get_key_value(text).map_or_else(|| text.into(), |(key, _)| Arc::clone(key))
    }

    /// How many messages are held.
    pub(crate) fn held(&self) -> usize {
        self.load.messages
    }

    /// How many held messages could be handed out together with one before them.
    pub(crate) fn followers(&self) -> usize {
        self.load.followers
    }

    /// `message` was read, or may be tried again.
    pub(crate) fn enter(&mut self, key: &Key, message: Pending) -> Turn {
        let room = self.bytes_max.saturating_sub(self.load.bytes);
        self.change(key, |lane| {
            lane.blocked.remove(&message.stamp);
            // Nothing that is next is read twice, nor can be what the log is done with.
            let stays = lane.held.is_empty() && lane.out == 0 || message.ordinal.is_none();
            lane.hold(message, if stays { usize::MAX } else { room });
        });
        self.next(key)
    }

    /// The message that was let through is handed out.
    pub(crate) fn taken(&mut self, key: &Key) {
        self.change(key, |lane| lane.waits = false);
    }

    /// Another message for the delivery that the last one of its lane goes out with.
    pub(crate) fn follow(&mut self, key: &Key) -> Option<Pending> {
        self.change(key, |lane| {
            let message = lane.pop().ok()?;
            lane.out += 1;
            Some(message)
        })
    }

    /// `message` was handed out and not judged.
    pub(crate) fn put_back(&mut self, key: &Key, message: Pending) -> Turn {
        self.change(key, |lane| {
            lane.out -= 1;
            lane.hold(message, usize::MAX);
        });
        self.next(key)
    }

    /// One that was handed out is done with.
    pub(crate) fn done(&mut self, key: &Key) -> Turn {
        self.change(key, |lane| lane.out -= 1);
        self.next(key)
    }

    /// The message `stamp` is no longer handed out, and holds up those behind it until it enters again or is unblocked.
    pub(crate) fn block(&mut self, key: &Key, stamp: Stamp) {
        self.change(key, |lane| {
            lane.out -= 1;
            lane.blocked.insert(stamp);
        });
    }

    /// The same of a message that failed before a restart.
    pub(crate) fn restore(&mut self, key: &Key, stamp: Stamp) {
        if !planted(Bug::ForgetFailed) {
            self.change(key, |lane| lane.blocked.insert(stamp));
        }
    }

    /// The message `stamp` is done with.
    pub(crate) fn unblock(&mut self, key: &Key, stamp: Stamp) -> Turn {
        self.change(key, |lane| lane.blocked.remove(&stamp));
        self.next(key)
    }

    /// The bytes of `stamp`, if it is to be read again out of the log.
    pub(crate) fn reads(&self, stamp: Stamp) -> Option<usize> {
        self.reading.get(&stamp).map(|(_, bytes)| *bytes)
    }

    /// A message was read again. One that is not there any more is answered, and done with.
    pub(crate) fn fill(&mut self, stamp: Stamp, value: Option<Bytes>) -> (Turn, Option<Pending>) {
        let Some((key, _)) = self.reading.remove(&stamp) else { return (Turn::Wait, None) };
        let lost = self.change(&key, |lane| lane.fill(stamp, value));
        (self.next(&key), lost)
    }

    fn next(&mut self, key: &Key) -> Turn {
        let mut turn = self.change(key, Lane::next);
        if let Turn::Read(held) = &mut turn {
            if self.load.bytes >= self.bytes_max {
                held.truncate(1);
            }
            let reading = |&(stamp, bytes): &(Stamp, usize)| {
                self.reading.insert(stamp, (Arc::clone(key), bytes)).is_none()
            };
            held.retain(reading);
        }
        turn
    }

    /// Changes a lane, and keeps count.
    fn change<T>(&mut self, key: &Key, change: impl FnOnce(&mut Lane) -> T) -> T {
        let lane = self.lanes.entry(Arc::clone(key)).or_default();
        let before = lane.load();
        let answer = change(lane);
        let after = lane.load();
        if lane.out == 0 && lane.blocked.is_empty() && lane.held.is_empty() {
            self.lanes.remove(key);
        }
        let count = |sum: &mut usize, before, after| *sum = *sum - before + after;
        count(&mut self.load.messages, before.messages, after.messages);
        count(&mut self.load.bytes, before.bytes, after.bytes);
        count(&mut self.load.followers, before.followers, after.followers);
        answer
    }
}

impl Lane {
    fn load(&self) -> Load {
        let followers = if self.waits { self.here.0 } else { 0 };
        Load { messages: self.held.len(), bytes: self.here.1, followers }
    }

    /// Holds `message`; its value only if there is room for it, and for those before it.
    fn hold(&mut self, mut message: Pending, room: usize) {
        let bytes = message.value.len();
        let at = self.held.partition_point(|held| held.message.stamp < message.stamp);
        // Those in memory are the first ones.
        let follows = at < self.held.len() || self.here.0 == self.held.len();
        let is_here = room == usize::MAX || (bytes <= room && follows);
        if is_here {
            self.here.0 += 1;
            self.here.1 += bytes;
        } else {
            message.value = Bytes::new();
        }
        self.held.insert(at, Held { message, is_here, bytes });
    }

    /// The first message, if it is in memory and nothing before it is blocked; else what has to be read again for it.
    fn pop(&mut self) -> Result<Pending, Turn> {
        let Some(first) = self.held.front() else { return Err(Turn::Wait) };
        let blocked = self.blocked.first().is_some_and(|blocked| *blocked < first.message.stamp);
        if blocked && !planted(Bug::Overtake) {
            return Err(Turn::Wait);
        }
        if !first.is_here {
            return Err(Turn::Read(self.unread()));
        }
        let Some(held) = self.held.pop_front() else { return Err(Turn::Wait) };
        self.here.0 -= 1;
        self.here.1 -= held.bytes;
        Ok(held.message)
    }

    /// The first messages, which are not in memory.
    fn unread(&self) -> Vec<(Stamp, usize)> {
        let mut bytes = 0;
        let first = self.held.iter().take(READ_AGAIN.0).take_while(|held| {
            let fits = bytes <= READ_AGAIN.1;
            bytes += held.bytes;
            fits && !held.is_here
        });
        first.map(|held| (held.message.stamp, held.bytes)).collect()
    }

    /// Whose turn it is.
    fn next(&mut self) -> Turn {
        if self.out > 0 {
            return Turn::Wait;
        }
        match self.pop() {
            Ok(message) => {
                (self.out, self.waits) = (1, true);
                Turn::Of(message)
            }
            Err(turn) => turn,
        }
    }

    /// Takes in the value of a held message, or answers the message.
    fn fill(&mut self, stamp: Stamp, value: Option<Bytes>) -> Option<Pending> {
        let at = self.held.binary_search_by_key(&stamp, |held| held.message.stamp).ok()?;
        let Some(value) = value else { return self.held.remove(at).map(|held| held.message) };
        let held = self.held.get_mut(at)?;
        held.is_here = true;
        held.message.value = value;
        self.here.0 += 1;
        self.here.1 += held.bytes;
        None
    }
}

/// Mistakes that tests can plant here, to show that they are found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bug {
    /// A message that failed does not hold up those behind it.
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
