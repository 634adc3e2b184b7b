//! Validates the messages of a publish, and encodes them as the writes of one commit.

use crate::{
    error::PublishError,
    later::is_delayed,
    limits::{BULK_BYTES_MAX, BULK_MESSAGES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX},
    message::{NewMessage, Once, PUBLISHER},
    names::check_name,
    tables::{Blob, Later, Message, TopicKeys, is_urgent},
    writes::{append, count, exists, referrers, store_delayed, urgent},
};
use bytes::Bytes;
use outrigger_kernel::logical::HybridStamp;
use outrigger_keyspace::{Record, Stamp, Write};
use std::sync::Arc;

/// Bytes that the key space counts for each key in addition to its length.
const KEY_OVERHEAD: usize = 32;

/// When messages are published.
#[derive(Clone, Copy)]
pub(crate) struct PublishTime {
    pub(crate) now: HybridStamp,
    /// See [`is_delayed`].
    pub(crate) is_behind: bool,
}

/// Messages encoded as writes.
pub(crate) struct PreparedPublish {
    pub(crate) keys: Arc<TopicKeys>,
    /// One for each message.
    pub(crate) writes: Vec<Write>,
    /// The id of each message that has one.
    pub(crate) ids: Vec<Option<Once>>,
    /// Whether the publisher had not cached the topic's keys, so that the topic's record has to be written.
    pub(crate) is_new_topic: bool,
    /// Whether any message is urgent.
    any_urgent: bool,
    /// Payloads that have to be in the blob store before the commit, by name.
    pub(crate) uploads: Vec<(String, Bytes)>,
}

impl PreparedPublish {
    /// Prepares `messages` for `topic`, whose keys may be cached. `offload` returns a reference for each payload that goes to
    /// the blob store.
    pub(crate) fn new(
        broker: &str,
        topic: &str,
        cached_keys: Option<Arc<TopicKeys>>,
        messages: Vec<NewMessage>,
        PublishTime { now, is_behind }: PublishTime,
        offload: impl Fn(&[u8]) -> Option<Blob>,
    ) -> Result<Self, PublishError> {
        check_name("topic", topic)?;
        if messages.len() > BULK_MESSAGES_MAX {
            return Err(PublishError::BulkTooMany { count: messages.len() });
        }

        let is_new_topic = cached_keys.is_none();
        let keys = cached_keys.unwrap_or_else(|| Arc::new(TopicKeys::new(broker, topic)));
        let mut writes = Vec::with_capacity(messages.len() + 2);
        let mut ids = Vec::with_capacity(messages.len());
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

            let due =
                if is_delayed(&message, now.wall(), is_behind) { message.not_before } else { None };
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
        Ok(Self { keys, writes, ids, is_new_topic, any_urgent, uploads })
    }

    /// Adds the bookkeeping writes to `writes`, a subset of the prepared messages. With `announce`, the last write is
    /// the topic's record; callers leave that out if they know that it is committed.
    pub(crate) fn finish_writes(&self, mut writes: Vec<Write>, announce: bool) -> Vec<Write> {
        let appended = writes.iter().filter(|write| self.appends(write)).count();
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
        if appended > 0 {
            writes.push(count(&self.keys, appended));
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

/// Whether `message` has no option that changes the writes of its publish, and no part that is too long for itself.
pub(super) fn is_simple(message: &NewMessage) -> bool {
    // All fields are named, so that a new one cannot be overlooked.
    let NewMessage {
        key,
        metadata,
        urgent,
        once,
        not_before,
        data: _,
        content_type: _,
        expires_at: _,
        removes: _,
    } = message;
    !urgent
        && once.is_none()
        && not_before.is_none()
        && key.len() <= NAME_BYTES_MAX
        && !metadata.contains_key(PUBLISHER)
}

/// The writes that [`PreparedPublish`] comes to for one [simple](is_simple) message without a blob, in a topic that is known.
pub(super) fn simple_writes(
    keys: &TopicKeys,
    message: NewMessage,
    now: HybridStamp,
) -> Result<Vec<Write>, PublishError> {
    let value = Message::new(message, now).into_stored();
    if value.len() > MESSAGE_BYTES_MAX {
        return Err(PublishError::MessageTooLarge { index: 0, bytes: value.len() });
    }
    Ok(vec![append(keys, value), count(keys, 1)])
}

#[cfg(test)]
mod tests {
    use super::{PreparedPublish, PublishTime, check_name, is_simple, simple_writes};
    use crate::{
        error::{IllegalName, PublishError},
        limits::{BULK_MESSAGES_MAX, MESSAGE_BYTES_MAX, NAME_BYTES_MAX},
        message::{NewMessage, Once, PUBLISHER},
        tables::TopicKeys,
    };
    use bytes::Bytes;
    use outrigger_kernel::{Wall, logical::HybridStamp};
    use outrigger_keyspace::Write;
    use std::time::Duration;

    fn now() -> PublishTime {
        PublishTime { now: HybridStamp::first_of(Wall(1)), is_behind: false }
    }

    fn message(bytes: usize) -> NewMessage {
        NewMessage { data: Bytes::from(vec![b'x'; bytes]), ..NewMessage::default() }
    }

    fn refusal(topic: &str, messages: Vec<NewMessage>) -> PublishError {
        PreparedPublish::new("b", topic, None, messages, now(), |_| None).err().unwrap()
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
    fn a_simple_message_has_the_same_writes_either_way() {
        let metadata = [("a".to_owned(), "b".to_owned())].into();
        let keyed = NewMessage {
            key: "k".to_owned(),
            metadata,
            expires_at: Some(Wall(9)),
            removes: true,
            ..message(0)
        };
        let keys = TopicKeys::new("b", "t");
        for simple in [message(200), keyed, message(MESSAGE_BYTES_MAX)] {
            assert!(is_simple(&simple));
            let prepared =
                PreparedPublish::new("b", "t", None, vec![simple.clone()], now(), |_| None);
            let expected =
                prepared.map(|prepared| prepared.finish_writes(prepared.writes.clone(), false));
            assert_eq!(simple_writes(&keys, simple, now().now), expected);
        }
    }

    #[test]
    fn options_that_need_more_steps_are_not_simple() {
        let once = Some(Once { id: "a".to_owned(), within: Duration::ZERO });
        for other in [
            NewMessage { urgent: true, ..message(1) },
            NewMessage { once, ..message(1) },
            NewMessage { not_before: Some(Wall(0)), ..message(1) },
            NewMessage { key: "x".repeat(NAME_BYTES_MAX + 1), ..message(1) },
            NewMessage {
                metadata: [(PUBLISHER.to_owned(), "app".to_owned())].into(),
                ..message(1)
            },
        ] {
            assert!(!is_simple(&other), "{other:?}");
        }
    }

    #[test]
    fn a_bulk_is_one_list_of_writes() {
        let plan = |messages, announce| {
            let mut prepared =
                PreparedPublish::new("b", "t", None, messages, now(), |_| None).unwrap();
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
