//! # The write-ahead log: what is in it is committed
//!
//! One thread appends *frames*, each with the plans of one group of commits, to preallocated *segments*, and syncs
//! them. The store guarantees exactly the frames that a sync has confirmed; everything else on disk can be derived from
//! them.
//!
//! ```text
//!   log-0..7        log-0..8                             log-0..9
//!   |head|F|F|F|F|  |head|F|F|F|F <- end   zeros ....|   |head| zeros ............|
//!    released: used    begun                              ready, made ahead of need
//!    again as 10
//!
//!   frame = header (checksum, place, kind, length, durable, revision, previous) + plans + padding
//! ```
//!
//! Invariants:
//!
//! - every frame holds the checksum of the frame before it and is checked with the identity of its store, its segment
//!   and its place: no other bytes on the disk can be mistaken for it, not even the same frame from an earlier use of
//!   the file;
//! - a segment ends with a turn frame and is synced before the next segment is written to, so only the last segment can
//!   be torn, and none can be lost unnoticed;
//! - a failed write or sync poisons the log for good. Only reading it again shows what is on the disk;
//! - whatever is on the disk, reading returns either the written data or an error that locates the damage.
//!
//! | module | |
//! |---|---|
//! | `frame` | the bytes of one write, and its builder |
//! | `segment` | the bytes of a file's header, how a file is made, the window it is read through |
//! | `segment_pool` | preallocating segments, recycling old ones |
//! | `space_budget` | how many more bytes may be accepted on a full disk |
//! | `walk` | following the chain, and searching the bytes after its end |
//! | `recover` | opening: torn writes and damage |
//! | `history` | reading for backups, point-in-time restore and verification |
//!
//! The log is not an archive (segments are recycled once the index covers them, except for the retained history), and
//! two processes must not write to it (the folder has a lock for that).

mod error;
mod frame;
mod history;
mod recover;
mod segment;
mod segment_pool;
mod space_budget;
mod walk;

#[cfg(test)]
mod tests;

pub(crate) use error::LogError;
pub(crate) use frame::Frame;
pub(crate) use history::History;
pub(crate) use recover::verify;
pub(crate) use space_budget::SpaceBudget;

use crate::planted::{self, Bug};
use bytes::Bytes;
use frame::{ALIGNMENT, HEADER_BYTES, Kind, PAYLOAD_BYTES_MAX};
use outrigger_kernel::disk::{Disk, DiskFile};
use outrigger_keyspace::{Committed, sequencer::Plan};
use segment::FRAMES_START;
use segment_pool::{NextSegment, SegmentPool};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Space at the end of a segment that is reserved for the close frame and the turn frame.
const RESERVED_BYTES: u64 = 2 * HEADER_BYTES as u64;
/// The next segment is requested when a quarter of the current segment is written.
const PREALLOCATE_DIVISOR: u64 = 4;

/// Whether a file in the store's folder belongs to the log.
pub(crate) fn owns(name: &str) -> bool {
    segment::number_of(name).is_some() || segment::is_unfinished(name)
}

/// The position of the next frame and the checksum that it chains on: enough to continue from there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Position {
    /// The number of the segment.
    pub(crate) segment: u64,
    /// The byte offset in the segment.
    pub(crate) offset: u64,
    /// The checksum of the frame before.
    pub(crate) chain: u64,
}

impl Position {
    /// Where the first frame of every log goes.
    pub(crate) const START: Self = Self { segment: 1, offset: FRAMES_START, chain: 0 };

    /// The three fields, little-endian.
    pub(crate) fn encode(&self) -> [u8; 24] {
        let mut bytes = [0; 24];
        bytes[..8].copy_from_slice(&self.segment.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.offset.to_le_bytes());
        bytes[16..].copy_from_slice(&self.chain.to_le_bytes());
        bytes
    }

    /// The inverse of [`Position::encode`].
    pub(crate) fn decode(bytes: [u8; 24]) -> Self {
        let number = |at: usize| {
            bytes[at..at + 8].iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        Self { segment: number(0), offset: number(8), chain: number(16) }
    }
}

/// Which thread preallocates segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Preparation {
    /// A thread of the log's own.
    Thread,
    /// The thread that requests the segment; for simulations, where everything happens in one thread.
    Inline,
}

/// Sizes of segments, and which thread preallocates them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LogOptions {
    /// Size of the first segment: small, because the store cannot be used before it is filled.
    pub(crate) first_bytes: u64,
    /// Each segment is twice as large as the one before, up to this; larger only for a frame that needs it.
    pub(crate) max_bytes: u64,
    /// Which thread preallocates segments.
    pub(crate) preparation: Preparation,
}

impl Default for LogOptions {
    fn default() -> Self {
        const MIB: u64 = 1024 * 1024;
        Self { first_bytes: MIB, max_bytes: 16 * MIB, preparation: Preparation::Thread }
    }
}

/// The findings of recovery when a log was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Opened {
    /// Whether the log had been closed, and nothing was torn.
    pub(crate) clean: bool,
    /// How many plans were read.
    pub(crate) plans: u64,
    /// The size of the frames that were read.
    pub(crate) bytes: u64,
    /// How many bytes were cut off: written before a crash, confirmed by no sync.
    pub(crate) torn_bytes: u64,
    /// The last plan's revision and time.
    pub(crate) last: Option<Committed>,
    /// How many segments hold frames, including those retained as history.
    pub(crate) segments: usize,
}

/// Counters of a log since it was opened.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Bytes of frames.
    pub(crate) bytes_written: AtomicU64,
    /// Bytes written to preallocate segments.
    pub(crate) bytes_prepared: AtomicU64,
    /// Syncs of frames, which commits wait for.
    pub(crate) syncs: AtomicU64,
}

/// The writer of the log. See the module documentation.
#[derive(Debug)]
pub(crate) struct Log {
    file: Arc<dyn DiskFile>,
    /// The size of the file, its salt and the offset up to which it is on disk.
    size: u64,
    salt: u64,
    durable: u64,
    /// The `durable` offset recorded in the last frame.
    marked: u64,
    end: Position,
    last_revision: u64,
    poisoned: Option<String>,
    /// The number of the last segment requested for preallocation.
    requested: u64,
    segment_pool: Arc<SegmentPool>,
    history: Arc<History>,
    space_budget: Arc<SpaceBudget>,
    /// The records of the cluster engine that were found when the log was opened.
    pub(crate) records: Vec<Bytes>,
}

impl Log {
    /// Creates a log in a folder that has none.
    ///
    /// # Errors
    /// On an I/O error. The files created so far are useless; start again in an empty folder.
    pub(crate) fn create(
        disk: Arc<dyn Disk>,
        store_id: [u8; 16],
        options: LogOptions,
    ) -> Result<Self, LogError> {
        let bytes = options.first_bytes;
        let segment_pool =
            SegmentPool::new(disk, store_id, options, BTreeMap::new(), BTreeMap::new());
        let number = Position::START.segment;
        let begun = segment_pool.begin(number, FRAMES_START + RESERVED_BYTES, bytes);
        let (file, size) = begun.map_err(LogError::io(segment::name(number)))?;
        Self::from_parts(segment_pool, file, size, Position::START, 0)
    }

    /// Opens a log and passes to `visit` the plans from `from` on, which is the index's checkpoint. When this returns,
    /// all of them are on disk. `nonce` must be a new random number each time.
    ///
    /// # Errors
    /// If the log is damaged, or ends before `from`; see [`recover`]. An error from `visit` is returned unchanged.
    /// Nothing was changed then.
    pub(crate) fn open<E: From<LogError>>(
        disk: Arc<dyn Disk>,
        store_id: [u8; 16],
        from: Position,
        nonce: u64,
        options: LogOptions,
        visit: &mut dyn FnMut(Plan) -> Result<(), E>,
    ) -> Result<(Self, Opened), E> {
        let mut records = Vec::new();
        let keep = &mut |record: &[u8]| records.push(Bytes::copy_from_slice(record));
        let recovered = recover::recover(&disk, store_id, from, visit, keep)?;
        let opened = recovered.opened;
        let end = recovered.end;
        let last_segment = recovered.segment;
        let segment_pool =
            SegmentPool::new(disk, store_id, options, recovered.begun, recovered.ready);
        segment_pool.note_indexed(from.segment);

        let last_revision = opened.last.map_or(0, |last| last.revision);
        let file = Arc::clone(&last_segment.file);
        let size = last_segment.header.bytes;
        let mut log = Self::from_parts(segment_pool, file, size, end, last_revision)?;
        let begun = log.write(Kind::Opening, &mut Frame::note(&nonce.to_le_bytes()));
        begun.map_err(LogError::io(last_segment.name))?;
        log.records = records;
        Ok((log, opened))
    }

    fn from_parts(
        segment_pool: SegmentPool,
        file: Arc<dyn DiskFile>,
        size: u64,
        end: Position,
        last_revision: u64,
    ) -> Result<Self, LogError> {
        let segment_pool = Arc::new(segment_pool);
        let space_budget = Arc::new(SpaceBudget::new(Arc::clone(&segment_pool)));
        space_budget.note(end.segment, size, end.offset);
        Ok(Self {
            file,
            size,
            salt: segment::salt(segment_pool.store_id, end.segment),
            durable: end.offset,
            marked: end.offset,
            end,
            last_revision,
            poisoned: None,
            requested: end.segment,
            history: Arc::new(History { segment_pool: Arc::clone(&segment_pool) }),
            segment_pool,
            space_budget,
            records: Vec::new(),
        })
    }

    /// Writes `frame` with one write, and empties it. Returns the new end of the log. The frame is on disk after
    /// [`Log::sync`].
    ///
    /// # Errors
    /// On an I/O error. Whether the frame will be there when the log is opened again is unknown, and the log accepts
    /// nothing more.
    pub(crate) fn append(&mut self, frame: &mut Frame) -> io::Result<Position> {
        let written = self.guarded(|log| {
            if frame.is_empty() {
                return Ok(());
            }
            let last_revision = frame.rises_from(log.last_revision).ok_or_else(|| {
                let after = log.last_revision;
                io::Error::other(format!("a frame's revisions do not rise from {after}"))
            })?;
            log.last_revision = last_revision;
            let bytes = frame.len();
            log.write(Kind::Plans, frame)?;
            log.space_budget.keep(bytes);
            Ok(())
        });
        frame.clear();
        written.map(|()| self.end)
    }

    /// Like `append`, for a record of the cluster engine.
    pub(crate) fn append_record(&mut self, record: &[u8]) -> io::Result<()> {
        self.guarded(|log| log.write(Kind::Record, &mut Frame::note(record)))
    }

    /// Makes everything appended so far durable with one `fdatasync`, unless it is already.
    ///
    /// # Errors
    /// On an I/O error, as with [`Log::append`].
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        self.guarded(Self::flush)
    }

    /// Writes a mark that records how far the log is synced, unless a frame records that already, so that recovery can
    /// distinguish damage to the last frame from a torn write. Costs a write and no sync. Returns whether a mark was
    /// written.
    ///
    /// # Errors
    /// On an I/O error, as with [`Log::append`].
    pub(crate) fn mark(&mut self) -> io::Result<bool> {
        self.guarded(|log| {
            let fits = log.end.offset + HEADER_BYTES as u64 + RESERVED_BYTES <= log.size;
            if !fits || log.marked == log.durable {
                return Ok(false);
            }
            log.write(Kind::Mark, &mut Frame::note(&[]))?;
            Ok(true)
        })
    }

    /// Closes the log: everything is on disk, and the next process that opens it sees a clean shutdown.
    ///
    /// # Errors
    /// On an I/O error, as with [`Log::append`].
    pub(crate) fn close(mut self) -> io::Result<()> {
        self.guarded(|log| {
            log.flush()?;
            log.put(Kind::Close, &mut Frame::note(&[]))?;
            log.flush()
        })
    }

    /// The position of the next frame.
    pub(crate) fn end(&self) -> Position {
        self.end
    }

    /// Read access to the log.
    pub(crate) fn history(&self) -> Arc<History> {
        Arc::clone(&self.history)
    }

    /// The accounting of how many more bytes the log can accept.
    pub(crate) fn space_budget(&self) -> Arc<SpaceBudget> {
        Arc::clone(&self.space_budget)
    }

    /// The counters since the log was opened.
    pub(crate) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.segment_pool.counters)
    }

    /// Runs `act` unless the log is poisoned, and poisons the log if it fails.
    fn guarded<T>(&mut self, act: impl FnOnce(&mut Self) -> io::Result<T>) -> io::Result<T> {
        if let Some(reason) = &self.poisoned {
            return Err(io::Error::other(format!(
                "the log accepts no writes after an error: {reason}"
            )));
        }
        act(self).inspect_err(|error| self.poisoned = Some(error.to_string()))
    }

    /// Writes a frame, first switching to the next segment if the frame does not fit.
    fn write(&mut self, kind: Kind, frame: &mut Frame) -> io::Result<()> {
        if frame.len() > PAYLOAD_BYTES_MAX {
            return Err(io::Error::other("a frame is larger than any transaction"));
        }
        let need = frame.len() as u64 + RESERVED_BYTES;
        if self.end.offset + need > self.size || self.can_leave_erased_segment() {
            self.turn(need)?;
        }
        self.put(kind, frame)?;
        self.space_budget.note(self.end.segment, self.size, self.end.offset);
        self.request_next_segment();
        Ok(())
    }

    fn put(&mut self, kind: Kind, frame: &mut Frame) -> io::Result<()> {
        let overclaims = planted::is(Bug::ClaimTooMuch);
        let durable = if overclaims { self.end.offset } else { self.durable };
        let (bytes, chain) = frame.seal(kind, self.end, self.salt, durable);
        let written = self.file.write_at(bytes, self.end.offset);
        if !planted::is(Bug::BelieveShortWrite) {
            written?;
        }

        let length = bytes.len() as u64;
        debug_assert_eq!(length % ALIGNMENT as u64, 0, "frames are padded");
        self.segment_pool.counters.bytes_written.fetch_add(length, Ordering::Relaxed);
        self.marked = self.durable;
        self.end = Position { offset: self.end.offset + length, chain, ..self.end };
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.durable < self.end.offset {
            let synced = self.file.sync();
            if planted::is(Bug::RetrySync) && synced.is_err() {
                self.file.sync()?;
            } else {
                synced?;
            }
            self.segment_pool.counters.syncs.fetch_add(1, Ordering::Relaxed);
            self.durable = self.end.offset;
        }
        Ok(())
    }

    /// Switches to the next segment, with space for `need` bytes.
    fn turn(&mut self, need: u64) -> io::Result<()> {
        let number = self.end.segment + 1;
        let bytes_min = (FRAMES_START + need).next_multiple_of(FRAMES_START);
        let (file, size) =
            self.segment_pool.begin(number, bytes_min, self.segment_pool.size_after(self.size))?;
        self.put(Kind::Turn, &mut Frame::note(&[]))?;
        self.flush()?;
        self.file = file;
        self.size = size;
        self.salt = segment::salt(self.segment_pool.store_id, number);
        self.end = Position { segment: number, offset: FRAMES_START, ..self.end };
        self.durable = FRAMES_START;
        self.marked = FRAMES_START;
        self.space_budget.note(number, size, FRAMES_START);
        Ok(())
    }

    fn request_next_segment(&mut self) {
        let next = self.end.segment + 1;
        if self.requested < next && self.end.offset >= self.size / PREALLOCATE_DIVISOR {
            self.requested = next;
            self.segment_pool.want(next, self.segment_pool.size_after(self.size));
        }
    }

    /// Whether an erasure waits for this segment, and the next one is ready. A turn that met a full disk would end the log.
    fn can_leave_erased_segment(&self) -> bool {
        let pool = &self.segment_pool;
        if !pool.is_erased(self.end.segment) {
            return false;
        }

        let next = self.end.segment + 1;
        match pool.next(next) {
            // Commits that are on their way have been promised the rest of this segment.
            NextSegment::Ready(bytes) => bytes >= FRAMES_START + self.size - self.end.offset,
            NextSegment::Absent if !pool.lacks_room() => {
                pool.want(next, self.size);
                false
            }
            _ => false,
        }
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        self.segment_pool.stop();
    }
}
