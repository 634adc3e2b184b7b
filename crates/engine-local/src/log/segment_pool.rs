//! The pool of log segments: which exist, which are preallocated, which may be recycled, and which thread creates the next.
//!
//! Zero-filling 16 MiB takes longer than a hundred commits, so it is done in advance, by a short-lived thread or, in a
//! simulation, by the caller. Segments before the last checkpoint are recycled: their blocks are written already, so a
//! write to them changes no metadata and a sync of them writes no journal.
//!
//! Invariants:
//!
//! - a file gets its name last, when it is complete and synced, and the name is durable before anything is written to
//!   it;
//! - segments are removed oldest first and one at a time, each durably before the next, so the numbers on a disk never
//!   have a gap after a crash;
//! - a pinned segment and all later segments stay.

use super::{
    Counters, LogOptions, Preparation,
    segment::{self, FillPace, PrepareError, SegmentHeader},
};
use outrigger_kernel::disk::{Disk, DiskFile};
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::BTreeMap,
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
};

/// Most segments kept for recycling, in addition to those retained for their contents.
const SPARE_MAX: usize = 2;

/// See the module documentation.
#[derive(Debug)]
pub(crate) struct SegmentPool {
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) store_id: [u8; 16],
    pub(crate) options: LogOptions,
    pub(crate) counters: Arc<Counters>,
    state: Mutex<PoolState>,
    /// Held while files are created or removed.
    work: Mutex<()>,
    /// The current or last background thread.
    worker: Mutex<Option<JoinHandle<()>>>,
    stop: AtomicBool,
    /// Segments before this number may have erased data. They are neither retained nor recycled, which would keep their bytes.
    erased_below: AtomicU64,
    /// Whether the writer is waiting for a segment.
    is_urgent: AtomicBool,
}

#[derive(Debug, Default)]
struct PoolState {
    /// Segments that are or were written to, and their sizes.
    begun: BTreeMap<u64, u64>,
    /// Preallocated segments, and their sizes.
    ready: BTreeMap<u64, u64>,
    /// For each pinned segment, the number of readers that need it and all later segments.
    pins: BTreeMap<u64, usize>,
    /// Segments before this number may be recycled.
    released_below: u64,
    /// Segments before this number are being recycled, and may no longer be read.
    taken_below: u64,
    /// The index covers all segments before this number; those that are not released are retained as history.
    indexed_below: u64,
    wanted: Option<WantedSegment>,
    /// The segment that is being preallocated.
    preallocating: Option<u64>,
    /// Whether segments were released since the last trim.
    trim: bool,
    /// Whether the background thread is running, and will check for work again before it ends.
    is_worker_running: bool,
    /// Whether the last segment could not be created because the disk was full.
    lacks_room: bool,
    /// The sync failure after which no more segments are created.
    broken: Option<String>,
}

#[derive(Clone, Copy, Debug)]
struct WantedSegment {
    number: u64,
    bytes: u64,
}

/// The state of a segment that will be needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextSegment {
    /// Preallocated, with this size.
    Ready(u64),
    /// Being preallocated.
    Preallocating,
    /// Not being preallocated, or preallocation failed.
    Absent,
    /// Already being written to, with this size.
    Begun(u64),
    /// A sync failed, so no more segments are created.
    Broken,
}

/// Signals that a commit is waiting, for as long as this is held.
struct UrgentGuard<'a>(&'a AtomicBool);

impl Drop for UrgentGuard<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl PoolState {
    /// Segments before the returned number may be recycled.
    fn free_below(&self) -> u64 {
        let pinned = self.pins.keys().next().copied().unwrap_or(u64::MAX);
        self.released_below.min(pinned)
    }
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

impl SegmentPool {
    pub(crate) fn new(
        disk: Arc<dyn Disk>,
        store_id: [u8; 16],
        options: LogOptions,
        begun: BTreeMap<u64, u64>,
        ready: BTreeMap<u64, u64>,
    ) -> Self {
        let state = PoolState { begun, ready, ..PoolState::default() };
        Self {
            disk,
            store_id,
            options,
            counters: Arc::default(),
            state: Mutex::new(state),
            work: Mutex::default(),
            worker: Mutex::default(),
            stop: AtomicBool::new(false),
            erased_below: AtomicU64::new(0),
            is_urgent: AtomicBool::new(false),
        }
    }

    /// The size of the segment that follows a segment of `bytes`.
    pub(crate) fn size_after(&self, bytes: u64) -> u64 {
        bytes.saturating_mul(2).min(self.options.max_bytes)
    }

    /// Requests preallocation of segment `number`. If it is not ready in time, the writer creates it.
    pub(crate) fn want(self: &Arc<Self>, number: u64, bytes: u64) {
        let mut state = self.state.lock();
        if state.begun.contains_key(&number) || state.ready.contains_key(&number) {
            return;
        }
        state.wanted = Some(WantedSegment { number, bytes });
        drop(state);
        self.start_worker();
    }

    /// The state of segment `number`.
    pub(crate) fn next(&self, number: u64) -> NextSegment {
        let state = self.state.lock();
        let is_preallocating = state.preallocating == Some(number)
            || state.wanted.is_some_and(|wanted| wanted.number == number);
        match (state.begun.get(&number), state.ready.get(&number)) {
            _ if state.broken.is_some() => NextSegment::Broken,
            (Some(bytes), _) => NextSegment::Begun(*bytes),
            (None, Some(bytes)) => NextSegment::Ready(*bytes),
            (None, None) if is_preallocating => NextSegment::Preallocating,
            (None, None) => NextSegment::Absent,
        }
    }

    /// Whether the last segment could not be created because the disk was full, and no space was released since.
    pub(crate) fn lacks_room(&self) -> bool {
        self.state.lock().lacks_room
    }

    /// Whether there is a segment that may be recycled.
    pub(crate) fn has_spare(&self) -> bool {
        let state = self.state.lock();
        let below = state.free_below();
        state.begun.range(..below).next().is_some()
    }

    /// Creates segment `number` now, of `bytes` if there is space and of `bytes_min` at least, unless it is ready or
    /// begun.
    pub(crate) fn prepare(&self, number: u64, bytes_min: u64, bytes: u64) -> io::Result<()> {
        let _work = self.lock_work_urgently();
        let mut state = self.state.lock();
        if let Some(reason) = &state.broken {
            return Err(io::Error::other(reason.clone()));
        }

        let is_ready = state.ready.get(&number).is_some_and(|ready| *ready >= bytes_min);
        if is_ready || state.begun.contains_key(&number) {
            return Ok(());
        }
        state.wanted = None;
        drop(state);
        let made = self
            .create_with_fallback(number, bytes_min, bytes)
            .map_err(|error| self.record_failure(error))?;
        self.state.lock().ready.insert(number, made);
        Ok(())
    }

    /// Starts the short-lived background thread unless it is running, or does its work inline.
    fn start_worker(self: &Arc<Self>) {
        if self.options.preparation == Preparation::Inline {
            self.work();
            return;
        }

        let mut worker = self.worker.lock();
        let mut state = self.state.lock();
        if state.is_worker_running || self.stop.load(Ordering::SeqCst) {
            return;
        }
        state.is_worker_running = true;
        drop(state);

        let segment_pool = Arc::clone(self);
        let builder = std::thread::Builder::new().name("log-segments".to_owned());
        match builder.spawn(move || segment_pool.serve()) {
            // The previous thread has nothing left to do.
            Ok(spawned) => drop(worker.replace(spawned)),
            Err(error) => {
                self.state.lock().is_worker_running = false;
                tracing::warn!(%error, "no thread for the next segment of the log; the writer makes it");
            }
        }
    }

    /// Works until there is nothing to do, or the pool is stopped.
    fn serve(&self) {
        loop {
            self.work();
            let mut state = self.state.lock();
            let idle = state.broken.is_some() || (state.wanted.is_none() && !state.trim);
            if idle || self.stop.load(Ordering::SeqCst) {
                state.is_worker_running = false;
                return;
            }
        }
    }

    /// Stops the background thread, interrupting its work; a half-filled file is removed when the log is opened.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::SeqCst);
        let worker = self.worker.lock().take();
        if let Some(worker) = worker {
            // The thread has reported its errors already.
            let _ended = worker.join();
        }
    }

    /// Takes the work lock for a waiting commit: a file that is being filled is finished first, at full speed.
    fn lock_work_urgently(&self) -> (MutexGuard<'_, ()>, UrgentGuard<'_>) {
        self.is_urgent.store(true, Ordering::SeqCst);
        let work = self.work.lock();
        // An urgent caller that held the lock meanwhile may have cleared the flag.
        self.is_urgent.store(true, Ordering::SeqCst);
        (work, UrgentGuard(&self.is_urgent))
    }

    /// Releases the segments before `before` for recycling, except for the newest of them that fit in `keep_bytes`.
    pub(crate) fn release(self: &Arc<Self>, before: u64, keep_bytes: u64) {
        let mut state = self.state.lock();
        let mut kept_bytes = 0_u64;
        let mut released_below = state.released_below;
        state.indexed_below = state.indexed_below.max(before);
        for (number, bytes) in state.begun.range(..before).rev() {
            kept_bytes = kept_bytes.saturating_add(*bytes);
            if kept_bytes > keep_bytes || self.is_erased(*number) {
                released_below = released_below.max(number + 1);
                break;
            }
        }

        let more = released_below > state.released_below;
        state.released_below = released_below;
        state.trim |= more;
        state.lacks_room &= !more;
        drop(state);
        if more {
            self.start_worker();
        }
    }

    /// Has every segment that exists now removed as soon as the index covers it.
    pub(crate) fn begin_erasure(&self) {
        let state = self.state.lock();
        // The segment after the current one may be in the middle of being recycled.
        let next = state.begun.keys().next_back().map_or(0, |current| current + 1);
        let last = state.ready.keys().next_back().map_or(next, |ready| next.max(*ready));
        self.erased_below.store(last + 1, Ordering::SeqCst);
    }

    /// Whether segment `number` is to be removed for an erasure.
    pub(crate) fn is_erased(&self, number: u64) -> bool {
        number < self.erased_below.load(Ordering::SeqCst)
    }

    /// Whether such a segment is left.
    pub(crate) fn holds_erased_data(&self) -> bool {
        self.starts_erased(&self.state.lock())
    }

    fn starts_erased(&self, state: &PoolState) -> bool {
        state.begun.keys().next().is_some_and(|oldest| self.is_erased(*oldest))
    }

    /// Records that the index covers everything before segment `number`.
    pub(crate) fn note_indexed(&self, number: u64) {
        self.state.lock().indexed_below = number;
    }

    /// Releases all segments that the index covers, including the retained history.
    pub(crate) fn release_history(self: &Arc<Self>) {
        let indexed_below = self.state.lock().indexed_below;
        self.release(indexed_below, 0);
    }

    /// The segments that can be read, and their sizes.
    #[cfg(test)]
    pub(crate) fn readable(&self) -> Vec<(u64, u64)> {
        let state = self.state.lock();
        let readable = state.begun.range(state.taken_below..);
        readable.map(|(number, bytes)| (*number, *bytes)).collect()
    }

    /// Keeps segment `number` and all later segments until [`SegmentPool::unpin`]; false if it is already gone.
    pub(crate) fn pin(&self, number: u64) -> bool {
        let mut state = self.state.lock();
        let exists = number >= state.taken_below && state.begun.contains_key(&number);
        if exists {
            *state.pins.entry(number).or_default() += 1;
        }
        exists
    }

    pub(crate) fn unpin(self: &Arc<Self>, number: u64) {
        let mut state = self.state.lock();
        if let Some(count) = state.pins.get_mut(&number) {
            *count -= 1;
            if *count == 0 {
                state.pins.remove(&number);
            }
        }

        let waits = state.begun.range(..state.released_below).count() > SPARE_MAX
            || self.starts_erased(&state);
        state.trim |= waits;
        drop(state);
        if waits {
            self.start_worker();
        }
    }

    /// Opens segment `number`, of `bytes_min` at least, for writing. Creates it if it is not ready.
    pub(crate) fn begin(
        &self,
        number: u64,
        bytes_min: u64,
        bytes: u64,
    ) -> io::Result<(Arc<dyn DiskFile>, u64)> {
        let _work = self.lock_work_urgently();
        let mut state = self.state.lock();
        if let Some(reason) = &state.broken {
            return Err(io::Error::other(reason.clone()));
        }
        state.wanted = None;
        let ready = state.ready.remove(&number).filter(|ready| *ready >= bytes_min);
        drop(state);

        let bytes = match ready {
            Some(bytes) => bytes,
            None => self
                .create_with_fallback(number, bytes_min, bytes)
                .map_err(|error| self.record_failure(error))?,
        };
        let file = self.disk.open(&segment::name(number))?;
        self.state.lock().begun.insert(number, bytes);
        Ok((file, bytes))
    }

    /// Creates the requested segment, and removes excess spare segments.
    pub(crate) fn work(&self) {
        let _work = self.work.lock();
        let mut state = self.state.lock();
        // A log that was closed leaves the folder to the process that opens it next.
        if state.broken.is_some() || self.stop.load(Ordering::SeqCst) {
            return;
        }
        state.trim = false;
        let wanted = state.wanted.take().filter(|wanted| {
            !state.ready.contains_key(&wanted.number) && !state.begun.contains_key(&wanted.number)
        });
        state.preallocating = wanted.map(|wanted| wanted.number);
        drop(state);

        let done = match wanted {
            Some(wanted) => self.create_segment(wanted).map(|bytes| {
                self.state.lock().ready.insert(wanted.number, bytes);
            }),
            None => Ok(()),
        };
        self.state.lock().preallocating = None;
        if let Err(error) = done.and_then(|()| self.trim()) {
            let error = self.record_failure(error);
            tracing::warn!(%error, "the next segment of the log could not be prepared");
        }
    }

    /// Creates segment `number`, of `bytes` if there is space and of `bytes_min` at least. Returns its size.
    fn create_with_fallback(
        &self,
        number: u64,
        bytes_min: u64,
        bytes: u64,
    ) -> Result<u64, PrepareError> {
        let sizes = [bytes, self.options.first_bytes, bytes_min].map(|bytes| bytes.max(bytes_min));
        let mut made = self.create_segment(WantedSegment { number, bytes: sizes[0] });
        for pair in sizes.windows(2) {
            match &made {
                Err(PrepareError::Other(error)) if is_full(error) && pair[1] < pair[0] => {
                    made = self.create_segment(WantedSegment { number, bytes: pair[1] });
                }
                _ => {}
            }
        }
        made
    }

    /// Creates a segment. Returns its size.
    fn create_segment(&self, wanted: WantedSegment) -> Result<u64, PrepareError> {
        let unfinished = segment::name(wanted.number) + segment::UNFINISHED;
        let made = self.recycle_or_create(&unfinished, wanted);
        self.state.lock().lacks_room =
            matches!(&made, Err(PrepareError::Other(error)) if is_full(error));
        if let Err(PrepareError::Other(_)) = &made {
            // A full disk needs the space. A file that cannot be removed now is removed when the log is opened.
            let _left = self.disk.remove(&unfinished);
        }
        made
    }

    /// Recycles an old segment of a suitable size, or creates a new file.
    fn recycle_or_create(
        &self,
        unfinished: &str,
        wanted: WantedSegment,
    ) -> Result<u64, PrepareError> {
        let mut header = SegmentHeader {
            store_id: self.store_id,
            number: wanted.number,
            bytes: wanted.bytes,
            used_before: true,
        };

        let count = |bytes| self.counters.bytes_prepared.fetch_add(bytes, Ordering::Relaxed);
        loop {
            let Some((old, bytes)) = self.take_oldest(0) else {
                header.used_before = false;
                segment::fill(&*self.disk, unfinished, &header, &|| self.pace())?;
                count(header.bytes);
                break;
            };

            let fits = bytes >= wanted.bytes && bytes <= self.options.max_bytes.max(wanted.bytes);
            if fits && !self.is_erased(old) {
                header.bytes = bytes;
                segment::reuse(&*self.disk, &segment::name(old), unfinished, &header)?;
                self.forget(old);
                count(segment::FRAMES_START);
                break;
            }
            self.remove(old)?;
        }
        segment::finish(&*self.disk, unfinished, wanted.number)?;
        Ok(header.bytes)
    }

    fn pace(&self) -> FillPace {
        if self.stop.load(Ordering::SeqCst) {
            FillPace::Stop
        } else if self.is_urgent.load(Ordering::SeqCst) {
            FillPace::Fast
        } else {
            FillPace::Throttled
        }
    }

    /// Removes the released segments beyond `SPARE_MAX`.
    fn trim(&self) -> Result<(), PrepareError> {
        while let Some((old, _)) = self.take_oldest(SPARE_MAX) {
            self.remove(old)?;
        }
        Ok(())
    }

    fn remove(&self, old: u64) -> Result<(), PrepareError> {
        self.disk.remove(&segment::name(old))?;
        self.disk.sync_folder().map_err(PrepareError::Sync)?;
        self.forget(old);
        Ok(())
    }

    /// Takes the oldest segment for recycling, if more than `spare` segments are released. It can no longer be read
    /// then.
    fn take_oldest(&self, spare: usize) -> Option<(u64, u64)> {
        let mut state = self.state.lock();
        let free_below = state.free_below();
        let spare = if self.starts_erased(&state) { 0 } else { spare };
        if state.begun.range(..free_below).count() <= spare {
            return None;
        }
        let oldest = state.begun.iter().next().map(|(number, bytes)| (*number, *bytes));
        state.taken_below = oldest.map_or(state.taken_below, |(number, _)| number + 1);
        oldest
    }

    fn forget(&self, old: u64) {
        self.state.lock().begun.remove(&old);
    }

    /// Marks the pool as broken if `error` is a failed sync, and converts it to an I/O error.
    fn record_failure(&self, error: PrepareError) -> io::Error {
        if let PrepareError::Sync(error) = &error {
            let reason = format!("a sync failed while a segment was prepared: {error}");
            self.state.lock().broken = Some(reason);
        }
        error.into_io()
    }
}
