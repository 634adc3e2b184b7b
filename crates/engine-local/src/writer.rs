//! The writer, second stage of the commit pipeline: appends a sequenced batch to the log and syncs it.
//!
//! One write for the batch and, if a commit in it asked for that, one flush for everything written so far. A failed
//! write or flush stops the engine: the contents of the disk are unknown, and a retried flush proves nothing.

use crate::{
    batch::{Batch, Flush},
    log::Log,
    planted::{self, Bug},
    shared::Shared,
    store::UNWRITTEN_REVISIONS_MAX,
};
use outrigger_kernel::{Mono, World};
use std::{io, sync::Arc, time::Duration};

/// How long a relaxed commit may stay unflushed while other commits keep coming. As long again may pass until the next
/// commit arrives, or the engine notices that it is idle.
const UNFLUSHED_MAX: Duration = Duration::from_millis(50);
/// The most revisions that may be unflushed; half the number that opening a store skips.
const UNFLUSHED_REVISIONS_MAX: u64 = UNWRITTEN_REVISIONS_MAX / 2;

pub(crate) struct Writer {
    log: Log,
    world: Arc<dyn World>,
    shared: Arc<Shared>,
    /// The last revision that is on disk.
    flushed: u64,
    /// The last revision that is in the log; `unflushed_since` is the time of the oldest unflushed write.
    written: u64,
    unflushed_since: Option<Mono>,
    /// Why the log cannot be written any more.
    broken: Option<String>,
}

impl Writer {
    /// A writer for a log that is on disk up to `revision`.
    pub(crate) fn new(log: Log, world: Arc<dyn World>, shared: Arc<Shared>, revision: u64) -> Self {
        Self {
            log,
            world,
            shared,
            flushed: revision,
            written: revision,
            unflushed_since: None,
            broken: None,
        }
    }

    /// Writes the batch. It may be published afterwards, unless `batch.failed` is set.
    pub(crate) fn write(&mut self, batch: &mut Batch) {
        if self.broken.is_none()
            && let Err(error) = self.try_write(batch)
        {
            let reason = format!("writing the log failed: {error}");
            self.broken = Some(self.shared.failure.note(reason));
        }
        batch.failed.clone_from(&self.broken);
        if planted::is(Bug::ShowWhatFailed) {
            batch.position = Some(self.log.end());
        }
    }

    fn try_write(&mut self, batch: &mut Batch) -> io::Result<()> {
        if !batch.frame.is_empty() {
            self.written = batch.last;
            self.unflushed_since.get_or_insert_with(|| self.world.mono());
            self.log.append(&mut batch.frame)?;
        }

        let waited_for = match batch.flush {
            Flush::Yes => true,
            Flush::Before => self.unflushed_since.is_some(),
            Flush::No => false,
        };
        let waited_for = waited_for && !planted::is(Bug::AnswerBeforeFlush);
        if waited_for || batch.writes_mark || self.is_overdue() {
            self.flush(waited_for)?;
        }

        if batch.sealed.is_some() && !planted::is(Bug::CheckpointAheadOfLog) {
            // The checkpoint will claim that the log is on disk up to here, marks included.
            self.log.sync()?;
        }
        batch.position = Some(self.log.end());
        if batch.writes_mark {
            self.log.mark()?;
        }
        Ok(())
    }

    fn is_overdue(&self) -> bool {
        let many = self.written - self.flushed >= UNFLUSHED_REVISIONS_MAX;
        let long = |since| self.world.mono().since(since) >= UNFLUSHED_MAX;
        self.unflushed_since.is_some_and(|since| many || long(since))
    }

    fn flush(&mut self, is_waited_for: bool) -> io::Result<()> {
        if self.unflushed_since.is_none() {
            return Ok(());
        }
        self.log.sync()?;
        if is_waited_for {
            self.shared.statistics.note_flush();
        }
        self.unflushed_since = None;
        self.flushed = self.written;
        Ok(())
    }

    /// Closes the log, so that the next open can tell that nothing is missing at its end.
    pub(crate) fn close(self) {
        let Self { log, shared, broken, .. } = self;
        if broken.is_none()
            && let Err(error) = log.close()
        {
            shared.failure.note(format!("closing the log failed: {error}"));
        }
    }
}
