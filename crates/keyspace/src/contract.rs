//! The [`KeySpace`] and [`Snapshot`] traits: the interface between blocks and engines. All else is built on them.

use crate::{
    commit::{CommitError, Committed, Transaction},
    range::KeyRange,
    read::{Direction, Level, Page, ReadError, Value},
    sequencer::Plan,
};
use bytes::Bytes;
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Wall};
use std::{
    fmt,
    future::{Future, poll_fn},
    path::Path,
    sync::Arc,
    task::Poll,
};

/// Commits in their order.
pub type Commits = Box<dyn Iterator<Item = Result<Plan, ReadError>> + Send>;

/// An engine: a map of bytes to bytes with serializable commits.
pub trait KeySpace: Send + Sync + 'static {
    /// A consistent view. `Linearizable` sees every commit that returned before the call; `AtLeast(r)` waits for
    /// revision `r`; `Local` returns at once and may be stale on engines with replicas.
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>>;

    /// Commits `transaction` atomically, with its [`crate::Durability`], if and only if nothing it read has changed
    /// since its `read_revision`. If its [`Transaction::id`] was accepted before, returns the original result.
    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>>;

    /// Reports that a key in `range` has changed, and up to which revision. Level-triggered: the reader reads again.
    fn watch(&self, range: KeyRange) -> Watch;

    /// The [store's time](crate::clock), by which keys expire.
    fn now(&self) -> Wall;

    /// Whether this process has learnt that time yet. Until then, [`KeySpace::now`] is a guess.
    fn knows_time(&self) -> bool {
        true
    }

    /// The commits after `revision`, for an incremental backup, if the engine has them in memory. It then tries to keep later ones for
    /// the next call.
    fn commits_after(&self, _revision: u64) -> Option<Commits> {
        None
    }

    /// The engine that has the same keys, if this is a view that only changes how values are stored, as encryption does.
    fn beneath(&self) -> Option<&Arc<dyn KeySpace>> {
        None
    }

    /// The engine's kind and current status.
    fn status(&self) -> Status;

    /// Writes a consistent copy into the empty or absent directory `target`, from which the same engine can be opened,
    /// and returns the copy's revision. An earlier copy of the same store in `target` is updated incrementally. Any
    /// other content of `target` is left untouched and causes an error.
    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>>;
}

/// A consistent, immutable view of the map at one revision.
pub trait Snapshot: Send + Sync {
    /// The revision of the last commit in this view; 0 before the first commit. An engine reached over a socket may pin
    /// its view with the first read, and returns 0 until then: call this after reading.
    fn revision(&self) -> u64;

    /// The value at `key`, if present and not expired.
    fn get<'a>(&'a self, key: &'a [u8]) -> BoxFuture<'a, Result<Option<Value>, ReadError>>;

    /// The values at `keys`, in their order.
    fn get_many<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<Value>>, ReadError>>;

    /// Entries of `range` in key order (or reverse), at most `limit` and at most one page.
    fn scan<'a>(
        &'a self,
        range: &'a KeyRange,
        limit: usize,
        direction: Direction,
    ) -> BoxFuture<'a, Result<Page, ReadError>>;
}

/// An engine's kind and current status.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The engine's name: `memory`, `local`.
    pub engine: &'static str,
    /// The last revision visible to readers.
    pub revision: u64,
    /// Whether acknowledged commits survive `kill -9` and power loss, unless they are [`crate::Durability::Relaxed`].
    pub durable: bool,
    /// Bytes on disk, where the engine has a disk.
    pub disk_bytes: u64,
    /// Why the engine no longer accepts commits, if so.
    pub failed: Option<String>,
}

/// A subscription to changes in a range. Made by an engine; see [`KeySpace::watch`].
pub struct Watch {
    seen: u64,
    source: Box<dyn WatchSource>,
}

/// The engine's side of a [`Watch`], for engines that do not use [`crate::watch::Registry`]. Dropped with the watch,
/// which is when the engine unregisters it.
pub trait WatchSource: Send + Sync {
    /// Resolves with the latest revision that touched the range once that is greater than `seen`; never, if nothing
    /// will change any more. Must be cancel-safe: no change may be missed if the future is dropped and requested again.
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64>;

    /// What [`WatchSource::newer_than`] would resolve with at once, if anything.
    fn already_newer_than(&mut self, seen: u64) -> Option<u64> {
        self.newer_than(seen).now_or_never()
    }
}

impl Watch {
    /// A watch that reports revisions after `seen`; for engines.
    #[must_use]
    pub fn new(seen: u64, source: Box<dyn WatchSource>) -> Self {
        Self { seen, source }
    }

    /// Waits until something in the range has changed since the last call (or since the watch was made), and returns
    /// the latest revision that changed it. Changes in between are folded into one wake-up. Cancel-safe.
    pub async fn changed(&mut self) -> u64 {
        let revision = self.source.newer_than(self.seen).await;
        self.seen = revision;
        revision
    }

    /// Whether [`Watch::changed`] would return at once. A change is reported only once, by either method.
    pub fn has_changed(&mut self) -> bool {
        self.source.already_newer_than(self.seen).map(|revision| self.seen = revision).is_some()
    }

    /// Waits until any of `watches` reports a change. Cancel-safe.
    pub async fn any(watches: &mut [Self]) {
        let mut changes: Vec<_> =
            watches.iter_mut().map(|watch| Box::pin(watch.changed())).collect();
        poll_fn(|context| {
            // Poll every watch, so that each registers the waker.
            let mut ready = false;
            for change in &mut changes {
                ready |= change.as_mut().poll(context).is_ready();
            }
            if ready { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Watch(seen {})", self.seen)
    }
}
