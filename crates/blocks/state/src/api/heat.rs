//! Counts how often an app uses the keys of each of its stores, to show the hottest.

use crate::hot_keys::HotKeys;
use outrigger_server::Host;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};

/// The hottest keys of each store of an app.
#[derive(Default)]
struct Heat(Mutex<BTreeMap<Arc<str>, HotKeys>>);

/// Counts a use of each of these physical keys. A request that would have to wait for another is not counted.
pub(super) fn count_uses<'k>(
    host: &Host,
    store: &Arc<str>,
    keys: impl Iterator<Item = &'k str>,
    is_write: bool,
) {
    let Some(mut all) = host.part().get_or_init(Heat::default).0.try_lock() else { return };
    // Not by `entry` alone: all threads share the reference count of the name.
    let hot = match all.get_mut(store) {
        Some(hot) => hot,
        None => all.entry(Arc::clone(store)).or_default(),
    };
    let now = host.world.mono();
    keys.for_each(|key| hot.count(key, is_write, now));
}

/// The hottest physical keys of `store`, each with its reads and writes.
pub(super) fn ranking(host: &Host, store: &str) -> Vec<(String, [u64; 2])> {
    let Heat(stores) = host.part().get_or_init(Heat::default);
    let mut all = stores.lock();
    all.get_mut(store).map(|hot| hot.ranking(host.world.mono())).unwrap_or_default()
}

/// Drops the counts of keys, which outlast the keys themselves.
pub(crate) fn forget_hot_keys(host: &Host) {
    if let Some(Heat(stores)) = host.part().get() {
        stores.lock().clear();
    }
}
