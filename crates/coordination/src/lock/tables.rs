//! The tables of the locks.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0315` | store, barrier, stamp | [`ArrivalRow`]: a party that waits at a barrier, in the order of arrival |
//! | `0x0317` | store, resource, 0, grant or 0 | [`HolderRow`]: a holder of the lock |
//! | `0x0317` | store, resource, 1, stamp | [`WaiterRow`]: an entry of its queue, in the order of arrival |
//! | `0x0318` | store, owner, resource, grant | [`OwnedRow`]: what an owner waits for |
//! | `0x0319` | store, session, resource, grant | [`OwnedRow`]: what is held under a session |
//! | `0x031a` | store, barrier, arrival | [`PassedRow`]: that a party may go on |
//!
//! The holders of a lock and its queue lie side by side, so that one read shows both. A lock that is free, and wanted alone, is
//! always granted under the same key, which leaves nothing between one holder and the next to be read through.
//!
//! A grant is a random number, one for each request. Rows expire by themselves, so what a process leaves behind
//! when it dies goes away. Those of a lock held under a session do not: they are worth nothing without it, and are removed when it
//! is closed, by the next request for the lock, or by a later session of the store (`sessions.rs`).
//!
//! Records are protocol buffers, so that later releases can add fields; the number of a removed field is never reused.

use super::Mode;
use outrigger_keyspace::{Stamp, Table};

pub(super) const HOLDERS: Table<(String, String, u8, u64), HolderRow> = Table::new(0x0317);
pub(super) const WAITERS: Table<(String, String, u8, Stamp), WaiterRow> = Table::new(0x0317);
/// The third part of a holder's key.
pub(super) const HOLDS: u8 = 0;
/// The last part of the key of a holder that has the lock alone and never waited for it.
pub(super) const AT_ONCE: u64 = 0;
/// The third part of a waiter's key.
pub(super) const WAITS: u8 = 1;

pub(super) const OWNER_WAITS: Table<(String, String, String, u64), OwnedRow> = Table::new(0x0318);

/// What is to be released when a session ends.
pub(super) const SESSION_LOCKS: Table<(String, String, String, u64), OwnedRow> = Table::new(0x0319);

pub(super) const ARRIVALS: Table<(String, String, Stamp), ArrivalRow> = Table::new(0x0315);
pub(super) const PASSED: Table<(String, String, u64), PassedRow> = Table::new(0x031a);

/// A lock held.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct HolderRow {
    /// Its owner.
    #[prost(string, tag = "1")]
    pub(super) owner: String,
    /// 0 exclusive, 1 shared, from 2 on a permit of one less than that many.
    #[prost(uint32, tag = "2")]
    pub(super) mode: u32,
    /// The fencing token; 0 where it is the revision that wrote this row.
    #[prost(uint64, tag = "3")]
    pub(super) token: u64,
    /// How long it was asked for, in milliseconds.
    #[prost(uint64, tag = "4")]
    pub(super) ttl_ms: u64,
    /// How many times its owner has acquired it.
    #[prost(uint32, tag = "5")]
    pub(super) depth: u32,
    /// Since when, in the store's time.
    #[prost(uint64, tag = "6")]
    pub(super) since_ms: u64,
    /// The session it is held under, in place of a lifetime; empty for none.
    #[prost(string, tag = "7")]
    pub(super) session: String,
    /// Which request of the owner it was granted to.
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
    /// For how long the lock is wanted, in milliseconds from its grant.
    #[prost(uint64, tag = "3")]
    pub(super) ttl_ms: u64,
    /// The grant it waits for.
    #[prost(fixed64, tag = "6")]
    pub(super) grant: u64,
    /// As in [`HolderRow`].
    #[prost(string, tag = "5")]
    pub(super) session: String,
}

/// That an owner has to do with a lock; the key says which.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct OwnedRow {
    /// The session without which this is worth nothing; empty for none.
    #[prost(string, tag = "1")]
    pub(super) session: String,
}

/// A party that waits at a barrier.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct ArrivalRow {
    /// Its name.
    #[prost(string, tag = "1")]
    pub(super) party: String,
    /// For how many in all.
    #[prost(uint32, tag = "2")]
    pub(super) parties: u32,
    /// Which of all arrivals this is.
    #[prost(fixed64, tag = "4")]
    pub(super) arrival: u64,
}

/// That a barrier has opened for a party; the revision says in which generation.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct PassedRow {
    /// As which of them it had arrived, from 0.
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

    pub(super) fn of_number(number: u32) -> Self {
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
    fn keys_are_where_they_always_were() {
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
