//! The interface that connectors implement for external brokers such as Kafka.
//!
//! A connector moves messages and records which of them the group has settled. The rest is done in `external/`, the same for
//! every system: in-flight limits, retries and dead letters.

use crate::{
    dead_letter::Cause,
    error::{PublishError, SubscribeError},
    message::NewMessage,
    subscription::SubscribeOptions,
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_work::Streak;
use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

/// A broker that another system runs.
pub trait ExternalBroker: Send + Sync + 'static {
    /// Appends messages to `topic`, in order. When this returns they are durable, as far as the system guarantees that.
    ///
    /// # Errors
    /// See [`PublishError`]. A system that takes messages one by one must tell the result of each, with
    /// [`PublishError::of_each`]: a message that is reported as failed is sent again.
    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>>;

    /// Publishes messages that have waited in the store since they were [checked](ExternalBroker::check). What has changed
    /// meanwhile, such as the topic's schema, should not refuse them.
    ///
    /// # Errors
    /// As [`ExternalBroker::publish`].
    fn publish_stored<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        self.publish(topic, messages, due)
    }

    /// Validates a message that is published later, while an error can still be returned to its publisher.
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

    /// Whether `topic` keeps only the last message of each key, so that a redrive would replace a later one. `false` if the
    /// system does not tell.
    fn is_compacted<'a>(&'a self, _topic: &'a str) -> BoxFuture<'a, bool> {
        Box::pin(async { false })
    }

    /// Opens a reader of `topic` as a member of `group`. When this returns, the group gets every message published from
    /// now on.
    ///
    /// `member` is the unique name of this subscription within the group, and stays the same when a failed reader is
    /// replaced. A system that tracks members can then redeliver the member's unsettled messages at once.
    ///
    /// # Errors
    /// See [`SubscribeError`]; [`SubscribeError::External`] carries the system's error. The call is retried.
    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>>;

    /// The topics whose names begin with `prefix`, and perhaps others. A topic pattern polls this, and reads each topic that matches.
    ///
    /// # Errors
    /// [`ListTopicsError::Unsupported`] also if a new group would miss the events that a topic got before it was listed.
    fn list_topics<'a>(
        &'a self,
        prefix: &'a str,
    ) -> BoxFuture<'a, Result<Vec<String>, ListTopicsError>> {
        let _ = prefix;
        let remedy = "subscribe to each topic by its name".to_owned();
        Box::pin(async { Err(ListTopicsError::Unsupported(remedy)) })
    }

    /// Whether [`read`](Self::read) takes one of MQTT's topic filters in place of a topic. The topics of a pattern are then not listed.
    fn takes_topic_filters(&self) -> bool {
        false
    }

    /// The topic to which `message` was published, if a topic filter has read it.
    fn topic_of<'a>(&self, _message: &'a Received) -> Option<&'a str> {
        None
    }

    /// Whether the app's group ends with its last reader, so that it can be missing after any restart.
    fn has_temporary_groups(&self) -> bool {
        false
    }

    /// Whether a new group has chosen where it begins, and the system has yet to store that. If the runtime stopped now, the next
    /// would choose a later position, and skip the messages in between.
    fn is_storing_first_position(&self) -> bool {
        false
    }

    /// The broker as configured by the metadata of one subscription; `None` if the metadata change nothing.
    ///
    /// # Errors
    /// A description of the invalid metadata.
    fn for_subscription(
        &self,
        _metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        Ok(None)
    }

    /// As [`ExternalBroker::for_subscription`], for a system that needs more of the `options` than their metadata.
    ///
    /// # Errors
    /// A description of the invalid options.
    fn for_options(
        &self,
        options: &SubscribeOptions,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        self.for_subscription(&options.metadata)
    }

    /// Whether the system keeps a message that is [given up](Reader::give_up) for `cause`, as in a dead-letter queue of its own.
    fn takes_back(&self, _cause: Cause) -> bool {
        false
    }

    /// Whether there is metadata such as `messageID` for a property of this system's messages, which need not be unique. Only the
    /// exact spelling `messageId` then asks for deduplication.
    fn has_id_property(&self) -> bool {
        false
    }

    /// Whether the component asks for unlimited retries, whatever the policy says, unless there is a dead-letter topic.
    fn retries_for_ever(&self) -> bool {
        false
    }

    /// The name of `group` in the system, where the component's settings override it.
    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        group
    }

    /// The in-flight limit of a subscription, given the `general` one that any component may name. If the component also
    /// names the system's own limit, the smaller applies.
    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        general
    }

    /// The system's own default limit, if it has one and the component does not replace it. A bulk subscription may exceed that.
    fn default_in_flight(&self) -> Option<u32> {
        None
    }

    /// How long a batch of up to `messages` may wait to fill, if the system can hold back the rest of it until the first are settled.
    fn batch_wait_max(&self, _messages: u32) -> Option<Duration> {
        None
    }

    /// Whether the component asks for the order of the whole topic. All messages then share one lane, so a failed one holds
    /// back the later ones.
    fn is_ordered(&self) -> bool {
        false
    }

    /// Deletes a group that has no reader, so that messages are no longer kept for it. The default does nothing, for
    /// systems that clean up themselves.
    ///
    /// # Errors
    /// The system's error message.
    fn forget<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), ConnectorError>> {
        let _ = (topic, group);
        Box::pin(async { Ok(()) })
    }

    /// Whether it has [`delete_group`](Self::delete_group). That is safe only if no other process can read as one of its groups.
    fn deletes_groups(&self) -> bool {
        false
    }

    /// Like [`forget`](Self::forget), but for a group that an operator names.
    ///
    /// # Errors
    /// See [`DeleteGroupError`].
    fn delete_group<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), DeleteGroupError>> {
        let _ = (topic, group);
        Box::pin(async { Err(DeleteGroupError::Unsupported) })
    }
}

/// A group member's reader of one topic. Dropping it leaves the group: its unsettled messages are read again, by other
/// members or later.
///
/// Calls of [`Reader::next`] never overlap; other calls may run while it waits. No call is cancelled unless the reader
/// is being discarded.
pub trait Reader: Send + Sync + 'static {
    /// Receives up to `max` messages. Waits for the first; may return none after a few seconds.
    ///
    /// # Errors
    /// The system's error message. The reader is then discarded, and a new one is opened after a backoff.
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>>;

    /// Whether the reader owns its lanes, and itself limits the unsettled messages of each. It is then read regardless of
    /// how many messages wait, since the next ones may be of a lane that has none.
    fn limits_lanes(&self) -> bool {
        false
    }

    /// Announces an attempt to handle a message; [`Reader::settle`] or [`Reader::put_off`] follows. Until then a system
    /// that moves lanes between members can hold the lane back.
    ///
    /// Returns `false` if the lane has been taken from this member. Then no waiting message with the same
    /// [`Receipt::group`] may be handled or settled.
    fn begin(&self, _receipt: Receipt) -> bool {
        true
    }

    /// An attempt has ended without a result: the message waits again, and so do the later ones of its lane.
    fn put_off(&self, _receipt: Receipt) {}

    /// Announces that a message was given up without a dead-letter topic; [`Reader::settle`] follows.
    fn give_up(&self, _receipt: Receipt, _cause: Cause) {}

    /// Settles messages, so that the group never reads them again. Messages of one lane are settled in the order in
    /// which they were read, others in any order: if the system stores only an offset, the connector advances it to the
    /// first unsettled message.
    ///
    /// # Errors
    /// As for [`Reader::next`]. The messages may be read again.
    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>>;

    /// Extends the lease of messages in flight. Called every [`Reader::lease`], for systems that would otherwise
    /// redeliver them.
    ///
    /// # Errors
    /// As for [`Reader::next`].
    fn keep(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        drop(receipts);
        Box::pin(async { Ok(()) })
    }

    /// The failures that keep messages from the reader although it has not failed, since it waits for them to pass.
    fn stall(&self) -> Streak {
        Streak::default()
    }

    /// Whether [`Reader::keep`] and [`Reader::settle`] are to get the receipts of readers that this one has replaced. It ignores
    /// those that are no longer valid. Otherwise their messages are kept and settled only once they are read again.
    fn takes_earlier_receipts(&self) -> bool {
        false
    }

    /// How often the system wants a heartbeat for messages in flight; `None` for never.
    fn lease(&self) -> Option<Duration> {
        None
    }

    /// Whether the reader may leave its group while the app is down: not if the system would then delete the group's messages.
    /// The question is repeated at every [`Reader::lease`]. A reader that may not leave is replaced at once if it fails.
    fn may_leave(&self) -> bool {
        true
    }

    /// The last call at a graceful shutdown: releases unhandled messages to other members of the group at once. The
    /// default does nothing, for systems that detect this themselves.
    fn give_back(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, ()> {
        drop(receipts);
        Box::pin(async {})
    }
}

/// A reader's handle of a received message; the reader chooses the meaning of the fields.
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
    /// The handle for settling it.
    pub receipt: Receipt,
    /// Its unique id within the topic, the same each time it is read. Used to detect a redelivery of a message that is
    /// in flight or already handled. Empty if the system has no ids.
    pub id: String,
    /// The published bytes.
    pub data: Bytes,
    /// The media type of `data`; empty if the system does not carry it.
    pub content_type: String,
    /// The publisher's metadata.
    pub metadata: BTreeMap<String, String>,
    /// What `metadata` cannot express, such as bytes or repeated names, in a form of the connector's choice. Consumers do not
    /// see it. The connector gets it back with a dead letter or a redrive, as [`ORIGINAL`](crate::dead_letter::ORIGINAL).
    pub original: Option<String>,
    /// When it was published, if the system records that.
    pub published_at: Option<Wall>,
    /// When it expires, if the system records that.
    pub expires_at: Option<Wall>,
    /// Messages of one lane are handled one after the other, in the order in which they were read. `None` for an
    /// unordered message.
    pub lane: Option<u64>,
    /// Why `data` could not be decoded. Such a message is dead-lettered without a delivery.
    pub damage: Option<String>,
    /// The system's own rules for attempts at it, which apply beside the subscription's.
    pub redelivery: Option<Redelivery>,
}

/// How often and how soon a system wants a failed message to be tried again.
#[derive(Clone, Debug, Default)]
pub struct Redelivery {
    /// The most attempts; one is always made.
    pub attempts_max: Option<u32>,
    /// Whether the system would not deliver the message again if it were given back.
    pub is_last: bool,
    /// The least pause after the first failure, the second and so on. The last one stands for all later ones.
    pub pauses: Arc<[Duration]>,
}

impl Redelivery {
    /// The least pause after `failed` attempts; `None` if no further one is allowed.
    pub(crate) fn pause(&self, failed: u32) -> Option<Duration> {
        let pause = self.pauses.iter().take(failed as usize).next_back();
        self.attempts_max.is_none_or(|max| failed < max).then(|| pause.copied().unwrap_or_default())
    }
}

/// Why a connector has failed. The block treats all causes alike, and shows the text, which contains no secrets.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ConnectorError(Box<dyn Error + Send + Sync>);

impl ConnectorError {
    /// Wraps the connector's own error.
    #[must_use]
    pub fn new(error: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self(error.into())
    }
}

/// Why an operator's deletion of a group has not succeeded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DeleteGroupError {
    /// The broker's own tools are for that.
    #[error("this broker's groups are deleted with its own tools")]
    Unsupported,
    /// The app cannot have a group or a topic of that name.
    #[error("{0}")]
    Invalid(String),
    /// The broker does not know the group.
    #[error(
        "the broker has no such group; a trigger's group ends with its saga's first name, and then with its own name if it has one"
    )]
    NotFound,
    /// The group has a consumer.
    #[error("the group still reads the topic")]
    InUse,
    /// A trigger of this topic exists, but has no consumer at present.
    #[error(
        "a saga or workflow has not subscribed to {0} yet, and may want these events; try again once it has"
    )]
    NotSubscribed(String),
    /// The group gets no new events, but other events stand in the way of its old ones.
    #[error("{0}")]
    Blocked(String),
    /// A part of the work may be done, and the request can be repeated.
    #[error("{0}")]
    Failed(String),
}

/// Why a broker has not listed its topics.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ListTopicsError {
    /// The broker, or the component's settings, cannot serve topic patterns. The text says what to do.
    #[error("{0}")]
    Unsupported(String),
    /// The system's error message. The call is retried.
    #[error("{0}")]
    Failed(String),
}
