//! The stored record of a configuration version. Field numbers never change their meaning.

use std::collections::BTreeMap;

/// A version of a key.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct VersionRow {
    /// Its number, from 1.
    #[prost(uint64, tag = "1")]
    pub(crate) number: u64,
    /// The value; absent for a deletion.
    #[prost(string, optional, tag = "2")]
    pub(crate) value: Option<String>,
    /// What was said beside the value.
    #[prost(btree_map = "string, string", tag = "3")]
    pub(crate) metadata: BTreeMap<String, String>,
    /// When, in milliseconds since 1970.
    #[prost(uint64, tag = "4")]
    pub(crate) at: u64,
    /// The author; empty where none was given.
    #[prost(string, tag = "5")]
    pub(crate) author: String,
    /// The reason; empty where none was given.
    #[prost(string, tag = "6")]
    pub(crate) note: String,
    /// The hybrid clock of the process that made it; 0 in versions of releases that stamped none.
    #[prost(fixed64, tag = "7")]
    pub(crate) stamp: u64,
}
