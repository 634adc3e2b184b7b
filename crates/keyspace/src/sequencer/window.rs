//! The conflict window: the writes of the last seconds, against which a transaction's reads are checked.
//!
//! ```text
//!   points: hash of a key -> the revision that last wrote it        is this key newer than my read?  one look
//!   slices: [ 4,096 writes | 4,096 writes | ... | the active one ]  is anything in this range?       newest first
//! ```
//!
//! Checking a read key is one lookup in a table of hashes, or a few if the transaction took long. A hash collision can only make a transaction retry, and the
//! hash is seeded, so clients cannot force one. A read range is compared with the keys written since, in write order:
//! few, unless the transaction took long. A slice that is scanned often is sorted.
//!
//! A *clear* (a range delete) is one entry, whatever it removes: it counts as a write of every key in its range.
//!
//! The window is limited in time and in bytes. Evicting a commit raises the *floor*: a transaction that read below the
//! floor can no longer be checked and is rejected as too old.

mod points;

use super::slice::Slice;
use crate::{
    KeyRange,
    hashing::Hashing,
    limits::TRANSACTION_AGE_MAX,
    planted::{self, Bug},
};
use outrigger_kernel::Mono;
use points::Points;
use std::collections::VecDeque;

/// Most memory the window may take; a burst that needs more shortens how long a transaction may take. Keys count with
/// their whole length, so keys with common prefixes fill the window with much less.
pub const WINDOW_BYTES_MAX: usize = 40 * 1024 * 1024;

/// The approximate memory of an entry beyond its key: its place in a slice and in a hash table, and its commit.
const ENTRY_OVERHEAD_BYTES: usize = 64;

#[derive(Debug)]
pub(super) struct Window {
    hashing: Hashing,
    points: Points,
    /// Never empty; the last one is being filled.
    slices: VecDeque<Slice>,
    commits: VecDeque<CommitSize>,
    /// The clears that are not evicted.
    clears: usize,
    floor: u64,
    bytes: usize,
    bytes_max: usize,
}

/// What one commit occupies in the window.
#[derive(Debug)]
struct CommitSize {
    revision: u64,
    at: Mono,
    clears: usize,
    bytes: usize,
}

impl Window {
    pub(super) fn new(floor: u64) -> Self {
        Self {
            hashing: Hashing::default(),
            points: Points::default(),
            slices: VecDeque::from([Slice::default()]),
            commits: VecDeque::new(),
            clears: 0,
            floor,
            bytes: 0,
            bytes_max: WINDOW_BYTES_MAX,
        }
    }

    #[cfg(test)]
    pub(super) fn bounded(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::new(0) }
    }

    /// The oldest revision a transaction may have read at.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// Records the writes of the commit `revision`.
    pub(super) fn record<'a>(
        &mut self,
        revision: u64,
        at: Mono,
        keys: impl Iterator<Item = &'a [u8]>,
        clears: &[KeyRange],
    ) {
        let clears = if planted::is(Bug::ForgetClears) { &[] } else { clears };
        let mut commit = CommitSize { revision, at, clears: clears.len(), bytes: 0 };
        for clear in clears {
            commit.bytes += range_bytes(clear);
            self.active().push_clear(revision, clear);
        }

        self.clears += clears.len();
        for key in keys {
            self.points.insert(self.hashing.of(key), revision);
            self.active().push_key(revision, key);
            commit.bytes += key.len() + ENTRY_OVERHEAD_BYTES;
        }
        self.bytes += commit.bytes;
        self.commits.push_back(commit);
        self.forget(at);
    }

    /// The slice to write to.
    fn active(&mut self) -> &mut Slice {
        if self.slices.back().is_none_or(Slice::is_full) {
            if let Some(full) = self.slices.back_mut() {
                full.seal();
            }
            self.slices.push_back(Slice::default());
        }
        let last = self.slices.len() - 1;
        &mut self.slices[last]
    }

    /// Evicts the commits that exceed the age or size limit.
    pub(super) fn forget(&mut self, now: Mono) {
        let floor_before = self.floor;
        while let Some(oldest) = self.commits.front() {
            // In nanoseconds, which saves the division that makes a `Duration`.
            let age_ns = now.0.saturating_sub(oldest.at.0);
            let is_too_old = u128::from(age_ns) > TRANSACTION_AGE_MAX.as_nanos();
            if !is_too_old && self.bytes <= self.bytes_max {
                break;
            }
            self.clears -= oldest.clears;
            self.bytes -= oldest.bytes;
            self.floor = oldest.revision;
            self.commits.pop_front();
        }
        if self.floor == floor_before {
            return;
        }

        // Evicted writes stay until their whole slice or generation goes. That is harmless: a transaction that read before
        // them is too old to be checked.
        self.points.forget(self.floor);
        while self.slices.len() > 1 && self.slices[0].last() <= self.floor {
            self.slices.pop_front();
        }
    }

    pub(super) fn key_changed(&self, key: &[u8], since: u64) -> bool {
        if planted::is(Bug::IgnoreReadKeys) {
            return false;
        }
        let since = since + u64::from(planted::is(Bug::OverlookTheNext));
        let hash = self.hashing.of(key);
        self.points.has_changed(hash, since.max(self.floor))
            || (self.clears > 0 && self.newer(since).any(|slice| slice.has_cleared(key, since)))
    }

    pub(super) fn range_changed(&mut self, range: &KeyRange, since: u64) -> bool {
        if range.is_empty() || planted::is(Bug::IgnoreReadRanges) {
            return false;
        }
        let since = since + u64::from(planted::is(Bug::OverlookTheNext));
        let mut newer = self.slices.iter_mut().rev().take_while(|slice| slice.last() > since);
        newer.any(|slice| slice.has_changed(range, since))
    }

    /// The slices with entries newer than `since`, the newest first.
    fn newer(&self, since: u64) -> impl Iterator<Item = &Slice> {
        self.slices.iter().rev().take_while(move |slice| slice.last() > since)
    }
}

fn range_bytes(range: &KeyRange) -> usize {
    ENTRY_OVERHEAD_BYTES * 3 + range.start.len() + range.end.as_ref().map_or(0, |end| end.len())
}

#[cfg(test)]
mod tests;
