//! Subscriptions to configuration keys: reports the changes since the last read.
//!
//! Level-triggered, like the underlying watch: a follower remembers the revisions that it has reported, and after a
//! change in the store it reads the keys again and reports the differences. So nothing is queued for a slow follower,
//! and no change is lost while the store is unavailable.

use crate::{
    GetError, Store, Version,
    limits::ANSWER_BYTES_MAX,
    read::{CurrentVersion, ReadPosition},
};
use outrigger_keyspace::Watch;
use outrigger_resilience::Backoff;
use std::{collections::BTreeMap, fmt, time::Duration};

/// The backoff between attempts to read an unavailable store.
const RETRY_BACKOFF: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(50), max: Duration::from_secs(5) };

/// A subscription to some or all keys of a store.
pub struct Follower {
    store: Store,
    pub(crate) keys: Vec<String>,
    watch: Watch,
    /// The last reported revision of each key; 0 for a key that was forgotten.
    pub(crate) seen: BTreeMap<String, u64>,
    /// The position up to which all changes were reported.
    read: Option<ReadPosition>,
    /// Whether there may be unread changes.
    has_unread: bool,
}

impl Store {
    /// Follows `keys` (all keys if empty), starting from their current values.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn follow(&self, keys: &[String]) -> Result<Follower, GetError> {
        let mut follower = self.follow_from_nothing(keys);
        let mut seen = BTreeMap::new();
        follower.read = Some(self.position().await?);
        let read = self.visit(keys, |key, current| {
            seen.insert(key, current.revision);
            true
        });
        read.await?;
        follower.seen = seen;
        follower.has_unread = false;
        Ok(follower)
    }

    /// Like [`Store::follow`], but the current values are reported as the first change.
    #[must_use]
    pub fn follow_from_nothing(&self, keys: &[String]) -> Follower {
        // Watch before reading, so that a change during the read is not missed.
        let watch = self.space().watch(self.range());
        let store = self.clone();
        let keys = keys.to_vec();
        Follower { store, keys, watch, seen: BTreeMap::new(), read: None, has_unread: true }
    }
}

impl Follower {
    /// Waits for a change, and returns the current versions of the changed keys, deletions included. Changes of one
    /// commit come together; a key that changed several times comes once. Keeps waiting while the store cannot be read.
    /// Cancel-safe.
    pub async fn changed(&mut self) -> BTreeMap<String, Version> {
        let mut failures = 0_u32;
        loop {
            if !self.has_unread {
                self.watch.changed().await;
                self.has_unread = true;
            }
            match self.read_changes().await {
                Ok(changed) if changed.is_empty() => {}
                Ok(changed) => return changed,
                Err(error) => {
                    failures = failures.saturating_add(1);
                    if failures == 1 {
                        tracing::warn!(%error, "configuration cannot be read; the last known values stay in force");
                    }
                    let world = self.store.space().world();
                    world.sleep(RETRY_BACKOFF.delay(failures, world.random())).await;
                }
            }
        }
    }

    /// Whether there may be unread changes.
    pub(crate) fn has_unread(&self) -> bool {
        self.has_unread
    }

    /// Reads the changes that were not reported yet, and marks them as reported.
    pub(crate) async fn read_changes(&mut self) -> Result<BTreeMap<String, Version>, GetError> {
        let recent = match &self.read {
            Some(read) => self.store.changed_after(read).await?,
            None => None,
        };
        let keys = match &recent {
            Some((keys, _)) if self.keys.is_empty() => keys.iter().cloned().collect(),
            Some((keys, _)) => {
                self.keys.iter().filter(|key| keys.contains(*key)).cloned().collect()
            }
            None => self.keys.clone(),
        };

        let position = match &recent {
            Some((_, position)) => position.clone(),
            None => self.store.position().await?,
        };
        if recent.is_some() && keys.is_empty() {
            self.read = Some(position);
            self.has_unread = false;
            return Ok(BTreeMap::new());
        }

        let seen = &self.seen;
        let mut changed = BTreeMap::new();
        let mut reported = Vec::new();
        let mut present = Vec::new();
        let mut bytes = 0;
        let complete = self.store.visit(&keys, |key, current| {
            let CurrentVersion { version, revision, bytes: size } = current;
            // The deletion of a key whose value was never reported is not reported either.
            if seen.get(&key).map_or(version.value.is_some(), |seen| *seen != revision) {
                bytes += size;
                reported.push((key.clone(), revision));
                changed.insert(key.clone(), version);
            }
            present.push(key);
            bytes <= ANSWER_BYTES_MAX
        });

        // Changes beyond the size limit come with the next call.
        let complete = complete.await?;
        if complete {
            present.sort_unstable();
            let read: Box<dyn Iterator<Item = &String> + Send> =
                if recent.is_some() { Box::new(keys.iter()) } else { Box::new(seen.keys()) };
            let gone = read.filter(|key| {
                seen.get(*key).is_some_and(|seen| *seen != 0) && present.binary_search(key).is_err()
            });
            for key in gone {
                reported.push((key.clone(), 0));
                changed.insert(key.clone(), Version::default());
            }
            self.read = Some(position);
        }

        self.seen.extend(reported);
        self.has_unread = !complete;
        Ok(changed)
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Follower({} keys seen)", self.seen.len())
    }
}
