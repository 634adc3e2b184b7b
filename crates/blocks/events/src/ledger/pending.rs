//! A message of the log while it is in memory.

use bytes::Bytes;
use outrigger_kernel::Mono;
use outrigger_keyspace::Stamp;
use std::sync::Arc;

/// An ordering key.
pub(crate) type Key = Arc<str>;

/// A message in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pending {
    pub(crate) stamp: Stamp,
    /// Its number in the log; `None` for a parked message, which is settled in the log.
    pub(crate) ordinal: Option<u64>,
    /// How many attempts failed so far.
    pub(crate) failed: u32,
    /// Its size when it was first deferred, if it ever was. Kept because the note of its first failure makes a message
    /// grow.
    pub(crate) deferred: Option<usize>,
    /// When it came into memory.
    pub(crate) since: Mono,
    /// Its ordering key.
    pub(crate) key: Option<Key>,
    /// Whether it is delivered before other messages.
    pub(crate) urgent: bool,
    /// As stored.
    pub(crate) value: Bytes,
}
