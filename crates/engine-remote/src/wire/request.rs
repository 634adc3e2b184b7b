//! Client requests of the wire protocol.

use crate::limits::MANY_KEYS_MAX;
use bytes::Bytes;
use outrigger_keyspace::wire::{Malformed, Reader, Wire, layout};
use outrigger_keyspace::{CommitId, Direction, Durability, KeyRange, Level, Transaction, limits};
use std::sync::Arc;

/// A request. The response repeats `id`; snapshots and watches have numbers that the client chooses. A watch with
/// `catch_up` is notified immediately of the current revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    Read { id: u64, snapshot: u64, at: ReadAt, read: Read },
    Commit { id: u64, commit: Commit },
    Watch { watch: u64, catch_up: bool, range: KeyRange },
    Unwatch { watch: u64 },
    Release { snapshot: u64 },
    Cancel { id: u64 },
    Heartbeat { status: bool },
    Checkpoint { id: u64, path: Vec<u8> },
}

/// The tag of [`Request::Checkpoint`].
pub(super) const CHECKPOINT_TAG: u8 = 8;

layout! { Request, "unknown kind of request":
    1 Read { id, snapshot, at, read }
    2 Commit { id, commit }
    3 Watch { watch, catch_up, range }
    4 Unwatch { watch }
    5 Release { snapshot }
    6 Cancel { id }
    7 Heartbeat { status }
    8 Checkpoint { id, path }
}

/// On which snapshot a read takes place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadAt {
    /// The snapshot as it was pinned by an earlier read.
    Pinned,
    /// Like `Pinned`, but pins the snapshot at this level if no earlier read has.
    Fresh(Level),
}

/// What is read. `Pin` reads nothing and pins the snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    Pin,
    Get(Bytes),
    Many(Vec<Bytes>),
    Scan { range: KeyRange, limit: usize, direction: Direction },
}

/// A commit. If it may have been sent before, `resent` is the revision that the client knew at the first attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Commit {
    pub(crate) resent: Option<u64>,
    pub(crate) transaction: Arc<Transaction>,
}

impl Wire for ReadAt {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Pinned => out.push(0),
            Self::Fresh(Level::Linearizable) => out.push(1),
            Self::Fresh(Level::AtLeast(revision)) => {
                out.push(2);
                revision.put(out);
            }
            Self::Fresh(Level::Local) => out.push(3),
        }
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(match frame.take::<u8>()? {
            0 => Self::Pinned,
            1 => Self::Fresh(Level::Linearizable),
            2 => Self::Fresh(Level::AtLeast(frame.take()?)),
            3 => Self::Fresh(Level::Local),
            _ => return Err(Malformed("unknown consistency level")),
        })
    }
}

impl Wire for Read {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Pin => out.push(0),
            Self::Get(key) => {
                out.push(1);
                key.put(out);
            }
            Self::Many(keys) => {
                out.push(2);
                keys.put(out);
            }
            Self::Scan { range, limit, direction } => {
                out.push(if *direction == Direction::Forward { 3 } else { 4 });
                range.put(out);
                limit.put(out);
            }
        }
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        let direction = match frame.take::<u8>()? {
            0 => return Ok(Self::Pin),
            1 => return frame.take().map(Self::Get),
            2 => return frame.list(MANY_KEYS_MAX).map(Self::Many),
            3 => Direction::Forward,
            4 => Direction::Backward,
            _ => return Err(Malformed("unknown kind of read")),
        };
        let range = frame.take()?;
        let limit = frame.take::<usize>()?;
        // A scan returns at most one page, whatever the limit.
        Ok(Self::Scan { range, limit: limit.min(limits::PAGE_ENTRIES_MAX), direction })
    }
}

const MAKES_ROOM: u8 = 1;
const RELAXED: u8 = 2;
const HAS_ID: u8 = 4;
const RESENT: u8 = 8;

impl Wire for Commit {
    fn put(&self, out: &mut Vec<u8>) {
        // No `..`, so that a new field fails to compile until it is encoded here.
        let Transaction {
            read_revision,
            read_keys,
            read_ranges,
            writes,
            makes_room,
            id,
            durability,
        } = &*self.transaction;

        let flags = [
            (*makes_room, MAKES_ROOM),
            (*durability == Durability::Relaxed, RELAXED),
            (id.is_some(), HAS_ID),
            (self.resent.is_some(), RESENT),
        ];
        out.push(flags.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum());
        id.iter().for_each(|id| id.0.put(out));
        self.resent.iter().for_each(|known| known.put(out));
        read_revision.put(out);
        read_keys.put(out);
        read_ranges.put(out);
        writes.put(out);
    }
    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        let flags: u8 = frame.take()?;
        if flags > MAKES_ROOM | RELAXED | HAS_ID | RESENT {
            return Err(Malformed("unknown flag"));
        }

        let has = |flag: u8| flags & flag != 0;
        let id = if has(HAS_ID) { Some(CommitId(frame.take()?)) } else { None };
        let resent = if has(RESENT) { Some(frame.take()?) } else { None };
        let transaction = Transaction {
            read_revision: frame.take()?,
            read_keys: frame.take()?,
            read_ranges: frame.take()?,
            writes: frame.take()?,
            makes_room: has(MAKES_ROOM),
            id,
            durability: if has(RELAXED) { Durability::Relaxed } else { Durability::Flush },
        };
        Ok(Self { resent, transaction: Arc::new(transaction) })
    }
}
