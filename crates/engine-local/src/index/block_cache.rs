//! Block cache shared by all readers: bounds the memory of blocks. Also counts how much scans have read, which tells
//! when runs are worth merging.
//!
//! Blocks are cached direct-mapped: each block has one slot, and stays until another block needs that slot. This needs
//! no accounting and no lock. Frequently read blocks mostly stay; an evicted block is read again.

use super::{BLOCK_BYTES, block::Block};
use arc_swap::ArcSwapOption;
use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

#[derive(Debug)]
pub(super) struct BlockCache {
    /// The runs that scans have read since the last reset, not counting one per scan.
    scanned: AtomicU64,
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

impl BlockCache {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            scanned: AtomicU64::new(0),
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
        if block.bytes() < 2 * BLOCK_BYTES
            && let Some(slot) = self.slot(table, at)
        {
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
}
