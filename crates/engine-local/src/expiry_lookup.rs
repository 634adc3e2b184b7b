//! Loading key expiries (TTL) on demand: the nearest are in memory, later ones are read from the store as their time nears.
//!
//! ```text
//!   expiry index (sequencer): the next 200,000 | horizon | the rest: in layers and index, by key
//! ```
//!
//! When the expiry index exceeds its limit, the latest entry is evicted, and expiries from that time on are no longer
//! known: that is the *horizon*. When the index is half empty, the checkpointer scans all expiries from the horizon on
//! and finds the nearest ([`find`]); expiries written meanwhile are all indexed, however late, up to twice the limit.
//! Until that is done, time stops before the horizon ([`crate::time`]): commits are stamped before it, and a reader at
//! a later time waits.
//!
//! If very many keys expire at one instant, each lookup finds a limited number of them in key order. The next lookup
//! begins where the last one ended, so that all of them together are read once.

use crate::{
    layer::{Cell, Layer},
    stack::Stack,
    time::Time,
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{KeyRange, ReadError, sequencer::Sequencer};
use std::{collections::BinaryHeap, ops::ControlFlow};

/// The most expiries kept in memory, about 150 bytes each.
pub(crate) const EXPIRIES_MAX: usize = if cfg!(test) { 12_000 } else { 200_000 };
/// The most expiries that one lookup finds.
const FOUND_MAX: usize = EXPIRIES_MAX / 2;
/// The most found expiries that one batch adds to the expiry index.
const ADDED_PER_BATCH: usize = 1_024;
/// The most excess expiries that one batch evicts; the excess over twice the limit is evicted at once.
const EVICTED_PER_BATCH: usize = 4_096;
/// A lookup yields to urgent work after scanning this many expiries.
const SCANNED_PER_YIELD: usize = 1_024;

/// A key and when it expires.
type Expiry = (Wall, Bytes);

/// A request to look up the expiries in `stack` from `from` on. The expiries of later writes are already indexed.
pub(crate) struct WantedExpiries {
    pub(crate) from: Expiry,
    pub(crate) stack: Stack,
}

impl WantedExpiries {
    /// An empty result, for a failed read: the same lookup will be requested again.
    pub(crate) fn nothing(&self) -> FoundExpiries {
        FoundExpiries { expiries: Vec::new(), horizon: Some(self.from.clone()) }
    }
}

/// The nearest expiries.
pub(crate) struct FoundExpiries {
    pub(crate) expiries: Vec<Expiry>,
    /// The first expiry that was left out; `None` if the result is complete.
    pub(crate) horizon: Option<Expiry>,
}

/// Keeps the `count` earliest of the offered expiries.
pub(crate) struct Nearest {
    from: Option<Expiry>,
    count: usize,
    kept: BinaryHeap<Expiry>,
    is_complete: bool,
}

impl Nearest {
    pub(crate) fn new(from: Option<Expiry>, count: usize) -> Self {
        Self { from, count, kept: BinaryHeap::new(), is_complete: true }
    }

    pub(crate) fn offer(&mut self, at: Wall, key: &[u8]) {
        let is_before = |(other_at, other_key): &Expiry| (at, key) < (*other_at, &other_key[..]);
        if self.from.as_ref().is_some_and(is_before) {
            return;
        }
        if self.kept.len() >= self.count {
            self.is_complete = false;
            if !self.kept.peek().is_some_and(is_before) {
                return;
            }
            self.kept.pop();
        }
        self.kept.push((at, Bytes::copy_from_slice(key)));
    }

    /// The last kept key, if the result is full and all of it has the instant of `from`: later keys need not be offered
    /// then.
    fn last_of_one_instant(&self) -> Option<&Bytes> {
        let (from, _) = self.from.as_ref()?;
        let (last, key) = self.kept.peek()?;
        (!self.is_complete && from == last).then_some(key)
    }

    pub(crate) fn found(mut self) -> FoundExpiries {
        let horizon = if self.is_complete { None } else { self.kept.pop() };
        FoundExpiries { expiries: self.kept.into_vec(), horizon }
    }
}

/// Scans expiries in key order.
struct Search<'a> {
    nearest: Nearest,
    seen: usize,
    serve_others: &'a mut dyn FnMut() -> bool,
    is_cancelled: bool,
}

impl Search<'_> {
    fn visit(&mut self, at: Wall, key: &[u8]) -> ControlFlow<()> {
        self.seen += 1;
        if self.seen.is_multiple_of(SCANNED_PER_YIELD) {
            self.is_cancelled = !(self.serve_others)();
        }
        self.nearest.offer(at, key);
        let is_past = self.nearest.last_of_one_instant().is_some_and(|last| *key >= **last);
        if self.is_cancelled || is_past {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn visit_layer(&mut self, layer: &Layer, range: &KeyRange) {
        for (key, cell) in layer.range(range) {
            if let Cell::Live(value) = cell
                && let Some(at) = value.expires_at
                && self.visit(at, key).is_break()
            {
                return;
            }
        }
    }
}

/// Finds the requested expiries, which takes as long as reading all expiries. Calls `serve_others` periodically, and
/// returns `None` if that returns `false`.
pub(crate) fn find(
    wanted: &WantedExpiries,
    serve_others: &mut dyn FnMut() -> bool,
) -> Result<Option<FoundExpiries>, ReadError> {
    let WantedExpiries { from, stack: Stack { active, sealed, index } } = wanted;
    let nearest = Nearest::new(Some(from.clone()), FOUND_MAX);
    let mut search = Search { nearest, seen: 0, serve_others, is_cancelled: false };

    // Scan the keys from the horizon's key on first: enough of them may expire at the horizon's own instant.
    let (_, first_key) = from;
    let behind = KeyRange { start: first_key.clone(), end: None };
    let before = KeyRange { start: Bytes::new(), end: Some(first_key.clone()) };
    for range in [behind, before] {
        for layer in std::iter::once(active).chain(sealed) {
            search.visit_layer(layer, &range);
        }
        index.expiries(&range, &mut |at, key| search.visit(at, key))?;
        if search.is_cancelled {
            return Ok(None);
        }
        if search.nearest.last_of_one_instant().is_some() {
            break;
        }
    }
    Ok(Some(search.nearest.found()))
}

/// The committer's part of the lookup.
#[derive(Default)]
pub(crate) struct ExpiryLookup {
    /// Expiries that were found but not yet added to the expiry index.
    found: Option<FoundExpiries>,
    is_requested: bool,
    /// Whether more expiries must be evicted.
    has_too_many: bool,
}

impl ExpiryLookup {
    /// Whether there are more expiries to add or to evict.
    pub(crate) fn is_busy(&self) -> bool {
        self.found.is_some() || self.has_too_many
    }

    pub(crate) fn note(&mut self, found: FoundExpiries) {
        self.found = Some(found);
    }

    /// Adds one batch of the found expiries to the expiry index.
    pub(crate) fn take(&mut self, sequencer: &mut Sequencer, time: &Time) {
        let Some(found) = &mut self.found else { return };
        let left = found.expiries.len().saturating_sub(ADDED_PER_BATCH);
        for (at, key) in found.expiries.drain(left..) {
            sequencer.restore_expiry(&key, at);
        }
        if left == 0 {
            sequencer.end_filling(found.horizon.take());
            time.set_horizon(sequencer.horizon());
            self.found = None;
            self.is_requested = false;
        }
    }

    /// Evicts excess expiries, and returns a lookup request if one is needed.
    pub(crate) fn bound(
        &mut self,
        sequencer: &mut Sequencer,
        time: &Time,
        stack: &Stack,
    ) -> Option<WantedExpiries> {
        self.has_too_many = self.evict(sequencer, time);
        if self.is_requested || self.has_too_many {
            return None;
        }
        let waits = sequencer.horizon().is_some_and(|at| at.0 <= sequencer.time().0 + 1);
        if sequencer.expiries() >= EXPIRIES_MAX / 2 && !waits {
            return None;
        }
        let from = sequencer.fill()?;
        self.is_requested = true;
        Some(WantedExpiries { from, stack: stack.clone() })
    }

    /// Evicts some of the excess expiries; returns whether more remain.
    fn evict(&self, sequencer: &mut Sequencer, time: &Time) -> bool {
        let mut evicted = 0;
        loop {
            let count = sequencer.expiries();
            if count <= 2 * EXPIRIES_MAX {
                let has_excess = count > EXPIRIES_MAX || sequencer.has_expiry_beyond_horizon();
                if self.is_requested || !has_excess || evicted >= EVICTED_PER_BATCH {
                    return !self.is_requested && has_excess;
                }
            }

            // The horizon must not move before a time that a reader has seen.
            if !sequencer.latest_expiry().is_some_and(|last| time.lower_horizon(last)) {
                return false;
            }
            sequencer.forget_latest_expiry();
            evicted += 1;
        }
    }
}

#[cfg(test)]
mod tests;
