//! The key space tables of this crate. It owns the table numbers `0x0c00` to `0x0cff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0c00` | app, version | [`Stored`]: a definition that instances may have started with |
//! | `0x0c01` | app, workflow, schedule | [`Due`]: when the schedule starts the next instance |

use outrigger_keyspace::Table;
use outrigger_workflow::Destination;

pub(crate) const DEFINITIONS: Table<(String, String), Stored> = Table::new(0x0c00);
pub(crate) const SCHEDULES: Table<(String, String, String), Due> = Table::new(0x0c01);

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
