//! [`TopicLog`]: appends to a topic as the store sees them, so that it can repeat them in another namespace.

use crate::{
    tables::{LATER, MESSAGES, Message, PARKED, TopicKeys, blob_in_row, is_urgent},
    writes,
};
use bytes::Bytes;
use outrigger_keyspace::{KeyRange, Record, StoreFault, Write};
use outrigger_server::ownership::StoredRow;
use std::collections::BTreeMap;

/// The log of one topic.
#[derive(Debug)]
pub struct TopicLog {
    broker: String,
    topic: String,
    keys: TopicKeys,
}

impl TopicLog {
    /// Metadata of a copy: the namespace that has published the event.
    pub const SENDER: &'static str = "grant.sender";
    /// How the reason ends when a grant refuses an event with a claim check.
    pub const NO_CLAIM_CHECKS: &'static str =
        "is granted to another namespace, so its events must be too small for the claim check";
    /// How the reason ends when events do not fit into one commit together with their copies.
    pub const NO_ROOM_FOR_COPIES: &'static str = "is granted to other namespaces, and a publish may have at most 259 MiB together with all its copies";
    /// How the reason ends when a grant refuses an append to a stream.
    pub const NO_STREAMS: &'static str = "cannot hold streams in a namespace that receives it by a grant: the copies are in no stream, and could never be erased";

    /// The reason, if `fault` is one of those refusals, which no retry ends.
    ///
    /// The store's protocol can report them only as an outage with a text, so these texts must not change.
    #[must_use]
    pub fn refusal_in(fault: &StoreFault) -> Option<&str> {
        let StoreFault::Unavailable(why) = fault else { return None };
        let endings = [Self::NO_CLAIM_CHECKS, Self::NO_ROOM_FOR_COPIES, Self::NO_STREAMS];
        endings.iter().any(|ending| why.ends_with(ending)).then_some(why.as_str())
    }

    /// The log that a row is destined for, if the row is a delayed message with a claim check.
    #[must_use]
    pub fn of_delayed_claim_check(key: &[u8], value: &Bytes) -> Option<Self> {
        blob_in_row(key, value).and_then(|_| Self::of_delayed(key, value))
    }

    /// The log that a row is destined for, if the row is a delayed message.
    #[must_use]
    pub fn of_delayed(key: &[u8], value: &Bytes) -> Option<Self> {
        let mut row = StoredRow::new(key, value).ok().filter(|row| row.table == LATER.number())?;
        Some(Self::new(&row.text().ok()?, &LATER.decode(value.clone()).ok()?.topic))
    }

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

    /// The key of the counter of all messages that were ever appended to it.
    #[must_use]
    pub fn counter_key(&self) -> &Bytes {
        &self.keys.tally
    }

    /// The keys of the delayed messages of its broker.
    #[must_use]
    pub fn delayed_of_broker(&self) -> KeyRange {
        LATER.range(&(self.broker.clone(),))
    }

    /// Whether the `value` at one of those keys is a message for this topic.
    #[must_use]
    pub fn has_delayed(&self, value: &Bytes) -> bool {
        LATER.decode(value.clone()).is_ok_and(|later| later.topic == self.topic)
    }

    /// Whether a stored message can be copied. The payload of a claim check cannot: it is deleted with the original.
    #[must_use]
    pub fn can_copy(message: &Bytes) -> bool {
        MESSAGES.decode(message.clone()).is_ok_and(|message| message.blob.is_none())
    }

    /// The stored `message` with the note that it comes from the namespace `sender`.
    #[must_use]
    pub fn sent_by(message: &Bytes, sender: &str) -> Bytes {
        let metadata = BTreeMap::from([(Self::SENDER.to_owned(), sender.to_owned())]);
        let note = Message { metadata, ..Message::default() }.encode_record();
        // Protocol buffers merge when they are joined, which also keeps the fields of later releases.
        [&message[..], &note[..]].concat().into()
    }

    /// Whether the row `key` has one of its messages: in the log, or parked for a group.
    #[must_use]
    pub fn has_message_at(&self, key: &[u8]) -> bool {
        key.starts_with(self.start())
            || key.starts_with(&PARKED.start_with(&(self.broker.clone(), self.topic.clone())))
    }

    /// The writes that append copies of the stored `messages`.
    #[must_use]
    pub fn copies(&self, messages: &[Bytes]) -> Vec<Write> {
        let mut writes =
            vec![writes::exists(&self.keys), writes::count(&self.keys, messages.len())];
        for stored in messages {
            writes.push(writes::append(&self.keys, stored.clone()));
            if is_urgent(stored) {
                writes.push(writes::urgent(&self.keys, 1));
            }
        }
        writes
    }
}

/// The topic to which a stamped write appends `message`, if `prefix` is that of a topic.
pub(crate) fn appended_topic(prefix: &[u8], message: &Bytes) -> Option<String> {
    let mut row =
        StoredRow::new(prefix, message).ok().filter(|row| row.table == MESSAGES.number())?;
    let _broker = row.text().ok()?;
    row.text().ok()
}
