//! Rendezvous hashing, weighted by capacity: ranks the members of a group for each slot.
//!
//! Every member draws a number for every slot, and the best draw wins. A draw depends on the names of group, member and slot
//! and on nothing else, so all compute the same, and a member that comes or goes changes no other's.
//!
//! With `h` uniform in (0, 1), `-log(h) / capacity` is the waiting time for something that happens `capacity` times as often;
//! the shortest wins, with a probability in proportion to its capacity. The logarithm is one of integers, because
//! floating-point ones differ from machine to machine in the last bit, and members must not.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Segments of the logarithm's table: straight lines between so many points are off by less than a millionth.
const SEGMENTS: usize = 1 << 10;
/// `log2(1 + i / SEGMENTS)`, in units of 2^-32.
const LOG: [u64; SEGMENTS + 1] = table();

/// Who draws, and in which group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Draws {
    seed: u64,
    capacity: u32,
}

impl Draws {
    pub(super) fn new(group: &str, member: &str, capacity: u32) -> Self {
        let seed = xxh3_64_with_seed(member.as_bytes(), xxh3_64_with_seed(group.as_bytes(), 0));
        Self { seed, capacity: capacity.max(1) }
    }

    /// What the member draws for `slot`; the smaller, the better it suits.
    pub(super) fn of(self, slot: u32) -> u64 {
        // Fits: a logarithm has 38 bits.
        (minus_log2(mix(self.seed ^ u64::from(slot))) << 24) / u64::from(self.capacity)
    }

    /// A number that stands for the member in this group: decides where nothing else does.
    pub(super) fn lot(self) -> u64 {
        self.seed
    }
}

/// Spreads every bit over all others (the finish of `SplitMix64`).
fn mix(state: u64) -> u64 {
    let z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// `-log2(number / 2^64)`, in units of 2^-32; 0 is taken for 1.
fn minus_log2(number: u64) -> u64 {
    let number = number.max(1);
    let zeros = number.leading_zeros();
    // Without the leading one: what is left is how far the number is on its way to the next power of two.
    let way = (number << zeros) << 1;
    let (segment, rest) = ((way >> 54) as usize, (way << 10) >> 32);
    let (low, high) = (LOG[segment], LOG[segment + 1]);
    let log = low + (((high - low) * rest) >> 32);
    ((u64::from(zeros) + 1) << 32) - log
}

const fn table() -> [u64; SEGMENTS + 1] {
    let mut table = [0; SEGMENTS + 1];
    let mut at = 0;
    while at < SEGMENTS {
        // Squaring a number doubles its logarithm: each time that takes it past 2, the next binary digit is a one.
        let mut number = (1_u128 << 62) + ((at as u128) << 62) / SEGMENTS as u128;
        let (mut log, mut digit) = (0, 0);
        while digit < 32 {
            number = (number * number) >> 62;
            log <<= 1;
            if number >= 1 << 63 {
                number >>= 1;
                log |= 1;
            }
            digit += 1;
        }
        table[at] = log;
        at += 1;
    }
    table[SEGMENTS] = 1 << 32;
    table
}

#[cfg(test)]
mod tests {
    use super::{Draws, minus_log2};

    #[test]
    fn the_logarithm_is_one() {
        for number in [1, 2, 3, 1_000_003, u64::MAX / 3, 1 << 63, u64::MAX - 5, u64::MAX] {
            let exact = 64.0 - (number as f64).log2();
            let found = minus_log2(number) as f64 / 2_f64.powi(32);
            assert!((exact - found).abs() < 1e-6, "{number}: {found}, not {exact}");
        }
        assert_eq!(minus_log2(0), minus_log2(1));
    }

    /// Members of different releases and machines share groups: these numbers are for ever.
    #[test]
    fn draws_are_what_they_always_were() {
        let draws = Draws::new("orders", "worker-1", 3);
        let known = [23_207_131_399_673_173, 92_431_724_933_982_890, 51_143_110_051_583_317];
        assert_eq!([draws.of(0), draws.of(1), draws.of(1_023)], known);
    }

    #[test]
    fn the_best_draw_goes_by_capacity() {
        let members = [1, 2, 5].map(|capacity| Draws::new("g", &format!("m{capacity}"), capacity));
        let mut won = [0_u32; 3];
        for slot in 0..80_000 {
            let best = (0..3).min_by_key(|&member| members[member].of(slot)).unwrap();
            won[best] += 1;
        }
        for (won, capacity) in won.into_iter().zip([1, 2, 5]) {
            assert!(won.abs_diff(capacity * 10_000) < 500, "{won} for {capacity}");
        }
    }
}
