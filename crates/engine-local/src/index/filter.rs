//! A table's Bloom filter, blocked so that the bits of one key lie in one cache line.
//!
//! The false-positive rate is about one in a thousand, so a lookup reads from the runs that hold the key and hardly from
//! any other.

/// Bits per key.
const BITS_PER_KEY: usize = 16;
/// The 32-bit words in a line; a key sets one bit in each.
const LINE_WORDS: usize = 8;
pub(super) const LINE_BYTES: usize = LINE_WORDS * 4;
/// The hashes in one chunk of [`Hashes`].
const CHUNK_HASHES: usize = 1_024;
/// Odd numbers that spread a hash over the words of a line.
const SALTS: [u32; LINE_WORDS] = [
    0x47b6_137b,
    0x4497_4d91,
    0x8824_ad5b,
    0xa2b7_289d,
    0x7054_95c7,
    0x2df1_424b,
    0x9efc_4947,
    0x5c6b_fb31,
];

/// The filter hash of a key.
pub(super) fn hash(key: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(key)
}

/// The hashes of a table's keys. They are in chunks, because a table may have a million keys, and one growing buffer would
/// leave as many megabytes again with the allocator.
#[derive(Debug, Default)]
pub(super) struct Hashes {
    full: Vec<Vec<u64>>,
    open: Vec<u64>,
}

impl Hashes {
    pub(super) fn push(&mut self, hash: u64) {
        if self.open.len() == CHUNK_HASHES {
            self.full.push(std::mem::replace(&mut self.open, Vec::with_capacity(CHUNK_HASHES)));
        }
        self.open.push(hash);
    }
}

/// The filter of the keys with these hashes.
pub(super) fn build(hashes: &Hashes) -> Vec<u8> {
    let keys = hashes.full.len() * CHUNK_HASHES + hashes.open.len();
    let lines = (keys * BITS_PER_KEY).div_ceil(LINE_BYTES * 8).max(1);
    let mut filter = vec![0; lines * LINE_BYTES];
    for &hash in hashes.full.iter().flatten().chain(&hashes.open) {
        let line = line_of(hash, lines);
        for (word, mask) in masks(hash).enumerate() {
            let at = line * LINE_BYTES + word * 4;
            for (byte, bits) in filter[at..at + 4].iter_mut().zip(mask.to_le_bytes()) {
                *byte |= bits;
            }
        }
    }
    filter
}

/// Whether a key with this hash may be among those of `filter`.
pub(super) fn may_hold(filter: &[u8], hash: u64) -> bool {
    let lines = filter.len() / LINE_BYTES;
    let at = line_of(hash, lines) * LINE_BYTES;
    let Some(line) = filter.get(at..at + LINE_BYTES) else { return true };
    // Without a branch on the line's bits, the processor fetches the lines of several filters at once.
    let words = line.as_chunks().0.iter().map(|word| u32::from_le_bytes(*word));
    words.zip(masks(hash)).fold(0, |missing, (word, mask)| missing | mask & !word) == 0
}

/// The upper half of the hash chooses the line, without a division.
fn line_of(hash: u64, lines: usize) -> usize {
    usize::try_from(((hash >> 32) * lines as u64) >> 32).unwrap_or(0)
}

/// The lower half of the hash chooses a bit in each word.
fn masks(hash: u64) -> impl Iterator<Item = u32> {
    let low = u32::try_from(hash & u64::from(u32::MAX)).unwrap_or(0);
    SALTS.into_iter().map(move |salt| 1 << (low.wrapping_mul(salt) >> 27))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_matches_its_keys_with_few_false_positives() {
        let hashes: Vec<u64> = (0..10_000_u32).map(|n| hash(&n.to_be_bytes())).collect();
        let mut chunked = Hashes::default();
        for hash in &hashes {
            chunked.push(*hash);
        }
        let filter = build(&chunked);
        assert!(hashes.iter().all(|&hash| may_hold(&filter, hash)));
        let others = (10_000..110_000_u32).filter(|n| may_hold(&filter, hash(&n.to_be_bytes())));
        let wrong = others.count();
        assert!(wrong < 250, "{wrong} of 100,000 were wrong");
    }

    #[test]
    fn an_empty_filter_matches_nothing() {
        assert!(!may_hold(&build(&Hashes::default()), hash(b"a")));
    }
}
