//! Schema compatibility levels (backward, forward, full, transitive): how a new version may differ from earlier ones.

use crate::formats::Parsed;
use std::{fmt, str::FromStr};

/// Which data must stay readable when a subject gets a new version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Compatibility {
    /// No checks.
    None,
    /// Readers with the new version can read data written with the last one.
    #[default]
    Backward,
    /// The same with every earlier version.
    BackwardTransitive,
    /// Readers with the last version can read data written with the new one.
    Forward,
    /// The same with every earlier version.
    ForwardTransitive,
    /// Both ways with the last version.
    Full,
    /// Both ways with every earlier version.
    FullTransitive,
}

const NAMES: [(Compatibility, &str); 7] = [
    (Compatibility::None, "NONE"),
    (Compatibility::Backward, "BACKWARD"),
    (Compatibility::BackwardTransitive, "BACKWARD_TRANSITIVE"),
    (Compatibility::Forward, "FORWARD"),
    (Compatibility::ForwardTransitive, "FORWARD_TRANSITIVE"),
    (Compatibility::Full, "FULL"),
    (Compatibility::FullTransitive, "FULL_TRANSITIVE"),
];

impl Compatibility {
    /// Whether all earlier versions count, and not only the last.
    pub(crate) fn is_transitive(self) -> bool {
        matches!(self, Self::BackwardTransitive | Self::ForwardTransitive | Self::FullTransitive)
    }

    /// The incompatibilities of `new` with `old`; empty if there are none.
    pub(crate) fn incompatibilities(self, new: &Parsed, old: &Parsed) -> Vec<String> {
        let backward = match self {
            Self::None | Self::Forward | Self::ForwardTransitive => Ok(()),
            _ => {
                new.reads(old).map_err(|why| format!("the new schema cannot read old data: {why}"))
            }
        };

        let forward = match self {
            Self::None | Self::Backward | Self::BackwardTransitive => Ok(()),
            _ => {
                old.reads(new).map_err(|why| format!("the old schema cannot read new data: {why}"))
            }
        };
        [backward, forward].into_iter().filter_map(Result::err).collect()
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(level, _)| level == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

/// A text that names no [`Compatibility`].
#[derive(Debug, thiserror::Error)]
#[error("{text:?} is not a compatibility level: use one of {}", NAMES.map(|(_, name)| name).join(", "))]
pub struct UnknownCompatibility {
    text: String,
}

impl FromStr for Compatibility {
    type Err = UnknownCompatibility;

    fn from_str(text: &str) -> Result<Self, UnknownCompatibility> {
        let found = NAMES.iter().find(|(_, name)| name.eq_ignore_ascii_case(text.trim()));
        found.map(|(level, _)| *level).ok_or_else(|| UnknownCompatibility { text: text.to_owned() })
    }
}
