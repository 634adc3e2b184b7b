//! Reads of a configuration store: current values and version history.

use crate::{
    GetError, Store, Version,
    limits::{ANSWER_BYTES_MAX, CHANGES_KEPT, KEYS_MAX},
    tables::{CHANGED, CURRENT, HISTORY, VersionRow},
};
use bytes::Bytes;
use outrigger_kernel::{Wall, logical};
use outrigger_keyspace::{Corrupt, Direction, Level};
use outrigger_work::{Limit, Scan};
use std::collections::{BTreeMap, BTreeSet};

/// The current version of a key, with its revision and size.
pub(crate) struct CurrentVersion {
    pub(crate) version: Version,
    /// The revision of the commit that wrote it. Unlike a version number it never repeats, even after a key is
    /// forgotten.
    pub(crate) revision: u64,
    /// Its stored size in bytes.
    pub(crate) bytes: usize,
}

/// The position up to which a store was read.
#[derive(Clone, Debug)]
pub(crate) struct ReadPosition {
    /// The key of the last row of [`CHANGED`], if there was one.
    last: Option<Bytes>,
    /// A time before that read.
    at: Wall,
}

impl Store {
    /// The values of `keys` (of all keys if empty), from one linearizable snapshot. Keys without a value are left out.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        let mut versions = BTreeMap::new();
        let mut bytes = 0;
        let complete = self.visit(keys, |key, current| {
            if current.version.value.is_some() {
                bytes += current.bytes;
                versions.insert(key, current.version);
            }
            bytes <= ANSWER_BYTES_MAX
        });
        if complete.await? { Ok(versions) } else { Err(GetError::AnswerTooLarge) }
    }

    /// The history of `key`, newest first, at most `limit` versions. The first is the current version.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, GetError> {
        self.current_key(key)?;
        self.space().check_outage()?;
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let scan = Scan::new(&*snapshot, &HISTORY, self.history_range(key)).backward();
        let rows = scan.limit(Limit { rows: limit, ..Limit::NONE }).rows().await;
        Ok(rows.map_err(GetError::Store)?.into_iter().map(|row| row.value.into()).collect())
    }

    /// Calls `each` with the current version of each of `keys` (all keys if empty), deletions included, until it
    /// returns false. Returns whether it has got to the end.
    pub(crate) async fn visit(
        &self,
        keys: &[String],
        mut each: impl FnMut(String, CurrentVersion) -> bool,
    ) -> Result<bool, GetError> {
        if keys.len() > KEYS_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }

        let stored = keys.iter().map(|key| Ok(CURRENT.key(&self.current_key(key)?)));
        let stored = stored.collect::<Result<Vec<Bytes>, GetError>>()?;
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        for (key, stored) in keys.iter().zip(&stored) {
            let Some(value) = snapshot.get(stored).await? else { continue };
            let revision = value.revision;
            let bytes = value.bytes.len();
            if !each(key.clone(), self.observed(CURRENT.decode(value.bytes)?, revision, bytes)) {
                return Ok(false);
            }
        }

        let mut scan = Scan::new(&*snapshot, &CURRENT, self.range());
        while keys.is_empty()
            && let Some(row) = scan.next().await.map_err(GetError::Store)?
        {
            let bytes = row.bytes - row.stored_key.len();
            if !each(row.key.2, self.observed(row.value, row.revision, bytes)) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// The position after the latest change.
    pub(crate) async fn position(&self) -> Result<ReadPosition, GetError> {
        let at = self.space().now();
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut page =
            snapshot.scan(&CHANGED.range(&self.section()), 1, Direction::Backward).await?;
        Ok(ReadPosition { last: page.entries.pop().map(|row| row.key), at })
    }

    /// The keys that have changed after `read`, and the new position. `None` if they are too many, or `read` is too old, or its
    /// change is gone, as after a failover that has lost commits.
    pub(crate) async fn changed_after(
        &self,
        read: &ReadPosition,
    ) -> Result<Option<(BTreeSet<String>, ReadPosition)>, GetError> {
        let at = self.space().now();
        if at.since(read.at) >= CHANGES_KEPT / 2 {
            return Ok(None);
        }

        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let mut range = CHANGED.range(&self.section());
        range.start = read.last.clone().unwrap_or(range.start);
        let page = snapshot.scan(&range, KEYS_MAX, Direction::Forward).await?;
        let last = page.entries.last().map(|row| row.key.clone());
        let mut rows = page.entries.into_iter();
        if page.more
            || read.last.as_ref().is_some_and(|key| rows.next().is_none_or(|row| row.key != key))
        {
            return Ok(None);
        }

        let key = |entry: outrigger_keyspace::Entry| {
            String::from_utf8(entry.value.bytes.into())
                .map_err(|_| Corrupt("a key that is not UTF-8"))
        };
        Ok(Some((rows.map(key).collect::<Result<_, _>>()?, ReadPosition { last, at })))
    }

    fn observed(&self, row: VersionRow, revision: u64, bytes: usize) -> CurrentVersion {
        let version = Version::from(row);
        // Advance the hybrid clock: everything that the reader does next is stamped later.
        logical::observe(&**self.space().world(), version.stamp);
        CurrentVersion { version, revision, bytes }
    }
}
