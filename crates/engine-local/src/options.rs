//! Options of the local engine. The defaults suit a laptop: small, and fast enough to saturate its disk.

use std::time::Duration;

/// Sizes of a local engine's parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Most memory for the block maps and filters of the index, which take 1 % of the data and are loaded when needed;
    /// an eighth more is for blocks. A read whose map and filter do not fit is a hundred times slower. 128 MiB by
    /// default.
    pub cache_bytes: usize,
    /// Bytes of recent changes kept in memory before they are written into the index. They may have about twice as much
    /// log, which is replayed when a store is opened after a crash. Commits of 500 keys or more may fill only a quarter of it.
    pub layer_bytes_max: usize,
    /// Bytes of recent changes in memory at which commits wait, while the previous layer is still being written into
    /// the index.
    pub layer_bytes_bound: usize,
    /// Most bytes of log retained after they have become part of the index, for incremental backups and as history.
    /// Less is retained if the index is small or the disk is full.
    pub log_bytes_kept: u64,
    /// Size of the first segment of a new log. Each segment is twice as large as the previous, up to `log_max_bytes`.
    pub log_first_bytes: u64,
    /// Size of the largest segments of the log.
    pub log_max_bytes: u64,
    /// Most bytes one batch of commits writes with one flush, unless a single transaction is larger.
    pub batch_bytes_max: usize,
    /// Most bytes of bulk commits in a batch while small commits keep coming.
    pub bulk_bytes_beside_small: usize,
    /// Most bytes of small transactions that wait to be committed; later transactions wait outside the queue.
    pub small_queue_bytes_max: usize,
    /// Most bytes of bulk transactions that wait to be committed.
    pub bulk_queue_bytes_max: usize,
    /// When nothing was committed for this long, the changes in memory are written into the index.
    pub idle_after: Duration,
    /// Free space reserved on the file system, so that a full store can recover: below it only deletes and commits that
    /// make room are accepted, below half of it only deletes. By default a twentieth of the file system, but at least
    /// 64 MiB and at most 1 GiB.
    pub reserve_bytes: Option<u64>,
}

const MIB: usize = 1024 * 1024;

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 128 * MIB,
            layer_bytes_max: 36 * MIB,
            layer_bytes_bound: 72 * MIB,
            log_bytes_kept: 64 * 1024 * 1024,
            log_first_bytes: 1024 * 1024,
            log_max_bytes: 16 * 1024 * 1024,
            batch_bytes_max: MIB,
            bulk_bytes_beside_small: MIB / 4,
            small_queue_bytes_max: 8 * MIB,
            bulk_queue_bytes_max: 32 * MIB,
            idle_after: Duration::from_secs(5),
            reserve_bytes: None,
        }
    }
}
