//! A fast hasher for hash tables of keys: xxh3, seeded anew for each table, so that clients cannot force collisions.

use std::hash::{BuildHasher, Hasher, RandomState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Builds hashers that share one seed.
#[derive(Clone, Debug)]
pub(crate) struct Hashing(u64);

impl Default for Hashing {
    fn default() -> Self {
        Self(RandomState::new().build_hasher().finish())
    }
}

impl Hashing {
    /// The hash of `key` alone.
    pub(crate) fn of(&self, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, self.0)
    }
}

impl BuildHasher for Hashing {
    type Hasher = SeededHasher;

    fn build_hasher(&self) -> SeededHasher {
        SeededHasher(self.0)
    }
}

/// A hasher whose hash so far is the seed for the next write.
#[derive(Debug)]
pub(crate) struct SeededHasher(u64);

impl Hasher for SeededHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64_with_seed(bytes, self.0);
    }
    fn write_usize(&mut self, length: usize) {
        self.0 = self.0.wrapping_add(length as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}
