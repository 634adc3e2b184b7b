//! A concurrency quota per key, so that one client cannot use up the capacity of all.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{Arc, Mutex, PoisonError},
};

/// Counts by key, each with the same bound.
#[derive(Debug)]
pub(super) struct Quota<K> {
    most: usize,
    taken: Mutex<HashMap<K, usize>>,
}

/// A part of a key's quota, until it is dropped.
#[derive(Debug)]
pub(super) struct Share<K: Eq + Hash> {
    quota: Arc<Quota<K>>,
    key: K,
}

impl<K: Eq + Hash + Clone> Quota<K> {
    /// With at most `most` for one key.
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, taken: Mutex::default() })
    }

    /// One more of `key`, if there is room.
    pub(super) fn take(self: &Arc<Self>, key: K) -> Option<Share<K>> {
        let mut taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let count = taken.entry(key.clone()).or_default();
        if *count >= self.most {
            return None;
        }
        *count += 1;
        drop(taken);
        Some(Share { quota: Arc::clone(self), key })
    }
}

impl<K: Eq + Hash> Drop for Share<K> {
    fn drop(&mut self) {
        let mut taken = self.quota.taken.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = taken.get_mut(&self.key) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Quota;

    #[test]
    fn one_key_does_not_take_the_places_of_another() {
        let quota = Quota::new(2);
        let own = [quota.take("a").unwrap(), quota.take("a").unwrap()];
        assert!(quota.take("a").is_none());
        assert!(quota.take("b").is_some());
        drop(own);
        assert!(quota.take("a").is_some());
        assert!(quota.taken.lock().unwrap().is_empty());
    }
}
