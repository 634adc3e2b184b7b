//! Per-key rate limiter in fixed memory: a limit for each app, route, caller or API key.
//!
//! Keys come from outside, so clients decide how many there are, and the memory must not grow with them. This is a
//! table of a fixed size, made of sets of eight slots, like a processor's cache. A key's hash selects the set; all its
//! slots are compared, which is faster than stopping at the match: the processor could not predict that branch.
//!
//! - A key's *debt* is its counted usage. A key without debt equals an absent key, so its slot is free without being
//!   freed.
//! - When all eight slots of a set are in use, the key with the *least* debt is evicted. So a client that floods the
//!   table with keys evicts its own, each used once, long before a key that is at its limit.
//! - Keys are kept as 64-bit hashes with a seed. Two keys share a limit with probability n/2^64 for n keys in use.
//!
//! Twice as many slots are kept as keys asked for; then, with as many keys in use as asked for, about one key in a hundred
//! finds its set full. 48 bytes per key, reserved at the start, touched when used; no allocation afterwards. 16 shards, each with a short
//! lock.

use super::{Algorithm, Decision, Quota, gcra, window::Counters};
use crate::shard::hash;
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    fmt,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// The maximum capacity of a limiter, in keys.
pub const KEYS_MAX: usize = 16 * 1024 * 1024;

const SHARDS: usize = 16;
const SET: usize = 8;

/// A limit for each of many keys.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{Algorithm, KeyedRateLimiter, Quota};
/// use std::time::Duration;
///
/// let quota = Quota::new(1, Duration::from_secs(1));
/// let limiter = KeyedRateLimiter::new(Algorithm::Gcra, quota, 1_000, 42);
/// assert!(limiter.decide(&["orders", "alice"], 1, Mono(0)).allowed);
/// assert!(!limiter.decide(&["orders", "alice"], 1, Mono(0)).allowed);
/// assert!(limiter.decide(&["orders", "bob"], 1, Mono(0)).allowed);
/// ```
pub struct KeyedRateLimiter {
    algorithm: Algorithm,
    quota: Quota,
    seed: u64,
    sets: usize,
    shards: Box<[Mutex<Vec<Set>>]>,
    forgotten: AtomicU64,
}

/// Eight slots: the hashes of their keys, 0 for none, then the first words of their states, then the second ones.
type Set = [[u64; SET]; 3];

/// The usage counted for a key: the state of either algorithm.
type Debt = [u64; 2];

impl KeyedRateLimiter {
    /// A limiter for about `keys` keys at a time (clamped to between 128 and [`KEYS_MAX`]). The seed should be random,
    /// so that no client can choose keys that collide in one set.
    #[must_use]
    pub fn new(algorithm: Algorithm, quota: Quota, keys: usize, seed: u64) -> Self {
        let sets = (keys.clamp(128, KEYS_MAX) * 2).div_ceil(SHARDS * SET);
        let shards = (0..SHARDS).map(|_| Mutex::new(vec![[[0; SET]; 3]; sets])).collect();
        Self { algorithm, quota, seed, sets, shards, forgotten: AtomicU64::new(0) }
    }

    /// The quota of each key.
    #[must_use]
    pub fn quota(&self) -> Quota {
        self.quota
    }

    /// Decides whether a call of weight `cost` is allowed for this key, and counts it if so. The key may have several
    /// parts, such as route and caller; the same bytes split differently are another key.
    #[inline]
    pub fn decide(&self, key: &[&str], cost: u32, now: Mono) -> Decision {
        self.with(self.hashed(key), now, |algorithm, quota, debt| match algorithm {
            Algorithm::Gcra => {
                let (next, decision) = gcra(debt[0], quota, cost, now);
                debt[0] = next.unwrap_or(debt[0]);
                decision
            }
            Algorithm::SlidingWindow => {
                let mut counters = Counters::from_words(debt[0], debt[1]);
                let decision = counters.decide(quota, cost, now);
                *debt = counters.words().into();
                decision
            }
        })
    }

    /// Refunds the cost of an allowed call.
    pub fn refund(&self, key: &[&str], cost: u32, now: Mono) {
        self.with(self.hashed(key), now, |algorithm, quota, debt| match algorithm {
            Algorithm::Gcra => {
                let back = quota.step_ns().saturating_mul(cost.into());
                debt[0] = debt[0].saturating_sub(back).max(now.0.min(debt[0]));
            }
            Algorithm::SlidingWindow => {
                let mut counters = Counters::from_words(debt[0], debt[1]);
                counters.refund(cost);
                *debt = counters.words().into();
            }
        });
    }

    /// The number of keys that were evicted with debt: a sign that there are more keys than the capacity.
    #[must_use]
    pub fn forgotten(&self) -> u64 {
        self.forgotten.load(Relaxed)
    }

    /// The fixed number of slots in the table.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.sets * SET * SHARDS
    }

    fn hashed(&self, key: &[&str]) -> u64 {
        let seed = self.seed ^ key.len() as u64;
        // Set the lowest bit, so that no key looks like an empty slot.
        key.iter().fold(seed, |state, part| hash(state, part.as_bytes())) | 1
    }

    fn with<R>(
        &self,
        key: u64,
        now: Mono,
        work: impl FnOnce(Algorithm, Quota, &mut Debt) -> R,
    ) -> R {
        let mut debt = [0; 2];
        let shard = usize::try_from(key >> 60).unwrap_or_default();
        let Some(shard) = self.shards.get(shard) else {
            return work(self.algorithm, self.quota, &mut debt);
        };

        // The bits below the shard's, scaled to the number of sets.
        let set = (u128::from(key << 4) * self.sets as u128) >> 64;
        let mut sets = shard.lock();
        let Some(set) = sets.get_mut(usize::try_from(set).unwrap_or_default()) else {
            return work(self.algorithm, self.quota, &mut debt);
        };
        let places = set[0].iter().enumerate();
        let position =
            places.fold(SET, |at, (slot, stored)| if *stored == key { slot } else { at });
        let slot = if position < SET { position } else { self.vacate(set, key, now) };
        debt = [set[1][slot], set[2][slot]];

        let result = work(self.algorithm, self.quota, &mut debt);
        [set[1][slot], set[2][slot]] = debt;
        result
    }

    /// Gives the key a slot of the set: a free one, or the one with the least debt.
    #[cold]
    fn vacate(&self, set: &mut Set, key: u64, now: Mono) -> usize {
        let owed = |slot: usize| match self.algorithm {
            _ if set[0][slot] == 0 => 0,
            Algorithm::Gcra => set[1][slot].saturating_sub(now.0),
            Algorithm::SlidingWindow => {
                Counters::from_words(set[1][slot], set[2][slot]).debt(self.quota, now)
            }
        };

        let least = (0..SET).map(|slot| (owed(slot), slot)).min();
        let (owed, slot) = least.unwrap_or_default();
        if owed > 0 {
            self.forgotten.fetch_add(1, Relaxed);
        }
        set.iter_mut().zip([key, 0, 0]).for_each(|(row, word)| row[slot] = word);
        slot
    }
}

impl fmt::Debug for KeyedRateLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "KeyedRateLimiter({:?}, {} slots)", self.quota, self.capacity())
    }
}
