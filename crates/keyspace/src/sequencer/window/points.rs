//! The revision that last wrote each key of the conflict window, by the key's hash.
//!
//! The hashes are in generations, each a table that is filled once and dropped whole. One table from which they were
//! removed one by one would be less than half full, and would need a second copy of each hash to find it.

use std::{
    collections::{HashMap, VecDeque},
    hash::{BuildHasherDefault, Hasher},
    iter, mem,
};

/// The keys of a full generation: as many as fit a table of 65,536 buckets. Few in tests, so that they have many generations.
pub(super) const GENERATION_KEYS: usize = if cfg!(test) { 4 } else { 65_536 / 8 * 7 };

type Revisions = HashMap<u64, u64, BuildHasherDefault<IdentityHasher>>;

#[derive(Debug, Default)]
pub(super) struct Points {
    /// The oldest first.
    full: VecDeque<Generation>,
    active: Generation,
}

#[derive(Debug, Default)]
struct Generation {
    revisions: Revisions,
    /// The highest of them.
    last: u64,
}

impl Points {
    pub(super) fn insert(&mut self, hash: u64, revision: u64) {
        if self.active.revisions.len() >= GENERATION_KEYS {
            let revisions =
                Revisions::with_capacity_and_hasher(GENERATION_KEYS, BuildHasherDefault::new());
            self.full.push_back(mem::replace(&mut self.active, Generation { revisions, last: 0 }));
        }
        self.active.revisions.insert(hash, revision);
        self.active.last = revision;
    }

    /// Whether a key with this hash was written after `since`. A recent revision needs only the active generation.
    pub(super) fn has_changed(&self, hash: u64, since: u64) -> bool {
        iter::once(&self.active)
            .chain(self.full.iter().rev())
            .take_while(|generation| generation.last > since)
            .any(|generation| {
                generation.revisions.get(&hash).is_some_and(|revision| *revision > since)
            })
    }

    /// Drops the generations that have no write after `floor`.
    pub(super) fn forget(&mut self, floor: u64) {
        while self.full.front().is_some_and(|oldest| oldest.last <= floor) {
            self.full.pop_front();
        }
        if self.active.last <= floor {
            self.active.revisions.clear();
        }
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.full.len() * GENERATION_KEYS + self.active.revisions.len()
    }
}

/// A hasher for keys that are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        self.0 = bytes.iter().fold(self.0, |hash, byte| hash.rotate_left(8) ^ u64::from(*byte));
    }
    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}
