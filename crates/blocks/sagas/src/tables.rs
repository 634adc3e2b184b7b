//! The key space tables of this crate. It owns the table numbers `0x0c00` to `0x0cff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0c00` | app, version | [`Stored`]: a definition that instances may have started with |
//! | `0x0c01` | app, workflow, schedule | [`Due`]: when the schedule starts the next instance |
//! | `0x0c02` | app | [`Names`]: the names that its sagas and workflows have had |
//! | `0x0c03` | app, workflow, trigger | [`Ledger`]: what a schedule has started and has yet to start |

use outrigger_jobs::timetable::Controls;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Table;
use outrigger_workflow::Destination;
use std::collections::BTreeMap;

pub(crate) const DEFINITIONS: Table<(StorageName, String), Stored> = Table::new(0x0c00);
pub(crate) const SCHEDULES: Table<(StorageName, String, String), Due> = Table::new(0x0c01);
pub(crate) const NAMES: Table<(StorageName,), Names> = Table::new(0x0c02);
pub(crate) const LEDGERS: Table<(StorageName, String, String), Ledger> = Table::new(0x0c03);

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Names {
    #[prost(btree_map = "string, message", tag = "1")]
    pub(crate) entries: BTreeMap<String, NameEntry>,
}

/// What is known of a name from the last time that it was loaded.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct NameEntry {
    /// See [`crate::first_names`].
    #[prost(string, tag = "1")]
    pub(crate) first_name: String,
    /// A hash of its steps and triggers.
    #[prost(string, optional, tag = "2")]
    pub(crate) fingerprint: Option<String>,
    /// The topics of its triggers.
    #[prost(string, repeated, tag = "3")]
    pub(crate) topics: Vec<String>,
    /// Since when runtimes have loaded documents without it.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) removed_at_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Stored {
    /// The definition, whose hash is the version.
    #[prost(string, tag = "1")]
    pub(crate) json: String,
    /// The topics on which it expects answers.
    #[prost(message, repeated, tag = "2")]
    pub(crate) reply_topics: Vec<Destination>,
    /// The sagas that had these steps when they were last loaded, by which a start recognises a rename.
    #[prost(string, repeated, tag = "3")]
    pub(crate) names: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Due {
    #[prost(uint64, tag = "1")]
    pub(crate) at_ms: u64,
}

/// The state of a schedule; see [`crate::ledger`]. Instances are known by their times, in milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Ledger {
    #[prost(message, required, tag = "1")]
    pub(crate) controls: Controls,
    /// The times that have come and are to start, the oldest first.
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) waiting_ms: Vec<u64>,
    /// The start that is decided, until its instance is known to exist.
    #[prost(message, optional, tag = "3")]
    pub(crate) starting: Option<Launch>,
    /// The instance that was started last, apart from backfills.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) last_ms: Option<u64>,
    /// The instances of backfills that are not known to have ended.
    #[prost(uint64, repeated, tag = "5")]
    pub(crate) backfilling_ms: Vec<u64>,
}

/// The start of an instance by a schedule.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Launch {
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
    #[prost(bool, tag = "2")]
    pub(crate) is_backfill: bool,
}
