//! Counts how often an app uses the keys of each of its stores, to show the hottest.

use crate::hot_keys::HotKeys;
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// How a key is used.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The hottest keys of each store of an app.
#[derive(Default)]
pub(crate) struct Heat(Mutex<BTreeMap<Arc<str>, HotKeys>>);

impl Heat {
    /// Counts a use of each of these physical keys. A request that would have to wait for another is not counted.
    pub(super) fn count_uses<'k>(
        &self,
        store: &Arc<str>,
        keys: impl Iterator<Item = &'k str>,
        access: Access,
        now: Mono,
    ) {
        let Some(mut all) = self.0.try_lock() else { return };
        // Not by `entry` alone: all threads share the reference count of the name.
        let hot = match all.get_mut(store) {
            Some(hot) => hot,
            None => all.entry(Arc::clone(store)).or_default(),
        };
        let is_write = access == Access::Write;
        keys.for_each(|key| hot.count(key, is_write, now));
    }

    /// The hottest physical keys of `store`, each with its reads and writes.
    pub(super) fn ranking(&self, store: &str, now: Mono) -> Vec<(String, [u64; 2])> {
        self.0.lock().get_mut(store).map(|hot| hot.ranking(now)).unwrap_or_default()
    }

    /// Drops the counts of keys, which outlast the keys themselves.
    pub(crate) fn forget(&self) {
        self.0.lock().clear();
    }
}
