//! [`TopicLog`]: appends to a topic as the store sees them, so that it can repeat them in another namespace.

use crate::{
    publish,
    tables::{MESSAGES, TopicKeys, is_urgent},
};
use bytes::Bytes;
use outrigger_keyspace::Write;

/// The log of one topic.
#[derive(Debug)]
pub struct TopicLog(TopicKeys);

impl TopicLog {
    /// The log of `topic` in the embedded broker `broker`.
    #[must_use]
    pub fn new(broker: &str, topic: &str) -> Self {
        Self(TopicKeys::new(broker, topic))
    }

    /// Whether `write` appends to any topic.
    #[must_use]
    pub fn is_append(write: &Write) -> bool {
        matches!(write, Write::PutStamped { prefix, .. } if prefix.starts_with(&MESSAGES.number().to_be_bytes()))
    }

    /// The prefix of the stamped writes that append to it.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.0.messages
    }

    /// The key of the row that makes it a topic of streams.
    #[must_use]
    pub fn streams_key(&self) -> &Bytes {
        &self.0.kept
    }

    /// Whether a stored message can be copied. The payload of a claim check cannot: it is deleted with the original.
    #[must_use]
    pub fn can_copy(message: &Bytes) -> bool {
        MESSAGES.decode(message.clone()).is_ok_and(|it| it.blob.is_none())
    }

    /// The writes that append copies of the stored `messages`.
    #[must_use]
    pub fn copies(&self, messages: &[Bytes]) -> Vec<Write> {
        let mut writes = vec![publish::exists(&self.0), publish::count(&self.0, messages.len())];
        for stored in messages {
            writes.push(publish::append(&self.0, stored.clone()));
            if is_urgent(stored) {
                writes.push(publish::urgent(&self.0, 1));
            }
        }
        writes
    }
}
