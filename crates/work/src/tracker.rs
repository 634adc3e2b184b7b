//! A list of what is under way in this process, for those who report on it.

use parking_lot::Mutex;
use std::sync::Arc;

/// The room that a list keeps when it has become empty.
const KEPT_SLOTS_MAX: usize = 1_024;

/// Entries that are listed for as long as their [`Tracked`] lives. Clones are the same list.
#[derive(Debug)]
pub struct Tracker<T>(Arc<Mutex<Slots<T>>>);

/// Every call adds and removes an entry, and few read them. So entries take any free slot, and the reader puts them in order.
#[derive(Debug)]
struct Slots<T> {
    /// Each entry with the number of those that were added before it.
    entries: Vec<Option<(u64, T)>>,
    free: Vec<usize>,
    added: u64,
}

/// Removes its entry from a [`Tracker`] when it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Tracked<T> {
    tracker: Tracker<T>,
    slot: usize,
}

impl<T> Tracker<T> {
    /// Lists `entry`.
    pub fn add(&self, entry: T) -> Tracked<T> {
        let mut slots = self.0.lock();
        let slot = slots.free.pop().unwrap_or_else(|| {
            slots.entries.push(None);
            slots.entries.len() - 1
        });
        slots.entries[slot] = Some((slots.added, entry));
        slots.added += 1;
        Tracked { tracker: self.clone(), slot }
    }

    /// Applies `select` to the entries in the order in which they were added, and returns what it has selected.
    pub fn select<U>(&self, mut select: impl FnMut(&T) -> Option<U>) -> Vec<U> {
        let slots = self.0.lock();
        let mut entries = Vec::from_iter(slots.entries.iter().flatten());
        entries.sort_unstable_by_key(|(number, _)| *number);
        entries.into_iter().filter_map(|(_, entry)| select(entry)).collect()
    }
}

impl<T> Default for Tracker<T> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Slots { entries: Vec::new(), free: Vec::new(), added: 0 })))
    }
}

impl<T> Clone for Tracker<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Tracked<T> {
    fn drop(&mut self) {
        let mut slots = self.tracker.0.lock();
        slots.entries[self.slot] = None;
        slots.free.push(self.slot);
        if slots.free.len() == slots.entries.len() && slots.entries.len() > KEPT_SLOTS_MAX {
            slots.entries = Vec::new();
            slots.free = Vec::new();
        }
    }
}

#[cfg(test)]
#[test]
fn entries_keep_their_order_when_slots_are_used_again() {
    let tracker = Tracker::default();
    let [first, _second] = ["a", "b"].map(|entry| tracker.add(entry));
    drop(first);
    let _third = tracker.add("c");
    assert_eq!(tracker.select(|entry| Some(*entry)), ["b", "c"]);
}
