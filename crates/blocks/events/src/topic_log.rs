//! [`TopicLog`]: appends to a topic as the store sees them, so that it can repeat them in another namespace.

use crate::{
    publish,
    tables::{MESSAGES, TopicKeys},
};
use bytes::Bytes;
use outrigger_keyspace::{CommitError, Write};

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

    /// The writes that append copies of the stored `messages`.
    ///
    /// # Errors
    /// If one has its payload in a claim check, which would be deleted with the original.
    pub fn copies(&self, messages: Vec<Bytes>) -> Result<Vec<Write>, CommitError> {
        let mut writes = vec![publish::exists(&self.0), publish::count(&self.0, messages.len())];
        for stored in messages {
            let message = MESSAGES.decode(stored.clone()).unwrap_or_default();
            if message.blob.is_some() {
                let why = "the topic is granted to another namespace, so its events must be too small for the claim check";
                return Err(CommitError::Unavailable(why.to_owned()));
            }
            writes.push(publish::append(&self.0, stored));
            if message.urgent {
                writes.push(publish::urgent(&self.0, 1));
            }
        }
        Ok(writes)
    }
}
