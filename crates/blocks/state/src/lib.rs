//! # State: keys and values with etags, expiry and atomic change sets
//!
//! A [`Store`] is a named region of a key space. It answers reads from one snapshot and applies a list of changes as ONE
//! commit: either every condition in the list held and every change is durable, or nothing happened.
//!
//! ```text
//!   get, get_many, list ---------> one snapshot ---> Item { data, content_type, etag, expires_at }
//!   apply([set, delete, ..]) ----> every etag checked against the state before the request ---> one commit
//! ```
//!
//! From the top down:
//!
//! | file | what |
//! |---|---|
//! | `block.rs`, `recovery.rs`, `command/` | the block's description and lifecycle; pending writes after a restore; the commands |
//! | `api/factory/`, `api/component.rs` | from a resource file to a component |
//! | `api/operation.rs` | one request, and the layers that it passes: encryption, shards, semantic locks, cache, policy |
//! | `api/outbox.rs`, `api/inbox.rs` | the events of a transaction; applying one only once |
//! | `api/outbox_publisher/` | how the outbox of an external store is ordered and taken over |
//! | `query/`, `api/search.rs` | what a query matches; how its results are paged |
//! | `index/`, `indexed.rs`, `indexed_prefixes.rs` | how a query reads an index, and how the embedded store keeps one; the trait for that; what a writer knows of them |
//! | `cache/` | how old a cached value can be, and how a pending write is flushed |
//! | `counter.rs`, `encryption.rs` | counters that many write at once; how values are encrypted |
//! | `any_store.rs`, `capabilities.rs` | a store of either kind, and the trait of connectors; what each feature needs of a store |
//! | `place.rs` | whether two components are the same store |
//! | `store.rs`, `read.rs`, `list.rs`, `apply.rs` | the embedded store; `apply.rs` turns changes into one commit |
//! | `change.rs`, `item.rs`, `error.rs`, `codes.rs`, `limits.rs` | what goes into a store, and what comes out |
//! | `tables.rs`, `stored_key.rs` | what is stored under which key |
//!
//! Invariants:
//!
//! - An etag is the revision of the commit that last wrote the key, in decimal. No two values of a key ever share one,
//!   not even across a delete, so a stale etag can never match by accident.
//! - All conditions of a request are checked against the state *before* the request; then its changes apply in order,
//!   so of two changes to one key the later wins.
//! - An expired key is absent: for reads, for conditions, for lists.
//! - Exceeding a limit ([`OPERATIONS_MAX`], key and value sizes) is an error that names the limit and changes nothing.
//!
//! A store does not know what the bytes mean, and sees only physical keys; [`KeyPrefix`] decides which belong to which app.
//! Queries, [caches](Cache) and counters are built on top of any store.
//! [`api`] has the routes and methods, and [`command`] the
//! commands.
//!
//! ```
//! use outrigger_kernel::{Deadline, World};
//! use outrigger_keyspace::{Space, memory::Memory};
//! use outrigger_state::{ApplyError, Change, Set, Store};
//! use std::{sync::Arc, time::Duration};
//!
//! # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
//! # runtime.block_on(async {
//! let world: Arc<dyn World> = outrigger_sim::SimWorld::new(7);
//! let space = Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world));
//! let store = Store::new(space, "orders");
//! let deadline = Deadline::after(&*world, Duration::from_secs(5));
//!
//! store.apply(vec![Change::Set(Set::new("order-1", "paid"))], deadline).await?;
//! let order = store.get("order-1").await?.ok_or("just written")?;
//! assert_eq!(order.data, "paid");
//!
//! // The etag makes the next write conditional: a second writer is refused.
//! let ship = || vec![Change::Set(Set::new("order-1", "shipped").if_match(&order.etag))];
//! store.apply(ship(), deadline).await?;
//! let late = store.apply(ship(), deadline).await;
//! assert!(matches!(late, Err(ApplyError::EtagMismatch { key }) if key == "order-1"));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![forbid(unsafe_code)]

mod any_store;
pub mod api;
mod app_keys;
mod apply;
mod block;
mod cache;
mod capabilities;
mod change;
mod codes;
pub mod command;
mod copy_mark;
mod counter;
mod encryption;
mod encryption_mark;
mod error;
mod etag;
mod guard;
mod hot_keys;
mod index;
mod indexed;
mod indexed_prefixes;
mod item;
mod limits;
mod list;
mod metrics;
mod ownership;
mod place;
mod query;
mod read;
mod recovery;
mod rows;
mod store;
mod store_query;
mod stored_key;
mod tables;
#[cfg(test)]
mod tests;
mod walk;

pub use any_store::{AnyStore, CONTEXT, ExternalStore, PARTITION_KEY, Shards, UnconnectedStore};
pub use app_keys::AppKeys;
pub use apply::expiry;
pub use block::StateBlock;
pub use cache::{Cache, CacheSettings, TRUSTED_FOR, Writing, has_pending_write, is_flushed_within};
pub use capabilities::{Capabilities, Capability, Feature, Lacking};
pub use change::{Change, Concurrency, Consistency, Delete, Set, Ttl};
pub use copy_mark::CopyMark;
pub use counter::{Tally, counter_of};
pub use encryption::{Encryption, EncryptionError, EncryptionKey};
pub use encryption_mark::EncryptionMark;
pub use error::{ApplyError, GetError, Refusal, StoreStatus};
pub use guard::{Guarded, GuardedItems};
pub use indexed::{
    Declaration, Index, IndexError, IndexPage, IndexPosition, IndexScan, IndexStatus, IndexView,
    Indexed, Upkeep,
};
pub use item::{Item, Listed, Listing};
pub use limits::{ANSWER_BYTES_MAX, KEYS_PER_READ_MAX, OPERATIONS_MAX};
pub use outrigger_kernel::markers::DENIED;
pub use outrigger_server::key_prefix::{IllegalKey, KEY_SEPARATOR, KeyPrefix};
pub use rows::Row;
pub use store::Store;
pub use store_query::StoreQuery;
pub use stored_key::StoredKey;
pub use walk::Walk;
