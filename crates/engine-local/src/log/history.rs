//! Retention and reading of old log segments, for backups, point-in-time restore and verification.

use super::{
    LogError, Position,
    frame::{self, Kind},
    segment,
    segment_pool::SegmentPool,
    walk::Walker,
};
use outrigger_keyspace::sequencer::Plan;
use std::{collections::VecDeque, sync::Arc};

/// Access to the log for everything except its writer. Calls may come from any thread.
#[derive(Debug)]
pub(crate) struct History {
    pub(super) segment_pool: Arc<SegmentPool>,
}

impl History {
    /// The unique id of the log's store.
    pub(crate) fn store_id(&self) -> [u8; 16] {
        self.segment_pool.store_id
    }

    /// Releases the segments before the segment of `before`, except for the newest of them that fit in `keep_bytes`.
    /// The index must durably cover the log up to `before`.
    pub(crate) fn release(&self, before: &Position, keep_bytes: u64) {
        self.segment_pool.release(before.segment, keep_bytes);
    }

    /// See [`SegmentPool::begin_erasure`].
    pub(crate) fn begin_erasure(&self) {
        self.segment_pool.begin_erasure();
    }

    /// See [`SegmentPool::holds_erased_data`].
    pub(crate) fn holds_erased_data(&self) -> bool {
        self.segment_pool.holds_erased_data()
    }

    /// Reads the plans from `from` to `to`, both positions where a frame ended or the log began.
    ///
    /// # Errors
    /// When the segment of `from` is not retained or cannot be read.
    pub(crate) fn read(&self, from: Position, to: Position) -> Result<Reader, LogError> {
        let pin = Pin::new(&self.segment_pool, from.segment)?;
        let walker =
            Walker::new(Arc::clone(&self.segment_pool.disk), self.segment_pool.store_id, from)?;
        Ok(Reader { walker, to, plans: VecDeque::new(), _pin: pin })
    }
}

/// Reads plans. While the reader exists, no segment from its start on is recycled.
#[derive(Debug)]
pub(crate) struct Reader {
    walker: Walker,
    to: Position,
    plans: VecDeque<Plan>,
    _pin: Pin,
}

impl Reader {
    /// The next plan; `None` at the end.
    ///
    /// # Errors
    /// When a frame before the end is damaged or cannot be read. Nothing can be read after that.
    pub(crate) fn next(&mut self) -> Result<Option<Plan>, LogError> {
        while self.plans.is_empty() && self.walker.at != self.to {
            self.read_frame()?;
        }
        Ok(self.plans.pop_front())
    }

    /// The end of the last frame read; once all its plans are consumed, a later reader can resume here.
    #[cfg(test)]
    pub(crate) fn position(&self) -> Position {
        self.walker.at
    }

    fn read_frame(&mut self) -> Result<(), LogError> {
        let at = self.walker.at;
        if (at.segment, at.offset) >= (self.to.segment, self.to.offset) {
            let what = "the end that was asked for is not between two frames";
            return Err(LogError::damaged(&self.walker.segment.name, at.offset, what));
        }
        let Some(header) = self.walker.peek()? else {
            let what = "the frame here is not the one that was written";
            return Err(LogError::damaged(&self.walker.segment.name, at.offset, what));
        };
        if header.kind == Kind::Plans {
            let name = self.walker.segment.name.clone();
            let plans = &mut self.plans;
            let payload = self.walker.payload(&header)?;
            let read = frame::decode_plans(payload, header.revision, &mut |plan| {
                plans.push_back(plan);
                Ok(())
            });
            read.map_err(|malformed| LogError::malformed(name, at.offset, malformed))?;
        }
        self.walker.pass(&header);
        if header.kind == Kind::Turn { self.walker.turn() } else { Ok(()) }
    }
}

#[derive(Debug)]
struct Pin {
    segment_pool: Arc<SegmentPool>,
    number: u64,
}

impl Pin {
    fn new(segment_pool: &Arc<SegmentPool>, number: u64) -> Result<Self, LogError> {
        if segment_pool.pin(number) {
            Ok(Self { segment_pool: Arc::clone(segment_pool), number })
        } else {
            Err(LogError::Missing { file: segment::name(number) })
        }
    }
}

impl Drop for Pin {
    fn drop(&mut self) {
        self.segment_pool.unpin(self.number);
    }
}

/// Inspection of the log, for tests.
#[cfg(test)]
mod inspection {
    use super::{
        super::{segment::FRAMES_START, walk::frame_at},
        History, LogError, Pin, Position, segment,
    };

    /// A segment that can be read.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub(crate) struct Segment {
        /// The segment's number.
        pub(crate) number: u64,
        /// The name of the segment's file.
        pub(crate) name: String,
        /// The size of that file.
        pub(crate) bytes: u64,
    }

    impl History {
        /// The segments that can be read, oldest first.
        pub(crate) fn segments(&self) -> Vec<Segment> {
            let readable = self.segment_pool.readable().into_iter();
            readable
                .map(|(number, bytes)| Segment { number, name: segment::name(number), bytes })
                .collect()
        }

        /// The oldest position that plans can be read from; `None` when nothing was written yet.
        ///
        /// # Errors
        /// When the oldest segment cannot be read.
        pub(crate) fn start(&self) -> Result<Option<Position>, LogError> {
            let readable = self.segment_pool.readable();
            let Some((number, _)) = readable.first().copied() else { return Ok(None) };
            let _pin = Pin::new(&self.segment_pool, number)?;
            let disk = &*self.segment_pool.disk;
            let store_id = self.segment_pool.store_id;
            let mut segment = segment::SegmentReader::open(disk, store_id, number)?;
            match frame_at(&mut segment, FRAMES_START)? {
                Some(first) => {
                    let chain = first.previous;
                    Ok(Some(Position { segment: number, offset: FRAMES_START, chain }))
                }
                None if readable.len() == 1 => Ok(None),
                None => {
                    let what = "the segment should begin with a frame";
                    Err(LogError::damaged(segment.name, FRAMES_START, what))
                }
            }
        }
    }
}
