//! The changes that a request can make to a configuration key.

use std::collections::BTreeMap;

/// One change of a commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key.
    pub key: String,
    /// The version it must have now; 0 for a key that must not have a value. `None` for whatever it has.
    pub expected: Option<u64>,
    /// What becomes of it.
    pub action: Action,
}

/// What becomes of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// It has this value. No change if it has it already.
    Set {
        /// The value.
        value: String,
        /// What is said beside it.
        metadata: BTreeMap<String, String>,
    },
    /// It has no value; its history stays. No change if it has none.
    Delete,
    /// It has the value and metadata of an earlier version again, as a new version.
    Restore {
        /// That version.
        version: u64,
    },
    /// It is as if it had never been: no value, no history, and versions begin anew.
    Forget,
}

impl Change {
    /// Sets `key` to `value`.
    #[must_use]
    pub fn set(key: impl Into<String>, value: impl Into<String>) -> Self {
        let action = Action::Set { value: value.into(), metadata: BTreeMap::new() };
        Self { key: key.into(), expected: None, action }
    }

    /// Any other action on `key`.
    #[must_use]
    pub fn new(key: impl Into<String>, action: Action) -> Self {
        Self { key: key.into(), expected: None, action }
    }

    /// The same, iff the key has the version `expected`; 0 for no value.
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
    /// Why; may be empty.
    pub note: String,
}
