//! [`TopicLog`]: appends to a topic as the store sees them, so that it can repeat them in another namespace.

use crate::{
    publish,
    tables::{LATER, MESSAGES, TopicKeys, is_urgent},
};
use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Write};

/// The log of one topic.
#[derive(Debug)]
pub struct TopicLog {
    broker: String,
    topic: String,
    keys: TopicKeys,
}

impl TopicLog {
    /// The log of `topic` in the embedded broker `broker`.
    #[must_use]
    pub fn new(broker: &str, topic: &str) -> Self {
        Self {
            broker: broker.to_owned(),
            topic: topic.to_owned(),
            keys: TopicKeys::new(broker, topic),
        }
    }

    /// Whether `write` appends to any topic.
    #[must_use]
    pub fn is_append(write: &Write) -> bool {
        matches!(write, Write::PutStamped { prefix, .. } if prefix.starts_with(&MESSAGES.number().to_be_bytes()))
    }

    /// The prefix of the stamped writes that append to it.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.keys.messages
    }

    /// The key of the row that makes it a topic of streams.
    #[must_use]
    pub fn streams_key(&self) -> &Bytes {
        &self.keys.kept
    }

    /// The keys of the delayed messages of its broker.
    #[must_use]
    pub fn delayed_of_broker(&self) -> KeyRange {
        LATER.range(&(self.broker.clone(),))
    }

    /// Whether the `value` at one of those keys is a message for this topic.
    #[must_use]
    pub fn has_delayed(&self, value: &Bytes) -> bool {
        LATER.decode(value.clone()).is_ok_and(|it| it.topic == self.topic)
    }

    /// Whether a stored message can be copied. The payload of a claim check cannot: it is deleted with the original.
    #[must_use]
    pub fn can_copy(message: &Bytes) -> bool {
        MESSAGES.decode(message.clone()).is_ok_and(|it| it.blob.is_none())
    }

    /// The writes that append copies of the stored `messages`.
    #[must_use]
    pub fn copies(&self, messages: &[Bytes]) -> Vec<Write> {
        let mut writes =
            vec![publish::exists(&self.keys), publish::count(&self.keys, messages.len())];
        for stored in messages {
            writes.push(publish::append(&self.keys, stored.clone()));
            if is_urgent(stored) {
                writes.push(publish::urgent(&self.keys, 1));
            }
        }
        writes
    }
}
