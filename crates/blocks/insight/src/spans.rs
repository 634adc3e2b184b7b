//! The recent spans of one process, in two rings of bounded size: all kinds, and the failed or slow ones.
//!
//! Under load only a share of the traces is kept. The choice depends on the trace's id alone, so all processes keep the same ones.

use crate::messages::Span;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

/// The sizes of the two rings.
const RING_BYTES: [usize; 2] = [3 << 20, 1 << 20];
/// How many spans each ring takes between two calls of [`Spans::tick`].
const RECENT_PER_TICK_MAX: u32 = 400;
const NOTABLE_PER_TICK_MAX: u32 = 100;

/// Which ring a span goes to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ring {
    Recent = 0,
    Notable = 1,
}

#[derive(Debug, Default)]
pub(crate) struct Spans {
    /// One trace in 2 to the power of this is kept.
    thinning: AtomicU32,
    /// For each lower power, when it was last too low, in microseconds since 1970.
    thinned_until_us: Mutex<Vec<u64>>,
    taken: [AtomicU32; 2],
    /// The spans of each ring, the oldest first, and their size.
    rings: Mutex<[(VecDeque<Span>, usize); 2]>,
}

impl Spans {
    /// The ring that takes a span of this trace, if any does.
    pub(crate) fn admit(&self, trace_id: u128, is_notable: bool) -> Option<Ring> {
        let [recent, notable] = &self.taken;
        if is_notable && notable.load(Relaxed) < NOTABLE_PER_TICK_MAX {
            notable.fetch_add(1, Relaxed);
            return Some(Ring::Notable);
        }

        let thinning = self.thinning.load(Relaxed);
        if rank(trace_id) < thinning {
            return None;
        }
        if recent.fetch_add(1, Relaxed) >= RECENT_PER_TICK_MAX {
            recent.store(RECENT_PER_TICK_MAX / 2, Relaxed);
            self.thinning.store(thinning + 1, Relaxed);
        }
        Some(Ring::Recent)
    }

    /// Begins the next interval, with more traces if the last had room. After an idle one, all are kept again.
    pub(crate) fn tick(&self, was_idle: bool) {
        let [recent, _] = self.taken.each_ref().map(|taken| taken.swap(0, Relaxed));
        let room = (RECENT_PER_TICK_MAX / recent.max(1)).checked_ilog2().unwrap_or_default();
        let thinning = if was_idle { 0 } else { self.thinning.load(Relaxed).saturating_sub(room) };
        self.thinning.store(thinning, Relaxed);
    }

    /// Remembers which traces are not kept at `now_us`.
    pub(crate) fn note_thinning(&self, now_us: u64) {
        let mut until_us = self.thinned_until_us.lock();
        let thinning = self.thinning.load(Relaxed) as usize;
        let length = until_us.len().max(thinning);
        until_us.resize(length, 0);
        until_us[..thinning].fill(now_us);
    }

    /// Until when spans of this trace were last not kept; 0 if that was never so.
    pub(crate) fn thinned_until_us(&self, trace_id: u128) -> u64 {
        self.thinned_until_us.lock().get(rank(trace_id) as usize).copied().unwrap_or_default()
    }

    pub(crate) fn push(&self, ring: Ring, span: Span) {
        let (spans, bytes) = &mut self.rings.lock()[ring as usize];
        *bytes += size(&span);
        spans.push_back(span);
        while *bytes > RING_BYTES[ring as usize] {
            *bytes -= spans.pop_front().as_ref().map_or(*bytes, size);
        }
    }

    pub(crate) fn clear(&self) {
        *self.rings.lock() = Default::default();
    }

    /// Copies the spans that `is_wanted` selects. It sees the failed and slow ones first, and each ring from its newest span on.
    pub(crate) fn select(&self, mut is_wanted: impl FnMut(&Span) -> bool) -> Vec<Span> {
        let rings = self.rings.lock();
        let spans = rings.iter().rev().flat_map(|(spans, _)| spans.iter().rev());
        spans.filter(|span| is_wanted(span)).cloned().collect()
    }
}

/// The most thinning under which a trace is kept. Ids that clients make up are often sequential, so they are mixed.
fn rank(trace_id: u128) -> u32 {
    (trace_id as u64 ^ (trace_id >> 64) as u64 ^ 1)
        .wrapping_mul(0x9e37_79b9_7f4a_7c15)
        .leading_zeros()
}

fn size(span: &Span) -> usize {
    let Span {
        trace_id, app, target, operation, subject, parent_instance, cause, decision, ..
    } = span;
    let texts = [trace_id, app, target, operation, subject, parent_instance, cause, decision];
    size_of::<Span>() + texts.iter().map(|text| text.capacity().next_multiple_of(16)).sum::<usize>()
}

#[cfg(test)]
#[test]
fn the_time_is_known_at_which_a_trace_was_thinned_out() {
    let spans = Spans::default();
    let dropped = (0..1_000).find(|id| spans.admit(*id, false).is_none()).unwrap();
    let kept = (0..1_000).find(|id| spans.admit(*id, false).is_some()).unwrap();
    spans.note_thinning(7);
    spans.tick(true);
    spans.note_thinning(9);
    assert_eq!([dropped, kept].map(|id| spans.thinned_until_us(id)), [7, 0]);
}
