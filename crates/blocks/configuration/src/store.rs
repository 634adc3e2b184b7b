//! The configuration [`Store`], and the keys of its rows.

use crate::{
    IllegalKey,
    copy::LastKnown,
    limits::KEY_BYTES_MAX,
    tables::{CURRENT, HISTORY},
};
use outrigger_keyspace::{KeyRange, Space};
use std::sync::Arc;

/// A named region of a key space holding configuration. Cheap to clone; clones are the same store.
#[derive(Clone, Debug)]
pub struct Store {
    space: Space,
    name: String,
    section: u8,
    pub(crate) last_known: Option<Arc<LastKnown>>,
}

impl Store {
    /// The configuration store called `name` in `space`.
    #[must_use]
    pub fn new(space: Space, name: impl Into<String>) -> Self {
        Self { space, name: name.into(), section: 0, last_known: None }
    }

    /// The section of the same store that has feature flags.
    pub(crate) fn flags(&self) -> Self {
        Self { section: 1, last_known: None, ..self.clone() }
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

    /// The key space of the store.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// The prefix of the keys of its rows.
    pub(crate) fn section(&self) -> (String, u8) {
        (self.name.clone(), self.section)
    }

    /// The range of the current versions of all keys.
    pub(crate) fn range(&self) -> KeyRange {
        CURRENT.range(&self.section())
    }

    /// Validates `key`, and returns the table key of its current version.
    pub(crate) fn current_key(&self, key: &str) -> Result<(String, u8, String), IllegalKey> {
        match key.len() {
            0 => Err(IllegalKey::Empty),
            bytes if bytes > KEY_BYTES_MAX => Err(IllegalKey::TooLong { bytes }),
            _ => Ok((self.name.clone(), self.section, key.to_owned())),
        }
    }

    /// The range of the history of `key`.
    pub(crate) fn history_range(&self, key: &str) -> KeyRange {
        HISTORY.range(&(self.name.clone(), self.section, key.to_owned()))
    }
}
