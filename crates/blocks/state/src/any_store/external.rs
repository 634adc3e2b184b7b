//! The interface that connectors implement for external state stores such as Redis.

use super::AnyStore;
use crate::{
    capabilities::Capabilities,
    change::{Change, Consistency},
    error::{ApplyError, GetError},
    guard::Guarded,
    indexed::Indexed,
    item::{Item, Listed, Listing},
    store_query::StoreQuery,
};
use outrigger_kernel::{BoxFuture, Deadline};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The header that tells what a client has read and written, so that another site can wait for that.
pub const CONTEXT: &str = "outrigger-context";

/// The metadata by which a [partitioned](ExternalStore::is_partitioned) store places a key.
pub const PARTITION_KEY: &str = "partitionKey";

/// An external state store. Keys are physical: they include the [`KeyPrefix`](crate::KeyPrefix).
///
/// Errors carry the external system's message, without secrets:
/// [`StoreFault::Unavailable`](outrigger_keyspace::StoreFault) if the operation certainly had no effect and a retry may
/// help, `Unknown` if it may have taken effect.
pub trait ExternalStore: Send + Sync + 'static {
    /// The values at `keys`, in their order. [`AnyStore`] limits their number.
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

    /// A page of the entries that match `query`, whichever app they belong to; `None` if the system has no queries. Only a store
    /// that cannot list is asked.
    ///
    /// # Errors
    /// See [`GetError`].
    fn query<'a>(
        &'a self,
        _query: &'a StoreQuery,
    ) -> BoxFuture<'a, Result<Option<Listing>, GetError>> {
        Box::pin(async { Ok(None) })
    }

    /// The system's own limit on the changes of a transaction, once that is known.
    fn operations_max(&self) -> Option<usize> {
        None
    }

    /// Whether it certainly lacks the capabilities that it does not report. Settings and requests that need one are then refused.
    fn has_exact_capabilities(&self) -> bool {
        false
    }

    /// Whether it places keys by the metadata [`PARTITION_KEY`], and a transaction has to stay within one partition.
    fn is_partitioned(&self) -> bool {
        false
    }

    /// The store for one request, whose reads and transactions carry the app's `metadata`, and whose reads have this
    /// `consistency`. `None` if the system has no use for metadata.
    fn for_request(
        &self,
        _metadata: &BTreeMap<String, String>,
        _consistency: Consistency,
    ) -> Option<Arc<dyn ExternalStore>> {
        None
    }

    /// The store for one request with this [`CONTEXT`], which may be empty. `None` if the store has no sites.
    fn for_session(&self, _context: &str) -> Option<Arc<dyn ExternalStore>> {
        None
    }

    /// The headers for the response to the request of a [session](ExternalStore::for_session).
    fn response_headers(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }

    /// Its operations with a guard, if it can be a shard.
    fn guarded(&self) -> Option<&dyn Guarded> {
        None
    }

    /// Its indexes, if it can have any.
    fn indexed(&self) -> Option<&dyn Indexed> {
        None
    }

    /// The key under which `key` can be in one transaction with `sibling`.
    fn beside(&self, key: String, _sibling: &str) -> String {
        key
    }

    /// The key of which [`ExternalStore::beside`] has made `key`.
    fn alone<'a>(&self, key: &'a str) -> &'a str {
        key
    }

    /// Notes that inbox ids are copied here whose keys are not [beside](ExternalStore::beside) those of their transactions.
    fn expect_ids_alone(&self) -> BoxFuture<'_, Result<(), GetError>> {
        Box::pin(async { Ok(()) })
    }

    /// Encrypts the values under `prefix` with the primary key in place, if a write would mean more to this store than a new
    /// form of the same value. The result is how many values there are, and how many needed it.
    fn reencrypt<'a>(
        &'a self,
        _prefix: &'a str,
        _is_dry_run: bool,
    ) -> Option<BoxFuture<'a, Result<(usize, usize), GetError>>> {
        None
    }

    /// The stores that keep its [`EncryptionMark`](crate::EncryptionMark), if that is not one of its own keys.
    fn places_of_mark(&self) -> Option<Vec<AnyStore>> {
        None
    }

    /// What it can hold that no listing shows, in words.
    fn unlisted(&self) -> Option<&'static str> {
        None
    }

    /// Whether it has sets or maps, which no listing shows.
    fn has_unlisted(&self) -> BoxFuture<'_, Result<bool, GetError>> {
        Box::pin(async { Ok(false) })
    }

    /// The key of one of `entries` that holds more than its item shows, and so may belong to another program.
    fn find_foreign<'a>(
        &'a self,
        _entries: &'a [Listed],
    ) -> BoxFuture<'a, Result<Option<String>, GetError>> {
        Box::pin(async { Ok(None) })
    }

    /// Its shards, if it has any.
    fn shards(&self) -> Option<&dyn Shards> {
        None
    }

    /// The name of the shard that has `key`, if the store has shards and has read their map.
    fn shard_of(&self, _key: &str) -> Option<String> {
        None
    }

    /// What the keys that it takes begin with.
    fn key_prefix(&self) -> &str {
        ""
    }

    /// Where its keys are, without credentials. Two components with the same location have the same keys.
    fn location(&self) -> Option<&str> {
        None
    }

    /// What it can do. A layer on other stores says that itself.
    fn provides(&self) -> Capabilities {
        Capabilities::of_system(self.capabilities(), self.can_list())
    }

    /// Its capabilities, as the metadata API names them, such as `ETAG` and `TRANSACTIONAL`.
    fn capabilities(&self) -> &'static [&'static str];
}

/// What a user of a sharded store needs to go on while some shards are lost.
pub trait Shards: Send + Sync {
    /// The stores that it may use.
    fn stores(&self) -> Vec<AnyStore>;

    /// Whether a shard has keys of the app's actors that no listing shows, since the map does not place them.
    fn hides_actors(&self) -> BoxFuture<'_, Result<bool, GetError>>;

    /// The names of the shards that do not answer now.
    fn unreachable(&self) -> BoxFuture<'_, BTreeSet<String>>;

    /// As [`ExternalStore::list`], without the keys of the `lost` shards.
    ///
    /// # Errors
    /// See [`GetError`].
    fn list_without<'a>(
        &'a self,
        lost: &'a BTreeSet<String>,
        prefix: &'a str,
        after: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, Result<Listing, GetError>>;
}
