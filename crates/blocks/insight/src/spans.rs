//! The recent spans of one process, in two rings of bounded size: all kinds, and the failed or slow ones.
//!
//! Under load only a share of the traces is kept. The choice depends on the trace's id alone, so all processes keep the same ones.

use crate::api::messages::Span;
use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

/// The sizes of the two rings.
const RING_BYTES: [usize; 2] = [3 << 20, 1 << 20];
/// How many spans each ring takes between two calls of [`Spans::tick`].
const PER_TICK_MAX: [u32; 2] = [400, 100];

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
    taken: [AtomicU32; 2],
    /// The spans of each ring, the oldest first, and their size.
    rings: Mutex<[(VecDeque<Span>, usize); 2]>,
}

impl Spans {
    /// The ring that takes a span of this trace, if any does.
    pub(crate) fn admit(&self, trace_id: u128, is_notable: bool) -> Option<Ring> {
        let [recent, notable] = &self.taken;
        if is_notable && notable.load(Relaxed) < PER_TICK_MAX[1] {
            notable.fetch_add(1, Relaxed);
            return Some(Ring::Notable);
        }
        // Ids that clients make up are often sequential, so they are mixed.
        let drawn =
            (trace_id as u64 ^ (trace_id >> 64) as u64 ^ 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let thinning = self.thinning.load(Relaxed);
        if drawn.leading_zeros() < thinning {
            return None;
        }
        if recent.fetch_add(1, Relaxed) >= PER_TICK_MAX[0] {
            recent.store(PER_TICK_MAX[0] / 2, Relaxed);
            self.thinning.store(thinning + 1, Relaxed);
        }
        Some(Ring::Recent)
    }

    /// Begins the next interval, with more traces if the last had room. After an idle one, all are kept again.
    pub(crate) fn tick(&self, was_idle: bool) {
        let [recent, _] = self.taken.each_ref().map(|taken| taken.swap(0, Relaxed));
        let room = (PER_TICK_MAX[0] / recent.max(1)).checked_ilog2().unwrap_or_default();
        let thinning = if was_idle { 0 } else { self.thinning.load(Relaxed).saturating_sub(room) };
        self.thinning.store(thinning, Relaxed);
    }

    pub(crate) fn push(&self, ring: Ring, span: Span) {
        let (spans, bytes) = &mut self.rings()[ring as usize];
        *bytes += size(&span);
        spans.push_back(span);
        while *bytes > RING_BYTES[ring as usize] {
            *bytes -= spans.pop_front().as_ref().map_or(*bytes, size);
        }
    }

    /// Copies the spans that `is_wanted` selects. It sees the failed and slow ones first, and each ring from its newest span on.
    pub(crate) fn select(&self, mut is_wanted: impl FnMut(&Span) -> bool) -> Vec<Span> {
        let rings = self.rings();
        let all = rings.iter().rev().flat_map(|(spans, _)| spans.iter().rev());
        all.filter(|span| is_wanted(span)).cloned().collect()
    }

    fn rings(&self) -> MutexGuard<'_, [(VecDeque<Span>, usize); 2]> {
        self.rings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn size(span: &Span) -> usize {
    let Span { trace_id, app, target, operation, subject, cause, decision, .. } = span;
    let texts = [trace_id, app, target, operation, subject, cause, decision];
    size_of::<Span>() + texts.iter().map(|text| text.capacity().next_multiple_of(16)).sum::<usize>()
}
