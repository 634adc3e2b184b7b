//! The tables of flow control.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0650` | engine, group, rank, arrival, instance | [`Mark`]: the instance is queued |
//! | `0x0651` | engine, group, instance | [`Place`]: the instance counts against the concurrency |
//! | `0x0652` | engine, slot, time, workflow, hash of the key | [`Mark`]: the gate of the group is to look at it then |
//! | `0x0653` | engine, group | [`Window`]: the recent starts, for a rate; it expires |
//! | `0x0654` | engine, workflow | [`Settings`]: the flow, for other apps |
//!
//! A key is users' data, so the rows have only its hash. Its text is in the records of its instances, and is purged with them.

use super::window::Window;
use crate::{
    names::EngineName,
    tables::{Mark, SLOTS, put},
};
use outrigger_keyspace::{Corrupt, KeyPart, KeyReader, Table, Write};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) const QUEUED: Table<(EngineName, Group, u32, u64, String), Mark> = Table::new(0x0650);
pub(crate) const PLACES: Table<(EngineName, Group, String), Place> = Table::new(0x0651);
pub(crate) const GATES: Table<(EngineName, u32, u64, String, u64), Mark> = Table::new(0x0652);
pub(super) const WINDOWS: Table<(EngineName, Group), Window> = Table::new(0x0653);
pub(super) const SETTINGS: Table<(EngineName, String), Settings> = Table::new(0x0654);

/// No document has a longer name, and a key could not hold every name that a client sends.
pub(crate) const NAME_BYTES_MAX: usize = 1_024;
/// The time of a gate's timer that is due at once. It is constant, so that a group has one such row however busy it is.
pub(super) const AT_ONCE: u64 = 0;

/// The instances of one workflow and key. In a stored key it begins with its slot.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group {
    pub(crate) workflow: String,
    pub(super) key_hash: u64,
}

impl Group {
    pub(super) fn new(workflow: &str, key_hash: u64) -> Self {
        Self { workflow: workflow.to_owned(), key_hash }
    }

    fn digest(&self) -> u64 {
        xxh3_64_with_seed(self.workflow.as_bytes(), self.key_hash)
    }

    /// The slot whose owner runs the group's gate.
    fn slot(&self) -> u32 {
        (self.digest() % u64::from(SLOTS)) as u32
    }

    /// Tells this group of `engine` from the groups of all apps.
    pub(super) fn id(&self, engine: &EngineName) -> u64 {
        xxh3_64_with_seed(engine.as_bytes(), self.digest())
    }

    /// The prefix of the group's rows.
    pub(super) fn of(&self, engine: &EngineName) -> (EngineName, Self) {
        (engine.clone(), self.clone())
    }

    /// The write that has the gate look at the group at `due_us`.
    pub(super) fn gate_write(&self, engine: &EngineName, due_us: u64) -> Write {
        let key = (engine.clone(), self.slot(), due_us, self.workflow.clone(), self.key_hash);
        put(GATES.key(&key), &Mark {})
    }
}

impl KeyPart for Group {
    fn write(&self, out: &mut Vec<u8>) {
        KeyPart::write(&self.slot(), out);
        KeyPart::write(&self.workflow, out);
        KeyPart::write(&self.key_hash, out);
    }

    fn read(reader: &mut KeyReader<'_>) -> Result<Self, Corrupt> {
        let _slot: u32 = KeyPart::read(reader)?;
        Ok(Self { workflow: KeyPart::read(reader)?, key_hash: KeyPart::read(reader)? })
    }
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Place {
    /// When the instance got it.
    #[prost(uint64, tag = "1")]
    pub(super) since_us: u64,
    /// Whether the instance waits for a worker to take its first turn.
    #[prost(bool, tag = "2")]
    pub(super) is_pending: bool,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Settings {
    #[prost(string, tag = "1")]
    pub(super) json: String,
    #[prost(string, optional, tag = "2")]
    pub(super) first_name: Option<String>,
}
