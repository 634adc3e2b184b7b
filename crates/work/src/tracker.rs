//! A list of what is under way in this process, for those who report on it.

use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// Entries that are listed for as long as their [`Tracked`] lives. Clones are the same list.
#[derive(Debug)]
pub struct Tracker<T>(Arc<Mutex<BTreeMap<u64, T>>>);

/// Removes its entry from a [`Tracker`] when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Tracked<T> {
    tracker: Tracker<T>,
    number: u64,
}

impl<T> Tracker<T> {
    /// Lists `entry`.
    pub fn add(&self, entry: T) -> Tracked<T> {
        let mut entries = self.0.lock();
        let number = entries.last_key_value().map_or(0, |(last, _)| last + 1);
        entries.insert(number, entry);
        Tracked { tracker: self.clone(), number }
    }

    /// Applies `select` to the entries in the order in which they were added, and returns what it has selected.
    pub fn select<U>(&self, select: impl FnMut(&T) -> Option<U>) -> Vec<U> {
        self.0.lock().values().filter_map(select).collect()
    }
}

impl<T> Default for Tracker<T> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<T> Clone for Tracker<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Tracked<T> {
    fn drop(&mut self) {
        self.tracker.0.lock().remove(&self.number);
    }
}
