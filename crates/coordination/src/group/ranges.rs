//! Hash range partitioning: maps keys to the slots of a group, and splits and merges ranges.
//!
//! A key's hash is its CRC-32 (the one of zip files and of every language's standard library), and each slot has a range of
//! those 2^32 numbers. A group of `n` slots begins with equal ranges, numbered from 0, so that a key's slot is
//! `crc32(key) * n / 2^32`.
//!
//! More slots: the widest ranges are halved. Fewer: the narrowest neighbours are *joined*, which takes effect once one
//! member has all of them. So a key has exactly one slot at any time, and only ranges that change change hands.

/// A slot and its range, which ends where the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// The slot's number.
    pub(super) slot: u32,
    /// The first hash that is its.
    pub(super) start: u32,
    /// Whether it is being merged into the one before it.
    pub(super) joins: bool,
}

/// What makes a key's position in the hash space.
pub(super) fn hash(key: &[u8]) -> u32 {
    !key.iter().fold(u32::MAX, |crc, byte| CRC[usize::from(crc as u8 ^ byte)] ^ (crc >> 8))
}

/// CRC-32 of every byte: polynomial 0x04c11db7, bits reversed.
const CRC: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let (mut crc, mut bit) = (byte as u32, 0);
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// `slots` ranges of one width.
pub(super) fn equal(slots: u32) -> Vec<Extent> {
    let start = |slot: u32| (u64::from(slot) << 32).div_ceil(u64::from(slots)) as u32;
    (0..slots).map(|slot| Extent { slot, start: start(slot), joins: false }).collect()
}

/// The position of the range that `hash` is in; `extents` are in order and begin at 0.
pub(super) fn find(extents: &[Extent], hash: u32) -> usize {
    extents.partition_point(|extent| extent.start <= hash).saturating_sub(1)
}

/// The last hash of the range at `at`.
pub(super) fn last(extents: &[Extent], at: usize) -> u32 {
    extents.get(at + 1).map_or(u32::MAX, |next| next.start - 1)
}

/// Changes `extents` so that there will be `slots` of them once all merges are done.
pub(super) fn resize(extents: &mut Vec<Extent>, slots: u32) {
    loop {
        let wholes = wholes(extents);
        match wholes.len().cmp(&(slots as usize)) {
            std::cmp::Ordering::Equal => return,
            std::cmp::Ordering::Less => split(extents, &wholes),
            std::cmp::Ordering::Greater => join(extents, &wholes),
        }
    }
}

/// Slots that are or will be one: positions from the first to before the next, and the width.
#[derive(Clone, Copy)]
struct Whole {
    from: usize,
    to: usize,
    width: u64,
}

fn wholes(extents: &[Extent]) -> Vec<Whole> {
    let heads = extents.iter().enumerate().filter(|(_, extent)| !extent.joins).map(|(at, _)| at);
    let heads: Vec<usize> = heads.collect();
    let start = |at: usize| extents.get(at).map_or(1 << 32, |extent| u64::from(extent.start));
    let ends = heads.iter().skip(1).copied().chain([extents.len()]);
    let both = heads.iter().copied().zip(ends);
    both.map(|(from, to)| Whole { from, to, width: start(to) - start(from) }).collect()
}

/// Makes two of the widest: by not merging what was to be merged, or else by halving it.
fn split(extents: &mut Vec<Extent>, wholes: &[Whole]) {
    let widest =
        wholes.iter().enumerate().max_by_key(|(at, whole)| (whole.width, wholes.len() - at));
    let Some((_, widest)) = widest else { return };
    let middle = u64::from(extents[widest.from].start) + widest.width / 2;
    let nearest = (widest.from + 1..widest.to)
        .min_by_key(|&at| u64::from(extents[at].start).abs_diff(middle));
    if let Some(at) = nearest {
        extents[at].joins = false;
        return;
    }
    let slot = (0..).find(|slot| extents.iter().all(|extent| extent.slot != *slot));
    let half = Extent { slot: slot.unwrap_or_default(), start: middle as u32, joins: false };
    extents.insert(widest.to, half);
}

/// Makes one of the two neighbours that are narrowest together.
fn join(extents: &mut [Extent], wholes: &[Whole]) {
    let pairs = wholes.windows(2).map(|pair| (pair[0].width + pair[1].width, pair[1].from));
    if let Some((_, second)) = pairs.min() {
        extents[second].joins = true;
    }
}

#[cfg(test)]
mod tests {
    use super::{Extent, equal, find, hash, last, resize, wholes};
    use proptest::prelude::*;

    #[test]
    fn the_hash_is_the_one_of_every_standard_library() {
        assert_eq!(hash(b"123456789"), 0xcbf4_3926);
        assert_eq!(hash(b""), 0);
    }

    #[test]
    fn a_key_has_the_slot_that_all_compute() {
        for slots in [1, 3, 12, 1_000] {
            let extents = equal(slots);
            for key in 0..1_000 {
                let hash = hash(format!("order-{key}").as_bytes());
                let slot = (u64::from(hash) * u64::from(slots)) >> 32;
                assert_eq!(u64::from(extents[find(&extents, hash)].slot), slot);
            }
        }
    }

    #[test]
    fn usual_keys_spread() {
        for name in ["order-", "user:", "2026-01-01/", ""] {
            let mut counts = [0_u32; 12];
            for key in 0..12_000 {
                counts[find(&equal(12), hash(format!("{name}{key}").as_bytes()))] += 1;
            }
            assert!(counts.iter().all(|count| count.abs_diff(1_000) < 200), "{name}: {counts:?}");
        }
    }

    #[test]
    fn twice_as_many_and_back() {
        let mut extents = equal(4);
        resize(&mut extents, 8);
        assert!(extents.iter().zip(equal(8)).all(|(found, equal)| found.start == equal.start));
        let numbers: Vec<u32> = extents.iter().map(|extent| extent.slot).collect();
        assert_eq!(numbers, [0, 4, 1, 5, 2, 6, 3, 7]);
        resize(&mut extents, 4);
        let joining: Vec<u32> = extents.iter().filter(|e| e.joins).map(|e| e.slot).collect();
        assert_eq!(joining, [4, 5, 6, 7]);
        // Thought better of before anything was merged: nothing has changed.
        resize(&mut extents, 8);
        assert!(extents.iter().all(|extent| !extent.joins) && extents.len() == 8);
    }

    proptest! {
        #[test]
        fn ranges_cover_all_and_stay_alike(
            first in 1_u32..64,
            then in proptest::collection::vec((1_u32..64, any::<bool>()), 1..8),
        ) {
            let mut extents = equal(first);
            for (slots, merged) in then {
                resize(&mut extents, slots);
                prop_assert_eq!(wholes(&extents).len(), slots as usize);
                if merged {
                    extents.retain(|extent| !extent.joins);
                }
                prop_assert_eq!(extents[0].start, 0);
                prop_assert!(!extents[0].joins);
                prop_assert!(extents.windows(2).all(|pair| pair[0].start < pair[1].start));
                let mut numbers: Vec<u32> = extents.iter().map(|extent| extent.slot).collect();
                numbers.sort_unstable();
                numbers.dedup();
                prop_assert_eq!(numbers.len(), extents.len());
                for (at, extent) in extents.iter().enumerate() {
                    let Extent { start, .. } = *extent;
                    prop_assert_eq!(find(&extents, start), at);
                    prop_assert_eq!(find(&extents, last(&extents, at)), at);
                }
                let widths: Vec<u64> = wholes(&extents).iter().map(|whole| whole.width).collect();
                let widest = widths.iter().max().unwrap();
                prop_assert!(*widest <= 4 * widths.iter().min().unwrap() + 4, "{:?}", widths);
            }
        }
    }
}
