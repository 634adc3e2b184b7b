//! The checkpointer: a background thread that flushes sealed layers (memtables) to the index and then releases their log.
//!
//! ```text
//!   sealed layer --> index (one durable step, with the log position) --> the committer swaps --> the log is released
//! ```
//!
//! Commits continue meanwhile and read the layer until the index contains it. After a crash at any instant, the index
//! is in its old or its new state, and the log from that state on exists.
//!
//! It also looks up the next expiries ([`crate::expiry_lookup`]). That may take as long as reading everything, so
//! urgent work is done in between: writing a sealed layer and dropping retired layers. Compaction waits.

use crate::{
    batch::{Batch, NewIndex, Sealed},
    expiry_lookup::{self, FoundExpiries, WantedExpiries},
    index::{Checkpoint, Eraser, Index, IndexError},
    layer::Layer,
    log::{self, History, Position},
    pipeline::Pipeline,
    planted::{self, Bug},
    shared::Shared,
    store,
};
use outrigger_kernel::{World, disk::Disk};
use outrigger_keyspace::ReadError;
use parking_lot::{Condvar, Mutex};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// The pause between two pieces of index work, which lets commits use the disk.
const PAUSE: Duration = Duration::from_millis(1);
/// Retained log may use at most the free disk space divided by this.
const HISTORY_FREE_SPACE_DIVISOR: u64 = 4;
/// Retained log is limited to the index's size divided by this, or to the minimum below if that is more: a small store
/// keeps a short history.
const HISTORY_INDEX_DIVISOR: u64 = 4;
const HISTORY_BYTES_MIN: u64 = 8 << 20;
/// How often the index is looked at while readers can give it work.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// The retry delay for writing a layer after the disk was full.
const DISK_FULL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The retry delay for an expiry lookup that failed to read.
const LOOKUP_RETRY_DELAY: Duration = Duration::from_millis(200);

pub(crate) struct Checkpointer {
    /// Takes the new indexes and the expiries to the committer.
    pipeline: Arc<Pipeline>,
    shared: Arc<Shared>,
    world: Arc<dyn World>,
    disk: Arc<dyn Disk>,
    index: Mutex<Option<Index>>,
    pub(crate) eraser: Eraser,
    history: Arc<History>,
    log_bytes_kept: u64,
    tasks: Mutex<Tasks>,
    wakeup: Condvar,
    is_urgent: AtomicBool,
    /// Held during an expiry lookup, so that the folder is not released before the lookup ends.
    lookup_lock: Mutex<()>,
}

#[derive(Default)]
struct Tasks {
    /// The sealed layer to write. At most one: the next layer is not sealed until this layer is in the index.
    job: Option<(Sealed, Position)>,
    /// The pending or running expiry lookup.
    lookup: Option<Arc<WantedExpiries>>,
    /// Layers that no view refers to any more. Dropping them takes a while.
    retired: Vec<Layer>,
    /// Whether the index may need compaction.
    needs_compaction: bool,
    /// Whether the last attempt failed because the disk was full.
    lacks_room: bool,
    /// Whether the last layer was sealed because the store was idle or nearly so, not because it was full.
    is_store_idle: bool,
    /// Whether readers can give the index work: by releasing obsolete files, or by scanning its many runs.
    depends_on_readers: bool,
    is_stopped: bool,
}

impl Tasks {
    fn is_idle(&self) -> bool {
        self.job.is_none()
            && self.lookup.is_none()
            && self.retired.is_empty()
            && !self.needs_compaction
            && !self.is_stopped
    }
}

impl Checkpointer {
    pub(crate) fn new(
        pipeline: Arc<Pipeline>,
        shared: Arc<Shared>,
        world: Arc<dyn World>,
        disk: Arc<dyn Disk>,
        index: Index,
        history: Arc<History>,
        log_bytes_kept: u64,
    ) -> Self {
        let tasks = Tasks { depends_on_readers: index.has_many_runs(), ..Tasks::default() };
        Self {
            pipeline,
            shared,
            world,
            disk,
            eraser: index.eraser.clone(),
            index: Mutex::new(Some(index)),
            history,
            log_bytes_kept,
            tasks: Mutex::new(tasks),
            wakeup: Condvar::new(),
            is_urgent: AtomicBool::new(false),
            lookup_lock: Mutex::default(),
        }
    }

    /// Takes over the work that `batch` leaves, once the batch is visible.
    pub(crate) fn take_work(&self, batch: &mut Batch) {
        if let Some(layer) = batch.retired.take() {
            self.retire(layer);
        }
        if let Some(wanted) = batch.expiry_request.take() {
            self.request_lookup(wanted);
        }
        if let (Some(sealed), Some(position)) = (batch.sealed.take(), batch.position) {
            self.submit(sealed, position, batch.seals);
        }
    }

    /// Submits a layer whose frames end at `position` and are on disk. `is_store_idle` says that little or nothing
    /// was written for a while.
    fn submit(&self, sealed: Sealed, position: Position, is_store_idle: bool) {
        let mut tasks = self.tasks.lock();
        tasks.job = Some((sealed, position));
        tasks.is_store_idle = is_store_idle;
        drop(tasks);
        self.wakeup.notify_one();
    }

    pub(crate) fn request_compaction(&self) {
        self.tasks.lock().needs_compaction = true;
        self.wakeup.notify_one();
    }

    pub(crate) fn request_lookup(&self, wanted: WantedExpiries) {
        self.tasks.lock().lookup = Some(Arc::new(wanted));
        self.wakeup.notify_one();
    }

    /// Runs the pending expiry lookup; returns whether there was one.
    fn look_up(&self) -> bool {
        let lookup_lock = self.lookup_lock.lock();
        let Some(wanted) = self.tasks.lock().lookup.clone() else { return false };
        let found = match expiry_lookup::find(&wanted, &mut || self.do_urgent_work()) {
            Ok(found) => found,
            Err(ReadError::Unavailable(reason)) => {
                tracing::warn!(reason, "the expiry times of keys cannot be read now; retrying");
                let pauses = |tasks: &mut Tasks| tasks.job.is_none() && !tasks.is_stopped;
                self.wakeup.wait_while_for(&mut self.tasks.lock(), pauses, LOOKUP_RETRY_DELAY);
                Some(wanted.nothing())
            }
            Err(error @ ReadError::Damaged(_)) => {
                tracing::error!(
                    %error,
                    "the expiry times of keys cannot be read; keys become invisible when they expire, but are not removed"
                );
                Some(FoundExpiries { expiries: Vec::new(), horizon: None })
            }
        };
        self.tasks.lock().lookup = None;
        drop(lookup_lock);
        if let Some(found) = found {
            self.pipeline.offer_expiries(found);
        }
        true
    }

    /// Does the work that cannot wait for the end of an expiry lookup; returns `false` if the lookup should be
    /// cancelled.
    fn do_urgent_work(&self) -> bool {
        let mut tasks = self.tasks.lock();
        let retired = std::mem::take(&mut tasks.retired);
        let has_job = tasks.job.is_some() && !tasks.lacks_room;
        let is_stopped = tasks.is_stopped;
        drop(tasks);
        drop(retired);
        if has_job {
            self.write(&mut |_bytes| self.pause());
        }
        !is_stopped && !self.pipeline.is_closing()
    }

    fn retire(&self, layer: Layer) {
        self.tasks.lock().retired.push(layer);
        self.wakeup.notify_one();
    }

    /// The thread's loop; runs until `end` is called.
    pub(crate) fn run(&self) {
        loop {
            let mut tasks = self.tasks.lock();
            while tasks.is_idle() {
                if !tasks.depends_on_readers {
                    self.wakeup.wait(&mut tasks);
                    continue;
                }
                self.wakeup.wait_while_for(&mut tasks, |tasks| tasks.is_idle(), LOOK_INTERVAL);
                if tasks.is_idle() {
                    // The interval has passed, and readers may have given the index work meanwhile.
                    tasks.needs_compaction = true;
                }
            }

            if std::mem::take(&mut tasks.lacks_room) {
                let is_running = |tasks: &mut Tasks| !tasks.is_stopped;
                self.wakeup.wait_while_for(&mut tasks, is_running, DISK_FULL_RETRY_DELAY);
            }
            if tasks.is_stopped {
                return;
            }

            let retired = std::mem::take(&mut tasks.retired);
            drop(tasks);
            drop(retired);
            let pace = &mut |_bytes| self.pause();
            if !self.write(pace) {
                self.maintain_step(pace);
            }
        }
    }

    /// Writes the sealed layer, or waits until another thread has. Returns whether there was a layer, and space for it.
    pub(crate) fn write(&self, pace: &mut dyn FnMut(usize)) -> bool {
        let mut index = self.index.lock();
        let job = self.tasks.lock().job.take();
        let (Some(index), Some((sealed, position))) = (&mut *index, job) else { return false };
        let Some(unwritten) = self.checkpoint(index, sealed, position, pace) else { return true };

        // Put the job back only on failure: after a success the next layer may have been submitted already.
        let mut tasks = self.tasks.lock();
        tasks.job = Some((unwritten, position));
        tasks.lacks_room = true;
        false
    }

    /// Writes the sealed layer without pauses; if another thread is writing it, that thread stops pausing too.
    pub(crate) fn finish(&self) {
        self.is_urgent.store(true, Ordering::Relaxed);
        self.write(&mut |_bytes| ());
    }

    /// Runs the pending expiry lookup and one step of compaction, if requested. Returns whether there was any work.
    pub(crate) fn maintain_step(&self, pace: &mut dyn FnMut(usize)) -> bool {
        let looked_up = self.look_up();
        let mut index = self.index.lock();
        if !std::mem::take(&mut self.tasks.lock().needs_compaction) {
            return looked_up;
        }
        let Some(index) = index.as_mut() else { return looked_up };
        let before = index.view();
        match index.maintain(pace) {
            Ok(more) => {
                let after = index.view();
                let mut tasks = self.tasks.lock();
                tasks.needs_compaction |= more;
                tasks.depends_on_readers = !more && (index.has_obsolete() || index.has_many_runs());
                drop(tasks);
                if !more {
                    self.release(index);
                }
                if !Arc::ptr_eq(&before, &after) {
                    self.pipeline.offer_index(NewIndex { index: after, holds_sealed: false });
                }
            }
            // Deletes free space, and the next layer triggers compaction again.
            Err(IndexError::Full(_)) => {}
            Err(IndexError::Damaged(what)) => {
                tracing::error!(
                    what,
                    "the index cannot be merged: stored data is damaged; the damaged data cannot be read, everything else \
                     goes on; restore the store from a backup"
                );
            }
            Err(error) => self.fail(format!("writing the index failed: {error}")),
        }
        true
    }

    /// Sleeps briefly so that others can use the disk, unless a commit or other work is waiting.
    fn pause(&self) {
        // During a step of compaction two more layers may fill, so a retired one must not wait for its end.
        let retired = std::mem::take(&mut self.tasks.lock().retired);
        drop(retired);

        let has_work = |tasks: &Tasks| tasks.job.is_some() || tasks.lookup.is_some();
        let waits = || self.pipeline.is_held() || has_work(&self.tasks.lock());
        if !self.is_urgent.load(Ordering::Relaxed) && !waits() {
            thread::sleep(PAUSE);
        }
    }

    /// Writes a layer into the index. Returns the layer if the disk has no space for it.
    fn checkpoint(
        &self,
        index: &mut Index,
        sealed: Sealed,
        position: Position,
        pace: &mut dyn FnMut(usize),
    ) -> Option<Sealed> {
        let forgets = planted::is(Bug::ForgetIdsAtCheckpoint);
        let ids = if forgets { Vec::new() } else { sealed.ids.clone() };
        let checkpoint = Checkpoint { committed: sealed.committed, log: position, ids };
        if planted::is(Bug::ReleaseBeforeIndex) {
            self.history.release(&position, self.log_bytes_kept);
        }

        match index.apply(sealed.layer.iter(), checkpoint, pace) {
            Ok(view) => {
                self.release(index);
                let log_bytes = store::bytes(&*self.disk, log::owns);
                index.set_idle(self.tasks.lock().is_store_idle.then_some(log_bytes));
                self.shared.statistics.note_checkpoint(self.world.mono());
                self.tasks.lock().needs_compaction = true;
                self.pipeline.offer_index(NewIndex { index: view, holds_sealed: true });
            }
            Err(IndexError::Full(_)) => {
                tracing::warn!("there is no room to write the index; free some space");
                // Release the retained log first.
                self.history.release(&index.view().checkpoint().log, 0);
                if self.pipeline.is_closing() {
                    // When closing, no commit should wait for space: the log is replayed when the store is opened.
                    self.pipeline.release();
                }
                return Some(sealed);
            }
            Err(IndexError::Damaged(what)) => self.fail(format!(
                "the index cannot be written: stored data is damaged ({what}); restore the store from a backup"
            )),
            Err(error) => self.fail(format!("writing the index failed: {error}")),
        }
        None
    }

    /// Releases the log that the index covers, except for the retained history: `log_bytes_kept`, or less if the disk
    /// is nearly full or the store is small.
    fn release(&self, index: &Index) {
        let view = index.view();
        let free_bytes = self.disk.room().map_or(u64::MAX, |room| room.free_bytes);
        let index_limit = (view.bytes() / HISTORY_INDEX_DIVISOR).max(HISTORY_BYTES_MIN);
        let kept =
            self.log_bytes_kept.min(free_bytes / HISTORY_FREE_SPACE_DIVISOR).min(index_limit);
        self.history.release(&view.checkpoint().log, kept);
    }

    /// Stops the engine for good: commits are refused from now on.
    fn fail(&self, reason: String) {
        self.shared.failure.note(reason);
        self.pipeline.release();
    }

    /// Stops the thread, and drops the index once no lookup reads it.
    pub(crate) fn end(&self) {
        let mut tasks = self.tasks.lock();
        tasks.is_stopped = true;
        tasks.lookup = None;
        drop(tasks);
        self.wakeup.notify_all();
        drop(self.lookup_lock.lock());
        drop(self.index.lock().take());
    }
}
