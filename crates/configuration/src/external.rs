//! External configuration stores, such as Redis: the trait that connectors implement, and one type for external and
//! embedded stores.
//!
//! Apps read and follow it; it is changed with the system's own tools, and has no history here.

use crate::{ApplyError, Change, Follower, GetError, Signature, Store, Version};
use outrigger_kernel::{BoxFuture, Deadline, World};
use outrigger_resilience::Backoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::Arc,
    time::Duration,
};

/// Pauses between two tries to reach a system that is away.
const AWAY: Backoff =
    Backoff::EqualJitter { base: Duration::from_millis(100), max: Duration::from_millis(1_500) };

/// Values that another system keeps.
pub trait ExternalStore: Send + Sync + 'static {
    /// The values of `keys`, or of all keys where none is named. Keys without a value are left out. Of a [`Version`], the value, the
    /// metadata and the `label` are used.
    ///
    /// # Errors
    /// See [`GetError`].
    fn get<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<BTreeMap<String, Version>, GetError>>;

    /// Begins to listen for changes of `keys`, or of all keys where none is named.
    ///
    /// # Errors
    /// See [`GetError`].
    fn watch<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Box<dyn ExternalWatch>, GetError>>;

    /// What it can do beyond reading and following.
    fn capabilities(&self) -> &'static [&'static str];
}

/// Listens for changes. It need not know what has changed, or whether: the values are read again and compared.
pub trait ExternalWatch: Send {
    /// Waits for changes, and answers the keys that may have changed; none for any. Cancel-safe.
    ///
    /// # Errors
    /// When it hears nothing any more: then it is replaced by another one.
    fn changed(&mut self) -> BoxFuture<'_, Result<Vec<String>, GetError>>;
}

/// A configuration store, ours or another system's. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyStore {
    /// In our own key space.
    Embedded(Store),
    /// In another system.
    External {
        /// That system.
        store: Arc<dyn ExternalStore>,
        /// Clocks, randomness and tasks.
        world: Arc<dyn World>,
    },
}

impl AnyStore {
    /// As [`Store::get`].
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, keys: &[String]) -> Result<BTreeMap<String, Version>, GetError> {
        match self {
            Self::Embedded(store) => store.get(keys).await,
            Self::External { store, .. } => store.get(keys).await,
        }
    }

    /// As [`Store::history`].
    ///
    /// # Errors
    /// See [`GetError`]; another system has no history.
    pub async fn history(&self, key: &str, limit: usize) -> Result<Vec<Version>, GetError> {
        match self {
            Self::Embedded(store) => store.history(key, limit).await,
            Self::External { .. } => Err(GetError::Elsewhere),
        }
    }

    /// As [`Store::apply`].
    ///
    /// # Errors
    /// See [`ApplyError`]; what another system keeps is changed there.
    pub async fn apply(
        &self,
        changes: &[Change],
        signature: &Signature,
        deadline: Deadline,
    ) -> Result<BTreeMap<String, Version>, ApplyError> {
        match self {
            Self::Embedded(store) => Box::pin(store.apply(changes, signature, deadline)).await,
            Self::External { .. } => Err(ApplyError::Elsewhere),
        }
    }

    /// As [`Store::follow`].
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn follow(&self, keys: &[String]) -> Result<AnyFollower, GetError> {
        let (store, world) = match self {
            Self::Embedded(store) => {
                return Ok(AnyFollower::Embedded(Box::new(store.follow(keys).await?)));
            }
            Self::External { store, world } => (Arc::clone(store), Arc::clone(world)),
        };
        // The watch first: what changes while we read is then read again, rather than missed.
        let watch = store.watch(keys).await?;
        let seen = match store.get(keys).await {
            // Too much to remember: then each change is shown as it is heard of.
            Err(GetError::AnswerTooLarge) if keys.is_empty() => BTreeMap::new(),
            seen => seen?,
        };
        let (keys, watch) = (keys.to_vec(), Some(watch));
        let follower = ExternalFollower { store, world, keys, watch, seen, due: None };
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

/// Sees the changes of some keys of a store, or of all of them.
#[derive(Debug)]
pub enum AnyFollower {
    /// Of our own store.
    Embedded(Box<Follower>),
    /// Of another system's.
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
}

/// Follows another system's store. What changed while that was away is seen once it is back.
pub struct ExternalFollower {
    store: Arc<dyn ExternalStore>,
    world: Arc<dyn World>,
    keys: Vec<String>,
    /// `None` when the system has to be reached anew.
    watch: Option<Box<dyn ExternalWatch>>,
    seen: BTreeMap<String, Version>,
    /// What is to be read: nothing, some keys, or for an empty list all that are followed.
    due: Option<Vec<String>>,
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
            tracing::warn!(%failed, "configuration cannot be followed; trying again");
            self.world.sleep(AWAY.delay(failures, self.world.random())).await;
        }
    }

    /// Does what is next, and answers the changes that it found.
    async fn step(&mut self) -> Result<BTreeMap<String, Version>, GetError> {
        let Some(watch) = &mut self.watch else {
            self.watch = Some(self.store.watch(&self.keys).await?);
            self.due = Some(Vec::new());
            return Ok(BTreeMap::new());
        };
        let Some(due) = &self.due else {
            match watch.changed().await {
                Ok(keys) => self.due = Some(keys),
                Err(error) => {
                    self.watch = None;
                    return Err(error);
                }
            }
            return Ok(BTreeMap::new());
        };
        let asked = if due.is_empty() { &self.keys } else { due };
        let found = match self.store.get(asked).await {
            // Keys that no subscriber named, and more than can be remembered.
            Err(GetError::AnswerTooLarge) if asked.is_empty() => BTreeMap::new(),
            found => found?,
        };
        let looked_at: BTreeSet<String> = match asked.is_empty() {
            true => self.seen.keys().chain(found.keys()).cloned().collect(),
            false => asked.iter().cloned().collect(),
        };
        self.due = None;
        Ok(self.differences(looked_at, found))
    }

    fn differences(
        &mut self,
        looked_at: BTreeSet<String>,
        mut found: BTreeMap<String, Version>,
    ) -> BTreeMap<String, Version> {
        let mut changed = BTreeMap::new();
        for key in looked_at {
            match found.remove(&key) {
                Some(now) if self.seen.get(&key) != Some(&now) => {
                    self.seen.insert(key.clone(), now.clone());
                    changed.insert(key, now);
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
