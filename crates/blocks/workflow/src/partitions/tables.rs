//! The tables of partitions.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0670` | app | [`Guard`]: in the main store the map, in each other store a copy |
//! | `0x0671` | engine, slot | [`Owner`]: the fence of a partition's owner |
//! | `0x0672` | source, destination, stamp | [`Parcel`]: writes for another partition. The row belongs to the source |
//! | `0x0673` | destination, source | [`Received`]: the last parcel that was applied. The row belongs to the destination |
//! | `0x0674` | app, transfer, stamp | [`Changed`]: in the source of a transfer, the keys of one commit |
//! | `0x0675` | app | [`Intake`]: in the target of a transfer, how far the copy is |
//! | `0x067f` | app, store | in the main store, which runtime holds the store; see [`STORE_HOLDERS`] |
//!
//! A source or destination is an app and the number of a partition. The number after the last stands for the main store, and comes
//! with the app of the other end.

use super::map::Map;
use crate::names::EngineName;
use bytes::Bytes;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Corrupt, KeyRange, Stamp, Table, Write};

pub(super) const GUARDS: Table<(StorageName,), Guard> = Table::new(0x0670);
pub(crate) const OWNERS: Table<(EngineName, u32), Owner> = Table::new(0x0671);
pub(super) const OUTBOX: Table<(StorageName, u32, StorageName, u32, Stamp), Parcel> =
    Table::new(0x0672);
pub(super) const RECEIVED: Table<(StorageName, u32, StorageName, u32), Received> =
    Table::new(0x0673);
pub(super) const CHANGES: Table<(StorageName, u64, Stamp), Changed> = Table::new(0x0674);
pub(super) const INTAKES: Table<(StorageName,), Intake> = Table::new(0x0675);
/// The number of a table that is left to the [`StoreAccess`](super::StoreAccess). Its keys begin with an app.
pub const STORE_HOLDERS: u16 = 0x067f;

/// What a store knows about the partitions of an app.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Guard {
    /// The name of the store; empty for the main one.
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(message, required, tag = "2")]
    pub(super) map: Map,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Owner {
    /// The epoch of the slot in the main store.
    #[prost(uint64, tag = "1")]
    pub(crate) epoch: u64,
}

/// What one commit writes for another partition.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Parcel {
    #[prost(message, repeated, tag = "1")]
    pub(super) writes: Vec<StoredWrite>,
    /// What they depend on in the destination.
    #[prost(message, repeated, tag = "2")]
    pub(super) conditions: Vec<Unchanged>,
    /// The writes that take their place if a condition fails.
    #[prost(message, repeated, tag = "3")]
    pub(super) otherwise: Vec<StoredWrite>,
}

/// The condition that a row still has its revision, and that a range is still empty.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Unchanged {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) key: Bytes,
    #[prost(uint64, tag = "2")]
    pub(super) revision: u64,
    #[prost(message, required, tag = "3")]
    pub(super) empty: StoredRange,
}

impl Unchanged {
    pub(crate) fn new(key: Bytes, revision: u64, empty: KeyRange) -> Self {
        Self { key, revision, empty: empty.into() }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(super) struct Received {
    #[prost(uint64, tag = "1")]
    pub(super) revision: u64,
    #[prost(uint32, tag = "2")]
    pub(super) index: u32,
}

impl From<Stamp> for Received {
    fn from(stamp: Stamp) -> Self {
        Self { revision: stamp.revision, index: stamp.index.into() }
    }
}

impl Received {
    pub(super) fn includes(self, stamp: Stamp) -> bool {
        (stamp.revision, u32::from(stamp.index)) <= (self.revision, self.index)
    }
}

/// The keys that one commit has changed, as they are stored.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Changed {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub(super) keys: Vec<Bytes>,
    /// The ranges that it has deleted.
    #[prost(message, repeated, tag = "2")]
    pub(super) ranges: Vec<StoredRange>,
    #[prost(message, repeated, tag = "3")]
    pub(super) stamped: Vec<StampedKey>,
}

/// The key of a stamped write, apart from its revision. That is the one of the [`Changed`] row.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StampedKey {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) prefix: Bytes,
    #[prost(uint32, tag = "2")]
    pub(super) index: u32,
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) suffix: Bytes,
}

impl StampedKey {
    pub(super) fn at(&self, revision: u64) -> Bytes {
        let stamp = Stamp { revision, index: self.index as u16 }.to_bytes();
        [&self.prefix[..], &stamp[..], &self.suffix[..]].concat().into()
    }
}

/// How far the target of a transfer has copied.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Intake {
    #[prost(uint64, tag = "1")]
    pub(super) transfer: u64,
    /// The ranges of the source that are still to be copied.
    #[prost(message, repeated, tag = "2")]
    pub(super) pending: Vec<StoredRange>,
    /// The key of the last [`Changed`] that has been taken; empty before the first.
    #[prost(bytes = "bytes", tag = "3")]
    pub(super) last_change: Bytes,
    #[prost(uint64, tag = "4")]
    pub(super) copied_rows: u64,
    /// Whether the last step has found the source frozen, and nothing left to copy.
    #[prost(bool, tag = "5")]
    pub(super) is_complete: bool,
    /// The keys of the changes that have been taken, as far as they are still to be copied.
    #[prost(bytes = "bytes", repeated, tag = "6")]
    pub(super) changed_keys: Vec<Bytes>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoredRange {
    #[prost(bytes = "bytes", tag = "1")]
    start: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    end: Option<Bytes>,
}

impl From<KeyRange> for StoredRange {
    fn from(KeyRange { start, end }: KeyRange) -> Self {
        Self { start, end }
    }
}

impl From<StoredRange> for KeyRange {
    fn from(StoredRange { start, end }: StoredRange) -> Self {
        Self { start, end }
    }
}

/// A [`Write`] in a parcel.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct StoredWrite {
    #[prost(enumeration = "WriteKind", tag = "1")]
    kind: i32,
    /// The key, the prefix, or the start of the range.
    #[prost(bytes = "bytes", tag = "2")]
    key: Bytes,
    /// The suffix, or the end of the range.
    #[prost(bytes = "bytes", optional, tag = "3")]
    end: Option<Bytes>,
    #[prost(bytes = "bytes", tag = "4")]
    value: Bytes,
    #[prost(uint64, optional, tag = "5")]
    expires_ms: Option<u64>,
    #[prost(sint64, tag = "6")]
    delta: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum WriteKind {
    Put = 0,
    Delete = 1,
    DeleteRange = 2,
    Add = 3,
    PutStamped = 4,
}

impl From<Write> for StoredWrite {
    fn from(write: Write) -> Self {
        let of = |kind: WriteKind, key| Self { kind: kind.into(), key, ..Self::default() };
        let millis = |expires_at: Option<Wall>| expires_at.map(|time| time.0);
        match write {
            Write::Put { key, value, expires_at } => {
                Self { value, expires_ms: millis(expires_at), ..of(WriteKind::Put, key) }
            }
            Write::Delete { key } => of(WriteKind::Delete, key),
            Write::DeleteRange { range } => {
                Self { end: range.end, ..of(WriteKind::DeleteRange, range.start) }
            }
            Write::Add { key, delta } => Self { delta, ..of(WriteKind::Add, key) },
            Write::PutStamped { prefix, suffix, value, expires_at } => Self {
                end: Some(suffix),
                value,
                expires_ms: millis(expires_at),
                ..of(WriteKind::PutStamped, prefix)
            },
        }
    }
}

impl TryFrom<StoredWrite> for Write {
    type Error = Corrupt;

    fn try_from(stored: StoredWrite) -> Result<Self, Corrupt> {
        let StoredWrite { kind, key, end, value, expires_ms, delta } = stored;
        let expires_at = expires_ms.map(Wall);
        Ok(match WriteKind::try_from(kind).map_err(|_| Corrupt("not a kind of write"))? {
            WriteKind::Put => Self::Put { key, value, expires_at },
            WriteKind::Delete => Self::Delete { key },
            WriteKind::DeleteRange => Self::DeleteRange { range: KeyRange { start: key, end } },
            WriteKind::Add => Self::Add { key, delta },
            WriteKind::PutStamped => {
                Self::PutStamped { prefix: key, suffix: end.unwrap_or_default(), value, expires_at }
            }
        })
    }
}
