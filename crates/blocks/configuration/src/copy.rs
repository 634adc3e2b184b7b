//! The copy of a store in memory. `last_known.rs` fills it, and reads from it.

use crate::{Version, limits::ANSWER_BYTES_MAX};
use outrigger_kernel::TaskHandle;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// The copy of a store, and the task that keeps it current.
#[derive(Debug)]
pub(crate) struct LastKnown {
    pub(crate) values: SharedValues,
    pub(crate) task: Option<TaskHandle>,
}

impl Drop for LastKnown {
    fn drop(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
        }
    }
}

/// `None` until the store has been read, and for a store that is too large.
pub(crate) type SharedValues = Arc<Mutex<Option<Values>>>;

#[derive(Debug, Default)]
pub(crate) struct Values {
    /// The keys that have a value, with the revision that wrote it.
    by_key: BTreeMap<String, (u64, Version)>,
    bytes: usize,
}

impl Values {
    /// The entries of `keys`; all if there are none.
    pub(crate) fn of<'a>(
        &'a self,
        keys: &'a [String],
    ) -> impl Iterator<Item = (&'a String, &'a (u64, Version))> {
        let whole_store = keys.is_empty().then(|| self.by_key.iter()).into_iter().flatten();
        whole_store.chain(keys.iter().filter_map(|key| self.by_key.get_key_value(key)))
    }

    /// Applies the changes that a follower has reported, with the `revisions` that it has seen. Returns whether the copy is within its size limit.
    pub(crate) fn apply(
        &mut self,
        changed: BTreeMap<String, Version>,
        revisions: &BTreeMap<String, u64>,
    ) -> bool {
        for (key, version) in changed {
            self.bytes -= self.by_key.remove(&key).map_or(0, |(_, old)| bytes(&key, &old));
            if version.value.is_some()
                && let Some(revision) = revisions.get(&key)
            {
                self.bytes += bytes(&key, &version);
                self.by_key.insert(key, (*revision, version));
            }
        }
        self.bytes <= ANSWER_BYTES_MAX
    }
}

pub(crate) fn bytes(key: &str, version: &Version) -> usize {
    let Version { value, metadata, author, note, .. } = version;
    let texts = value.iter().chain([author, note]).chain(metadata.keys()).chain(metadata.values());
    key.len() + texts.map(String::len).sum::<usize>()
}
