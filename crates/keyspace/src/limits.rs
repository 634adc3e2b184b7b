//! Limits of the key space, the same for every engine, so that what works on a laptop works on a cluster.

use std::time::Duration;

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 4 * 1024;
/// Largest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Largest transaction, in bytes: the sum of all keys, values and range bounds written and all keys and range bounds
/// read, plus [`OVERHEAD_BYTES`] per key or range. Data that a range delete removes does not count.
pub const TRANSACTION_BYTES_MAX: usize = VALUE_BYTES_MAX + 4 * 1024 * 1024;
/// The bytes that each key or range adds to a transaction's size, beyond its own length.
pub const OVERHEAD_BYTES: usize = 32;
/// Maximum age of the snapshot that a commit has read.
pub const TRANSACTION_AGE_MAX: Duration = Duration::from_secs(5);
/// How many revisions a store skips where commits may have been lost, as in a restore or a failover, so that none is given out twice.
pub const REVISIONS_SKIPPED: u64 = 1 << 40;
/// How long a commit's id ([`crate::Transaction::id`]) is remembered after the commit was accepted, unless
/// [`COMMIT_IDS_MAX`] others were accepted since. Measured by the engine's monotonic clock.
pub const COMMIT_ID_AGE_MAX: Duration = Duration::from_secs(60);
/// Maximum number of commit ids remembered; the newest are kept.
pub const COMMIT_IDS_MAX: usize = 65_536;
/// Most stamped writes in one transaction: their index must fit a [`crate::Stamp`].
pub const STAMPED_WRITES_MAX: usize = 65_535;
/// Most entries one page of a scan holds, whatever limit is asked for.
pub const PAGE_ENTRIES_MAX: usize = 10_000;
/// A page of a scan ends with the entry that takes it past this many bytes.
pub const PAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
