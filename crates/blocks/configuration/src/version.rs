//! [`Version`]: a version of a key, as readers see it.

use crate::tables::VersionRow;
use outrigger_kernel::{Wall, logical::HybridStamp};
use std::collections::BTreeMap;

impl From<VersionRow> for Version {
    fn from(row: VersionRow) -> Self {
        let VersionRow { number, value, metadata, at, author, note, stamp } = row;
        let stamp = HybridStamp::from_bits(stamp);
        Self { number, label: None, value, metadata, at: Wall(at), author, note, stamp }
    }
}

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// Its number: 1 for the first.
    pub number: u64,
    /// The version as an external store names it, in place of a number.
    pub label: Option<String>,
    /// The value; `None` for a deletion.
    pub value: Option<String>,
    /// Metadata stored with the value.
    pub metadata: BTreeMap<String, String>,
    /// When it was written.
    pub at: Wall,
    /// The author; empty where none was given.
    pub author: String,
    /// The reason; empty where none was given.
    pub note: String,
    /// The hybrid clock of the process that wrote it.
    pub stamp: HybridStamp,
}
