//! A bounded map with least-recently-used (LRU) eviction, for names that clients choose.
//!
//! At capacity the least recently used entries are evicted, a sixteenth at a time, so that a flood of new names costs a
//! few steps per name and not a scan of all entries.

use std::collections::HashMap;

/// A bounded map that evicts its least recently used entries.
#[derive(Debug)]
pub(crate) struct LruMap<V> {
    capacity: usize,
    by_name: HashMap<Box<str>, LruEntry<V>>,
    uses: u64,
}

#[derive(Debug)]
struct LruEntry<V> {
    value: V,
    used: u64,
}

/// One entry in this many is evicted at a time.
const EVICTION_DIVISOR: usize = 16;

impl<V> LruMap<V> {
    /// A map of at most `capacity` entries, at least one.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(1), by_name: HashMap::new(), uses: 0 }
    }

    /// Looks `name` up and marks it as used.
    pub(crate) fn find(&mut self, name: &str) -> Option<&mut V> {
        self.uses += 1;
        let slot = self.by_name.get_mut(name)?;
        slot.used = self.uses;
        Some(&mut slot.value)
    }

    /// Inserts an entry, evicting old ones if the map is full.
    pub(crate) fn insert(&mut self, name: &str, value: V) {
        if self.by_name.len() >= self.capacity {
            self.evict_oldest();
        }
        self.uses += 1;
        self.by_name.insert(name.into(), LruEntry { value, used: self.uses });
    }

    fn evict_oldest(&mut self) {
        let mut used: Vec<u64> = self.by_name.values().map(|slot| slot.used).collect();
        // The map is full, so `used` is not empty.
        let last = used.len() / EVICTION_DIVISOR;
        let last = *used.select_nth_unstable(last).1;
        self.by_name.retain(|_, slot| slot.used > last);
    }

    /// Looks `name` up without marking it as used.
    pub(crate) fn peek(&self, name: &str) -> Option<&V> {
        self.by_name.get(name).map(|slot| &slot.value)
    }

    /// All entries, in no order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &V)> {
        self.by_name.iter().map(|(name, slot)| (&**name, &slot.value))
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }
}

#[cfg(test)]
mod tests {
    use super::LruMap;

    #[test]
    fn a_flood_of_names_does_not_evict_used_entries() {
        let mut recent = LruMap::new(100);
        for name in 0..10_000_u32 {
            if recent.find(&name.to_string()).is_none() {
                recent.insert(&name.to_string(), name);
            }
            assert!(recent.len() <= 100);
            assert!(name == 0 || recent.find("0").is_some(), "used all the time");
        }
        let kept = (9_900..10_000).filter(|name| recent.peek(&name.to_string()).is_some()).count();
        assert!(kept >= 90, "{kept} of the last hundred");
        assert_eq!((recent.peek("17"), recent.capacity()), (None, 100));
    }

    #[test]
    fn a_capacity_of_one_keeps_the_last_entry() {
        let mut recent = LruMap::new(0);
        for name in ["a", "b", "c"] {
            recent.insert(name, ());
            assert_eq!(recent.iter().map(|(name, ())| name).collect::<Vec<_>>(), [name]);
        }
    }
}
