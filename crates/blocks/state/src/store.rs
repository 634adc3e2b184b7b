//! [`Store`]: the embedded state store, a named region of a key space. Its operations are in `read.rs`, `list.rs` and `apply.rs`.

use crate::{
    IllegalKey,
    error::{ApplyError, GetError},
    etag,
    indexed_prefixes::IndexedPrefixes,
    item::Item,
    tables::{Entry, Region},
};
use bytes::Bytes;
use outrigger_kernel::{
    Deadline,
    logical::{self, HybridStamp},
};
use outrigger_keyspace::{Space, Value};
use std::sync::Arc;

/// A named region of a key space holding state entries. Cheap to clone; clones are the same store.
#[derive(Clone, Debug)]
pub struct Store {
    space: Space,
    region: Region,
    indexed_prefixes: Arc<IndexedPrefixes>,
}

impl Store {
    /// The store called `region` in `space`. Stores of different regions in one space never see each other's keys;
    /// two handles on the same region are the same store.
    #[must_use]
    pub fn new(space: Space, region: impl Into<String>) -> Self {
        let name = region.into();
        let region = Region::new(name.clone());
        Self { space, region, indexed_prefixes: Arc::new(IndexedPrefixes::new(name)) }
    }

    /// The key space of the store.
    #[must_use]
    pub fn space(&self) -> &Space {
        &self.space
    }

    /// The longest key of this store, in bytes: the limit of the key space less the encoded name of the region.
    #[must_use]
    pub fn key_bytes_max(&self) -> usize {
        self.region.key_bytes_max()
    }

    /// The same store with the durability of `space`, which is its own key space.
    pub(crate) fn through(&self, space: &Space) -> Self {
        let indexed_prefixes = Arc::clone(&self.indexed_prefixes);
        Self { space: space.clone(), region: self.region.clone(), indexed_prefixes }
    }

    pub(crate) fn region(&self) -> &Region {
        &self.region
    }

    pub(crate) fn indexed_prefixes(&self) -> &IndexedPrefixes {
        &self.indexed_prefixes
    }

    /// Validates `key`, and returns its stored form.
    pub(crate) fn stored_key(&self, key: &str) -> Result<Bytes, IllegalKey> {
        if key.is_empty() {
            return Err(IllegalKey::Empty);
        }
        let max = self.key_bytes_max();
        if key.len() > max {
            return Err(IllegalKey::TooLong { bytes: key.len(), max });
        }
        Ok(self.region.key(key))
    }

    /// Whether `value` has not expired. The engine hides values that had expired at its last commit, which may be long
    /// ago, so the clock is checked too, but only for values that have an expiry.
    pub(crate) fn is_live(&self, value: &Value) -> bool {
        value.expires_at.is_none_or(|at| at > self.space.now())
    }

    /// Decodes `value`; `None` if it has expired.
    pub(crate) fn item(&self, value: Value) -> Result<Option<Item>, GetError> {
        if !self.is_live(&value) {
            return Ok(None);
        }

        let entry = Entry::from_stored(value.bytes)?;
        let stamp = HybridStamp::from_bits(entry.stamp);
        // Advance the hybrid clock: everything that the reader does next is stamped later.
        logical::observe(&**self.space.world(), stamp);
        let etag = etag::of(entry.revision(value.revision));
        Ok(Some(Item {
            data: entry.data,
            content_type: Some(entry.content_type).filter(|t| !t.is_empty()),
            etag,
            expires_at: value.expires_at,
            stamp,
        }))
    }

    /// Fails if the deadline has already passed.
    pub(crate) fn check_deadline(&self, deadline: Deadline) -> Result<(), ApplyError> {
        if deadline.expired(self.space.world().mono()) { Err(ApplyError::TooLate) } else { Ok(()) }
    }
}
