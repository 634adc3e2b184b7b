//! Disk space accounting of the log: how many more bytes may be accepted before it would meet a full disk.
//!
//! A log that needs a segment and finds no space for it must stop, because sequenced commits would depend on frames
//! that cannot be written. So the committer checks first. *Promised* bytes are sequenced but not in the log yet; they
//! and the next commit must fit into the rest of the current segment, or else into the next segment, which must exist
//! already.
//!
//! ```text
//!   segment 7            left      segment 8, made
//!   |head|F|F|F|F|       .....|    |head| ....................... |
//!                 promised ^ fits here, or as a whole here ^
//! ```
//!
//! Commits that free space are accepted as long as they fit. All others are accepted only while half a segment remains,
//! or the whole next segment exists: that reserve takes deletes until they reach the index, which releases older
//! segments.

use super::{
    FRAMES_START, HEADER_BYTES, RESERVED_BYTES,
    segment_pool::{NextSegment, SegmentPool},
};
use parking_lot::Mutex;
use std::sync::Arc;

/// An allowance for marks and padding between promised frames.
const SLACK_BYTES: u64 = 8 * HEADER_BYTES as u64;
/// Creating a segment is retried after this many rejections, whatever free space the system reports.
const REJECTIONS_PER_RETRY: u32 = 256;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct SpaceBudget {
    segment_pool: Arc<SegmentPool>,
    state: Mutex<BudgetState>,
}

#[derive(Debug, Default)]
struct BudgetState {
    /// The current segment, its size and its remaining bytes.
    segment: u64,
    size: u64,
    left: u64,
    /// Bytes of frames that are sequenced but not in the log yet.
    promised: u64,
    /// The last failure to create a segment.
    no_space: Option<NoSpace>,
}

#[derive(Debug)]
struct NoSpace {
    /// The minimum size that the segment needed, and the free space at the time.
    bytes: u64,
    free_bytes: u64,
    /// The number of rejections since.
    refused: u32,
}

impl SpaceBudget {
    pub(super) fn new(segment_pool: Arc<SegmentPool>) -> Self {
        Self { segment_pool, state: Mutex::default() }
    }

    /// Reserves space for a frame of `bytes` that is about to be written.
    pub(crate) fn promise(&self, bytes: usize) {
        self.state.lock().promised += bytes as u64;
    }

    /// Releases the reservation of a frame of `bytes` that was written.
    pub(super) fn keep(&self, bytes: usize) {
        let mut state = self.state.lock();
        state.promised = state.promised.saturating_sub(bytes as u64);
    }

    /// Records the log's new end.
    pub(super) fn note(&self, segment: u64, size: u64, offset: u64) {
        let mut state = self.state.lock();
        state.segment = segment;
        state.size = size;
        state.left = size.saturating_sub(offset + RESERVED_BYTES + SLACK_BYTES);
    }

    /// Releases the log's retained history.
    pub(crate) fn release_history(&self) {
        self.segment_pool.release_history();
    }

    /// Whether the log lacks space for `bytes` in addition to the promised bytes. Creates a segment if necessary and
    /// possible.
    pub(crate) fn lacks_space(&self, bytes: usize, frees: bool) -> bool {
        // The log may switch segments during this check, but not often: the next commits wait for the result.
        for _ in 0..4 {
            let state = self.state.lock();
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
                // The log is about to record that it has switched segments.
                NextSegment::Begun(size) if size >= bytes_min => return false,
                NextSegment::Begun(_) => continue,
                NextSegment::Preallocating if fits => return false,
                NextSegment::Broken => return false,
                NextSegment::Ready(_) | NextSegment::Preallocating | NextSegment::Absent => {}
            }

            if fits && !self.segment_pool.lacks_room() {
                // Request preallocation, unless that has failed before.
                self.segment_pool.want(number, self.next_size());
                if self.segment_pool.next(number) != NextSegment::Absent {
                    return false;
                }
            }

            let bytes_min = if fits { self.segment_pool.options.first_bytes } else { bytes_min };
            if self.is_still_full(bytes_min) {
                return true;
            }

            if self.segment_pool.prepare(number, bytes_min, self.next_size()).is_err() {
                if !self.segment_pool.lacks_room() {
                    // Not a full disk: the next write meets the same error and reports it.
                    return false;
                }
                let free_bytes = self.free_bytes();
                let no_space = NoSpace { bytes: bytes_min, free_bytes, refused: 0 };
                self.state.lock().no_space = Some(no_space);
                return true;
            }
            self.state.lock().no_space = None;
        }
        false
    }

    fn next_size(&self) -> u64 {
        self.segment_pool.size_after(self.state.lock().size)
    }

    fn free_bytes(&self) -> u64 {
        self.segment_pool.disk.room().map_or(0, |room| room.free_bytes)
    }

    /// Whether another attempt to create a segment would only fail again for lack of space.
    fn is_still_full(&self, bytes_min: u64) -> bool {
        let free_bytes = self.free_bytes();
        let can_reuse = self.segment_pool.has_spare();
        let mut state = self.state.lock();
        let Some(no_space) = &mut state.no_space else { return false };
        no_space.refused += 1;
        let changed = free_bytes != no_space.free_bytes && free_bytes >= bytes_min;
        let less = bytes_min < no_space.bytes;
        !(changed || less || can_reuse || no_space.refused.is_multiple_of(REJECTIONS_PER_RETRY))
    }
}
