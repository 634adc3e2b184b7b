//! What a read asks for, what it returns, and why it can fail.

use bytes::Bytes;
use outrigger_kernel::Wall;

/// How fresh a snapshot must be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Level {
    /// Sees every commit that returned before the call.
    Linearizable,
    /// Sees at least this revision: read your writes, monotonic reads, causal tokens.
    AtLeast(u64),
    /// The local state; may be stale on engines with replicas.
    Local,
}

/// Which way a scan goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// Smallest key first.
    Forward,
    /// Largest key first.
    Backward,
}

/// A value with its revision and expiry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The bytes as written; for a counter, its sum as 8 bytes little-endian.
    pub bytes: Bytes,
    /// The revision of the commit that last wrote this key. Doubles as an etag and as a fencing token.
    pub revision: u64,
    /// When the key expires; `None` for never.
    pub expires_at: Option<Wall>,
}

/// A key and its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Value,
}

/// A bounded piece of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The entries, in scan order.
    pub entries: Vec<Entry>,
    /// Whether the range holds more beyond the last entry.
    pub more: bool,
}

/// Why a read failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// Stored bytes are corrupt.
    #[error("stored data is damaged: {0}")]
    Damaged(String),
    /// A retry may succeed.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
}
