//! The interface that connectors implement for external state stores such as Redis.

use crate::{ApplyError, Change, GetError, Item, Listing};
use outrigger_kernel::{BoxFuture, Deadline};
use std::{collections::BTreeMap, sync::Arc};

/// An external state store. Keys are physical: they include the [`KeyPrefix`](crate::KeyPrefix).
///
/// Errors carry the external system's message, without secrets:
/// [`StoreFault::Unavailable`](outrigger_keyspace::StoreFault) if the operation certainly had no effect and a retry may
/// help, `Unknown` if it may have taken effect.
pub trait ExternalStore: Send + Sync + 'static {
    /// The values at `keys`, in their order.
    ///
    /// # Errors
    /// See [`GetError`].
    fn get_many<'a>(
        &'a self,
        keys: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<Option<Item>>, GetError>>;

    /// Applies the changes, atomically if the system has transactions (see [`ExternalStore::capabilities`]). A single
    /// change is always atomic.
    ///
    /// # Errors
    /// See [`ApplyError`].
    fn apply(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>>;

    /// Applies the changes of a request that is no transaction, so that they may be applied one by one where the system
    /// cannot do them together.
    ///
    /// # Errors
    /// See [`ApplyError`]. Some of the changes may have been applied.
    fn apply_bulk(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> BoxFuture<'_, Result<(), ApplyError>> {
        self.apply(changes, deadline)
    }

    /// Lists about `limit` entries whose key begins with `prefix` and comes after `after`, in the system's own order.
    /// For the next page, pass the result's `next` as `after`.
    ///
    /// # Errors
    /// See [`GetError`].
    fn list<'a>(
        &'a self,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>>;

    /// Whether [`ExternalStore::list`] works.
    fn can_list(&self) -> bool {
        true
    }

    /// The store for one request, whose reads and transactions carry the app's `metadata`, and whose reads are strongly
    /// consistent if `is_strong`. `None` if the system has no use for metadata.
    fn for_request(
        &self,
        _metadata: &BTreeMap<String, String>,
        _is_strong: bool,
    ) -> Option<Arc<dyn ExternalStore>> {
        None
    }

    /// Where its keys are, without credentials. Two components with the same location have the same keys.
    fn location(&self) -> Option<&str> {
        None
    }

    /// Its capabilities, as the metadata API names them, such as `ETAG` and `TRANSACTIONAL`.
    fn capabilities(&self) -> &'static [&'static str];
}
