//! The cache's storage: a map bounded in entries and bytes that keeps frequently used entries.
//!
//! It wraps `quick_cache`, whose Clock-PRO keeps new entries from evicting used ones. That cache bounds only one
//! weight, so an entry weighs its bytes, but at least `bytes_max / entries_max`, which also bounds the number of
//! entries.

use parking_lot::{Mutex, MutexGuard};
use quick_cache::{
    DefaultHashBuilder, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use std::{borrow::Borrow, fmt, hash::Hash};

/// The capacity of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreBounds {
    /// The maximum number of entries; at least 1.
    pub entries_max: usize,
    /// The maximum total weight of the entries, in bytes.
    pub bytes_max: usize,
}

impl Default for StoreBounds {
    fn default() -> Self {
        Self { entries_max: 10_000, bytes_max: 64 << 20 }
    }
}

/// The overhead of an entry in the map, in bytes.
const ENTRY_BYTES: usize = 128;

/// A bounded map.
///
/// ```
/// use outrigger_resilience::cache::{Store, StoreBounds};
///
/// let store = Store::new(StoreBounds { entries_max: 2, bytes_max: 1 << 20 });
/// store.put("a", 1, 10);
/// store.put("b", 2, 10);
/// assert_eq!(store.get("a"), Some(1));
/// store.put("c", 3, 10);
/// assert_eq!((store.get("a"), store.get("b"), store.len()), (Some(1), None, 2));
/// ```
pub struct Store<K, V> {
    cache: Cache<K, Weighed<V>, ByWeight>,
    /// The minimum weight of an entry.
    weight_min: usize,
    /// Held by puts and removals, so that they are ordered.
    changing: Mutex<()>,
}

#[derive(Clone)]
struct Weighed<V> {
    value: V,
    weight: u64,
}

#[derive(Clone)]
struct ByWeight;

impl<K, V> Weighter<K, Weighed<V>> for ByWeight {
    fn weight(&self, _key: &K, entry: &Weighed<V>) -> u64 {
        entry.weight
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Store<K, V> {
    /// An empty store.
    #[must_use]
    pub fn new(StoreBounds { entries_max, bytes_max }: StoreBounds) -> Self {
        let entries_max = entries_max.max(1);
        let options = OptionsBuilder::new()
            // Few entries in many shards would be evicted by chance.
            .shards((entries_max / 512).clamp(1, 16))
            .estimated_items_capacity(entries_max)
            .weight_capacity(bytes_max as u64)
            .build()
            .expect("a capacity was given");

        let hasher = DefaultHashBuilder::default();
        let lifecycle = DefaultLifecycle::default();
        let cache = Cache::with_options(options, ByWeight, hasher, lifecycle);
        let weight_min = bytes_max.div_ceil(entries_max).max(1);
        Self { cache, weight_min, changing: Mutex::default() }
    }

    /// The value of `key`.
    pub fn get<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        self.cache.get(key).map(|entry| entry.value)
    }

    /// Stores a value of `bytes` bytes and returns whether it was stored. A value above the capacity is not, and the
    /// previous value of the key is removed.
    pub fn put(&self, key: K, value: V, bytes: usize) -> bool {
        self.put_if(key, value, bytes, || true)
    }

    /// Like [`Self::put`], if `wanted` returns true. No removal can happen between that check and the insertion.
    pub fn put_if(&self, key: K, value: V, bytes: usize, wanted: impl FnOnce() -> bool) -> bool {
        let weight = bytes.saturating_add(ENTRY_BYTES).max(self.weight_min) as u64;
        let _changing = self.changing();
        if !wanted() {
            return false;
        }
        self.cache.insert(key.clone(), Weighed { value, weight });
        self.cache.contains_key(&key)
    }

    /// Removes the value of `key`.
    pub fn remove<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let _changing = self.changing();
        self.cache.remove(key).map(|(_, entry)| entry.value)
    }

    fn changing(&self) -> MutexGuard<'_, ()> {
        self.changing.lock()
    }

    /// Removes everything.
    pub fn clear(&self) {
        let _changing = self.changing();
        self.cache.clear();
    }

    /// The number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.cache.len()
    }

    /// Whether the store is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The total weight of the entries, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        usize::try_from(self.cache.weight()).unwrap_or(usize::MAX)
    }
}

impl<K, V> fmt::Debug for Store<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Store")
    }
}

#[cfg(test)]
mod tests {
    use super::{ENTRY_BYTES, Store, StoreBounds};
    use proptest::prelude::*;

    fn store(entries_max: usize, bytes_max: usize) -> Store<u64, u64> {
        Store::new(StoreBounds { entries_max, bytes_max })
    }

    #[test]
    fn a_scan_does_not_evict_used_entries() {
        let store = store(100, 1 << 20);
        for key in 0..50 {
            store.put(key, key, 0);
            store.get(&key);
        }
        (1_000..3_000).for_each(|key| assert!(store.put(key, key, 0)));
        let kept = (0..50).filter(|key| store.get(key).is_some()).count();
        assert_eq!(kept, 50);
        assert!(store.len() <= 100);
    }

    #[test]
    fn unused_entries_are_eventually_evicted() {
        let store = store(100, 1 << 20);
        for key in 0..1_000 {
            store.put(key, key, 0);
            store.get(&key);
        }
        assert!((0..800).all(|key| store.get(&key).is_none()));
    }

    #[test]
    fn bytes_are_bounded_and_oversized_values_rejected() {
        let store = store(100, 10_000);
        assert!(!store.put(1, 1, 10_001));
        assert!(store.put(1, 1, 9_000));
        assert!(store.put(2, 2, 9_000));
        assert_eq!((store.get(&1), store.get(&2)), (None, Some(2)));
        assert!(store.put(2, 3, 100));
        assert_eq!(store.bytes(), 100 + ENTRY_BYTES);
        assert!(!store.put(2, 4, 10_001), "a value too heavy must not leave the old one behind");
        assert_eq!((store.get(&2), store.bytes()), (None, 0));
    }

    #[test]
    fn putting_and_removing_leaves_nothing_behind() {
        let store = store(100, 1 << 20);
        for key in 0..100_000 {
            store.put(key % 50, key, 10);
            store.remove(&(key % 50));
        }
        assert_eq!((store.len(), store.bytes()), (0, 0));
    }

    proptest! {
        #[test]
        fn bounds_hold_and_values_are_the_last_put(
            steps in proptest::collection::vec((0_u8..4, 0_u64..40, 0_usize..2_000), 1..400),
        ) {
            let store = store(16, 8_000);
            let mut model = std::collections::HashMap::new();
            for (n, (operation, key, bytes)) in (0_u64..).zip(steps) {
                match operation {
                    0 => { store.remove(&key); model.remove(&key); }
                    1 => prop_assert!(store.get(&key).is_none_or(|value| model.get(&key) == Some(&value))),
                    _ => { store.put(key, n, bytes); model.insert(key, n); }
                }
                prop_assert!(store.len() <= 16 && store.bytes() <= 8_000);
            }
        }
    }
}
