//! Brokers that pluggable components offer.

use super::{
    channel::{CallFailure, Channel, MESSAGE_BYTES_MAX},
    companion::{self, service_bus},
    connection::Link,
    groups,
};
use futures_util::{
    FutureExt, StreamExt,
    future::{Either, select},
    stream,
};
use outrigger_events::{
    ConnectorError, DeleteGroupError, ExternalBroker, NewMessage, PublishError, Reader, Receipt,
    Received, SubscribeError, SubscribeOptions,
    dead_letter::{Cause, REDRIVE_GROUP},
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_proto::components::v1::{self as pb, pub_sub_client::PubSubClient};
use outrigger_resources::is_topic_pattern;
use outrigger_work::Streak;
use std::{
    collections::{BTreeMap, HashMap},
    hash::{DefaultHasher, Hash, Hasher},
    pin::Pin,
    sync::Arc,
    time::Duration,
};
use tokio::sync::{Mutex, mpsc, watch};
use tonic::{Code, Request, Response, Status, Streaming};

/// How long a component has to refuse a subscription. The protocol does not confirm one.
const SUBSCRIBE_WAIT: Duration = Duration::from_millis(300);
/// How long the companion has to confirm a subscription, for which it may first create a queue.
const CONFIRM_WITHIN: Duration = Duration::from_secs(60);
/// Capacity of the queue of acknowledgements.
const ACKS_MAX: usize = 1024;
/// How long a batch waits to fill if the broker may be waiting for acknowledgements. Events that were fetched together arrive within it.
const SHORT_BATCH_WAIT: Duration = Duration::from_millis(20);
/// Metadata of `PullMessages` that asks the companion to fetch up to this many events of a session at once.
const BATCH_HEADER: &str = "x-subscription-batch";
/// The metadata with the topic of a message that a topic filter has read. Kafka's messages have the same.
const TOPIC: &str = "__topic";

/// A broker behind a socket.
pub(crate) struct PluggableBroker {
    link: Arc<Link>,
    /// The metadata of the subscription that reads from this broker.
    metadata: BTreeMap<String, String>,
    /// The size of that subscription's batches, if it has any.
    batch_messages: Option<u32>,
}

fn client(channel: Channel) -> PubSubClient<Channel> {
    PubSubClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX)
}

/// Whether a message that is given up for `cause` is reported as failed. An acknowledgement would keep it from the broker's
/// own dead-letter queue.
fn takes_back(link: &Link, cause: Cause) -> bool {
    matches!(cause, Cause::Exhausted | Cause::Crashed)
        && link.companion_type().is_some_and(companion::has_dead_letters)
}

impl PluggableBroker {
    pub(crate) fn new(link: Arc<Link>) -> Self {
        Self { link, metadata: BTreeMap::new(), batch_messages: None }
    }

    fn reads_sessions(&self) -> bool {
        self.link
            .companion_type()
            .is_some_and(|type_name| companion::reads_sessions(type_name, &self.metadata))
    }

    fn handlers_max(&self) -> Option<u32> {
        companion::handlers_max(self.link.companion_type()?, self.link.settings())
    }

    fn to_publish(&self, metadata: BTreeMap<String, String>) -> BTreeMap<String, String> {
        if self.link.companion_type().is_some_and(companion::is_service_bus) {
            return service_bus::to_publish(metadata);
        }
        metadata
    }

    async fn publish_one(
        &self,
        topic: &str,
        message: NewMessage,
        due: Deadline,
    ) -> Result<(), CallFailure> {
        let request = pb::PublishRequest {
            data: message.data,
            pubsub_name: self.link.component().to_owned(),
            topic: topic.to_owned(),
            metadata: self.to_publish(message.metadata),
            content_type: message.content_type,
        };
        let work = |channel| async move { client(channel).publish(request).await };
        self.link.call(due, work).await.map(drop)
    }

    async fn publish_bulk(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> Result<Vec<pb::BulkPublishResponseFailedEntry>, CallFailure> {
        let entry = |(index, message): (usize, NewMessage)| pb::BulkMessageEntry {
            entry_id: index.to_string(),
            event: message.data,
            content_type: message.content_type,
            metadata: self.to_publish(message.metadata),
        };

        let request = pb::BulkPublishRequest {
            entries: messages.into_iter().enumerate().map(entry).collect(),
            pubsub_name: self.link.component().to_owned(),
            topic: topic.to_owned(),
            metadata: BTreeMap::new(),
        };
        let work = |channel| async move { client(channel).bulk_publish(request).await };
        Ok(self.link.call(due, work).await?.failed_entries)
    }
}

fn publish_error(failure: &CallFailure, is_of_companion: bool) -> PublishError {
    let why = failure.to_string();
    match failure {
        // Only the companion is known to use these codes solely for a message that it has not sent.
        CallFailure::Refused(status) => match status.code() {
            Code::Unavailable if is_of_companion => PublishError::Unavailable(why),
            Code::InvalidArgument if is_of_companion => PublishError::External(why),
            code => PublishError::Status { code: code as u16, why },
        },
        _ if failure.did_nothing() => PublishError::Unavailable(why),
        _ => PublishError::Unknown(why),
    }
}

/// The error of the messages that are not sent because an earlier one has failed with `error`. They are not refused themselves.
fn error_of_later_ones(error: PublishError) -> PublishError {
    if !error.is_refusal() {
        return error;
    }
    PublishError::Unavailable(format!(
        "it was not sent, since an earlier event was refused: {error}"
    ))
}

/// The result of a bulk of `count` messages. The protocol does not say whether a `failed` one was published all the same.
fn bulk_result(
    count: usize,
    failed: Vec<pb::BulkPublishResponseFailedEntry>,
) -> Result<(), PublishError> {
    let mut results = vec![Ok(()); count];
    for entry in failed {
        let error = PublishError::Unknown(entry.error);
        match entry.entry_id.parse().ok().and_then(|at: usize| results.get_mut(at)) {
            Some(result) => *result = Err(error),
            None => return Err(error),
        }
    }
    PublishError::of_each(results)
}

impl ExternalBroker for PluggableBroker {
    fn has_id_property(&self) -> bool {
        // Such as `MessageId` of Service Bus.
        self.link.is_to_companion()
    }

    fn publish<'a>(
        &'a self,
        topic: &'a str,
        messages: Vec<NewMessage>,
        due: Deadline,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let count = messages.len();
            if count > 1 {
                match self.publish_bulk(topic, messages.clone(), due).await {
                    Ok(failed) => return bulk_result(count, failed),
                    Err(failure) if failure.is_unimplemented() => {}
                    Err(failure) => {
                        return Err(publish_error(&failure, self.link.is_to_companion()));
                    }
                }
            }

            let mut results = Vec::with_capacity(count);
            for message in messages {
                if let Err(failure) = self.publish_one(topic, message, due).await {
                    let error = publish_error(&failure, self.link.is_to_companion());
                    results.push(Err(error.clone()));
                    results.resize(count, Err(error_of_later_ones(error)));
                    break;
                }
                results.push(Ok(()));
            }
            PublishError::of_each(results)
        })
    }

    fn for_subscription(
        &self,
        metadata: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        let link = Arc::clone(&self.link);
        Ok(Some(Arc::new(Self { link, metadata: metadata.clone(), batch_messages: None })))
    }

    fn for_options(
        &self,
        options: &SubscribeOptions,
    ) -> Result<Option<Arc<dyn ExternalBroker>>, ConnectorError> {
        Ok(Some(Arc::new(Self {
            link: Arc::clone(&self.link),
            metadata: options.metadata.clone(),
            batch_messages: options.batch.map(|batch| batch.max_messages),
        })))
    }

    fn in_flight(&self, general: Option<u32>) -> Option<u32> {
        self.handlers_max().into_iter().chain(general).min()
    }

    /// A single handler stays with its event through the retries.
    fn is_ordered(&self) -> bool {
        self.handlers_max() == Some(1)
    }

    fn batch_wait_max(&self, messages: u32) -> Option<Duration> {
        let type_name = self.link.companion_type()?;
        let limit = companion::unsettled_max(type_name, self.link.settings(), &self.metadata);
        (limit < messages).then_some(SHORT_BATCH_WAIT)
    }

    fn check<'a>(
        &'a self,
        _topic: &'a str,
        message: &'a NewMessage,
    ) -> BoxFuture<'a, Result<(), PublishError>> {
        Box::pin(async move {
            let loses_metadata = self
                .link
                .companion_type()
                .is_some_and(|type_name| !companion::carries_metadata(type_name));
            if loses_metadata && message.metadata.contains_key(REDRIVE_GROUP) {
                let why = "this broker cannot address one consumer group, so every group would get the event again; subscribe to the dead-letter topic instead";
                return Err(PublishError::Invalid(why.to_owned()));
            }
            Ok(())
        })
    }

    fn takes_back(&self, cause: Cause) -> bool {
        takes_back(&self.link, cause)
    }

    fn takes_topic_filters(&self) -> bool {
        self.link.companion_type().is_some_and(companion::is_mqtt)
    }

    fn topic_of<'a>(&self, message: &'a Received) -> Option<&'a str> {
        // On other brokers a publisher could have set the entry.
        let topic = message.metadata.get(TOPIC)?;
        self.takes_topic_filters().then_some(topic.as_str())
    }

    fn group<'a>(&'a self, group: &'a str) -> &'a str {
        self.link.only_group().unwrap_or(group)
    }

    fn deletes_groups(&self) -> bool {
        self.link.client_id().is_some()
    }

    fn delete_group<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
    ) -> BoxFuture<'a, Result<(), DeleteGroupError>> {
        Box::pin(groups::delete(&self.link, topic, group))
    }

    fn read<'a>(
        &'a self,
        topic: &'a str,
        group: &'a str,
        _member: &'a str,
    ) -> BoxFuture<'a, Result<Arc<dyn Reader>, SubscribeError>> {
        Box::pin(async move {
            let link = self.link.for_group(group);
            let channel =
                link.ready().await.map_err(|error| SubscribeError::External(error.to_string()))?;
            let reads_filter = self.takes_topic_filters() && is_topic_pattern(topic);
            let (acks, waiting) = mpsc::channel(ACKS_MAX);
            let topic = pb::Topic { name: topic.to_owned(), metadata: self.metadata.clone() };
            let first = pb::PullMessagesRequest { topic: Some(topic), ..Default::default() };
            let ack_stream = stream::unfold(waiting, |mut waiting| async move {
                Some((waiting.recv().await?, waiting))
            });
            let mut requests = Request::new(stream::iter([first]).chain(ack_stream));
            let reads_sessions = self.reads_sessions();
            if reads_sessions && let Some(messages) = self.batch_messages {
                requests.metadata_mut().insert(BATCH_HEADER, messages.into());
            }

            let pulling: Pulling = Box::pin(async move {
                client(channel).pull_messages(requests).await.map(Response::into_inner)
            });
            let wait = if link.is_to_companion() { CONFIRM_WITHIN } else { SUBSCRIBE_WAIT };
            let messages = match select(pulling, link.world().sleep(wait)).await {
                Either::Left((Ok(messages), _)) => Messages::Open(Box::new(messages)),
                Either::Left((Err(status), _)) => {
                    return Err(SubscribeError::External(link.failed(status).to_string()));
                }
                Either::Right(_) if link.is_to_companion() => {
                    let why = "the broker has not confirmed the subscription in time";
                    return Err(SubscribeError::External(why.to_owned()));
                }
                Either::Right(((), pulling)) => Messages::Opening(pulling),
            };

            let reader: Arc<dyn Reader> = Arc::new(PluggableReader {
                link,
                reads_sessions,
                reads_filter,
                messages: Mutex::new(messages),
                acks: Mutex::new(Some(acks)),
                unsettled: parking_lot::Mutex::default(),
                stall: watch::Sender::default(),
            });
            Ok(reader)
        })
    }
}

type Pulling =
    Pin<Box<dyn Future<Output = Result<Streaming<pb::PullMessagesResponse>, Status>> + Send>>;

/// The stream of a subscription. A component may delay opening it until the first message.
enum Messages {
    Opening(Pulling),
    Open(Box<Streaming<pb::PullMessagesResponse>>),
}

impl Messages {
    async fn next(&mut self) -> Result<Option<pb::PullMessagesResponse>, Status> {
        loop {
            match self {
                Self::Opening(pulling) => *self = Self::Open(Box::new(pulling.await?)),
                Self::Open(messages) => return messages.message().await,
            }
        }
    }
}

/// The acknowledgements that have yet to be sent, by receipt number.
#[derive(Default)]
struct Unsettled {
    read: u64,
    acks: HashMap<u64, pb::PullMessagesRequest>,
}

/// Which side of a subscription has ended.
#[derive(Debug, thiserror::Error)]
enum StreamEnd {
    #[error("the pluggable component ended the subscription")]
    Messages,
    #[error("the pluggable component no longer accepts responses")]
    Acks,
    #[error("the subscription has ended")]
    Left,
}

struct PluggableReader {
    link: Arc<Link>,
    /// Whether each session of Service Bus is a lane.
    reads_sessions: bool,
    /// Whether it reads a topic filter, whose messages come from many topics.
    reads_filter: bool,
    messages: Mutex<Messages>,
    /// `None` once the request stream was ended.
    acks: Mutex<Option<mpsc::Sender<pb::PullMessagesRequest>>>,
    unsettled: parking_lot::Mutex<Unsettled>,
    /// Why no message has come since the last one, if the component knows.
    stall: watch::Sender<Streak>,
}

impl PluggableReader {
    fn received(&self, mut message: pb::PullMessagesResponse) -> Received {
        if self.reads_filter {
            message.metadata.insert(TOPIC.to_owned(), message.topic_name);
        }

        let mut unsettled = self.unsettled.lock();
        unsettled.read += 1;
        let number = unsettled.read;
        let ack = pb::PullMessagesRequest { ack_message_id: message.id, ..Default::default() };
        unsettled.acks.insert(number, ack);

        let session = service_bus::session_of(&message.metadata);
        let lane = if self.reads_sessions { session.map(lane_of) } else { None };
        Received {
            lane,
            receipt: Receipt { group: 0, number },
            data: message.data,
            content_type: message.content_type,
            metadata: message
                .metadata
                .into_iter()
                .map(|(name, value)| (service_bus::received_name(name), value))
                .collect(),
            // A message id is valid for one delivery only.
            ..Received::default()
        }
    }
}

fn lane_of(session: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    session.hash(&mut hasher);
    hasher.finish()
}

impl Reader for PluggableReader {
    fn next(&self, max: usize) -> BoxFuture<'_, Result<Vec<Received>, ConnectorError>> {
        Box::pin(async move {
            let mut messages = self.messages.lock().await;
            let report =
                |cause| self.stall.send_modify(|stall| stall.fail(self.link.world().wall(), cause));
            let first = tokio::select! {
                biased;
                first = messages.next() => first,
                never = self.link.watch_stall(report) => match never {},
            };
            self.stall.send_replace(Streak::default());

            let first = first.map_err(|status| ConnectorError::new(self.link.failed(status)))?;
            let first = first.ok_or_else(|| ConnectorError::new(StreamEnd::Messages))?;
            let mut received = vec![self.received(first)];
            // Add messages that are ready. An error recurs on the next call.
            while received.len() < max
                && let Some(Ok(Some(message))) = messages.next().now_or_never()
            {
                received.push(self.received(message));
            }
            Ok(received)
        })
    }

    fn stall(&self) -> Streak {
        self.stall.borrow().clone()
    }

    fn give_up(&self, receipt: Receipt, cause: Cause) {
        if takes_back(&self.link, cause)
            && let Some(ack) = self.unsettled.lock().acks.get_mut(&receipt.number)
        {
            let message = "the app has failed to handle it".to_owned();
            ack.ack_error = Some(pb::AckMessageError { message });
        }
    }

    fn settle(&self, receipts: Vec<Receipt>) -> BoxFuture<'_, Result<(), ConnectorError>> {
        Box::pin(async move {
            let acks = self.acks.lock().await;
            let acks = acks.as_ref().ok_or_else(|| ConnectorError::new(StreamEnd::Left))?;
            for receipt in receipts {
                let ack = self.unsettled.lock().acks.remove(&receipt.number);
                let Some(ack) = ack else { continue };
                let sent = acks.send(ack).await;
                sent.map_err(|_| ConnectorError::new(StreamEnd::Acks))?;
            }
            Ok(())
        })
    }

    /// Acknowledgements are only queued, and dropping the call would reset it and discard them. So the request stream
    /// is ended behind them, and the call is kept until the component has read that and ends it too.
    fn give_back(&self, _: Vec<Receipt>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            *self.acks.lock().await = None;
            let mut messages = self.messages.lock().await;
            while let Ok(Some(_)) = messages.next().await {}
        })
    }
}

#[cfg(test)]
#[test]
fn only_the_entries_that_a_component_names_have_failed() {
    let failed = |id: &str| {
        vec![pb::BulkPublishResponseFailedEntry { entry_id: id.to_owned(), error: "no".to_owned() }]
    };
    let error = Err(PublishError::Unknown("no".to_owned()));
    assert_eq!(PublishError::each(bulk_result(3, failed("1")), 3), [Ok(()), error.clone(), Ok(())]);
    assert_eq!(bulk_result(3, failed("3")), error);
    assert_eq!(bulk_result(3, Vec::new()), Ok(()));
}

#[cfg(test)]
#[test]
fn only_the_companion_is_believed_that_a_publish_had_no_effect() {
    let down = CallFailure::Refused(Box::new(Status::unavailable("no connection")));
    assert!(matches!(publish_error(&down, true), PublishError::Unavailable(_)));
    assert!(matches!(publish_error(&down, false), PublishError::Status { .. }));
    let invalid = CallFailure::Refused(Box::new(Status::invalid_argument("no such topic")));
    assert!(publish_error(&invalid, true).is_refusal());
    assert!(!error_of_later_ones(publish_error(&invalid, true)).is_refusal());
}
