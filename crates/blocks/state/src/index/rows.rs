//! [`Rows`]: the rows of one index in the embedded store.

use super::term::Term;
use crate::{
    KEY_SEPARATOR,
    encryption::Encryption,
    indexed::Index,
    store::Store,
    tables::{Entry, INDEX_ROWS, IndexDefinitions, IndexRow},
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyPart, KeyRange, Record, Write};
use xxhash_rust::xxh3::xxh3_128;

/// How many entries are fetched at once, so that large values are not all in memory.
pub(super) const ENTRIES_PER_FETCH: usize = 32;

pub(super) struct Rows {
    index: Index,
    /// What their stored keys begin with.
    start: Bytes,
    prefix_bytes: usize,
}

/// The row of one entry.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}

impl Row {
    pub(super) fn put(self, expires_at: Option<Wall>) -> Write {
        Write::Put { key: self.key, value: self.value, expires_at }
    }

    pub(super) fn delete(self) -> Write {
        Write::Delete { key: self.key }
    }
}

impl Rows {
    pub(super) fn new(store: &Store, prefix: &str, index: Index) -> Self {
        let (region, owned_prefix) = store.index_key(prefix);
        let start = INDEX_ROWS.start_with(&(region, owned_prefix, index.name().to_owned()));
        Self { index, start, prefix_bytes: prefix.len() }
    }

    pub(super) fn range(&self) -> KeyRange {
        KeyRange::prefix(self.start.clone())
    }

    /// The row that the entry with the stored `value` has under these `definitions`. Its `key` is given without the prefix.
    pub(super) fn current_row(
        &self,
        definitions: &IndexDefinitions,
        key: &str,
        value: &Bytes,
    ) -> Row {
        if definitions.is_contended(key) { self.unordered_row(key) } else { self.row(key, value) }
    }

    /// Its row while its key is not contended.
    pub(super) fn row(&self, key: &str, value: &Bytes) -> Row {
        if self.is_long(key) {
            return self.unordered_row(key);
        }
        // A damaged entry counts as null, so that it can still be overwritten, and stops no build.
        let Entry { data, content_type, .. } =
            Entry::from_stored(value.clone()).unwrap_or_default();
        // Another runtime may have a key already. A query without it must fail on such an entry as a scan does, and not leave it out.
        if Encryption::default().is_encrypted(&data, Some(&content_type)) {
            return self.unordered_row(key);
        }
        let term = Term::of(&self.index, &data).bytes;
        Row { key: self.stored_key(term, key), value: Bytes::new() }
    }

    /// The row of `key` among those that every query examines. It does not depend on the value.
    pub(super) fn unordered_row(&self, key: &str) -> Row {
        let term = Index::UNORDERED.to_vec();
        if self.is_long(key) {
            let hash = format!("{:032x}", xxh3_128(key.as_bytes()));
            let value = IndexRow { long_key: Some(key.to_owned()) }.encode_record();
            return Row { key: self.stored_key(term, &hash), value };
        }
        Row { key: self.stored_key(term, key), value: Bytes::new() }
    }

    fn is_long(&self, key: &str) -> bool {
        self.prefix_bytes + key.len() > Index::KEY_BYTES_MAX
    }

    /// The same as `INDEX_ROWS.key`, without a copy of each part.
    pub(super) fn stored_key(&self, term: Vec<u8>, key: &str) -> Bytes {
        // Twice the term, since its zeros are escaped.
        let mut stored = Vec::with_capacity(self.start.len() + 2 * term.len() + 2 + key.len());
        stored.extend_from_slice(&self.start);
        Bytes::from(term).write(&mut stored);
        stored.extend_from_slice(key.as_bytes());
        stored.into()
    }
}

impl Store {
    /// The key of the definitions and the builds for the keys with `prefix`.
    pub(super) fn index_key(&self, prefix: &str) -> (String, String) {
        (self.indexed_prefixes().region.clone(), prefix.to_owned())
    }

    /// The key without `prefix`, if `stored` is the key of a value with that prefix. The keys of counters, actors and marks have a
    /// separator after it, and so have those of other apps if the prefix is empty.
    pub(super) fn indexed_key<'k>(&self, prefix: &str, stored: &'k [u8]) -> Option<&'k str> {
        let key = self.region().physical_key(stored)?.strip_prefix(prefix)?;
        (!key.is_empty() && !key.contains(KEY_SEPARATOR)).then_some(key)
    }
}
