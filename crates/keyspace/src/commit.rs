//! Transactions and their writes, and the result and errors of a commit.

use crate::{KeyRange, limits};
use bytes::Bytes;
use outrigger_kernel::{Wall, World};
use std::fmt;

/// The position of a stamped write in the order of all commits: revision, then index within the transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Stamp {
    /// Revision of the commit.
    pub revision: u64,
    /// The index among the commit's stamped writes, from 0.
    pub index: u16,
}

impl Stamp {
    /// Length of the encoded form.
    pub const BYTES: usize = 10;

    /// Big-endian bytes, so that stamps sort in commit order.
    #[must_use]
    pub fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.revision.to_be_bytes());
        bytes[8..].copy_from_slice(&self.index.to_be_bytes());
        bytes
    }

    /// The inverse of [`Stamp::to_bytes`].
    #[must_use]
    pub fn from_bytes(bytes: [u8; Self::BYTES]) -> Self {
        let [a, b, c, d, e, f, g, h, i, j] = bytes;
        Self {
            revision: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            index: u16::from_be_bytes([i, j]),
        }
    }
}

/// One change of a transaction. Changes apply in order; a later one sees the earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Sets `key`.
    Put {
        /// The key.
        key: Bytes,
        /// Its new value.
        value: Bytes,
        /// When the key expires; compute it from [`crate::KeySpace::now`].
        expires_at: Option<Wall>,
    },
    /// Removes `key`, if present. Counts as a change of the key even if it was absent.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Removes every key in `range`, in one step however many there are; only the range's ends count towards the
    /// transaction's size. Counts as a change of every key in the range, present or not.
    DeleteRange {
        /// The range.
        range: KeyRange,
    },
    /// Adds `delta` to the counter at `key` (absent counts as 0, wraps around); its expiry stays. Never conflicts with
    /// another add, but does conflict with a transaction that read the key.
    Add {
        /// The key.
        key: Bytes,
        /// The amount to add.
        delta: i64,
    },
    /// Sets `prefix ++ stamp ++ suffix`, where the engine fills in the commit's stamp: order without a hot counter.
    PutStamped {
        /// The part of the key before the stamp.
        prefix: Bytes,
        /// The part of the key after the stamp.
        suffix: Bytes,
        /// The value.
        value: Bytes,
        /// When the key expires.
        expires_at: Option<Wall>,
    },
}

/// The writes to commit, and the reads that they depend on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Transaction {
    /// The revision of the snapshot that was read. Ignored when nothing was read.
    pub read_revision: u64,
    /// The keys read; the commit depends on their values (or absence).
    pub read_keys: Vec<Bytes>,
    /// The ranges read; the commit depends on their contents (and gaps).
    pub read_ranges: Vec<KeyRange>,
    /// The changes, in order.
    pub writes: Vec<Write>,
    /// Whether the commit frees space, directly or later: an acknowledgement, a cursor, a claim, a sweep. A store that
    /// is too full for other commits still accepts it, from reserved space; so it must be small.
    pub makes_room: bool,
    /// An id that makes it safe to resend the commit when its outcome is unknown. Within [`limits::COMMIT_ID_AGE_MAX`]
    /// of its acceptance (and the last [`limits::COMMIT_IDS_MAX`] commits with ids), a duplicate returns the original
    /// result and changes nothing. A commit that was rejected, or that changed nothing, runs again.
    pub id: Option<CommitId>,
    /// How durable the commit must be before it returns.
    pub durability: Durability,
}

impl Transaction {
    /// Whether a store accepts it however little room is left: it only deletes, or it [makes room](Self::makes_room) by deleting a
    /// range and keeps a small record of that.
    #[must_use]
    pub fn frees_space(&self) -> bool {
        const RECORDS_BYTES_MAX: usize = 8 * 1024;
        let mut record_bytes = 0;
        let mut deletes_range = false;
        for write in &self.writes {
            match write {
                Write::Delete { .. } => {}
                Write::DeleteRange { .. } => deletes_range = true,
                Write::Put { key, value, .. } if self.makes_room => {
                    record_bytes += key.len() + value.len()
                }
                _ => return false,
            }
        }
        record_bytes == 0 || deletes_range && record_bytes <= RECORDS_BYTES_MAX
    }
}

/// A commit's unique id, which makes resending it safe. See [`Transaction::id`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CommitId(pub [u8; 16]);

impl CommitId {
    /// An id that no other commit has.
    #[must_use]
    pub fn random(world: &dyn World) -> Self {
        let high = world.random();
        let low = world.random();
        Self((u128::from(high) << 64 | u128::from(low)).to_be_bytes())
    }
}

impl fmt::Debug for CommitId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// How durable a commit is when it returns. At either level, commits become visible and durable in order: if a commit
/// is on disk, so are all earlier commits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Durability {
    /// The commit is on disk: it survives a power cut.
    #[default]
    Flush,
    /// The operating system has the commit: it survives the end of the process, but for a moment not a power cut.
    Relaxed,
}

impl Durability {
    /// The name used in settings, metadata and metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Flush => "flush",
            Self::Relaxed => "relaxed",
        }
    }
}

/// An accepted commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The commit's revision.
    pub revision: u64,
    /// The commit's timestamp; never before that of an earlier commit.
    pub time: Wall,
}

impl Committed {
    /// Where a store continues `now` whose commits after this one may be lost. Clients have seen their revisions as fencing tokens
    /// and etags, and would reject a smaller new token, or mistake a new etag for an old one.
    ///
    /// Besides [`limits::REVISIONS_SKIPPED`], it skips a million for each second since this commit, and reaches at least a
    /// million for each second since 2026. So it is also ahead of a store that has continued earlier, from this commit or from
    /// another, and stays within JavaScript's safe integers for two centuries.
    #[must_use]
    pub fn after_loss(self, now: Wall) -> Self {
        /// Bounds the effect of a clock that is far off.
        const AGE_MS_MAX: u64 = 1 << 41;
        /// 2026-01-01, which is before the first commit of any store.
        const ORIGIN: Wall = Wall(1_767_225_600_000);
        let since = |time: Wall| now.0.saturating_sub(time.0).min(AGE_MS_MAX) * 1_000;
        let reached = (self.revision + since(self.time)).max(since(ORIGIN));
        Self { revision: reached + limits::REVISIONS_SKIPPED, ..self }
    }

    /// The stamp of the transaction's `index`-th [`Write::PutStamped`], from 0.
    #[must_use]
    pub fn stamp(&self, index: u16) -> Stamp {
        Stamp { revision: self.revision, index }
    }
}

/// Why a commit was not accepted. In every case but [`CommitError::Unknown`] nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommitError {
    /// A key or range that the transaction read has changed since; read again.
    #[error("something this transaction read has changed since")]
    Conflict,
    /// The snapshot is too old to check for conflicts; read again.
    #[error("the transaction read revision {read}, older than the {max:?} a transaction may take",
        max = limits::TRANSACTION_AGE_MAX)]
    TooOld {
        /// The transaction's read revision.
        read: u64,
    },
    /// A key is empty.
    #[error("a key must have at least one byte")]
    KeyEmpty,
    /// A key is too long.
    #[error("a key of {bytes} bytes is longer than {max}", max = limits::KEY_BYTES_MAX)]
    KeyTooLong {
        /// The key's length in bytes.
        bytes: usize,
    },
    /// A value is too large.
    #[error("a value of {bytes} bytes is larger than {max}", max = limits::VALUE_BYTES_MAX)]
    ValueTooLarge {
        /// The value's size in bytes.
        bytes: usize,
    },
    /// The transaction is too large as a whole.
    #[error("a transaction of {bytes} bytes is larger than {max}", max = limits::TRANSACTION_BYTES_MAX)]
    TransactionTooLarge {
        /// The transaction's size in bytes.
        bytes: usize,
    },
    /// More stamped writes than a stamp can number.
    #[error("{count} stamped writes are more than {max}", max = limits::STAMPED_WRITES_MAX)]
    TooManyStamped {
        /// The number of stamped writes.
        count: usize,
    },
    /// The value at the key of an `Add` is not a counter.
    #[error("the value to add to is not a counter of 8 bytes")]
    NotACounter,
    /// The store is full. Deletes are still accepted, and so are commits with [`Transaction::makes_room`].
    #[error("the store is full: {0}")]
    Full(String),
    /// The commit was not accepted; a retry may succeed.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The outcome is unknown: the commit may or may not be there after a restart.
    #[error("the outcome of the commit is unknown: {0}")]
    Unknown(String),
}

impl CommitError {
    /// The refusal of a commit that depends on a read that has failed.
    #[must_use]
    pub fn unreadable(error: crate::ReadError) -> Self {
        Self::Unavailable(match error {
            crate::ReadError::Unavailable(why) => why,
            damaged => damaged.to_string(),
        })
    }
}

#[cfg(test)]
#[test]
fn a_record_passes_as_a_delete_only_if_it_is_small_and_comes_with_a_range() {
    let put =
        |bytes| Write::Put { key: "k".into(), value: vec![0; bytes].into(), expires_at: None };
    let delete = || Write::Delete { key: "d".into() };
    let clear = || Write::DeleteRange { range: KeyRange::prefix(Bytes::from("r")) };
    for (writes, makes_room, frees) in [
        (vec![delete(), clear()], false, true),
        (vec![clear(), put(100)], true, true),
        (vec![clear(), put(100)], false, false),
        (vec![clear(), put(100_000)], true, false),
        (vec![delete(), put(100)], true, false),
    ] {
        assert_eq!(
            Transaction { writes, makes_room, ..Transaction::default() }.frees_space(),
            frees
        );
    }
}
