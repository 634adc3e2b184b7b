//! Caches: a bounded store, a read-through cache and an HTTP response cache, all without concurrent loads of one key.
//!
//! | part | file | what |
//! |---|---|---|
//! | [`Lifetime`], [`Early`] | `lifetime.rs` | the freshness of an entry: fresh, to be refreshed early, stale but usable, gone |
//! | [`Store`] | `store.rs` | the storage: bounded in entries and bytes, Clock-PRO |
//! | [`ReadThrough`] | `read_through.rs` | store and single flight around any load |
//! | [`ResponseCache`] | `response.rs`, `rules.rs`, `directives.rs`, `heads.rs`, `settings.rs` | HTTP responses by the rules of RFC 9111 and RFC 5861 |
//!
//! ```text
//!             stored      fresh_for                 + stale_for          + on_error_for
//!               |------------|---------------------------|---------------------|------>
//!   a reader gets:   it     (early refresh)   it, and a refresh     a load; it, if that fails      a load
//!                                  ^ now and then, the more likely the nearer the end
//! ```
//!
//! The invariant: an entry is never served beyond its lifetime, whatever evicts, refreshes or fails.

mod directives;
mod heads;
mod lifetime;
mod read_through;
mod response;
mod rules;
mod settings;
mod store;

pub use directives::Directives;
pub use heads::{RequestHead, ResponseHead};
pub use lifetime::{Early, EntryState, Lifetime};
pub use read_through::{Freshness, Loaded, Missed, ReadThrough, ReadThroughSettings, Served};
pub use response::{Hit, Lookup, ResponseCache, Stored, Times, VARIANTS_MAX};
pub use rules::Uncacheable;
pub use settings::CacheSettings;
pub use store::{Store, StoreBounds};

pub use crate::deprecated::Standing;
