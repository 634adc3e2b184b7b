//! The interface that connectors implement for external state stores such as Redis, and [`AnyStore`] for embedded and
//! external ones.

use crate::{ApplyError, Change, GetError, Item, Listing, Store};
use outrigger_coordination::Fence;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::Write;
use std::{fmt, sync::Arc};

/// An external state store. Keys are physical: they include the [`KeyPrefix`](crate::KeyPrefix).
///
/// Errors carry what the system said, without secrets: [`StoreFault::Unavailable`](outrigger_keyspace::StoreFault) when it
/// certainly did nothing and trying again may help, `Unknown` when it may have done it.
pub trait ExternalStore: Send + Sync + 'static {
    /// The values at `keys`, in their order.
    ///
    /// # Errors
    /// See [`GetError`].
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>>;

    /// Makes all changes, or none where the system has transactions ([`ExternalStore::capabilities`] says so); a single one
    /// always happens whole or not at all.
    ///
    /// # Errors
    /// See [`ApplyError`].
    fn apply(&self, changes: Vec<Change>, due: Deadline) -> BoxFuture<'_, Result<(), ApplyError>>;

    /// Entries whose key begins with `prefix` and comes after `after`, about `limit` of them, in an order of the system's
    /// own: what `next` of the answer says is passed as `after` to go on.
    ///
    /// # Errors
    /// See [`GetError`].
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>>;

    /// What it can do, in the reference's words, such as `ETAG` and `TRANSACTIONAL`.
    fn capabilities(&self) -> &'static [&'static str];
}

/// An embedded or external state store. Cheap to clone; clones are the same store.
#[derive(Clone)]
pub enum AnyStore {
    /// In our own key space.
    Embedded(Store),
    /// In another system.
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
            Self::External(store) => store.get_many(keys).await,
        }
    }

    /// As [`Store::read`]. Another system is read as ever, and its revision is 0.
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
            Self::External(store) => Ok((store.get_many(keys).await?, 0)),
        }
    }

    /// Makes all of `changes`, iff all of `fences` hold. Another system knows nothing of our locks, so it takes no fences.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply(
        &self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        due: Deadline,
    ) -> Result<(), ApplyError> {
        self.apply_with(changes, fences, Vec::new(), due).await.map(drop)
    }

    /// The same, with `also` in the same commit, which only our own store can; see [`Store::apply_with`]. Returns the
    /// revision of the commit, or 0 for another system.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply_with(
        &self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        also: Vec<Write>,
        due: Deadline,
    ) -> Result<u64, ApplyError> {
        let elsewhere = |what: String| Err(ApplyError::FenceElsewhere { what });
        match (self, fences.first()) {
            (Self::Embedded(store), None) if also.is_empty() => {
                Ok(store.apply(changes, due).await?.revision)
            }
            (Self::Embedded(store), _) => {
                Ok(Box::pin(store.apply_with(changes, fences, also, due)).await?.revision)
            }
            (Self::External(_), Some(fence)) => elsewhere(fence.to_string()),
            (Self::External(_), None) if !also.is_empty() => elsewhere("the outbox".to_owned()),
            (Self::External(store), None) => store.apply(changes, due).await.map(|()| 0),
        }
    }

    /// Whether several changes happen together or not at all.
    #[must_use]
    pub fn is_transactional(&self) -> bool {
        match self {
            Self::Embedded(_) => true,
            Self::External(store) => store.capabilities().contains(&"TRANSACTIONAL"),
        }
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
