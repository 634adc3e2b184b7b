//! The tables of the [search](crate::search).

use super::Mark;
use crate::names::EngineName;
use outrigger_keyspace::Table;

pub(crate) const TERMS: Table<(EngineName, u64, u64, String), Mark> = Table::new(0x0620);
pub(crate) const FAILURES: Table<(EngineName, u64, String), Failed> = Table::new(0x0621);
pub(crate) const SEARCH_INDEX: Table<(EngineName,), IndexState> = Table::new(0x0622);
pub(crate) const RETAGGED: Table<(EngineName, String), Retagged> = Table::new(0x0623);

/// A recent failure of an instance.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Failed {
    #[prost(fixed64, tag = "1")]
    pub(crate) cause: u64,
}

/// How far the search index of an app is built. With this row, the indexes by status and by time are complete.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct IndexState {
    #[prost(enumeration = "IndexPhase", tag = "1")]
    pub(crate) phase: i32,
    /// While it is being built: the id of the last instance that is indexed.
    #[prost(string, optional, tag = "2")]
    pub(crate) after: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum IndexPhase {
    /// It may lack rows, or have wrong ones.
    Outdated = 0,
    Building = 1,
    Complete = 2,
}

/// How far the existing instances of a workflow have been given the tags of its document.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Retagged {
    /// A hash of the document's `tags`.
    #[prost(fixed64, tag = "1")]
    pub(crate) rules: u64,
    /// The time of creation and the id after which instances are still to be examined.
    #[prost(uint64, tag = "2")]
    pub(crate) after_us: u64,
    #[prost(string, tag = "3")]
    pub(crate) after_id: String,
    /// Until when new instances are examined too.
    #[prost(uint64, tag = "4")]
    pub(crate) until_us: u64,
    #[prost(bool, tag = "5")]
    pub(crate) is_done: bool,
    /// Whether the instances that existed at the change have been examined.
    #[prost(bool, tag = "6")]
    pub(crate) has_caught_up: bool,
}
