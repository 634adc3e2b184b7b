//! [`Row`]: where a store's entries and counters are in the key space, for code that compares their revisions.

use crate::tables::{COUNTERS, ENTRIES, Tail};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, KeyRange};

/// A row of an embedded store, with its physical key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Row {
    /// An entry, as a listing shows it.
    Entry(String),
    /// The sum of a counter, which no listing shows.
    Counter(String),
}

impl Row {
    /// The ranges with all rows of the [store](crate::Store) called `region`.
    #[must_use]
    pub fn ranges(region: &str) -> [KeyRange; 2] {
        let region = (region.to_owned(),);
        [ENTRIES.range(&region), COUNTERS.range(&region)]
    }

    /// The row at `stored`, a key in one of those ranges.
    ///
    /// # Errors
    /// When it is no such key.
    pub fn at(stored: &[u8]) -> Result<Self, Corrupt> {
        if stored.starts_with(&COUNTERS.number().to_be_bytes()) {
            COUNTERS.decode_key(stored).map(|(_, Tail(key))| Self::Counter(key))
        } else {
            ENTRIES.decode_key(stored).map(|(_, Tail(key))| Self::Entry(key))
        }
    }

    /// Its key in the key space, in the store called `region`.
    #[must_use]
    pub fn stored_key(&self, region: &str) -> Bytes {
        let parts = (region.to_owned(), Tail(self.key().to_owned()));
        match self {
            Self::Entry(_) => ENTRIES.key(&parts),
            Self::Counter(_) => COUNTERS.key(&parts),
        }
    }

    /// Its physical key.
    #[must_use]
    pub fn key(&self) -> &str {
        let (Self::Entry(key) | Self::Counter(key)) = self;
        key
    }
}
