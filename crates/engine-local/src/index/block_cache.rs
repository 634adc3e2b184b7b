//! Block cache shared by all readers: bounds the memory of blocks. Also counts how much scans have read, which tells
//! when runs are worth merging.
//!
//! Blocks are cached direct-mapped: each block has one slot, and stays until another block needs that slot. This needs
//! no accounting and no lock. Frequently read blocks mostly stay; an evicted block is read again.
//!
//! A slot costs memory only once it is filled, so a block has to earn an empty slot by being read from disk several times.
//! Until then it is *on probation*, in one of a few slots that all blocks share. A reader that passes through much data
//! finds its current block there, and leaves the other slots empty.

use super::{BLOCK_BYTES, block::Block};
use arc_swap::ArcSwapOption;
use std::sync::{
    Arc,
    atomic::{AtomicU8, AtomicU64, Ordering},
};

#[derive(Debug)]
pub(super) struct BlockCache {
    /// The runs that scans have read since the last reset, not counting one per scan.
    scanned: AtomicU64,
    /// The same for the runs in which they began with a block that was not cached. It has a reset of its own.
    missed: AtomicU64,
    slots: Box<[Slot]>,
    probation: Box<[ArcSwapOption<CachedBlock>]>,
}

#[derive(Debug, Default)]
struct Slot {
    block: ArcSwapOption<CachedBlock>,
    /// While the slot is empty: the hash of the block that last asked for it, and how many times in a row it has. Readers
    /// may race for these, which only admits a block earlier or later.
    candidate: AtomicU64,
    misses: AtomicU8,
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
/// One slot for probation is added to every so many slots.
const PROBATION_SHARE: usize = 16;
/// How often a block is read from disk before it gets an empty slot. A backlog of events is read twice: to find those that
/// must wait, and to copy them.
const MISSES_TO_ADMIT: u8 = 3;

impl BlockCache {
    pub(super) fn new(limit: usize) -> Arc<Self> {
        let slots = limit / BLOCKS_SHARE / BLOCK_BYTES;
        Arc::new(Self {
            scanned: AtomicU64::new(0),
            missed: AtomicU64::new(0),
            slots: (0..slots).map(|_| Slot::default()).collect(),
            probation: (0..slots / PROBATION_SHARE).map(|_| ArcSwapOption::empty()).collect(),
        })
    }

    /// The block at offset `at` of `table`, if it is cached.
    pub(super) fn block(&self, table: u64, at: u64) -> Option<Block> {
        let hash = hash(table, at);
        let mut cached = pick(&self.slots, hash)?.block.load();
        if cached.is_none() {
            cached = pick(&self.probation, hash)?.load();
        }
        let cached = cached.as_ref().filter(|cached| (cached.table, cached.at) == (table, at))?;
        Some(cached.block.clone())
    }

    /// Caches a block that was read from disk, unless it is one of the few large blocks.
    pub(super) fn keep(&self, table: u64, at: u64, block: &Block) {
        if block.bytes() >= 2 * BLOCK_BYTES {
            return;
        }
        let hash = hash(table, at);
        let Some(slot) = pick(&self.slots, hash) else { return };
        let place = if slot.admits(hash) { Some(&slot.block) } else { pick(&self.probation, hash) };
        if let Some(place) = place {
            place.store(Some(Arc::new(CachedBlock { table, at, block: block.clone() })));
        }
    }

    /// Records that a scan reads `runs` runs, and has missed the cache in `runs_missed` of them.
    pub(super) fn note_scan(&self, runs: usize, runs_missed: usize) {
        self.scanned.fetch_add(runs.saturating_sub(1) as u64, Ordering::Relaxed);
        if runs_missed > 1 {
            self.missed.fetch_add(runs_missed as u64 - 1, Ordering::Relaxed);
        }
    }

    /// The number of run reads that scans would have saved if all runs were merged.
    pub(super) fn scanned(&self) -> u64 {
        self.scanned.load(Ordering::Relaxed)
    }

    pub(super) fn forget_scans(&self) {
        self.scanned.store(0, Ordering::Relaxed);
    }

    /// The number of reads from files that scans would have saved if all runs were merged.
    pub(super) fn missed(&self) -> u64 {
        self.missed.load(Ordering::Relaxed)
    }

    pub(super) fn forget_misses(&self) {
        self.missed.store(0, Ordering::Relaxed);
    }
}

impl Slot {
    /// Counts a miss of the block with this `hash`, and returns whether the block gets the slot.
    fn admits(&self, hash: u64) -> bool {
        if self.block.load().is_some() {
            return true;
        }
        let is_same = self.candidate.swap(hash, Ordering::Relaxed) == hash;
        let before = if is_same { self.misses.load(Ordering::Relaxed) } else { 0 };
        let misses = before.saturating_add(1);
        self.misses.store(misses, Ordering::Relaxed);
        misses >= MISSES_TO_ADMIT
    }
}

fn hash(table: u64, at: u64) -> u64 {
    (table.rotate_left(32) ^ at).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The one of `slots` that belongs to `hash`.
fn pick<T>(slots: &[T], hash: u64) -> Option<&T> {
    let index = (u128::from(hash) * slots.len() as u128) >> 64;
    slots.get(usize::try_from(index).ok()?)
}

#[cfg(test)]
mod tests {
    use super::{BLOCK_BYTES, BLOCKS_SHARE, Block, BlockCache, MISSES_TO_ADMIT};
    use bytes::Bytes;
    use std::ops::Range;

    const SLOTS: usize = 2_048;

    /// Reads the blocks with these numbers as a table does, and returns how many came from disk.
    fn read(cache: &BlockCache, numbers: Range<u64>) -> usize {
        let block = Block::new(Bytes::from_static(&[0, 0, 0, 0, 1, 0, 0, 0])).unwrap();
        let mut misses = 0;
        for at in numbers.map(|number| number * 7_921) {
            if cache.block(1, at).is_none() {
                cache.keep(1, at, &block);
                misses += 1;
            }
        }
        misses
    }

    fn filled_slots(cache: &BlockCache) -> usize {
        cache.slots.iter().filter(|slot| slot.block.load().is_some()).count()
    }

    #[test]
    fn data_that_is_read_twice_in_order_fills_no_slot() {
        let cache = BlockCache::new(SLOTS * BLOCKS_SHARE * BLOCK_BYTES);
        for first in (0..20_000).step_by(500) {
            read(&cache, first..first + 500);
            for number in first..first + 500 {
                read(&cache, number..number + 1);
                assert_eq!(read(&cache, number..number + 1), 0, "the current block is cached");
            }
        }
        assert_eq!(filled_slots(&cache), 0);
    }

    #[test]
    fn blocks_that_are_read_often_are_all_cached() {
        let cache = BlockCache::new(SLOTS * BLOCKS_SHARE * BLOCK_BYTES);
        for _ in 0..MISSES_TO_ADMIT {
            read(&cache, 0..500);
        }
        assert_eq!(read(&cache, 0..500), 0);
    }
}
