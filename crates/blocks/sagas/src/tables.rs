//! The key space tables of this crate. It owns the table numbers `0x0c00` to `0x0cff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0c00` | app, version | [`Stored`]: a definition that instances may have started with |
//! | `0x0c01` | app, workflow, schedule | [`Due`]: when the schedule starts the next instance |
//! | `0x0c02` | app | [`Names`]: the names that its sagas and workflows have had |

use outrigger_keyspace::Table;
use outrigger_workflow::Destination;
use std::collections::BTreeMap;

pub(crate) const DEFINITIONS: Table<(String, String), Stored> = Table::new(0x0c00);
pub(crate) const SCHEDULES: Table<(String, String, String), Due> = Table::new(0x0c01);
pub(crate) const NAMES: Table<(String,), Names> = Table::new(0x0c02);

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
