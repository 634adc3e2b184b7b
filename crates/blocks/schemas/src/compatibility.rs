//! Schema compatibility levels (backward, forward, full, transitive): how a new version may differ from earlier ones.

use crate::{
    error::SchemaError,
    formats::Parsed,
    registry::Registry,
    tables::{LEVELS, Level},
};
use outrigger_keyspace::{Level as Read, TransactError, Tx};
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

impl Registry {
    /// The compatibility level of `subject`: its own, else the global one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn level(&self, subject: &str) -> Result<Compatibility, SchemaError> {
        let own = self.own_level(subject).await?;
        let all = if own.is_none() { self.own_level("").await? } else { None };
        Ok(own.or(all).unwrap_or_default())
    }

    /// The level set for `subject` itself; the empty subject has the global one.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn own_level(&self, subject: &str) -> Result<Option<Compatibility>, SchemaError> {
        let snapshot = self.space.snapshot(Read::Linearizable).await?;
        let Some(found) = snapshot.get(&LEVELS.key(&(subject.to_owned(),))).await? else {
            return Ok(None);
        };
        Ok(LEVELS.decode(found.bytes)?.name.parse().ok())
    }

    /// Sets the compatibility level of `subject`, or resets it to the global one. The empty subject has the global one.
    ///
    /// # Errors
    /// When the store cannot be written.
    pub async fn set_level(
        &self,
        subject: &str,
        level: Option<Compatibility>,
    ) -> Result<(), SchemaError> {
        let key = (subject.to_owned(),);
        let body = async |tx: Tx| {
            match level {
                Some(level) => tx.put(&LEVELS, &key, &Level { name: level.to_string() }, None),
                None => tx.delete(&LEVELS, &key),
            }
            Ok::<_, TransactError<SchemaError>>(())
        };
        self.space
            .transact(self.commit_deadline(), body)
            .await
            .map_err(TransactError::into_error)?;
        Ok(())
    }
}

impl fmt::Display for Compatibility {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(level, _)| level == self).map_or("", |(_, name)| name);
        f.write_str(name)
    }
}

impl FromStr for Compatibility {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = NAMES.iter().find(|(_, name)| name.eq_ignore_ascii_case(text.trim()));
        found.map(|(level, _)| *level).ok_or_else(|| {
            let names = NAMES.map(|(_, name)| name).join(", ");
            format!("{text:?} is not a compatibility level: use one of {names}")
        })
    }
}
