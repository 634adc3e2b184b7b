//! A message to publish, and its options.

use bytes::Bytes;
use outrigger_kernel::Wall;
use std::{collections::BTreeMap, time::Duration};

/// Metadata of a message that may repeat an event on purpose, so that no broker drops it for the id of that event.
pub const REPEATS: &str = "outrigger-repeats";
/// Metadata of a delayed message on its way to an embedded broker: the storage name of its app. Consumers never get it.
pub(crate) const PUBLISHER: &str = "outrigger-publisher";

/// A message to publish.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewMessage {
    /// The bytes that consumers get: an envelope (see [`crate::envelope`]) or a raw payload.
    pub data: Bytes,
    /// The media type of `data`.
    pub content_type: String,
    /// Passed to consumers unchanged.
    pub metadata: BTreeMap<String, String>,
    /// When the message expires. It is then dead-lettered if the subscription has a dead-letter topic, and dropped
    /// otherwise.
    pub expires_at: Option<Wall>,
    /// The ordering key: each group handles messages of one key one after the other, in topic order. Empty for none.
    pub key: String,
    /// Whether the message is a tombstone for its key; see [`KeepHandled::newest_of`](crate::KeepHandled).
    pub removes: bool,
    /// Whether it is delivered before waiting messages that are not urgent. Ignored if it has a key.
    pub urgent: bool,
    /// The id by which the topic detects a duplicate.
    pub once: Option<Once>,
    /// Delays the message: it is appended to its topic at this time.
    pub not_before: Option<Wall>,
}

/// A message id for deduplication: a topic accepts one message per id within a time window.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Once {
    /// The id.
    pub id: String,
    /// How long the id is remembered.
    pub within: Duration,
}
