//! Where a store has its keys, and so whether two components are the same store.
//!
//! An external store is known by the location that its connector names, and all comparisons go by that. An outbox is registered under
//! it, and a pending write has its hash. Equal locations are one database. Different ones may be too, since an address has many
//! spellings. So two things ask the database itself: a [`CopyMark`](crate::CopyMark), and the search for the events of an outbox.

use crate::any_store::AnyStore;
use outrigger_keyspace::Space;
use outrigger_server::queues::{CachedStore, Place};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

impl AnyStore {
    /// Where an external store has its keys, without credentials, if its connector says.
    #[must_use]
    pub fn location(&self) -> Option<&str> {
        match self {
            Self::External(store) => store.location(),
            Self::Embedded(_) => None,
        }
    }

    /// Its place, for a runtime whose own store is `own`.
    #[must_use]
    pub fn place(&self, own: Option<&Space>) -> Place {
        match self {
            Self::External(store) => Place::External(store.location().map(str::to_owned)),
            Self::Embedded(store) => Place::of(store.space(), own),
        }
    }

    /// Whether it is known to keep its keys where `other` does.
    #[must_use]
    pub fn is_same_place(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Embedded(one), Self::Embedded(other)) => {
                Arc::ptr_eq(one.space().engine(), other.space().engine())
                    && one.region().key("") == other.region().key("")
            }
            _ => self.place(None).is_same_database(&other.place(None)),
        }
    }

    pub(crate) fn location_hash(&self) -> Option<u64> {
        self.location().map(|location| xxh3_64(location.as_bytes()))
    }

    /// How the pending writes of a cache know this store, which is called `name`.
    pub(crate) fn as_cached(&self, name: &str) -> CachedStore {
        CachedStore {
            name: name.to_owned(),
            location_hash: self.location_hash(),
            is_external: Some(matches!(self, Self::External(_))),
        }
    }
}
