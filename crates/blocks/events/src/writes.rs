//! The writes that add messages to a topic, for every commit that does so: a publish, a dead letter, a copy. Also those that
//! delete them.

use crate::tables::{LATER, Later, REFERRERS, Referrer, Topic, TopicKeys, Urgent, blob_in_row};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Record, Write};

/// Appends one stored message to its topic.
pub(crate) fn append(keys: &TopicKeys, value: Bytes) -> Write {
    Write::PutStamped {
        prefix: keys.messages.clone(),
        suffix: Bytes::new(),
        value,
        // An expiring row would vanish without a dead letter, so the dispatcher checks expiry instead.
        expires_at: None,
    }
}

/// The index entry that marks a message as urgent: the message `before` stamped writes earlier in the commit.
pub(crate) fn urgent(keys: &TopicKeys, before: usize) -> Write {
    let before = u32::try_from(before).unwrap_or(u32::MAX);
    Write::PutStamped {
        prefix: keys.urgent.clone(),
        suffix: Bytes::new(),
        value: Urgent { before }.encode_record(),
        expires_at: None,
    }
}

/// Counts messages as published.
pub(crate) fn count(keys: &TopicKeys, messages: usize) -> Write {
    let delta = i64::try_from(messages).unwrap_or(i64::MAX);
    Write::Add { key: keys.tally.clone(), delta }
}

/// The write of the topic's record.
pub(crate) fn exists(keys: &TopicKeys) -> Write {
    Write::Put { key: keys.topic.clone(), value: Topic {}.encode_record(), expires_at: None }
}

/// The write that stores a message until it is `due`.
pub(crate) fn store_delayed(broker: &str, later: Later, due: Wall) -> Write {
    Write::PutStamped {
        prefix: LATER.start_with(&(broker.to_owned(), due.0)),
        suffix: Bytes::new(),
        value: later.encode_record(),
        expires_at: None,
    }
}

/// A referrer for each message among `writes` that has a blob. They must be the next stamped writes of the same commit.
pub(crate) fn referrers(writes: &[Write]) -> Vec<Write> {
    let mut referrers = Vec::new();
    let mut distance = 0;
    // Backwards, so that the distance between a message and its referrer only grows.
    for write in writes.iter().rev() {
        let (key, value, before) = match write {
            Write::Put { key, value, .. } => (key, value, None),
            Write::PutStamped { prefix, value, .. } => {
                distance += 1;
                (prefix, value, Some(distance))
            }
            _ => continue,
        };
        if let Some(blob) = blob_in_row(key, value) {
            distance += 1;
            referrers.push(Write::PutStamped {
                prefix: REFERRERS.start_with(&(blob.name,)),
                suffix: Bytes::new(),
                value: Referrer { key: key.clone(), before }.encode_record(),
                expires_at: None,
            });
        }
    }
    referrers
}

/// The writes of one commit that deletes from the front of a topic.
#[derive(Default)]
pub(crate) struct Deletions {
    pub(crate) writes: Vec<Write>,
    /// Whether another commit may find more to delete.
    pub(crate) has_more: bool,
}
