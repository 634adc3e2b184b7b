//! Bounds the memory of the tables' block maps and Bloom filters, by evicting those that were used least recently.
//!
//! Each table holds its own, so that a reader takes no lock. This cache only keeps the accounts.

use super::Table;
use parking_lot::Mutex;
use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering},
};

#[derive(Debug)]
pub(in crate::index) struct MetaCache {
    limit: usize,
    clock: AtomicU64,
    loaded: Mutex<LoadedTables>,
}

#[derive(Debug, Default)]
struct LoadedTables {
    bytes: usize,
    tables: Vec<(Weak<Table>, usize)>,
}

impl MetaCache {
    pub(in crate::index) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, clock: AtomicU64::new(0), loaded: Mutex::default() })
    }

    /// The logical clock that orders table uses.
    pub(super) fn now(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    /// Advances that clock, and returns its time before.
    pub(super) fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::Relaxed)
    }

    /// Records that `table` has loaded `bytes` of metadata, and evicts other tables' metadata until the total fits.
    pub(super) fn put(&self, table: &Arc<Table>, bytes: usize) {
        let mut loaded = self.loaded.lock();
        let LoadedTables { bytes: total, tables } = &mut *loaded;
        tables.retain(|(other, table_bytes)| {
            // A table loaded by two readers at once is recorded twice, and a dropped table takes no memory.
            let keep = other.upgrade().is_some_and(|other| !Arc::ptr_eq(&other, table));
            if !keep {
                *total = total.saturating_sub(*table_bytes);
            }
            keep
        });
        *total += bytes;
        while *total > self.limit {
            let used = |(at, (table, _)): (usize, &(Weak<Table>, usize))| {
                (table.upgrade().map_or(0, |table| table.used()), at)
            };
            let Some((_, oldest)) = tables.iter().enumerate().map(used).min() else { break };
            let (table, table_bytes) = tables.swap_remove(oldest);
            *total = total.saturating_sub(table_bytes);
            if let Some(table) = table.upgrade() {
                table.forget();
            }
        }
        tables.push((Arc::downgrade(table), bytes));
    }
}
