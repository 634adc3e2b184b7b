//! The storage interface of a cluster's node: a log of opaque records, and a map that plans are applied to.
//!
//! The storage starts nothing by itself. Methods that return [`io::Result`] wait for the disk; after an error nothing more is
//! written. A checkpoint names a position in the log: after a restart the map is that of the last checkpoint, and the records
//! are those from its position on.

use crate::{
    CommitId, Committed, Entry, ReadError, Snapshot,
    sequencer::{Latest, Plan},
};
use bytes::Bytes;
use outrigger_kernel::{Mono, Wall};
use std::{io, path::Path, sync::Arc};

/// The position of a record in the log.
pub type LogPosition = [u8; 24];

/// Recent commits by id, the oldest first.
pub type CommitIds = Vec<(CommitId, Committed)>;

/// An expiry time and its key.
pub type Expiry = (Wall, Bytes);

/// A storage that was just opened.
pub struct Replica {
    /// A random id that is generated when the files are created and is lost with them.
    pub id: u64,
    /// The records since the last checkpoint; none in a storage that belongs to no cluster yet.
    pub records: Vec<Bytes>,
    /// The ids of the last commits in the map.
    pub ids: CommitIds,
    /// The log.
    pub log: Box<dyn ReplicaLog>,
    /// The map.
    pub map: Arc<dyn ReplicaMap>,
}

/// The writer of the log.
pub trait ReplicaLog: Send {
    /// Appends a record. The first one makes the storage part of a cluster for good.
    fn append(&mut self, record: &[u8]) -> io::Result<LogPosition>;

    /// Makes all records so far survive a power cut.
    fn sync(&mut self) -> io::Result<()>;
}

/// The map: recent changes in memory, the rest on disk.
pub trait ReplicaMap: Send + Sync {
    /// A view of the current state.
    fn view(&self) -> Arc<dyn ReplicaView>;

    /// Applies plans, in memory.
    fn apply(&self, plans: &[Plan]);

    /// The bytes that the changes since the last [`ReplicaMap::seal`] take in memory.
    fn recent_bytes(&self) -> usize;

    /// Freezes the recent changes for a checkpoint, which must succeed before the next call.
    fn seal(&self);

    /// Writes the frozen changes, and releases the log before `from`, which must be synced. May be retried after
    /// [`io::ErrorKind::StorageFull`]. If `is_idle`, the next compaction frees more space.
    fn checkpoint(&self, from: LogPosition, ids: CommitIds, is_idle: bool) -> io::Result<()>;

    /// Does one step of compaction; returns whether there is more to do.
    fn compact(&self) -> io::Result<bool>;

    /// Begins to remove from the files what was deleted or overwritten up to `revision`, which has been applied.
    fn begin_erasure(&self, _revision: u64) {}

    /// What that erasure still needs.
    fn erasure(&self) -> Erasure {
        Erasure::Done
    }

    /// Starts building a map that will replace this map.
    fn replacement(self: Arc<Self>) -> Box<dyn Replacement>;

    /// The reason why the disk is too full for a commit of `bytes`, if it is; see [`crate::Transaction::makes_room`].
    fn lacks_room(&self, bytes: usize, makes_room: bool, now: Mono) -> Option<String>;

    /// The size of the storage's files and the free space of their disk, in bytes.
    fn disk_bytes(&self) -> (u64, u64);

    /// The figures of the storage, for metrics. Looks at the files.
    fn stats(&self) -> ReplicaStats {
        ReplicaStats::default()
    }

    /// The free space of the disk in bytes, without looking at the files.
    fn free_bytes(&self) -> u64 {
        self.disk_bytes().1
    }

    /// Whether records of `bytes` would meet a full disk, which ends the log. Unless they `may_use_reserve`, part of the
    /// log's own space is kept back. May wait for the disk.
    fn lacks_log_room(&self, _bytes: usize, _may_use_reserve: bool) -> bool {
        false
    }
}

/// How far a storage is with removing deleted data from its files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Erasure {
    /// The log has old segments. Further writes and checkpoints release them.
    InLog,
    /// The index needs further steps of compaction.
    InIndex,
    /// Nothing is left, or nothing was asked for.
    Done,
}

/// A map that is being received. Dropping it leaves nothing behind.
pub trait Replacement: Send + Sync {
    /// Adds rows whose keys sort after all keys added before.
    fn add(&mut self, rows: &[Entry]) -> io::Result<()>;

    /// Installs the rows as the map at the commit `last`, in one atomic checkpoint. No other checkpoint may be in
    /// progress.
    fn install(&mut self, last: Committed, from: LogPosition, ids: CommitIds) -> io::Result<()>;
}

/// The map at one revision.
pub trait ReplicaView: Snapshot + Latest {
    /// The last commit in the view.
    fn last(&self) -> Committed;

    /// The earliest expiries from `from` on, and the first expiry that was left out. Reads all expiries.
    fn expiries(&self, from: Expiry) -> Result<(Vec<Expiry>, Option<Expiry>), ReadError>;

    /// Takes or updates a backup of the cluster with the id `cluster`, as [`crate::KeySpace::checkpoint`] does. `since`
    /// returns the plans from a revision up to this view, if they are still retained.
    fn backup(
        &self,
        target: &Path,
        cluster: u64,
        since: &dyn Fn(u64) -> Option<Vec<Plan>>,
    ) -> Result<u64, ReadError>;
}

/// The figures of a storage. Counts are since it was opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaStats {
    /// The plans that were applied.
    pub commits: u64,
    /// The syncs of the log.
    pub flushes: u64,
    /// The checkpoints that were written.
    pub checkpoints: u64,
    /// The size of the log.
    pub log_bytes: u64,
    /// The size of the index.
    pub index_bytes: u64,
    /// See [`ReplicaMap::recent_bytes`].
    pub recent_bytes: u64,
    /// The bytes written into the log.
    pub log_bytes_written: u64,
    /// The bytes written to preallocate its segments.
    pub log_bytes_prepared: u64,
    /// The bytes written into the index.
    pub index_bytes_written: u64,
}
