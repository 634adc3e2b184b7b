//! External configuration stores, such as Redis: the trait that connectors implement, and one type for external and
//! embedded stores.
//!
//! Apps read and follow an external store; it is changed with the system's own tools, and has no history here.

use crate::{ApplyError, Change, Follower, GetError, Signature, Store, Version};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resilience::Backoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// The backoff between attempts to reach an unavailable system.
const RETRY_BACKOFF: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(100), max: Duration::from_millis(1_500) };

/// An external configuration store.
pub trait ExternalStore: Send + Sync + 'static {
    /// Reads the values of `keys`, or of all keys if `keys` is empty. Keys without a value are left out. Only the
    /// value, the metadata and the `label` of a [`Version`] are used.
    ///
    /// # Errors
    /// See [`GetError`].
    fn get<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<BTreeMap<String, Version>, GetError>>;

    /// Starts watching `keys`, or all keys if `keys` is empty.
    ///
    /// # Errors
    /// See [`GetError`].
    fn watch<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn ExternalWatch>, GetError>>;

    /// Its capabilities beyond reading and following.
    fn capabilities(&self) -> &'static [&'static str];
}

/// A watch on an external store. It may be imprecise or fire spuriously: the values are read again and compared.
pub trait ExternalWatch: Send {
    /// Waits for changes, and returns the keys that may have changed; empty for any key. Cancel-safe.
    ///
    /// # Errors
    /// When the watch is broken; it is then replaced by a new one.
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>>;
}

/// An embedded or external configuration store. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyStore {
    /// In the key space.
    Embedded(Store),
    /// In an external system.
    External {
        /// The connector.
        store: Arc<dyn ExternalStore>,
        /// Clocks, randomness and tasks.
        world: Arc<dyn World>,
    },
}

impl AnyStore {
    /// As [`Store::get`]; during an outage [the last known values](Store::with_last_known).
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        match self {
            Self::Embedded(store) => store.get_or_last_known(keys).await,
            Self::External { store, .. } => store.get(keys).await,
        }
    }

    /// As [`Store::history`].
    ///
    /// # Errors
    /// See [`GetError`]; an external store has no history.
    pub async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, GetError> {
        match self {
            Self::Embedded(store) => store.history(key, limit).await,
            Self::External { .. } => Err(GetError::Unsupported),
        }
    }

    /// As [`Store::apply`].
    ///
    /// # Errors
    /// See [`ApplyError`]; an external store is read-only here.
    pub async fn apply(
        &self,
        changes: &[Change],
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<BTreeMap<String, Version>, ApplyError> {
        match self {
            Self::Embedded(store) => Box::pin(store.apply(changes, signature, deadline)).await,
            Self::External { .. } => Err(ApplyError::Unsupported),
        }
    }

    /// As [`Store::follow`].
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn follow(&self, keys: &[String]) -> Result<AnyFollower, GetError> {
        let (store, world) = match self {
            Self::Embedded(store) => {
                return Ok(AnyFollower::Embedded(Box::new(
                    store.follow_or_last_known(keys).await?,
                )));
            }
            Self::External { store, world } => (Arc::clone(store), Arc::clone(world)),
        };

        // Watch before reading, so that a change during the read is not missed.
        let watch = store.watch(keys).await?;
        let seen = match store.get(keys).await {
            // Too large to cache: each change is then reported as it is notified.
            Err(GetError::AnswerTooLarge) if keys.is_empty() => BTreeMap::new(),
            seen => seen?,
        };
        let keys = keys.to_vec();
        let watch = Some(watch);
        let follower = ExternalFollower { store, world, keys, watch, seen, to_read: None };
        Ok(AnyFollower::External(Box::new(follower)))
    }

    /// Whether both are the same store.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Embedded(one), Self::Embedded(other)) => one.is_same(other),
            (Self::External { store, .. }, Self::External { store: other, .. }) => {
                Arc::ptr_eq(store, other)
            }
            _ => false,
        }
    }
}

/// A subscription to some or all keys of a store.
#[derive(Debug)]
pub enum AnyFollower {
    /// Of an embedded store.
    Embedded(Box<Follower>),
    /// Of an external store.
    External(Box<ExternalFollower>),
}

impl AnyFollower {
    /// As [`Follower::changed`].
    pub async fn changed(&mut self) -> BTreeMap<String, Version> {
        match self {
            Self::Embedded(follower) => follower.changed().await,
            Self::External(follower) => follower.changed().await,
        }
    }

    /// Follows the same keys in `store`, and reports what differs there as the next change. Versions of an embedded store
    /// cannot be compared with another store's, so a move from or to one reports every key.
    pub fn move_to(&mut self, store: &AnyStore) {
        let (keys, seen) = match self {
            Self::Embedded(old) => {
                let stored = old.seen.iter().filter(|(_, revision)| **revision != 0);
                (
                    old.keys.clone(),
                    stored.map(|(key, _)| (key.clone(), Version::default())).collect(),
                )
            }
            Self::External(old) => (old.keys.clone(), std::mem::take(&mut old.seen)),
        };
        *self = match store.clone() {
            AnyStore::Embedded(store) => {
                let mut follower = store.follow_from_nothing(&keys);
                follower.seen = seen.into_keys().map(|key| (key, u64::MAX)).collect();
                Self::Embedded(Box::new(follower))
            }
            AnyStore::External { store, world } => Self::External(Box::new(ExternalFollower {
                store,
                world,
                keys,
                watch: None,
                seen,
                to_read: None,
            })),
        };
    }
}

/// A subscription to an external store. Changes during an outage are reported after it.
pub struct ExternalFollower {
    store: Arc<dyn ExternalStore>,
    world: Arc<dyn World>,
    keys: Vec<String>,
    /// `None` if the watch has to be reopened.
    watch: Option<Box<dyn ExternalWatch>>,
    seen: BTreeMap<String, Version>,
    /// The keys to read next: `None` for none, an empty list for all followed keys.
    to_read: Option<Vec<String>>,
}

impl ExternalFollower {
    async fn changed(&mut self) -> BTreeMap<String, Version> {
        let mut failures = 0_u32;
        loop {
            let failed = match self.step().await {
                Ok(changed) if changed.is_empty() => {
                    failures = 0;
                    continue;
                }
                Ok(changed) => return changed,
                Err(error) => error,
            };
            failures = failures.saturating_add(1);
            if failures == 1 {
                tracing::warn!(%failed, "configuration cannot be followed; trying again");
            }
            self.world.sleep(RETRY_BACKOFF.delay(failures, self.world.random())).await;
        }
    }

    /// Does the next step (open the watch, wait, or read), and returns the changes that it found.
    async fn step(&mut self) -> Result<BTreeMap<String, Version>, GetError> {
        let Some(watch) = &mut self.watch else {
            self.watch = Some(self.store.watch(&self.keys).await?);
            self.to_read = Some(Vec::new());
            return Ok(BTreeMap::new());
        };
        let Some(to_read) = &self.to_read else {
            match watch.changed().await {
                Ok(keys) => self.to_read = Some(keys),
                Err(error) => {
                    self.watch = None;
                    return Err(error);
                }
            }
            return Ok(BTreeMap::new());
        };

        let requested = if to_read.is_empty() { &self.keys } else { to_read };
        let versions = match self.store.get(requested).await {
            // No keys were named, and all keys together are too large to cache.
            Err(GetError::AnswerTooLarge) if requested.is_empty() => {
                self.to_read = None;
                return Ok(BTreeMap::new());
            }
            versions => versions?,
        };

        let compared: BTreeSet<String> = match requested.is_empty() {
            true => self.seen.keys().chain(versions.keys()).cloned().collect(),
            false => requested.iter().cloned().collect(),
        };
        self.to_read = None;
        Ok(self.differences(compared, versions))
    }

    fn differences(
        &mut self,
        compared: BTreeSet<String>,
        mut versions: BTreeMap<String, Version>,
    ) -> BTreeMap<String, Version> {
        let mut changed = BTreeMap::new();
        for key in compared {
            match versions.remove(&key) {
                Some(version) if self.seen.get(&key) != Some(&version) => {
                    self.seen.insert(key.clone(), version.clone());
                    changed.insert(key, version);
                }
                Some(_) => {}
                None if self.seen.remove(&key).is_some() => {
                    changed
                        .insert(key, Version { label: Some(String::new()), ..Version::default() });
                }
                None => {}
            }
        }
        changed
    }
}

impl fmt::Debug for ExternalFollower {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ExternalFollower({} keys seen)", self.seen.len())
    }
}

impl fmt::Debug for AnyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Embedded(store) => store.fmt(f),
            Self::External { .. } => f.write_str("another system's configuration"),
        }
    }
}

impl From<Store> for AnyStore {
    fn from(store: Store) -> Self {
        Self::Embedded(store)
    }
}
