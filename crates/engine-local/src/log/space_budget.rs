//! Disk space accounting of the log: how many more bytes may be accepted before it would meet a full disk.
//!
//! A log that needs a segment and finds no room for it has to end: what was decided rests on what cannot be written. So
//! the committer asks first. What is *promised* is decided and not in the log yet; it and what is about to be decided
//! must fit into the rest of this segment, or else into the next one, which is there already.
//!
//! ```text
//!   segment 7            left      segment 8, made
//!   |head|F|F|F|F|       .....|    |head| ....................... |
//!                 promised ^ fits here, or as a whole here ^
//! ```
//!
//! What frees room is decided on as long as there is any. Everything else stops while half a segment is left, or the next
//! one is there whole: that is what deletes are written to until the index has them, which lets go of older segments.

use super::{
    FRAMES_START, HEADER_BYTES, RESERVED_BYTES,
    segment_pool::{NextSegment, SegmentPool},
};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Marks and padding that come between what was promised.
const SLACK_BYTES: u64 = 8 * HEADER_BYTES as u64;
/// After so many refusals it is tried again, whatever the system says about room.
const TRY_AGAIN_AFTER: u32 = 256;

/// See the module's head.
#[derive(Debug)]
pub(crate) struct SpaceBudget {
    segment_pool: Arc<SegmentPool>,
    state: Mutex<BudgetState>,
}

#[derive(Debug, Default)]
struct BudgetState {
    /// The segment that is written to, its size and what is left of it.
    segment: u64,
    size: u64,
    left: u64,
    /// Bytes of frames that were decided on and are not in the log yet.
    promised: u64,
    /// The last time that no segment could be made.
    starved: Option<NoSpace>,
}

#[derive(Debug)]
struct NoSpace {
    /// How large it should have been at least, and what was free.
    bytes: u64,
    free_bytes: u64,
    /// How often that was the answer since.
    refused: u32,
}

impl SpaceBudget {
    pub(super) fn new(segment_pool: Arc<SegmentPool>) -> Self {
        Self { segment_pool, state: Mutex::default() }
    }

    fn state(&self) -> MutexGuard<'_, BudgetState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A frame of `bytes` is on its way.
    pub(crate) fn promise(&self, bytes: usize) {
        self.state().promised += bytes as u64;
    }

    /// It has come.
    pub(super) fn keep(&self, bytes: usize) {
        let mut state = self.state();
        state.promised = state.promised.saturating_sub(bytes as u64);
    }

    /// The log has gone on.
    pub(super) fn note(&self, segment: u64, size: u64, offset: u64) {
        let mut state = self.state();
        (state.segment, state.size) = (segment, size);
        state.left = size.saturating_sub(offset + RESERVED_BYTES + SLACK_BYTES);
    }

    /// Releases the log's retained history, and nothing needs any more.
    pub(crate) fn release_kept(&self) {
        self.segment_pool.release_kept();
    }

    /// Whether the log has no room for `bytes` beside what is promised. It makes a segment if it must and can.
    pub(crate) fn are_short(&self, bytes: usize, frees: bool) -> bool {
        // The log may turn while this is found out, but not often: what is decided on next waits for the answer.
        for _ in 0..4 {
            let state = self.state();
            let total = state.promised + bytes as u64;
            let fits = total <= state.left;
            if fits && (frees || state.left - total >= state.size / 2) {
                return false;
            }
            let number = state.segment + 1;
            drop(state);
            let bytes_min = FRAMES_START + total + RESERVED_BYTES + SLACK_BYTES;
            let bytes_min = bytes_min.next_multiple_of(FRAMES_START);
            match self.segment_pool.next(number) {
                NextSegment::Ready(size) if fits || size >= bytes_min => return false,
                // The log is about to note that it has turned.
                NextSegment::Begun(size) if size >= bytes_min => return false,
                NextSegment::Begun(_) => continue,
                NextSegment::Coming if fits => return false,
                NextSegment::Broken => return false,
                NextSegment::Ready(_) | NextSegment::Coming | NextSegment::Absent => {}
            }
            if fits && !self.segment_pool.lacks_room() {
                // The writer asks for it in time, unless that has failed before.
                self.segment_pool.want(number, self.next_size());
                if self.segment_pool.next(number) != NextSegment::Absent {
                    return false;
                }
            }
            let bytes_min = if fits { self.segment_pool.options.first_bytes } else { bytes_min };
            if self.is_still_starved(bytes_min) {
                return true;
            }
            if self.segment_pool.prepare(number, bytes_min, self.next_size()).is_err() {
                if !self.segment_pool.lacks_room() {
                    // Whatever it is, the next write meets it too, and tells.
                    return false;
                }
                let free_bytes = self.free_bytes();
                let starved = NoSpace { bytes: bytes_min, free_bytes, refused: 0 };
                self.state().starved = Some(starved);
                return true;
            }
            self.state().starved = None;
        }
        false
    }

    fn next_size(&self) -> u64 {
        self.segment_pool.size_after(self.state().size)
    }

    fn free_bytes(&self) -> u64 {
        self.segment_pool.disk.room().map_or(0, |room| room.free_bytes)
    }

    /// Whether trying to make a segment would only find again that there is no room.
    fn is_still_starved(&self, bytes_min: u64) -> bool {
        let free_bytes = self.free_bytes();
        let can_reuse = self.segment_pool.has_spare();
        let mut state = self.state();
        let Some(starved) = &mut state.starved else { return false };
        starved.refused += 1;
        let changed = free_bytes != starved.free_bytes && free_bytes >= bytes_min;
        let less = bytes_min < starved.bytes;
        !(changed || less || can_reuse || starved.refused.is_multiple_of(TRY_AGAIN_AFTER))
    }
}
