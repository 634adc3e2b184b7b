//! Hash range partitioning: maps keys to the slots of a group, and splits and merges ranges.
//!
//! A key's hash is its CRC-32 (the one of zip files and of every language's standard library), and each slot has a range of
//! those 2^32 numbers. A group of `n` slots begins with equal ranges, numbered from 0, so that a key's slot is
//! `crc32(key) * n / 2^32`.
//!
//! To grow, the widest ranges are halved. To shrink, the narrowest neighbours are marked for merging, which takes
//! effect once one member has all of them. So a key has exactly one slot at any time, and only ranges that change get
//! another owner.

/// A slot and its range, which ends where the next one begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// The slot's number.
    pub(super) slot: u32,
    /// The first hash of its range.
    pub(super) start: u32,
    /// Whether it is being merged into the one before it.
    pub(super) joins: bool,
}

/// The position of a key in the hash space: its CRC-32.
pub(super) fn hash(key: &[u8]) -> u32 {
    !key.iter().fold(u32::MAX, |crc, byte| CRC[usize::from(crc as u8 ^ byte)] ^ (crc >> 8))
}

/// CRC-32 of every byte: polynomial 0x04c11db7, bits reversed.
const CRC: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ 0xedb8_8320 } else { crc >> 1 };
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

/// `slots` ranges of equal width.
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
        let spans = spans(extents);
        match spans.len().cmp(&(slots as usize)) {
            std::cmp::Ordering::Equal => return,
            std::cmp::Ordering::Less => split(extents, &spans),
            std::cmp::Ordering::Greater => merge(extents, &spans),
        }
    }
}

/// Slots that are or will be merged into one: their positions (`to` is exclusive), and their total width.
#[derive(Clone, Copy)]
struct Span {
    from: usize,
    to: usize,
    width: u64,
}

fn spans(extents: &[Extent]) -> Vec<Span> {
    let heads = extents.iter().enumerate().filter(|(_, extent)| !extent.joins).map(|(at, _)| at);
    let heads: Vec<usize> = heads.collect();
    let start = |at: usize| extents.get(at).map_or(1 << 32, |extent| u64::from(extent.start));
    let ends = heads.iter().skip(1).copied().chain([extents.len()]);
    let both = heads.iter().copied().zip(ends);
    both.map(|(from, to)| Span { from, to, width: start(to) - start(from) }).collect()
}

/// Splits the widest span: by cancelling a pending merge, or else by halving it.
fn split(extents: &mut Vec<Extent>, spans: &[Span]) {
    let widest = spans.iter().enumerate().max_by_key(|(at, span)| (span.width, spans.len() - at));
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

/// Marks for merging the two neighbours that are narrowest together.
fn merge(extents: &mut [Extent], spans: &[Span]) {
    let pairs = spans.windows(2).map(|pair| (pair[0].width + pair[1].width, pair[1].from));
    if let Some((_, second)) = pairs.min() {
        extents[second].joins = true;
    }
}

#[cfg(test)]
mod tests {
    use super::{Extent, equal, find, hash, last, resize, spans};
    use proptest::prelude::*;

    #[test]
    fn hash_is_standard_crc32() {
        assert_eq!(hash(b"123456789"), 0xcbf4_3926);
        assert_eq!(hash(b""), 0);
    }

    #[test]
    fn slot_of_a_key_follows_the_documented_formula() {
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
    fn typical_keys_spread_evenly() {
        for name in ["order-", "user:", "2026-01-01/", ""] {
            let mut counts = [0_u32; 12];
            for key in 0..12_000 {
                counts[find(&equal(12), hash(format!("{name}{key}").as_bytes()))] += 1;
            }
            assert!(counts.iter().all(|count| count.abs_diff(1_000) < 200), "{name}: {counts:?}");
        }
    }

    #[test]
    fn doubling_and_halving_the_slots() {
        let mut extents = equal(4);
        resize(&mut extents, 8);
        assert!(extents.iter().zip(equal(8)).all(|(found, equal)| found.start == equal.start));
        let numbers: Vec<u32> = extents.iter().map(|extent| extent.slot).collect();
        assert_eq!(numbers, [0, 4, 1, 5, 2, 6, 3, 7]);
        resize(&mut extents, 4);
        let joining: Vec<u32> = extents.iter().filter(|e| e.joins).map(|e| e.slot).collect();
        assert_eq!(joining, [4, 5, 6, 7]);
        // Growing again before anything was merged cancels the merges.
        resize(&mut extents, 8);
        assert!(extents.iter().all(|extent| !extent.joins) && extents.len() == 8);
    }

    proptest! {
        #[test]
        fn ranges_cover_all_hashes_and_stay_balanced(
            first in 1_u32..64,
            then in proptest::collection::vec((1_u32..64, any::<bool>()), 1..8),
        ) {
            let mut extents = equal(first);
            for (slots, merged) in then {
                resize(&mut extents, slots);
                prop_assert_eq!(spans(&extents).len(), slots as usize);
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
                let widths: Vec<u64> = spans(&extents).iter().map(|span| span.width).collect();
                let widest = widths.iter().max().unwrap();
                prop_assert!(*widest <= 4 * widths.iter().min().unwrap() + 4, "{:?}", widths);
            }
        }
    }
}
