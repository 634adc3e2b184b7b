//! A concurrency quota per key, so that one client cannot use up the capacity of all.

use parking_lot::Mutex;
use std::{collections::HashMap, hash::Hash, sync::Arc};

/// Counts the permits in use for each key; all keys have the same limit.
#[derive(Debug)]
pub(super) struct Quota<K> {
    limit: usize,
    taken: Mutex<HashMap<K, usize>>,
}

/// One unit of a key's quota; released when dropped.
#[derive(Debug)]
pub(super) struct QuotaPermit<K: Eq + Hash> {
    quota: Arc<Quota<K>>,
    key: K,
}

impl<K: Eq + Hash + Clone> Quota<K> {
    /// A quota of `limit` for each key.
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, taken: Mutex::default() })
    }

    /// Takes a permit for `key`; `None` if its quota is used up.
    pub(super) fn take(self: &Arc<Self>, key: K) -> Option<QuotaPermit<K>> {
        let mut taken = self.taken.lock();
        let count = taken.entry(key.clone()).or_default();
        if *count >= self.limit {
            return None;
        }
        *count += 1;
        drop(taken);
        Some(QuotaPermit { quota: Arc::clone(self), key })
    }
}

impl<K: Eq + Hash> Drop for QuotaPermit<K> {
    fn drop(&mut self) {
        let mut taken = self.quota.taken.lock();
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
    fn keys_have_separate_quotas() {
        let quota = Quota::new(2);
        let own = [quota.take("a").unwrap(), quota.take("a").unwrap()];
        assert!(quota.take("a").is_none());
        assert!(quota.take("b").is_some());
        drop(own);
        assert!(quota.take("a").is_some());
        assert!(quota.taken.lock().is_empty());
    }
}
