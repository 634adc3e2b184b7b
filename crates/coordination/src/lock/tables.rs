//! The tables of the locks.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0315` | store, barrier, stamp | [`ArrivalRow`]: a party that waits at a barrier, in the order of arrival |
//! | `0x0317` | store, resource, 0, grant or 0 | [`HolderRow`]: a holder of the lock |
//! | `0x0317` | store, resource, 1, stamp | [`WaiterRow`]: an entry of its queue, in the order of arrival |
//! | `0x0318` | store, owner, resource, grant | [`IndexRow`]: a lock that an owner waits for |
//! | `0x0319` | store, session, resource, grant | [`IndexRow`]: a lock that is held under a session |
//! | `0x031a` | store, barrier, arrival | [`PassedRow`]: a party that has passed the barrier |
//!
//! The holders of a lock and its queue are adjacent, so that one scan reads both. An uncontended exclusive lock is
//! always granted under the same key, so a scan has no deleted keys of earlier holders to skip.
//!
//! A grant is the random id of a request. Rows expire, so those of a process that dies go away. Rows of a lock held
//! under a session do not expire: they are void without it, and are removed when it is closed, by the next request for
//! the lock, or by a later session of the store (`sessions.rs`).
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use super::Mode;
use outrigger_keyspace::{Stamp, Table};

pub(super) const HOLDERS: Table<(String, String, u8, u64), HolderRow> = Table::new(0x0317);
pub(super) const WAITERS: Table<(String, String, u8, Stamp), WaiterRow> = Table::new(0x0317);
/// The third part of a holder's key.
pub(super) const HOLDS: u8 = 0;
/// The last part of the key of an exclusive holder that did not wait.
pub(super) const AT_ONCE: u64 = 0;
/// The third part of a waiter's key.
pub(super) const WAITS: u8 = 1;

pub(super) const OWNER_WAITS: Table<(String, String, String, u64), IndexRow> = Table::new(0x0318);

/// The locks to release when a session ends.
pub(super) const SESSION_LOCKS: Table<(String, String, String, u64), IndexRow> = Table::new(0x0319);

pub(super) const ARRIVALS: Table<(String, String, Stamp), ArrivalRow> = Table::new(0x0315);
pub(super) const PASSED: Table<(String, String, u64), PassedRow> = Table::new(0x031a);

/// A holder of a lock.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct HolderRow {
    /// Its owner.
    #[prost(string, tag = "1")]
    pub(super) owner: String,
    /// 0 for exclusive, 1 for shared, `n + 1` for a permit of a semaphore with `n` permits.
    #[prost(uint32, tag = "2")]
    pub(super) mode: u32,
    /// The fencing token; 0 means the revision that wrote this row.
    #[prost(uint64, tag = "3")]
    pub(super) token: u64,
    /// The requested lifetime, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub(super) ttl_ms: u64,
    /// How many times its owner has acquired it.
    #[prost(uint32, tag = "5")]
    pub(super) depth: u32,
    /// When it was granted, by the store's clock.
    #[prost(uint64, tag = "6")]
    pub(super) since_ms: u64,
    /// The session it is held under, in place of a lifetime; empty for none.
    #[prost(string, tag = "7")]
    pub(super) session: String,
    /// The id of the request that it was granted to.
    #[prost(fixed64, tag = "8")]
    pub(super) grant: u64,
}

/// An entry of the queue.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct WaiterRow {
    /// Its owner.
    #[prost(string, tag = "1")]
    pub(super) owner: String,
    /// As in [`HolderRow`].
    #[prost(uint32, tag = "2")]
    pub(super) mode: u32,
    /// The requested lifetime, in milliseconds from the grant.
    #[prost(uint64, tag = "3")]
    pub(super) ttl_ms: u64,
    /// The id of the request.
    #[prost(fixed64, tag = "6")]
    pub(super) grant: u64,
    /// As in [`HolderRow`].
    #[prost(string, tag = "5")]
    pub(super) session: String,
}

/// An index entry: an owner waits for a lock, or a session holds one. The key names both.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct IndexRow {
    /// The session without which this entry is void; empty for none.
    #[prost(string, tag = "1")]
    pub(super) session: String,
}

/// A party that waits at a barrier.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct ArrivalRow {
    /// Its name.
    #[prost(string, tag = "1")]
    pub(super) party: String,
    /// The total number of parties.
    #[prost(uint32, tag = "2")]
    pub(super) parties: u32,
    /// The random id of this arrival.
    #[prost(fixed64, tag = "4")]
    pub(super) arrival: u64,
}

/// A barrier has opened for a party; the row's revision is the generation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct PassedRow {
    /// The party's position in the order of arrival, from 0.
    #[prost(uint32, tag = "1")]
    pub(super) place: u32,
}

impl Mode {
    pub(super) fn number(self) -> u32 {
        match self {
            Self::Exclusive => 0,
            Self::Shared => 1,
            Self::Permit { of } => of.saturating_add(1),
        }
    }

    pub(super) fn from_number(number: u32) -> Self {
        match number {
            0 => Self::Exclusive,
            1 => Self::Shared,
            more => Self::Permit { of: more - 1 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{ARRIVALS, HOLDERS, HOLDS, OWNER_WAITS, PASSED, SESSION_LOCKS, WAITERS, WAITS};
    use outrigger_keyspace::Stamp;

    #[test]
    fn key_encoding_is_stable() {
        let text = |text: &str| text.to_owned();
        let holder = HOLDERS.key(&(text("s"), text("r"), HOLDS, 7));
        assert_eq!(holder[..9], [3, 0x17, b's', 0, 1, b'r', 0, 1, 0]);
        let waiter = WAITERS.key(&(text("s"), text("r"), WAITS, Stamp::default()));
        assert_eq!(waiter[..9], [3, 0x17, b's', 0, 1, b'r', 0, 1, 1]);
        assert_eq!(&ARRIVALS.key(&(text("s"), text("b"), Stamp::default()))[..2], [3, 0x15]);
        assert_eq!(&PASSED.key(&(text("s"), text("b"), 7))[..2], [3, 0x1a]);
        let owned = (text("s"), text("o"), text("r"), 7);
        assert_eq!(&OWNER_WAITS.key(&owned)[..2], [3, 0x18]);
        assert_eq!(&SESSION_LOCKS.key(&owned)[..2], [3, 0x19]);
    }
}
