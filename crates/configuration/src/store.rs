//! The configuration [`Store`], and the [`Version`] of a key as readers see it.

use crate::{
    IllegalKey,
    limits::KEY_BYTES_MAX,
    tables::{HISTORY, STANDING, VersionRow},
};
use outrigger_kernel::{Wall, logical::HybridStamp};
use outrigger_keyspace::{KeyRange, Space};
use std::{collections::BTreeMap, sync::Arc};

/// A named region of a key space holding configuration. Cheap to clone; clones are the same store.
#[derive(Clone, Debug)]
pub struct Store {
    space: Space,
    name: String,
    section: u8,
}

/// A version of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Version {
    /// Its number: 1 for the first.
    pub number: u64,
    /// What another system calls the version, in place of a number.
    pub label: Option<String>,
    /// The value; `None` for a deletion.
    pub value: Option<String>,
    /// What was said beside the value.
    pub metadata: BTreeMap<String, String>,
    /// When it was made.
    pub at: Wall,
    /// The author; empty where none was given.
    pub author: String,
    /// The reason; empty where none was given.
    pub note: String,
    /// What the hybrid clock of the process that made it said; the least there is in versions of releases that stamped none.
    pub stamp: HybridStamp,
}

impl Store {
    /// The store called `name` in `space`: what apps read as configuration.
    #[must_use]
    pub fn new(space: Space, name: impl Into<String>) -> Self {
        Self { space, name: name.into(), section: 0 }
    }

    /// The section of the same store that has feature flags.
    pub(crate) fn flags(&self) -> Self {
        Self { section: 1, ..self.clone() }
    }

    /// Whether both are the same section of the same store of the same engine.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        let engines = (self.space.engine(), other.space.engine());
        Arc::ptr_eq(engines.0, engines.1)
            && (&self.name, self.section) == (&other.name, other.section)
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The space it lives in.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// What the keys of its rows begin with.
    pub(crate) fn section(&self) -> (String, u8) {
        (self.name.clone(), self.section)
    }

    /// Every key of the store, as it is now.
    pub(crate) fn range(&self) -> KeyRange {
        STANDING.range(&self.section())
    }

    /// The key of what stands at `key`, if it is one a store takes.
    pub(crate) fn standing(&self, key: &str) -> Result<(String, u8, String), IllegalKey> {
        match key.len() {
            0 => Err(IllegalKey::Empty),
            bytes if bytes > KEY_BYTES_MAX => Err(IllegalKey::TooLong { bytes }),
            _ => Ok((self.name.clone(), self.section, key.to_owned())),
        }
    }

    /// Every version of `key` that is kept.
    pub(crate) fn past(&self, key: &str) -> KeyRange {
        HISTORY.range(&(self.name.clone(), self.section, key.to_owned()))
    }
}

impl From<VersionRow> for Version {
    fn from(row: VersionRow) -> Self {
        let VersionRow { number, value, metadata, at, author, note, stamp } = row;
        let stamp = HybridStamp::from_bits(stamp);
        Self { number, label: None, value, metadata, at: Wall(at), author, note, stamp }
    }
}
