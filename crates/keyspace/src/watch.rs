//! The watch registry behind [`crate::KeySpace::watch`], shared by all engines: which watch waits for which range.
//!
//! ```text
//!   notify(keys, clears)  1. which cells does it touch, and as of which revision?   2. raise each once, and wake
//!   cells: "abc" -> [range, its watches], ...   found by the longest prefix that all keys of the range begin with
//! ```
//!
//! A watch holds one number: the last revision that touched its range. A change raises the number and wakes the reader
//! if it is waiting, so a slow reader costs others nothing and changes in between fold into one wake-up. One call of
//! [`Registry::notify`] raises a watch at most once, however many commits it reports: a group of commits is one
//! wake-up.
//!
//! For a changed key the registry looks up the key's own prefixes, only of lengths that are in use in its table: the cost
//! goes by the number of distinct lengths (a handful, since lengths come from tables' layouts), not by the number of watchers. For a
//! cleared range it looks at the prefixes of its start and at all prefixes inside it.
//!
//! Engines make a commit visible first and call [`Registry::notify`] then: a reader that is woken finds the change.

mod index;
mod lengths;
mod slot;

#[cfg(test)]
pub(crate) mod tests;

use crate::{
    KeyRange, Watch, WatchSource,
    planted::{self, Bug},
};
use bytes::Bytes;
use index::{CellId, WatchIndex};
use outrigger_kernel::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use slot::Slot;
use std::{
    fmt,
    panic::{RefUnwindSafe, UnwindSafe},
    sync::Arc,
};

/// The active watches of one engine. Cheap to clone; clones are the same registry.
#[derive(Clone, Default)]
pub struct Registry(Arc<Mutex<WatchIndex>>);

// Part of the public interface, which the compiler does not infer through a lock without poisoning.
impl UnwindSafe for Registry {}
impl RefUnwindSafe for Registry {}

impl Registry {
    /// Registers interest in `range` until the watch is dropped.
    #[must_use]
    pub fn watch(&self, range: KeyRange) -> Watch {
        let slot = Arc::new(Slot::default());
        let cell_id = self.index().insert(range, slot.clone());
        Watch::new(0, Box::new(Source { slot, cell_id, registry: self.clone() }))
    }

    /// Reports changed keys and cleared ranges, each with its revision. The changes must already be visible. Best
    /// called once for all commits that became visible together.
    pub fn notify<'a>(
        &self,
        changed: impl IntoIterator<Item = (u64, &'a Bytes)>,
        cleared: impl IntoIterator<Item = (u64, &'a KeyRange)>,
    ) {
        let mut index = self.index();
        if index.is_empty() {
            return;
        }
        for (revision, key) in changed {
            index.touch_key(revision, key);
            if planted::is(Bug::WakePerCommit) {
                index.wake_touched();
            }
        }

        for (revision, range) in cleared {
            if planted::is(Bug::ClearsWakeNobody) {
                continue;
            }
            index.touch_range(revision, range);
        }
        index.wake_touched();
    }

    fn index(&self) -> MutexGuard<'_, WatchIndex> {
        self.0.lock()
    }
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.index().fmt(f)
    }
}

struct Source {
    slot: Arc<Slot>,
    cell_id: CellId,
    registry: Registry,
}

impl WatchSource for Source {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(std::future::poll_fn(move |context| self.slot.poll_newer_than(seen, context)))
    }

    fn already_newer_than(&mut self, seen: u64) -> Option<u64> {
        Some(self.slot.latest()).filter(|latest| *latest > seen)
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.registry.index().remove(self.cell_id, &self.slot);
    }
}
