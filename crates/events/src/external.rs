//! The interface that connectors implement for external brokers such as Kafka.
//!
//! A connector moves messages and remembers what the group is done with. Everything else is done here, the same for every
//! system: how many messages are in flight, when a failed one is tried again, when it is given up and where it goes then.
//!
//! ```text
//!   system --Reader::next--> messages.rs --driver.rs--> consumer
//!      ^                     waiting, failed               |
//!      +--Reader::settle--------- done <-------------------+ verdicts
//! ```

mod any;
mod dead_letters;
mod deduplication;
mod driver;
mod later;
mod messages;

pub use any::{AnyBroker, External, ForgetError};

use crate::{NewMessage, PublishError, SubscribeError};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// A broker that another system runs.
pub trait ExternalBroker: Send + Sync + 'static {
    /// Appends messages to `topic`, in their order. The system has them durably, as far as it promises that, when this
    /// returns.
    ///
    /// # Errors
    /// See [`PublishError`]. Of several messages, some may have been published.
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>>;

    /// Checks a message that is to be published later, when its publisher can no longer be told.
    ///
    /// # Errors
    /// Why [`ExternalBroker::publish`] would refuse it.
    fn check<'a>(
        &'a self,
        _topic: &'a str,
        _message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async { Ok(()) })
    }

    /// Reads `topic` as one of `group`. When this returns, the group gets every message published from now on.
    ///
    /// `member` names this subscription within the group: no other one has the name, and it has the same one again when its
    /// reader failed and is replaced. A system that knows its members hands it at once what it held.
    ///
    /// # Errors
    /// See [`SubscribeError`]; [`SubscribeError::External`] for what the system said. It is tried again.
    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>>;

    /// The broker as configured by the metadata of one subscription; `None` if the metadata change nothing.
    ///
    /// # Errors
    /// What is wrong with the metadata.
    fn for_subscription(
        &self,
        _metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, String> {
        Ok(None)
    }

    /// The name of `group` in the system, where the component's settings override it.
    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        group
    }

    /// How many messages of one subscription the app works on at once, where the component's settings say so.
    fn in_flight(&self) -> Option<u32> {
        None
    }

    /// Forgets a group that has no reader: its messages are not kept for it any more. Nothing, where the system sees to that.
    ///
    /// # Errors
    /// What went wrong, in words.
    fn forget<'a>(&'a self, topic: &'a str, group: &'a str) -> BoxFuture<'a, Result<(), String>> {
        let _ = (topic, group);
        Box::pin(async { Ok(()) })
    }
}

/// A reader of one topic, as one of its group. Dropping it leaves the group: what it has not settled is read again, by
/// others or later.
///
/// [`Reader::next`] is called once at a time; the other calls come while it waits. Unless the reader is given up, no call is
/// dropped before it has ended.
pub trait Reader: Send + Sync + 'static {
    /// The next messages, at most `max` of them. Waits until there is one; may answer none after some seconds.
    ///
    /// # Errors
    /// What went wrong, in words. The reader is useless then, and another one is made after a pause.
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, String>>;

    /// The group is done with these messages: they are never to be read again. Messages of one lane are settled in the order
    /// in which they were read, and others in any order: where the system knows only a position in a log, the connector moves
    /// it up to the first message that is not settled.
    ///
    /// # Errors
    /// As for [`Reader::next`]. The messages may be read again.
    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>>;

    /// These messages are still being worked on. Called every [`Reader::lease`] for a system that would give them to others
    /// otherwise.
    ///
    /// # Errors
    /// As for [`Reader::next`].
    fn keep(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), String>> {
        drop(receipts);
        Box::pin(async { Ok(()) })
    }

    /// How often the system wants a heartbeat for messages in flight; `None` for never.
    fn lease(&self) -> Option<Duration> {
        None
    }

    /// The last call before the reader is dropped in order: these messages were not handled, and others of the group may have
    /// them at once. Nothing, where the system finds that out by itself.
    fn give_back(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, ()> {
        drop(receipts);
        Box::pin(async {})
    }
}

/// By what a reader recognises a message that it has handed out: whatever it likes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Receipt {
    /// A partition, for example.
    pub group: u64,
    /// An offset, for example.
    pub number: u64,
}

/// A message that was read.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// To settle it by.
    pub receipt: Receipt,
    /// Its name within the topic: the same each time it is read, and no other message's. By it a message is recognised that
    /// comes again while it is worked on, or after it was done. Empty where the system has none.
    pub id: String,
    /// What was published, byte for byte.
    pub data: Bytes,
    /// What `data` is; empty where the system does not say.
    pub content_type: String,
    /// What the publisher attached.
    pub metadata: BTreeMap<String, String>,
    /// When it was published, where the system says.
    pub published_at: Option<Wall>,
    /// From when on it is not to be delivered any more, where the system says.
    pub expires_at: Option<Wall>,
    /// Messages of one lane are handled one after the other, in the order in which they were read. `None` for one that
    /// waits for no other.
    pub lane: Option<u64>,
    /// Why `data` could not be decoded. Such a message is dead-lettered without a delivery.
    pub damage: Option<String>,
}
