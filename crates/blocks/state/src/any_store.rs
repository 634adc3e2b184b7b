//! [`AnyStore`]: one type for the embedded store and external ones.
//!
//! An external store may itself be built on stores of either kind, as shards and sites are. So its trait names this type too.

mod external;
mod unconnected;

pub use external::{CONTEXT, ExternalStore, PARTITION_KEY, Shards};
pub use unconnected::UnconnectedStore;

use crate::{
    capabilities::{Capabilities, Capability, Feature, Lacking},
    change::Change,
    error::{ApplyError, GetError},
    guard::Guarded,
    indexed::Indexed,
    item::{Item, Listing},
    limits::KEYS_PER_READ_MAX,
    store::Store,
};
use outrigger_coordination::Fence;
use outrigger_kernel::Deadline;
use outrigger_keyspace::Write;
use std::{fmt, sync::Arc};

/// An embedded or external state store. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyStore {
    /// In the key space.
    Embedded(Store),
    /// In an external system.
    External(Arc<dyn ExternalStore>),
}

impl AnyStore {
    /// The value at `key`.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get(&self, key: &str) -> Result<Option<Item>, GetError> {
        match self {
            Self::Embedded(store) => store.get(key).await,
            Self::External(store) => {
                let mut items = store.get_many(&[key.to_owned()]).await?;
                Ok(items.pop().flatten())
            }
        }
    }

    /// The values at `keys`, in their order.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        match self {
            Self::Embedded(store) => store.get_many(keys).await,
            Self::External(_) if keys.len() > KEYS_PER_READ_MAX => {
                Err(GetError::TooManyKeys { count: keys.len() })
            }
            Self::External(store) => store.get_many(keys).await,
        }
    }

    /// As [`Store::read`]. An external store ignores `oldest`, and its revision is 0.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read(
        &self,
        keys: &[String],
        oldest: Option<u64>,
    ) -> Result<(Vec<Option<Item>>, u64), GetError> {
        match self {
            Self::Embedded(store) => store.read(keys, oldest).await,
            Self::External(_) => Ok((self.get_many(keys).await?, 0)),
        }
    }

    /// Applies `changes` if all `fences` hold. An external store cannot check fences, and rejects them.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply(
        &self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        self.apply_with(changes, fences, Vec::new(), deadline).await.map(drop)
    }

    /// Like [`AnyStore::apply`], and writes `also` in the same commit, which only an embedded store can; see
    /// [`Store::apply_with`]. Returns the revision of the commit, or 0 for an external store.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply_with(
        &self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        also: Vec<Write>,
        deadline: Deadline,
    ) -> Result<u64, ApplyError> {
        let elsewhere = |what: String| Err(ApplyError::FenceElsewhere { what });
        match (self, fences.first()) {
            (Self::Embedded(store), _) => {
                Ok(store.apply_with(changes, fences, also, deadline).await?.revision)
            }
            (Self::External(_), Some(fence)) => elsewhere(fence.to_string()),
            (Self::External(_), None) if !also.is_empty() => elsewhere("the outbox".to_owned()),
            (Self::External(store), None) => store.apply(changes, deadline).await.map(|()| 0),
        }
    }

    /// Whether several changes are applied atomically.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        self.capabilities().has(Capability::Transactions)
    }

    /// Whether its values have etags.
    #[must_use]
    pub fn has_etags(&self) -> bool {
        self.capabilities().has(Capability::Etags)
    }

    /// Whether it can list its keys.
    #[must_use]
    pub fn can_list(&self) -> bool {
        self.capabilities().has(Capability::Listing)
    }

    /// A page of entries, see [`ExternalStore::list`].
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn list(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        match self {
            Self::Embedded(store) => store.list(prefix, after, limit).await,
            Self::External(store) => store.list(prefix, after, limit).await,
        }
    }

    /// What it can do.
    #[must_use]
    pub fn capabilities(&self) -> Capabilities {
        match self {
            Self::Embedded(_) => Capabilities::ALL,
            Self::External(store) => store.provides(),
        }
    }

    /// Fails if it certainly lacks `feature`. A user's own pluggable store may do more than it reports.
    pub(crate) fn may_support(&self, feature: Feature) -> Result<(), Lacking> {
        match self {
            Self::External(store) if store.has_exact_capabilities() => {
                store.provides().check(feature)
            }
            _ => Ok(()),
        }
    }

    /// See [`ExternalStore::is_partitioned`].
    pub(crate) fn is_partitioned(&self) -> bool {
        matches!(self, Self::External(store) if store.is_partitioned())
    }

    /// Its indexes, if it can have any.
    #[must_use]
    pub fn indexed(&self) -> Option<&dyn Indexed> {
        match self {
            Self::Embedded(store) => Some(store),
            Self::External(store) => store.indexed(),
        }
    }

    /// Its operations with a guard, if it has them.
    #[must_use]
    pub fn guarded(&self) -> Option<&dyn Guarded> {
        match self {
            Self::Embedded(store) => Some(store),
            Self::External(store) => store.guarded(),
        }
    }
}

impl fmt::Debug for AnyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Embedded(store) => store.fmt(f),
            Self::External(_) => f.write_str("another system's store"),
        }
    }
}

impl From<Store> for AnyStore {
    fn from(store: Store) -> Self {
        Self::Embedded(store)
    }
}
