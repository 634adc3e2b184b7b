//! Block cache shared by all readers: bounds the memory of blocks, and of tables' block maps and Bloom filters (least
//! recently used first). Also counts how much scans have read, which tells when runs are worth merging.
//!
//! Blocks are cached direct-mapped: each block has one slot, and stays until another block needs that slot. This needs
//! no accounting and no lock. Frequently read blocks mostly stay; an evicted block is read again.

use super::{BLOCK_BYTES, block::Block, table::Table};
use arc_swap::ArcSwapOption;
use parking_lot::Mutex;
use std::sync::{
    Arc, Weak,
    atomic::{AtomicU64, Ordering},
};

#[derive(Debug)]
pub(super) struct BlockCache {
    limit: usize,
    clock: AtomicU64,
    /// The runs that scans have read since the last reset, not counting one per scan.
    scanned: AtomicU64,
    held: Mutex<LoadedTables>,
    blocks: Box<[ArcSwapOption<CachedBlock>]>,
}

/// A cached block with its table and offset.
#[derive(Debug)]
struct CachedBlock {
    table: u64,
    at: u64,
    block: Block,
}

/// Blocks get the memory limit divided by this.
const BLOCKS_SHARE: usize = 8;

#[derive(Debug, Default)]
struct LoadedTables {
    bytes: usize,
    tables: Vec<(Weak<Table>, usize)>,
}

impl BlockCache {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            limit,
            clock: AtomicU64::new(0),
            scanned: AtomicU64::new(0),
            held: Mutex::default(),
            blocks: (0..limit / BLOCKS_SHARE / BLOCK_BYTES)
                .map(|_| ArcSwapOption::empty())
                .collect(),
        })
    }

    /// The block at offset `at` of `table`, if it is cached.
    pub(super) fn block(&self, table: u64, at: u64) -> Option<Block> {
        let cached = self.slot(table, at)?.load();
        let cached = cached.as_ref().filter(|cached| (cached.table, cached.at) == (table, at))?;
        Some(cached.block.clone())
    }

    /// Caches a block, unless it is one of the few large blocks.
    pub(super) fn keep(&self, table: u64, at: u64, block: &Block) {
        if let Some(slot) = self.slot(table, at).filter(|_| block.bytes() < 2 * BLOCK_BYTES) {
            slot.store(Some(Arc::new(CachedBlock { table, at, block: block.clone() })));
        }
    }

    fn slot(&self, table: u64, at: u64) -> Option<&ArcSwapOption<CachedBlock>> {
        let name = (table.rotate_left(32) ^ at).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let slot = (u128::from(name) * self.blocks.len() as u128) >> 64;
        self.blocks.get(usize::try_from(slot).ok()?)
    }

    /// Records that a scan reads `runs` runs.
    pub(super) fn note_scan(&self, runs: usize) {
        self.scanned.fetch_add(runs.saturating_sub(1) as u64, Ordering::Relaxed);
    }

    /// The number of run reads that scans would have saved if all runs were merged.
    pub(super) fn scanned(&self) -> u64 {
        self.scanned.load(Ordering::Relaxed)
    }

    pub(super) fn forget_scans(&self) {
        self.scanned.store(0, Ordering::Relaxed);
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
        let mut held = self.held.lock();
        let LoadedTables { bytes: total, tables } = &mut *held;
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
