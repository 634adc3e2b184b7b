//! Reads of a configuration store: current values and version history.

use crate::{
    GetError, Store, Version,
    limits::{ANSWER_BYTES_MAX, CHANGES_KEPT, KEYS_MAX},
    tables::{CHANGED, HISTORY, STANDING},
};
use bytes::Bytes;
use outrigger_kernel::{Wall, logical};
use outrigger_keyspace::{Corrupt, Direction, Level, Stamp, Value, limits::PAGE_ENTRIES_MAX};
use std::collections::{BTreeMap, BTreeSet};

/// The current version of a key, and how it is stored.
pub(crate) struct Standing {
    pub(crate) version: Version,
    /// The commit that wrote it. Unlike the number of the version it never comes again, whatever was forgotten.
    pub(crate) revision: u64,
    /// Its size.
    pub(crate) bytes: usize,
}

/// Up to where a store was read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTo {
    revision: u64,
    /// A time before that read.
    at: Wall,
}

impl Store {
    /// The values of `keys`, or of all keys where none is named, as of one moment after the call began. Keys without a
    /// value are left out.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        let mut found = BTreeMap::new();
        let mut bytes = 0;
        let whole = self.visit(keys, |key, standing| {
            if standing.version.value.is_some() {
                bytes += standing.bytes;
                found.insert(key, standing.version);
            }
            bytes <= ANSWER_BYTES_MAX
        });
        if whole.await?.is_some() { Ok(found) } else { Err(GetError::AnswerTooLarge) }
    }

    /// The versions of `key` that are kept, newest first, at most `limit`. The first is the one that stands.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, GetError> {
        self.standing(key)?;
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let (mut range, mut found) = (self.past(key), Vec::new());
        while found.len() < limit {
            let page = snapshot.scan(&range, limit - found.len(), Direction::Backward).await?;
            let last = page.entries.last().map(|entry| entry.key.clone());
            for entry in page.entries {
                found.push(HISTORY.decode(entry.value.bytes)?.into());
            }
            match last {
                Some(last) if page.more => range.end = Some(last),
                _ => break,
            }
        }
        Ok(found)
    }

    /// Shows `each` what stands at `keys` (at all keys where none is named), deletions included, until it has seen enough.
    /// Answers up to where it has seen everything; `None` when it has not.
    pub(crate) async fn visit(
        &self,
        keys: &[String],
        mut each: impl FnMut(String, Standing) -> bool,
    ) -> Result<Option<ReadTo>, GetError> {
        if keys.len() > KEYS_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }
        let stored = keys.iter().map(|key| Ok(STANDING.key(&self.standing(key)?)));
        let stored = stored.collect::<Result<Vec<Bytes>, GetError>>()?;
        let at = self.space().now();
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        for (key, stored) in keys.iter().zip(&stored) {
            let Some(value) = snapshot.get(stored).await? else { continue };
            if !each(key.clone(), self.read(value)?) {
                return Ok(None);
            }
        }
        let mut range = self.range();
        let mut more = keys.is_empty();
        while more {
            let page = snapshot.scan(&range, PAGE_ENTRIES_MAX, Direction::Forward).await?;
            more = page.more;
            if let Some(last) = page.entries.last() {
                range = range.after(&last.key);
            }
            for entry in page.entries {
                let (_, _, key) = STANDING.decode_key(&entry.key)?;
                if !each(key, self.read(entry.value)?) {
                    return Ok(None);
                }
            }
        }
        Ok(Some(ReadTo { revision: snapshot.revision(), at }))
    }

    /// The keys that have changed after `read`, and up to where; `None` when they are too many, or that is too long ago.
    pub(crate) async fn changed_after(
        &self,
        read: ReadTo,
    ) -> Result<Option<(BTreeSet<String>, ReadTo)>, GetError> {
        let at = self.space().now();
        if at.since(read.at) >= CHANGES_KEPT / 2 {
            return Ok(None);
        }
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let last = Stamp { revision: read.revision, index: u16::MAX };
        let range = CHANGED.range_after(&self.section(), last);
        let page = snapshot.scan(&range, KEYS_MAX, Direction::Forward).await?;
        if page.more {
            return Ok(None);
        }
        let key = |entry: outrigger_keyspace::Entry| {
            String::from_utf8(entry.value.bytes.into())
                .map_err(|_| Corrupt("a key that is no text"))
        };
        let keys = page.entries.into_iter().map(key).collect::<Result<_, _>>()?;
        Ok(Some((keys, ReadTo { revision: snapshot.revision(), at })))
    }

    fn read(&self, value: Value) -> Result<Standing, GetError> {
        let (revision, bytes) = (value.revision, value.bytes.len());
        let version = Version::from(STANDING.decode(value.bytes)?);
        // Whatever the reader does next comes after it.
        logical::hear(&**self.space().world(), version.stamp);
        Ok(Standing { version, revision, bytes })
    }
}
