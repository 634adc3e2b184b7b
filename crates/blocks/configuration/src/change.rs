//! The changes that a request can make to a configuration key.

use std::collections::BTreeMap;

/// One change of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The version that the key must have; 0 if it must have no value; `None` for no condition.
    pub expected: Option<u64>,
    /// The action on the key.
    pub action: Action,
}

/// An action on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Sets the value. No change if value and metadata are the same already.
    Set {
        /// The value.
        value: String,
        /// Metadata stored with the value.
        metadata: BTreeMap<String, String>,
    },
    /// Deletes the value and keeps the history. No change if there is no value.
    Delete,
    /// Restores the value and metadata of an earlier version, as a new version.
    Restore {
        /// The version to restore.
        version: u64,
    },
    /// Removes the value and the history; version numbers restart at 1.
    Forget,
}

impl Change {
    /// Sets `key` to `value`.
    #[must_use]
    pub fn set(key: impl Into<String>, value: impl Into<String>) -> Self {
        let action = Action::Set { value: value.into(), metadata: BTreeMap::new() };
        Self { key: key.into(), expected: None, action }
    }

    /// An unconditional `action` on `key`.
    #[must_use]
    pub fn new(key: impl Into<String>, action: Action) -> Self {
        Self { key: key.into(), expected: None, action }
    }

    /// Makes the change conditional on the key having the version `expected`; 0 for no value.
    #[must_use]
    pub fn if_version(self, expected: u64) -> Self {
        Self { expected: Some(expected), ..self }
    }
}

/// The author of a change, and the reason: kept with the history, not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Signature {
    /// The author; may be empty.
    pub author: String,
    /// The reason; may be empty.
    pub note: String,
}
