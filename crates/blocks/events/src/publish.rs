//! Publishing: validates messages and encodes them as the writes of one commit.
//!
//! A publish reads only for message ids, and when delayed messages are due (`later.rs`). The key of a message ends with the stamp of its commit, which the engine
//! fills in, and additions to the counter of published messages never conflict. So any number of publishers can write
//! to one topic, and another block can include the writes in its own commit.

use crate::{
    broker::Broker,
    claim_check::{self, granted::granted_topics, referrers},
    error::{IllegalName, PublishError},
    later::is_delayed,
    limits::{BULK_BYTES_MAX, BULK_MESSAGES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX},
    message::{NewMessage, Once, PUBLISHER},
    once,
    tables::{Blob, LATER, Later, Message, Topic, TopicKeys, Urgent, is_urgent},
};
use bytes::Bytes;
use outrigger_kernel::{
    BoxFuture, Deadline, Mono, Wall,
    logical::{self, HybridStamp},
    within,
};
use outrigger_keyspace::{Record, Stamp, Write};
use outrigger_work::idempotency::Receipt;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
};

/// Bytes that the key space counts for each key in addition to its length.
const KEY_OVERHEAD: usize = 32;
/// Most topics in [`KnownTopics`]; beyond, it is cleared.
const KNOWN_TOPICS_MAX: usize = 10_000;

impl Broker {
    /// Appends `messages` to `topic` in one commit: all of them, durably and in this order, or none. Returns their
    /// stamps; none if the messages are discarded because the topic has no subscription
    /// ([`crate::BrokerSettings::keeps_without_subscribers`]). A duplicate gets the stamp of the original, and a delayed message
    /// the stamp under which it waits.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub async fn publish(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        deadline: Deadline,
    ) -> Result<Vec<Stamp>, PublishError> {
        self.publish_with(topic, messages, None, deadline).await
    }

    /// Like [`Broker::publish`], and stores an idempotency key in the same commit. If that is taken, nothing is published.
    pub(crate) async fn publish_with(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        receipt: Option<&Receipt>,
        deadline: Deadline,
    ) -> Result<Vec<Stamp>, PublishError> {
        let count = u16::try_from(messages.len()).unwrap_or(u16::MAX);
        let dues = self.shared.delayed.dues_with_keys(&messages);
        let (mut prepared, announce) = self.prepare(topic, messages, deadline).await?;
        if prepared.is_immediate() && !self.shared.keeps(topic) {
            prepared.writes.clear();
        }
        if prepared.writes.is_empty() && receipt.is_none() {
            return Ok(Vec::new());
        }
        let places = if receipt.is_some() || prepared.ids.iter().any(Option::is_some) {
            // Boxed, like the other rare paths: the future of a publish is copied several times.
            Box::pin(once::publish(&self.shared, topic, (&prepared, receipt), announce, deadline))
                .await?
        } else {
            let writes = std::mem::take(&mut prepared.writes);
            let writes = prepared.finish_writes(writes, announce);
            let world = &**self.shared.space.world();
            let commit = within(world, deadline, self.shared.space.write(writes)).await;
            let commit = commit.map_err(|elapsed| PublishError::Unknown(elapsed.to_string()))??;
            (0..count).map(|index| commit.stamp(index)).collect()
        };
        if announce && !places.is_empty() {
            self.shared.known_topics.insert(topic, prepared.keys);
        }
        if !dues.is_empty() {
            Box::pin(self.shared.delayed.settle(topic, dues)).await;
        }
        Ok(places)
    }

    /// Returns the writes of a publish, for a block to include in its own commit: an order and its event, for example,
    /// become durable together or not at all. Each message is one stamped write, in the given order; there are none for
    /// messages that [`Broker::publish`] would discard. Message ids are ignored: the caller must prevent a repeated
    /// commit.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn plan<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
    ) -> BoxFuture<'a, Result<Vec<Write>, PublishError>> {
        Box::pin(async move {
            let (mut prepared, announce) =
                self.prepare(topic, messages, Deadline(Mono(u64::MAX))).await?;
            if prepared.is_immediate() && !self.shared.keeps(topic) {
                return Ok(Vec::new());
            }
            let writes = std::mem::take(&mut prepared.writes);
            Ok(prepared.finish_writes(writes, announce))
        })
    }

    /// Encodes `messages` and uploads large payloads. Also returns whether the topic's record has to be written.
    async fn prepare(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        deadline: Deadline,
    ) -> Result<(Prepared, bool), PublishError> {
        check_name("broker", &self.shared.name)?;
        let keys = self.shared.known_topics.get(topic);
        let announce = keys.is_none();
        let world = &**self.shared.space.world();
        let mut threshold = self.shared.claim_checks().threshold_bytes();
        if threshold.is_some_and(|bytes| messages.iter().any(|it| it.data.len() > bytes))
            && Box::pin(self.is_granted(topic, deadline)).await?
        {
            threshold = None;
        }
        let now = logical::stamp(world, world.wall());
        let delayed = &self.shared.delayed;
        let is_behind = delayed.may_overtake(&messages, now.wall())
            && !Box::pin(delayed.catch_up(topic, &messages, now.wall())).await;
        let offload = |data: &[u8]| (data.len() > threshold?).then(|| Blob::new(world, data));
        let name = &self.shared.name;
        let prepared = Prepared::new(name, topic, keys, messages, (now, is_behind), offload)?;
        if !prepared.uploads.is_empty() {
            Box::pin(claim_check::upload(&self.shared, &prepared.uploads, deadline)).await?;
        }
        Ok((prepared, announce))
    }

    async fn is_granted(&self, topic: &str, deadline: Deadline) -> Result<bool, PublishError> {
        let granted = within(&**self.space().world(), deadline, granted_topics(&self.shared)).await;
        let granted = granted.map_err(|late| PublishError::Unavailable(late.to_string()))??;
        Ok(granted.contains(topic))
    }
}

/// Cache of the keys of topics whose [`Topic`] record is committed, so that a publish need not write it again.
#[derive(Default)]
pub(crate) struct KnownTopics(Mutex<HashMap<Box<str>, Arc<TopicKeys>>>);

impl KnownTopics {
    fn get(&self, topic: &str) -> Option<Arc<TopicKeys>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(topic).cloned()
    }

    fn insert(&self, topic: &str, keys: Arc<TopicKeys>) {
        let mut topics = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if topics.len() >= KNOWN_TOPICS_MAX {
            topics.clear();
        }
        topics.insert(topic.into(), keys);
    }
}

/// Messages encoded as writes.
pub(crate) struct Prepared {
    pub(crate) keys: Arc<TopicKeys>,
    /// One for each message.
    pub(crate) writes: Vec<Write>,
    /// The id of each message that has one.
    pub(crate) ids: Vec<Option<Once>>,
    /// Whether any message is urgent.
    any_urgent: bool,
    /// Payloads that have to be in the blob store before the commit, by name.
    pub(crate) uploads: Vec<(String, Bytes)>,
}

impl Prepared {
    /// Prepares `messages` for `topic`, whose keys may be `known`. `offload` returns a reference for each payload that goes to
    /// the blob store. For `is_behind` see [`is_delayed`].
    pub(crate) fn new(
        broker: &str,
        topic: &str,
        known: Option<Arc<TopicKeys>>,
        messages: Vec<NewMessage>,
        (now, is_behind): (HybridStamp, bool),
        offload: impl Fn(&[u8]) -> Option<Blob>,
    ) -> Result<Self, PublishError> {
        check_name("topic", topic)?;
        if messages.len() > BULK_MESSAGES_MAX {
            return Err(PublishError::BulkTooMany { count: messages.len() });
        }
        let keys = known.unwrap_or_else(|| Arc::new(TopicKeys::new(broker, topic)));
        let mut writes = Vec::with_capacity(messages.len() + 2);
        let mut ids = Vec::new();
        let mut bytes = 0;
        let mut any_urgent = false;
        let mut uploads = Vec::new();
        for (index, mut message) in messages.into_iter().enumerate() {
            let id = message.once.as_ref().map_or("", |once| &once.id);
            for (what, text) in [("key", &*message.key), ("id", id)] {
                if text.len() > NAME_BYTES_MAX {
                    return Err(PublishError::TooLong { what, index, bytes: text.len() });
                }
            }
            if let Some(once) = &message.once {
                // The id is both read and written.
                bytes += 2 * (once.id.len() + keys.messages.len() + KEY_OVERHEAD);
            }
            ids.push(message.once.take());
            message.urgent &= message.key.is_empty();
            if message.urgent {
                any_urgent = true;
                bytes += keys.urgent.len() + Stamp::BYTES + 2 * KEY_OVERHEAD;
            }
            let due = message.not_before.filter(|_| is_delayed(&message, now.wall(), is_behind));
            let publisher = message.metadata.remove(PUBLISHER).unwrap_or_default();
            let mut message =
                Message { blob: offload(&message.data), ..Message::new(message, now) };
            let size = prost::Message::encoded_len(&message);
            if size > MESSAGE_BYTES_MAX {
                return Err(PublishError::MessageTooLarge { index, bytes: size });
            }
            if let Some(blob) = &message.blob {
                uploads.push((blob.name.clone(), std::mem::take(&mut message.data)));
            }
            let value = message.encode_record();
            bytes += size + publisher.len() + keys.messages.len() + Stamp::BYTES + KEY_OVERHEAD;
            writes.push(match due {
                None => append(&keys, value),
                Some(due) => {
                    store_delayed(broker, Later { publisher, ..Later::new(topic, value) }, due)
                }
            });
        }
        if bytes > BULK_BYTES_MAX {
            return Err(PublishError::BulkTooLarge { bytes });
        }
        Ok(Self { keys, writes, ids, any_urgent, uploads })
    }

    /// Adds the bookkeeping writes to `writes`, a subset of the prepared messages. With `announce`, the last write is
    /// the topic's record; callers leave that out if they know that it is committed.
    pub(crate) fn finish_writes(&self, mut writes: Vec<Write>, announce: bool) -> Vec<Write> {
        let count = writes.iter().filter(|write| self.appends(write)).count();
        if self.any_urgent {
            let is_urgent = |write: &Write| {
                self.appends(write)
                    && matches!(write, Write::PutStamped { value, .. } if is_urgent(value))
            };
            // Each message is one stamped write.
            for index in
                (0..writes.len()).filter(|&index| is_urgent(&writes[index])).collect::<Vec<_>>()
            {
                writes.push(urgent(&self.keys, writes.len() - index));
            }
        }
        if !self.uploads.is_empty() {
            writes.extend(referrers(&writes));
        }
        if count > 0 {
            writes.push(self::count(&self.keys, count));
        }
        if announce && !writes.is_empty() {
            writes.push(exists(&self.keys));
        }
        writes
    }

    /// Whether `write` appends to the topic now, rather than storing a delayed message.
    fn appends(&self, write: &Write) -> bool {
        matches!(write, Write::PutStamped { prefix, .. } if *prefix == self.keys.messages)
    }

    /// Whether no message is delayed.
    pub(crate) fn is_immediate(&self) -> bool {
        self.writes.iter().all(|write| self.appends(write))
    }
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

/// Rejects names that would make a bad key, log line or metric label.
pub(crate) fn check_name(what: &'static str, name: &str) -> Result<(), IllegalName> {
    if name.is_empty() {
        return Err(IllegalName::Empty { what });
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(IllegalName::TooLong { what, bytes: name.len() });
    }
    if name.chars().any(char::is_control) {
        return Err(IllegalName::Control { what, name: name.to_owned() });
    }
    Ok(())
}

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

#[cfg(test)]
mod tests {
    use super::{Prepared, check_name};
    use crate::{
        error::{IllegalName, PublishError},
        limits::{BULK_MESSAGES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX},
        message::NewMessage,
    };
    use bytes::Bytes;
    use outrigger_kernel::{Wall, logical::HybridStamp};
    use outrigger_keyspace::Write;

    fn now() -> (HybridStamp, bool) {
        (HybridStamp::first_of(Wall(1)), false)
    }

    fn message(bytes: usize) -> NewMessage {
        NewMessage { data: Bytes::from(vec![b'x'; bytes]), ..NewMessage::default() }
    }

    fn refusal(topic: &str, messages: Vec<NewMessage>) -> PublishError {
        Prepared::new("b", topic, None, messages, now(), |_| None).err().unwrap()
    }

    #[test]
    fn names_are_bounded() {
        check_name("topic", "orders/eu.v1 \u{fc}").unwrap();
        check_name("topic", &"x".repeat(NAME_BYTES_MAX)).unwrap();
        assert_eq!(check_name("topic", ""), Err(IllegalName::Empty { what: "topic" }));
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        let bytes = long.len();
        assert_eq!(check_name("group", &long), Err(IllegalName::TooLong { what: "group", bytes }));
        assert!(matches!(check_name("topic", "a\0b"), Err(IllegalName::Control { .. })));
    }

    #[test]
    fn every_limit_has_its_own_error() {
        let empty = PublishError::Topic(IllegalName::Empty { what: "topic" });
        assert_eq!(refusal("", vec![message(1)]), empty);
        let long = "x".repeat(NAME_BYTES_MAX + 1);
        let keyed = refusal("t", vec![NewMessage { key: long, ..message(1) }]);
        assert!(matches!(keyed, PublishError::TooLong { what: "key", index: 0, .. }), "{keyed}");
        let large = refusal("t", vec![message(1), message(MESSAGE_BYTES_MAX)]);
        assert!(matches!(large, PublishError::MessageTooLarge { index: 1, .. }), "{large}");
        let count = BULK_MESSAGES_MAX + 1;
        let many = refusal("t", vec![NewMessage::default(); count]);
        assert_eq!(many, PublishError::BulkTooMany { count });
        let heavy = refusal("t", vec![message(MESSAGE_BYTES_MAX - 100); 3]);
        assert!(matches!(heavy, PublishError::BulkTooLarge { .. }), "{heavy}");
    }

    #[test]
    fn a_bulk_is_one_list_of_writes() {
        let plan = |messages, announce| {
            let mut prepared = Prepared::new("b", "t", None, messages, now(), |_| None).unwrap();
            let writes = std::mem::take(&mut prepared.writes);
            prepared.finish_writes(writes, announce)
        };
        let writes = plan(vec![message(1), message(2)], true);
        let stamped = writes.iter().filter(|write| matches!(write, Write::PutStamped { .. }));
        assert_eq!(stamped.count(), 2);
        assert!(writes.iter().any(|write| matches!(write, Write::Add { delta: 2, .. })));
        assert_eq!(writes.len(), 4);
        assert_eq!(plan(vec![message(1)], false).len(), 2);
        assert_eq!(plan(vec![], true), []);
    }
}
