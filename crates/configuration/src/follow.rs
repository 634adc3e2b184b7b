//! Subscriptions to configuration keys: reports what has changed since the last read.
//!
//! Level-triggered, like the watch under it: a follower remembers which commits it has shown, and when something in the
//! store has changed it reads those keys again and shows what is different. So nothing has to be queued for one that is slow, and a
//! store that was away for a while loses no follower a change.

use crate::{
    GetError, Store, Version,
    limits::ANSWER_BYTES_MAX,
    read::{ReadTo, Standing},
};
use outrigger_keyspace::Watch;
use outrigger_resilience::Backoff;
use std::{collections::BTreeMap, fmt, time::Duration};

/// Pauses between two tries to read a store that cannot be read.
const AWAY: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(50), max: Duration::from_secs(5) };

/// Sees the changes of some keys of a store, or of all of them.
pub struct Follower {
    store: Store,
    keys: Vec<String>,
    watch: Watch,
    /// The revisions of what was shown; 0 for a key that was forgotten.
    seen: BTreeMap<String, u64>,
    /// Up to where it has seen everything.
    read: Option<ReadTo>,
    /// Whether there may be changes that were not read yet.
    due: bool,
}

impl Store {
    /// Follows `keys`, or all keys where none is named, from how they stand now.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn follow(&self, keys: &[String]) -> Result<Follower, GetError> {
        let mut follower = self.follow_from_nothing(keys);
        let mut seen = BTreeMap::new();
        let read = self.visit(keys, |key, standing| {
            seen.insert(key, standing.revision);
            true
        });
        follower.read = read.await?;
        (follower.seen, follower.due) = (seen, false);
        Ok(follower)
    }

    /// The same, as if nothing had been seen: the values as they stand are the first change.
    #[must_use]
    pub fn follow_from_nothing(&self, keys: &[String]) -> Follower {
        // The watch first: what changes while we read is then read again, rather than missed.
        let watch = self.space().watch(self.range());
        let (store, keys) = (self.clone(), keys.to_vec());
        Follower { store, keys, watch, seen: BTreeMap::new(), read: None, due: true }
    }
}

impl Follower {
    /// Waits until something has changed, and answers what stands at the keys that changed, deletions included. Changes of
    /// one commit come together; a key that changed several times comes once. Waits, too, while the store cannot be read.
    /// Cancel-safe.
    pub async fn changed(&mut self) -> BTreeMap<String, Version> {
        let mut failures = 0_u32;
        loop {
            if !self.due {
                self.watch.changed().await;
                self.due = true;
            }
            match self.look().await {
                Ok(changed) if changed.is_empty() => {}
                Ok(changed) => return changed,
                Err(error) => {
                    failures = failures.saturating_add(1);
                    tracing::warn!(%error, "configuration cannot be read; what is known stays in force");
                    let world = self.store.space().world();
                    world.sleep(AWAY.delay(failures, world.random())).await;
                }
            }
        }
    }

    /// Whether there may be changes that were not read yet.
    pub(crate) fn is_due(&self) -> bool {
        self.due
    }

    /// Reads what is different from what was shown, and takes it as shown.
    pub(crate) async fn look(&mut self) -> Result<BTreeMap<String, Version>, GetError> {
        let recent = match self.read {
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
        if let Some((_, read)) = recent.as_ref().filter(|_| keys.is_empty()) {
            (self.read, self.due) = (Some(*read), false);
            return Ok(BTreeMap::new());
        }
        let (seen, mut changed) = (&self.seen, BTreeMap::new());
        let (mut shown, mut present, mut bytes) = (Vec::new(), Vec::new(), 0);
        let whole = self.store.visit(&keys, |key, standing| {
            let Standing { version, revision, bytes: size } = standing;
            // A deletion that was never preceded by a value that we showed is no news.
            if seen.get(&key).map_or(version.value.is_some(), |seen| *seen != revision) {
                bytes += size;
                shown.push((key.clone(), revision));
                changed.insert(key.clone(), version);
            }
            present.push(key);
            bytes <= ANSWER_BYTES_MAX
        });
        // What does not fit comes with the next call.
        let whole = whole.await?;
        if whole.is_some() {
            present.sort_unstable();
            let read: Box<dyn Iterator<Item = &String> + Send> =
                if recent.is_some() { Box::new(keys.iter()) } else { Box::new(seen.keys()) };
            let gone = read.filter(|key| {
                seen.get(*key).is_some_and(|seen| *seen != 0) && present.binary_search(key).is_err()
            });
            for key in gone {
                shown.push((key.clone(), 0));
                changed.insert(key.clone(), Version::default());
            }
            self.read = recent.map_or(whole, |(_, read)| Some(read));
        }
        self.seen.extend(shown);
        self.due = whole.is_none();
        Ok(changed)
    }
}

impl fmt::Debug for Follower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Follower({} keys seen)", self.seen.len())
    }
}
