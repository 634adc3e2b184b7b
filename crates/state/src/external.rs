//! The interface that connectors implement for external state stores such as Redis.

use crate::{ApplyError, Change, GetError, Item, Listing};
use outrigger_kernel::{BoxFuture, Deadline};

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
