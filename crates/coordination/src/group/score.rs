//! Rendezvous hashing, weighted by capacity: ranks the members of a group for each slot.
//!
//! Every member has a pseudo-random score for every slot, and the lowest score wins. A score depends only on the names
//! of group, member and slot (and the member's capacity), so all members compute the same, and a member that joins or
//! leaves changes no other's score.
//!
//! With `h` uniform in (0, 1), `-log(h) / capacity` is exponentially distributed with the rate `capacity`; the smallest
//! wins, with a probability in proportion to its capacity. The logarithm is computed with integers, because
//! floating-point results differ between machines in the last bit, and members must agree.

use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Segments of the logarithm's table: linear interpolation between so many points is off by less than a millionth.
const SEGMENTS: usize = 1 << 10;
/// `log2(1 + i / SEGMENTS)`, in units of 2^-32.
const LOG: [u64; SEGMENTS + 1] = table();

/// Computes the scores of one member of a group.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scorer {
    seed: u64,
    capacity: u32,
}

impl Scorer {
    pub(super) fn new(group: &str, member: &str, capacity: u32) -> Self {
        let seed = xxh3_64_with_seed(member.as_bytes(), xxh3_64_with_seed(group.as_bytes(), 0));
        Self { seed, capacity: capacity.max(1) }
    }

    /// The member's score for `slot`; lower is better.
    pub(super) fn of(self, slot: u32) -> u64 {
        // Fits: a logarithm has 38 bits.
        (minus_log2(self.hash(slot)) << 24) / u64::from(self.capacity)
    }

    fn hash(self, slot: u32) -> u64 {
        mix(self.seed ^ u64::from(slot))
    }

    /// A number that identifies the member in this group, to break ties.
    pub(super) fn tie_breaker(self) -> u64 {
        self.seed
    }
}

/// The first of `members` that has the lowest score for `slot`.
pub(super) fn winner<T>(members: impl IntoIterator<Item = (T, Scorer)>, slot: u32) -> Option<T> {
    let mut members = members.into_iter();
    let (mut winner, mut best) = members.next()?;
    let mut best_hash = best.hash(slot);
    for (member, scorer) in members {
        // Only a greater hash or a greater capacity gives a lower score. So few of many members need their logarithm.
        let hash = scorer.hash(slot);
        let may_win = hash > best_hash || scorer.capacity > best.capacity;
        if may_win && scorer.of(slot) < best.of(slot) {
            winner = member;
            best = scorer;
            best_hash = hash;
        }
    }
    Some(winner)
}

/// Mixes all bits (the finaliser of `SplitMix64`).
fn mix(state: u64) -> u64 {
    let z = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

/// `-log2(number / 2^64)`, in units of 2^-32; 0 is treated as 1.
fn minus_log2(number: u64) -> u64 {
    let number = number.max(1);
    let zeros = number.leading_zeros();
    // The mantissa without its leading one: the position between two powers of two.
    let mantissa = (number << zeros) << 1;
    let segment = (mantissa >> 54) as usize;
    let rest = (mantissa << 10) >> 32;
    let low = LOG[segment];
    let high = LOG[segment + 1];
    let log = low + (((high - low) * rest) >> 32);
    ((u64::from(zeros) + 1) << 32) - log
}

const fn table() -> [u64; SEGMENTS + 1] {
    let mut table = [0; SEGMENTS + 1];
    let mut at = 0;
    while at < SEGMENTS {
        // Squaring a number doubles its logarithm: each time that takes it past 2, the next binary digit is a one.
        let mut number = (1_u128 << 62) + ((at as u128) << 62) / SEGMENTS as u128;
        let mut log = 0;
        let mut digit = 0;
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
    use super::{Scorer, minus_log2, winner};

    #[test]
    fn integer_logarithm_is_accurate() {
        for number in [1, 2, 3, 1_000_003, u64::MAX / 3, 1 << 63, u64::MAX - 5, u64::MAX] {
            let exact = 64.0 - (number as f64).log2();
            let found = minus_log2(number) as f64 / 2_f64.powi(32);
            assert!((exact - found).abs() < 1e-6, "{number}: {found}, not {exact}");
        }
        assert_eq!(minus_log2(0), minus_log2(1));
    }

    /// Members of different releases and machines share groups: these numbers must never change.
    #[test]
    fn scores_are_stable() {
        let scorer = Scorer::new("orders", "worker-1", 3);
        let known = [23_207_131_399_673_173, 92_431_724_933_982_890, 51_143_110_051_583_317];
        assert_eq!([scorer.of(0), scorer.of(1), scorer.of(1_023)], known);
    }

    #[test]
    fn the_winner_has_the_lowest_score() {
        let scorer = |number: u32| Scorer::new("g", &format!("m{number}"), 1 + number % 3);
        let members = Vec::from_iter((0..50).map(scorer));
        for slot in 0..1_024 {
            let lowest = (0..members.len()).min_by_key(|&member| members[member].of(slot));
            assert_eq!(winner(members.iter().copied().enumerate(), slot), lowest);
        }
    }

    #[test]
    fn wins_are_proportional_to_capacity() {
        let members = [1, 2, 5].map(|capacity| Scorer::new("g", &format!("m{capacity}"), capacity));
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
