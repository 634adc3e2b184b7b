//! The expiry (TTL) index: keys ordered by expiry time, and the time of each key.
//!
//! An entry is only a hint: a key removed by a range delete stays in the index until it is due, and a store may restore
//! stale entries. So before an entry is acted on, the newest state is read and the entry is corrected. The invariant is
//! that no key expires *before* the time of its entry.
//!
//! The index may be incomplete from a *horizon* on. An engine that limits its size looks up the next expiries in time
//! (*filling*), and the index accepts all entries meanwhile; entries evicted during filling move the horizon before
//! them.

use crate::{byte_set::ByteSet, hashing::Hashing, limits::OVERHEAD_BYTES};
use bytes::Bytes;
use outrigger_kernel::Wall;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
};

#[derive(Debug, Default)]
pub(super) struct ExpiryIndex {
    by_time: BTreeSet<(Wall, Arc<[u8]>)>,
    by_key: HashMap<Arc<[u8]>, Wall, Hashing>,
    /// The [tags](table_tag) of all keys that have ever had an entry. Most tables have no expiries, so their keys are not hashed.
    tables: ByteSet,
    /// The index is incomplete from this expiry on.
    horizon: Option<(Wall, Arc<[u8]>)>,
    /// Whether the expiries beyond the horizon are being looked up; the index accepts all entries meanwhile.
    is_filling: bool,
    /// The earliest entry evicted during filling. Entries from this expiry on are not accepted.
    evicted: Option<(Wall, Arc<[u8]>)>,
}

impl ExpiryIndex {
    /// Sets or clears when `key` expires: one entry per key, however often it is put.
    pub(super) fn set(&mut self, key: &[u8], expires_at: Option<Wall>) {
        if self.tables.contains(table_tag(key))
            && let Some((key, at)) = self.by_key.remove_entry(key)
        {
            self.by_time.remove(&(at, key));
        }

        let is_beyond = |(from, first): &(Wall, Arc<[u8]>)| {
            expires_at.is_some_and(|at| (at, key) >= (*from, &first[..]))
        };
        let end = if self.is_filling { &self.evicted } else { &self.horizon };
        if end.as_ref().is_some_and(is_beyond) {
            return;
        }

        if let Some(at) = expires_at {
            self.tables.insert(table_tag(key));
            // Copy: `key` may be a slice that keeps a large request alive.
            let key: Arc<[u8]> = Arc::from(key);
            self.by_time.insert((at, key.clone()));
            self.by_key.insert(key, at);
        }
    }

    /// Sets when `key` may expire, unless that is set to an earlier time.
    pub(super) fn restore(&mut self, key: &[u8], expires_at: Wall) {
        if self.get(key).is_none_or(|at| expires_at < at) {
            self.set(key, Some(expires_at));
        }
    }

    /// The indexed expiry of `key`, if any. The key may already be deleted.
    pub(super) fn get(&self, key: &[u8]) -> Option<Wall> {
        if self.tables.contains(table_tag(key)) { self.by_key.get(key).copied() } else { None }
    }

    /// The number of entries.
    pub(super) fn len(&self) -> usize {
        debug_assert_eq!(self.by_time.len(), self.by_key.len(), "one entry per key");
        self.by_key.len()
    }

    /// The latest expiry in the index.
    pub(super) fn last(&self) -> Option<Wall> {
        self.by_time.last().map(|(at, _)| *at)
    }

    /// Evicts the entry that expires last. It becomes the horizon, unless the horizon is earlier.
    pub(super) fn forget_last(&mut self) {
        let Some(last) = self.by_time.pop_last() else { return };
        self.by_key.remove(&last.1);
        if self.is_filling {
            self.evicted = earlier(self.evicted.take(), Some(last.clone()));
        }
        self.horizon = earlier(self.horizon.take(), Some(last));
    }

    /// Whether the entry that expires last lies beyond the horizon.
    pub(super) fn reaches_beyond(&self) -> bool {
        self.horizon.as_ref().is_some_and(|horizon| self.by_time.last() >= Some(horizon))
    }

    /// The time from which the index is incomplete.
    pub(super) fn horizon(&self) -> Option<Wall> {
        self.horizon.as_ref().map(|(at, _)| *at)
    }

    /// Starts filling; returns the horizon from which expiries must be looked up, if there is one.
    pub(super) fn fill(&mut self) -> Option<(Wall, Bytes)> {
        let (at, key) = self.horizon.as_ref()?;
        self.is_filling = true;
        self.evicted = None;
        Some((*at, Bytes::copy_from_slice(key)))
    }

    /// Ends filling: all expiries before `horizon` have been restored. Entries beyond it are harmless.
    pub(super) fn end_filling(&mut self, horizon: Option<(Wall, Bytes)>) {
        let horizon = horizon.map(|(at, key)| (at, Arc::from(&key[..])));
        self.horizon = earlier(horizon, self.evicted.take());
        self.is_filling = false;
    }

    /// When the first key after `time` expires.
    pub(super) fn next_after(&self, time: Wall) -> Option<Wall> {
        let after = (Wall(time.0.saturating_add(1)), Arc::from([]));
        let next = self.by_time.range(after..).next().map(|(at, _)| *at);
        next.into_iter().chain(self.horizon().filter(|horizon| *horizon > time)).min()
    }

    /// A lower bound of the next expiry: the first entry or the horizon.
    pub(super) fn next(&self) -> Option<Wall> {
        self.first().into_iter().chain(self.horizon()).min()
    }

    /// The earliest expiry in the index.
    pub(super) fn first(&self) -> Option<Wall> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// The keys due at or before `time`, the earliest first: at most `count` keys, and at most `bytes` with overhead
    /// unless there is only one key.
    pub(super) fn due(&self, time: Wall, count: usize, bytes: usize) -> Vec<(Wall, Bytes)> {
        let mut total_bytes = 0;
        let fits = |(_, key): &&(Wall, Arc<[u8]>)| {
            let is_first = total_bytes == 0;
            total_bytes += key.len() + OVERHEAD_BYTES;
            is_first || total_bytes <= bytes
        };
        let due = self.by_time.iter().take_while(|(at, _)| *at <= time).take(count);
        due.take_while(fits).map(|(at, key)| (*at, Bytes::copy_from_slice(key))).collect()
    }

    /// The size, with overhead, of the keys due at or before `time`, capped at `bytes`.
    pub(super) fn due_bytes(&self, time: Wall, bytes: usize) -> usize {
        let mut due = self.by_time.iter().take_while(|(at, _)| *at <= time);
        let counted = due.try_fold(0, |sum: usize, (_, key)| {
            Some(sum + key.len() + OVERHEAD_BYTES).filter(|sum| *sum < bytes)
        });
        counted.unwrap_or(bytes)
    }
}

/// The table number of `key`, folded into a byte. Both halves of a number are small, so few tables share a tag.
fn table_tag(key: &[u8]) -> u8 {
    key.first_chunk().map_or(0, |[high, low]| high.rotate_left(4) ^ low)
}

/// The earlier of two horizons; `None` is later than any horizon.
fn earlier(
    one: Option<(Wall, Arc<[u8]>)>,
    other: Option<(Wall, Arc<[u8]>)>,
) -> Option<(Wall, Arc<[u8]>)> {
    one.into_iter().chain(other).min()
}
