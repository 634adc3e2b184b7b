//! The key space tables of this crate. It owns the table numbers `0x1200` to `0x12ff`. A type has its namespace in front, as an app has.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1200` | type, id, name | [`Job`]: a reminder |
//! | `0x1201` | type, slot, time, id, name | nothing: that reminder is due then |
//! | `0x1202` | type, id, name | [`LastCall`]: its last call has failed; expires |
//! | `0x1203` | type, slot, id | [`Claim`], or the marker of `timers.rs` |
//! | `0x1204` | instance, type, id | nothing: that instance of an app may have the actor in memory |
//! | `0x1205` | instance | [`Seen`] |
//! | `0x1206` | app, type | nothing: the app has hosted the type |
//! | `0x1207` | app | [`StoreName`] |
//! | `0x1208` | app, hash of a stored key | [`KeyOwner`]; expires with the key |

use outrigger_jobs::{Job, LastCall};
use outrigger_kernel::StorageName;
use outrigger_keyspace::Table;

/// How many slots each type has.
pub(crate) const SLOTS: u32 = 64;
/// The name of the lock store that holds the groups of actors.
pub(crate) const STORE: &str = "actors";

pub(crate) type DueKey = (String, u32, u64, String, String);

pub(crate) const REMINDERS: Table<(String, String, String), Job> = Table::new(0x1200);
pub(crate) const DUE: Table<DueKey, Nothing> = Table::new(0x1201);
pub(crate) const FAILING: Table<(String, String, String), LastCall> = Table::new(0x1202);
pub(crate) const CLAIMS: Table<(String, u32, String), Claim> = Table::new(0x1203);
pub(crate) const ACTIVATIONS: Table<(String, String, String), Nothing> = Table::new(0x1204);
pub(crate) const INSTANCES: Table<(String,), Seen> = Table::new(0x1205);
pub(crate) const TYPES: Table<(StorageName, String), Nothing> = Table::new(0x1206);
pub(crate) const STORES: Table<(StorageName,), StoreName> = Table::new(0x1207);
pub(crate) const KEY_OWNERS: Table<(StorageName, String), KeyOwner> = Table::new(0x1208);

pub(crate) fn slot_of(id: &str) -> u32 {
    crc32fast::hash(id.as_bytes()) % SLOTS
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Nothing {}

/// A turn that goes on at a former owner of its slot. It writes for as long as this row is unchanged, and the owner starts no other.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Claim {
    #[prost(string, tag = "1")]
    pub(crate) session: String,
    #[prost(string, tag = "2")]
    pub(crate) member: String,
    /// The chain of the calls that enter the turn; empty if none does.
    #[prost(string, tag = "3")]
    pub(crate) chain: String,
    /// When the owner takes the claim away, even if the session lasts.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) until_ms: Option<u64>,
}

/// When an instance of an app last hosted actors.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Seen {
    #[prost(uint64, tag = "1")]
    pub(crate) at_ms: u64,
}

/// The state store of the instance of an app that last began to host actors.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct StoreName {
    #[prost(string, tag = "1")]
    pub(crate) text: String,
    /// Where an external store keeps its keys, if that is known.
    #[prost(string, optional, tag = "2")]
    pub(crate) location: Option<String>,
}

/// The actor that has written a key which another could name too.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct KeyOwner {
    #[prost(string, tag = "1")]
    pub(crate) actor_type: String,
    #[prost(string, tag = "2")]
    pub(crate) id: String,
}
