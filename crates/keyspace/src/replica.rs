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

/// Where a record begins in the log.
pub type LogPosition = [u8; 24];

/// Recent commits by id, the oldest first.
pub type CommitIds = Vec<(CommitId, Committed)>;

/// When a key expires, and the key.
pub type Expiry = (Wall, Bytes);

/// A storage that was just opened.
pub struct Replica {
    /// A random number that was made with the files and is lost with them.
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

/// The writing end of the log.
pub trait ReplicaLog: Send {
    /// Appends a record. The first one makes the storage part of a cluster for good.
    fn append(&mut self, record: &[u8]) -> io::Result<LogPosition>;

    /// Makes all records so far survive a power cut.
    fn sync(&mut self) -> io::Result<()>;
}

/// The map: recent changes in memory, the rest on disk.
pub trait ReplicaMap: Send + Sync {
    /// Its present state.
    fn view(&self) -> Arc<dyn ReplicaView>;

    /// Applies plans, in memory.
    fn apply(&self, plans: &[Plan]);

    /// The bytes that the changes since the last [`ReplicaMap::seal`] take in memory.
    fn recent_bytes(&self) -> usize;

    /// Sets the recent changes aside for a checkpoint, which must have succeeded before the next call.
    fn seal(&self);

    /// Writes what was set aside, and releases the log before `from`, which must be synced. May be repeated after
    /// [`io::ErrorKind::StorageFull`]. Where the map `is_idle`, compaction afterwards frees more space.
    fn checkpoint(&self, from: LogPosition, ids: CommitIds, is_idle: bool) -> io::Result<()>;

    /// Does one step of compaction; answers whether there is more to do.
    fn compact(&self) -> io::Result<bool>;

    /// Begins a map that is to take the place of this one.
    fn replacement(self: Arc<Self>) -> Box<dyn Replacement>;

    /// Why the disk is too full for a commit of `bytes`; see [`crate::Transaction::makes_room`].
    fn lacks_room(&self, bytes: usize, makes_room: bool, now: Mono) -> Option<String>;

    /// The bytes of its files, and those that are free on their disk.
    fn disk_bytes(&self) -> (u64, u64);
}

/// A map that is being received. Dropped, it leaves nothing behind.
pub trait Replacement: Send + Sync {
    /// Adds rows whose keys come after all that were added before.
    fn add(&mut self, rows: &[Entry]) -> io::Result<()>;

    /// Makes it the map as of the commit `last`, in one atomic checkpoint. No other checkpoint may be under way.
    fn install(&mut self, last: Committed, from: LogPosition, ids: CommitIds) -> io::Result<()>;
}

/// The map at one revision.
pub trait ReplicaView: Snapshot + Latest {
    /// The last commit in it.
    fn last(&self) -> Committed;

    /// The nearest expiries from `from` on, and where those begin that were left out. Reads all expiries.
    fn expiries(&self, from: Expiry) -> Result<(Vec<Expiry>, Option<Expiry>), ReadError>;

    /// Takes or continues a backup of the cluster with this id, as [`crate::KeySpace::checkpoint`] does. `since` has the plans
    /// from a revision up to this view, if they are still kept.
    fn backup(
        &self,
        target: &Path,
        cluster: u64,
        since: &dyn Fn(u64) -> Option<Vec<Plan>>,
    ) -> Result<u64, ReadError>;
}
