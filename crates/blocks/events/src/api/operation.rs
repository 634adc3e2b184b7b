//! Publishing shared by HTTP and gRPC: checks topic scopes and schema, builds the CloudEvents envelope, and appends in one
//! commit.

use super::{
    EventTypes, codes,
    component::PubsubComponent,
    correlation,
    full_topic::{self, is_topic_full},
    metadata::{
        MetadataError, delivery_time, expiry, find_entry, is_empty, is_raw, is_urgent, key,
        lifetime, metadata_of,
    },
    schema_check,
};
use crate::{
    AnyBroker, NewMessage, Once, PublishError, Relay,
    envelope::{self, Envelope, EnvelopeError, Origin},
    message::PUBLISHER,
    metrics,
    publish::Publisher,
    tables::TopicKeys,
};
use bytes::Bytes;
use http::StatusCode;
use outrigger_kernel::{BoxFuture, Deadline, Mono, Wall};
use outrigger_keyspace::{Space, Write};
use outrigger_resilience::Class;
use outrigger_resources::json::without_bom;
use outrigger_schemas::{Checker, Mismatch};
use outrigger_server::{
    Host,
    errors::{Effect, Entry, Fault},
    fresh_id,
    http::json::why_unread,
    names,
    observation::{EdgeKind, Observation, Outcome},
    policies::{OpenAttempts, given_up},
    trace::Trace,
};
use outrigger_work::idempotency::Receipt;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tonic::Code;

/// The metadata entries that delay an event.
const DELAYS: [&str; 2] = [names::DELIVER_AT, names::DELIVER_AFTER];

/// Marks an event for an external broker whose delay was given as a date.
const WAS_DATED: &str = "outrigger-dated";

/// Whether a delayed event with this metadata is due at a date, and not after some time.
pub(crate) fn has_date(metadata: &BTreeMap<String, String>) -> bool {
    metadata.contains_key(WAS_DATED)
        || find_entry(metadata, names::DELIVER_AT).is_some_and(|time| !time.is_empty())
}

/// A topic that the app may publish to.
pub struct Topic<'a> {
    pub(super) host: &'a Host,
    pub(super) component: Arc<PubsubComponent>,
    pub(super) name: Arc<str>,
    /// Whether the request came over HTTP, so that a policy matches the broker's errors as HTTP statuses.
    is_http: bool,
    /// The request's idempotency key, if its commit is to store it.
    pub(super) receipt: OnceLock<Receipt>,
}

/// A publish that has failed, for all of its events or some.
pub(super) struct NotPublished {
    pub(super) fault: Fault,
    /// The result of each event; empty if all have failed with `fault`.
    pub(super) results: Vec<Result<(), PublishError>>,
}

impl From<Fault> for NotPublished {
    fn from(fault: Fault) -> Self {
        Self { fault, results: Vec::new() }
    }
}

/// The broker called `name`.
pub(super) fn find(host: &Host, name: &str) -> Result<Arc<PubsubComponent>, Fault> {
    let components = host.components.load();
    if let Some(component) = components.of::<PubsubComponent>().get(name) {
        return Ok(Arc::clone(component));
    }
    let fault = if name.is_empty() {
        Fault::new(&codes::PUBSUB_EMPTY, "pubsub name is empty")
    } else {
        // Programs that were written for Dapr compare this message.
        let message = format!("pubsub {name} is not found{}", components.why_left_out(name));
        Fault::new(&codes::PUBSUB_NOT_FOUND, "").worded(message)
    };
    Err(fault.about("pubsub", name, true))
}

/// The default attributes of the envelopes that the app of `host` publishes.
fn envelope_names(host: &Host) -> &envelope::Names {
    host.part().get_or_init(|| envelope::Names {
        event_type: names::EVENT_TYPE.to_owned(),
        source: host.app_id.to_string(),
    })
}

/// The ordering key of an event with this metadata and content.
#[must_use]
pub fn key_of(metadata: &BTreeMap<String, String>, content_type: &str, data: &Bytes) -> String {
    let is_event = envelope::is_content_type(content_type, envelope::CONTENT_TYPE);
    key(metadata, is_event.then(|| Envelope::parse(data).ok()).flatten().as_ref())
}

impl<'a> Topic<'a> {
    /// The topic `name` of the broker `pubsub`.
    pub fn find(host: &'a Host, pubsub: &str, name: &str) -> Result<Self, Fault> {
        Self::find_as(host, (pubsub, name), false)
    }

    /// The same for a topic that holds event streams.
    pub fn of_streams(host: &'a Host, pubsub: &str, name: &str) -> Result<Self, Fault> {
        Self::find_as(host, (pubsub, name), true)
    }

    fn find_as(host: &'a Host, topic: (&str, &str), has_streams: bool) -> Result<Self, Fault> {
        Self::check_access(host, topic, has_streams).inspect_err(|fault| {
            host.metrics.observe(&Observation::refused(EdgeKind::Publish, topic, fault));
        })
    }

    fn check_access(
        host: &'a Host,
        (pubsub, name): (&str, &str),
        has_streams: bool,
    ) -> Result<Self, Fault> {
        let topic = Self {
            host,
            component: find(host, pubsub)?,
            name: name.into(),
            is_http: false,
            receipt: OnceLock::new(),
        };
        if name.is_empty() {
            let message = format!("topic is empty in pubsub {pubsub}");
            return Err(topic.fault(&codes::TOPIC_EMPTY, message));
        }

        if !topic.component.can_publish(&host.app_id, name) {
            let message = format!(
                "topic {name} is not allowed for app id {}{}",
                host.app_id,
                topic.component.protected_by(name)
            );
            return Err(topic.fault(&codes::PUBSUB_FORBIDDEN, message).with("topic", name));
        }

        if topic.component.streams.contains(name) != has_streams {
            return Err(topic.of_other_kind(has_streams));
        }
        Ok(topic)
    }

    fn of_other_kind(&self, wants_streams: bool) -> Fault {
        let name = &*self.name;
        let pubsub = &self.component.name;
        let message = if wants_streams {
            format!("{pubsub} does not list the topic {name} in its setting streams")
        } else {
            format!(
                "the topic {name} of {pubsub} holds event streams, so events are appended to one of those"
            )
        };
        self.fault(&codes::TOPIC_KIND, message).with("topic", name)
    }

    /// Refuses a topic to whose streams an app has appended, although this app's component does not list it.
    async fn check_kind(&self) -> Result<(), Fault> {
        let AnyBroker::Embedded(broker) = &self.component.broker else { return Ok(()) };
        match broker.kept.contains(&self.name).await {
            Ok(true) if !self.component.streams.contains(&*self.name) => {
                Err(self.of_other_kind(false))
            }
            Ok(_) => Ok(()),
            Err(fault) => Err(self.not_published(&fault.into())),
        }
    }

    /// This topic for a request over HTTP.
    pub(super) fn over_http(self) -> Self {
        Self { is_http: true, ..self }
    }

    pub(super) fn fault(&self, entry: &'static Entry, message: String) -> Fault {
        Fault::new(entry, message).about("pubsub", &self.component.name, true)
    }

    /// The error for a payload that cannot be made into an event.
    pub(super) fn invalid_event(&self, error: &EnvelopeError) -> Fault {
        let message = format!("could not make an event for topic {}: {error}", self.name);
        let fault = self.fault(&codes::PUBSUB_EVENT_CREATION, message);
        match error {
            EnvelopeError::NotJson(_) | EnvelopeError::NoId => {
                fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument)
            }
            EnvelopeError::NotAnObject(_) | EnvelopeError::NotBase64 => fault,
        }
    }

    /// The same error for an entry of a bulk publish.
    fn invalid_entry(&self, error: &EnvelopeError) -> Fault {
        let message = format!("could not make an event for topic {}: {error}", self.name);
        self.fault(&codes::PUBSUB_MARSHAL_EVENTS, message)
    }

    /// Publishes one event, or the events of a CloudEvents batch.
    pub fn publish<'f>(
        &'f self,
        event: NewMessage,
        trace: &'f Trace,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<(), Fault>> {
        Box::pin(async move {
            if envelope::is_content_type(&event.content_type, names::CLOUD_EVENTS_BATCH) {
                let publishing = Box::pin(self.publish_all(self.of_batch(event)?, trace, deadline));
                return publishing.await.map_err(|failure| failure.fault);
            }

            let types = EventTypes::of(std::slice::from_ref(&event));
            let version = self.schema_version(&event).await?;
            let now = self.host.world.wall();
            let message = self.versioned((event, version), trace, now, Self::invalid_event)?;
            let (result, took) = if let Some((publisher, keys)) = self.shortcut(&message, now) {
                let started = self.host.world.mono();
                let result = publisher.append(&keys, message, now, deadline).await;
                let result = result.map_err(|error| self.not_published(&error));
                (result, self.host.world.mono().since(started))
            } else {
                let (result, took) = Box::pin(self.append(vec![message], deadline)).await;
                (result.map_err(|failure| failure.fault), took)
            };
            self.record_one(&types, trace, took, result.as_ref().err());
            result
        })
    }

    /// Where `message` can be appended directly: no policy or idempotency key applies, and it needs nothing else of the broker.
    fn shortcut(&self, message: &NewMessage, now: Wall) -> Option<(&Publisher, Arc<TopicKeys>)> {
        let AnyBroker::Embedded(broker) = &self.component.broker else { return None };
        if !self.component.outbound.is_idle() || self.receipt.get().is_some() {
            return None;
        }
        Some((&broker.publisher, broker.publisher.keys_to_append(&self.name, message, now)?))
    }

    /// The broker that has the topic.
    #[must_use]
    pub fn broker(&self) -> &AnyBroker {
        &self.component.broker
    }

    /// Checks that stored events may be published.
    ///
    /// # Errors
    /// While the broker [awaits subscribers](AnyBroker::awaits_subscribers).
    pub fn check_subscribed(&self) -> Result<(), Fault> {
        if !self.broker().awaits_subscribers() {
            return Ok(());
        }
        let why = "the component was just loaded, and waits for its subscribers";
        Err(self.not_published(&PublishError::Unavailable(why.to_owned())))
    }

    /// Publishes an event that has waited in the runtime's store: see [`AnyBroker::relay`].
    pub fn relay<'f>(
        &'f self,
        event: NewMessage,
        trace: &'f Trace,
    ) -> BoxFuture<'f, Result<(), Fault>> {
        Box::pin(async move {
            self.check_subscribed()?;
            let types = EventTypes::of(std::slice::from_ref(&event));
            let messages = [self.checked(event, trace, Self::invalid_event).await?];
            let started = self.host.world.mono();
            let results =
                self.component.broker.relay(&self.name, &messages, crate::StoredIn::Runtime).await;
            let result = PublishError::of_each(results).map_err(|error| self.not_published(&error));
            let took = self.host.world.mono().since(started);
            self.record_one(&types, trace, took, result.as_ref().err());
            result
        })
    }

    /// Records the span and the metrics of a single publish.
    fn record_one(&self, types: &EventTypes, trace: &Trace, took: Duration, fault: Option<&Fault>) {
        self.observe(types, trace, took, fault);
        metrics::published(self.host, &self.component.name, &self.name, fault.is_none(), took);
    }

    /// The events of a batch.
    fn of_batch(&self, batch: NewMessage) -> Result<Vec<NewMessage>, Fault> {
        let events: Vec<&RawValue> =
            serde_json::from_slice(without_bom(&batch.data)).map_err(|error| {
                let why = why_unread(&batch.data, &error);
                let message = format!("could not read the events for topic {}: {why}", self.name);
                self.fault(&codes::PUBSUB_UNMARSHAL_EVENTS, message)
            })?;

        let event = |(index, event): (usize, &&RawValue)| NewMessage {
            data: batch.data.slice_ref(event.get().as_bytes()),
            content_type: envelope::CONTENT_TYPE.to_owned(),
            metadata: metadata_of(&batch.metadata, [], index),
            ..NewMessage::default()
        };
        Ok(events.iter().enumerate().map(event).collect())
    }

    /// Publishes several events. The embedded broker takes all of them or none.
    pub(super) async fn publish_all(
        &self,
        events: Vec<NewMessage>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<(), NotPublished> {
        let types = EventTypes::of(&events);
        let messages = self.messages(events, trace).await?;
        let count = messages.len();
        let (result, took) = self.append(messages, deadline).await;
        self.observe(&types, trace, took, result.as_ref().err().map(|failure| &failure.fault));

        let in_part = |failure: &NotPublished| failure.results.iter().flatten().count();
        let published = result.as_ref().map_or_else(in_part, |()| count);
        let component = &self.component.name;
        metrics::bulk_published(
            &self.host.metrics,
            component,
            &self.name,
            published,
            result.is_ok(),
            took,
        );
        result
    }

    /// Validates an event against the topic's schema, if it has one, and builds the message to store.
    async fn checked(
        &self,
        event: NewMessage,
        trace: &Trace,
        refused: fn(&Self, &EnvelopeError) -> Fault,
    ) -> Result<NewMessage, Fault> {
        let version = self.schema_version(&event).await?;
        self.versioned((event, version), trace, self.host.world.wall(), refused)
    }

    /// Checks that the topic takes `event`. Returns the version of the schema that it matches, if that is to be recorded.
    async fn schema_version(&self, event: &NewMessage) -> Result<Option<u32>, Fault> {
        self.check_kind().await?;
        let mismatch = |error: Mismatch| match &error {
            Mismatch::Store(fault) => self.failed(&error).of_store(fault),
            _ => self.fault(&codes::PUBSUB_SCHEMA, error.to_string()).with("topic", &*self.name),
        };
        let mut version = None;
        let subject = match Checker::of(self.host) {
            Some(checker) => match checker.cached_subject(&self.name) {
                Some(known) => Ok(known),
                None if self.component.broker.is_external() => {
                    checker.subject_promptly(&self.name).await
                }
                None => checker.subject(&self.name).await,
            },
            None => Ok(None),
        };

        if let Some(subject) = subject.map_err(mismatch)?
            && !self.is_tombstone(event)
        {
            let is_old = |text: &str| subject.upcasts() && text.parse() != Ok(subject.version());
            let envelope = schema_check::envelope_of(event);
            let envelope = envelope.as_ref();
            let declared = match find_entry(&event.metadata, names::SCHEMA_VERSION) {
                Some(declared) => Some(declared.to_owned()),
                None => {
                    schema_check::recorded_version(envelope, &self.name, is_old).map_err(|why| {
                        self.fault(&codes::PUBSUB_SCHEMA, why.to_string())
                            .with("topic", &*self.name)
                    })?
                }
            };

            let checked = schema_check::check(&subject, &event.data, envelope, declared.as_deref());
            version = match checked {
                // The broker's connector encodes it. Like a serializer's output, it is not upcast.
                Err(_)
                    if self.component.broker.is_external()
                        && find_entry(&event.metadata, names::VALUE_SCHEMA_TYPE).is_some()
                        && subject.allows_avro_json(&event.data) =>
                {
                    None
                }
                checked => checked.map_err(mismatch)?,
            };
        }
        Ok(version)
    }

    /// Builds the message to store for an event and its schema version.
    fn versioned(
        &self,
        (event, version): (NewMessage, Option<u32>),
        trace: &Trace,
        now: Wall,
        refused: fn(&Self, &EnvelopeError) -> Fault,
    ) -> Result<NewMessage, Fault> {
        let mut message = self.message(event, trace, now, refused)?;
        if !message.metadata.is_empty() {
            // The version that the publisher declared is never stored, only the checked one.
            message.metadata.retain(|name, _| !name.eq_ignore_ascii_case(names::SCHEMA_VERSION));
            // An app may pass on the metadata of an event that it has received. This event is checked by this namespace's schemas.
            message.metadata.remove(crate::TopicLog::SENDER);
        }
        if let Some(version) = version {
            schema_check::record_version(&mut message, version);
        }
        Ok(message)
    }

    /// Whether `event` removes its key from a compacted topic, and so has no payload to validate. Whether another system
    /// compacts the topic is not known.
    fn is_tombstone(&self, event: &NewMessage) -> bool {
        let NewMessage { data, content_type, metadata, .. } = event;
        let AnyBroker::Embedded(broker) = &self.component.broker else {
            return matches!(data.trim_ascii(), b"" | b"null")
                && is_raw(metadata) == Ok(true)
                && !key(metadata, None).is_empty();
        };
        if !broker.is_compacted(&self.name) {
            return false;
        }
        let is_event = envelope::is_content_type(content_type, envelope::CONTENT_TYPE);
        let event = is_event.then(|| Envelope::parse(data).ok()).flatten();
        is_empty(data, event.as_ref()) && !key(metadata, event.as_ref()).is_empty()
    }

    /// Builds the messages of several events, each with its own span.
    pub fn messages<'f>(
        &'f self,
        events: Vec<NewMessage>,
        trace: &'f Trace,
    ) -> BoxFuture<'f, Result<Vec<NewMessage>, Fault>> {
        Box::pin(async move {
            let mut messages = Vec::with_capacity(events.len());
            for event in events {
                let mut trace = trace.clone();
                if self.host.telemetry.exports() {
                    // Every event is a span of its own below the request's.
                    trace.parent = Some(trace.context.span_id);
                    trace.context = trace.context.child(&*self.host.world);
                }
                messages.push(self.checked(event, &trace, Self::invalid_entry).await?);
            }
            Ok(messages)
        })
    }

    /// Refuses messages that reach the broker only after their commit, if it is known to refuse them then.
    pub async fn check(&self, messages: &[NewMessage]) -> Result<(), Fault> {
        let checked = self.component.broker.check(&self.name, messages).await;
        checked.map_err(|error| self.not_published(&error))
    }

    /// Whether the topic is stored in `space`.
    #[must_use]
    pub fn is_in(&self, space: &Space) -> bool {
        matches!(&self.component.broker, AnyBroker::Embedded(broker) if broker.is_in(space))
    }

    /// The writes with which a commit in `space` publishes `messages`: directly to the topic if it is in the same space,
    /// and through `relay` otherwise.
    pub fn plan<'f>(
        &'f self,
        messages: Vec<NewMessage>,
        space: Option<&'f Space>,
        relay: Option<&'f Relay>,
    ) -> BoxFuture<'f, Result<Vec<Write>, Fault>> {
        Box::pin(async move {
            let planned = match (&self.component.broker, relay, space) {
                (_, Some(relay), Some(space)) if relay.is_in(space) => relay.plan(messages).await,
                (AnyBroker::Embedded(broker), _, Some(space)) if broker.is_in(space) => {
                    broker.plan(&self.name, messages).await
                }
                _ => {
                    let error = "its topics are not in the same store as the state, and no relay to them is available yet";
                    return Err(self.failed(&error));
                }
            };
            planned.map_err(|error| self.not_published(&error))
        })
    }

    /// Records the metrics of events that another block has committed, or failed to commit.
    pub fn planned(
        &self,
        types: &EventTypes,
        trace: &Trace,
        since: Mono,
        result: &Result<(), Fault>,
    ) {
        let component = &self.component.name;
        let took = self.host.world.mono().since(since);
        let count = if result.is_ok() { types.total() } else { 0 };
        metrics::bulk_published(
            &self.host.metrics,
            component,
            &self.name,
            count,
            result.is_ok(),
            took,
        );

        // A transaction that was refused, as for its etag, has not tried to publish.
        if !result.as_ref().is_err_and(|fault| fault.http().is_client_error()) {
            self.observe(types, trace, took, result.as_ref().err());
        }
    }

    fn observe(&self, types: &EventTypes, trace: &Trace, took: Duration, failure: Option<&Fault>) {
        let topic = (&*self.component.name, &*self.name);
        let outcome = Outcome::of(failure);
        if failure.is_some_and(is_topic_full) {
            metrics::topic_full(&self.host.metrics, &self.component.name, &self.name);
        }
        for (operation, count) in types.counts() {
            self.host.metrics.observe(&Observation {
                operation,
                count,
                trace: Some(trace.context),
                continues_trace: trace.parent.is_some(),
                ..Observation::new(EdgeKind::Publish, topic, took, outcome)
            });
        }
    }

    /// Builds the message to store: in an envelope, unless the payload is raw.
    fn message(
        &self,
        event: NewMessage,
        trace: &Trace,
        now: Wall,
        refused: fn(&Self, &EnvelopeError) -> Fault,
    ) -> Result<NewMessage, Fault> {
        let invalid_metadata = |why: MetadataError| {
            let message = format!("could not read the metadata: {why}");
            self.fault(&codes::PUBSUB_METADATA, message)
        };
        let raw = is_raw(&event.metadata).map_err(invalid_metadata)?;
        let parent = trace.passed_on(self.host.telemetry.exports()).traceparent();
        let parent = str::from_utf8(&parent).expect("a traceparent is ASCII");
        let baggage = trace.baggage.as_ref().and_then(|baggage| baggage.to_str().ok());
        let NewMessage { data, content_type, mut metadata, .. } = event;
        let is_event = envelope::is_content_type(&content_type, envelope::CONTENT_TYPE);
        let event = if is_event { Envelope::parse(&data).ok() } else { None };
        let mut delivery_options = if metadata.is_empty() && event.is_none() {
            NewMessage::default()
        } else {
            self.delivery_options(&metadata, event.as_ref(), now).map_err(invalid_metadata)?
        };
        delivery_options.removes =
            !delivery_options.key.is_empty() && is_empty(&data, event.as_ref());

        // An event that is published again may still have the mark.
        metadata.remove(WAS_DATED);
        if self.component.broker.is_external() {
            if has_date(&metadata) {
                metadata.insert(WAS_DATED.to_owned(), true.to_string());
            }
            // The external broker gets the event when it is due, and must not delay it again.
            metadata.retain(|name, _| !DELAYS.iter().any(|delay| name.eq_ignore_ascii_case(delay)));
        } else if delivery_options.not_before.is_some() {
            // Apps share an embedded broker. If it is replaced, each adopts its own events, whatever their `source` says.
            metadata.insert(PUBLISHER.to_owned(), self.component.app.clone().into());
        }

        if raw {
            // Without an envelope the trace context goes into the metadata.
            metadata.entry(names::TRACEPARENT.to_owned()).or_insert_with(|| parent.to_owned());
            for (name, text) in [(names::TRACESTATE, trace.state_text()), (names::BAGGAGE, baggage)]
            {
                if let Some(text) = text {
                    metadata.entry(name.to_owned()).or_insert_with(|| text.to_owned());
                }
            }
            return Ok(NewMessage { data, content_type, metadata, ..delivery_options });
        }

        let id = fresh_id(&*self.host.world);
        let origin = Origin {
            id: &id,
            source: &self.host.app_id,
            topic: &self.name,
            broker: &self.component.name,
            trace_parent: Some(parent),
            trace_state: trace.state_text(),
            baggage,
            time: now,
            // External brokers do not expire messages themselves.
            expires_at: if self.component.broker.is_external() {
                delivery_options.expires_at
            } else {
                None
            },
        };

        let wrapped =
            envelope_names(self.host).wrap_generated(&origin, &content_type, &data, &metadata);
        let data = wrapped.map_err(|error| refused(self, &by_encoding(error, &data)))?;
        let data = correlation::apply(baggage, data);
        let content_type = envelope::CONTENT_TYPE.into();
        Ok(NewMessage { data, content_type, metadata, ..delivery_options })
    }

    /// A message with only the delivery options of an event: priority, expiry, key, id and delay.
    fn delivery_options(
        &self,
        metadata: &BTreeMap<String, String>,
        event: Option<&Envelope>,
        now: Wall,
    ) -> Result<NewMessage, MetadataError> {
        // An event may carry its own time to live.
        let ttl = event.and_then(lifetime).map(|ttl| now.plus(ttl));
        let id = if self.component.broker.has_id_property() {
            metadata.get(names::MESSAGE_ID).map(String::as_str)
        } else {
            find_entry(metadata, names::MESSAGE_ID)
        };
        let id = id.filter(|id| !id.is_empty());
        let within = self.component.deduplication_window;
        Ok(NewMessage {
            urgent: is_urgent(metadata),
            expires_at: expiry(metadata, now)?.into_iter().chain(ttl).min(),
            key: key(metadata, event),
            once: id.map(|id| Once { id: id.to_owned(), within }),
            not_before: delivery_time(metadata, now)?,
            ..NewMessage::default()
        })
    }

    /// Publishes messages under the component's outbound policy, whose retries leave out those that the broker has
    /// taken. Also returns the duration.
    async fn append(
        &self,
        mut messages: Vec<NewMessage>,
        deadline: Deadline,
    ) -> (Result<(), NotPublished>, Duration) {
        let Self { host, component, name, is_http, receipt } = self;
        let class = if *is_http { http_class } else { class };
        let once = component.outbound.is_idle();
        let attempts = &OpenAttempts::default();

        // The result of each message, once they differ.
        let count = messages.len();
        let results = &Mutex::new(Vec::new());
        let results = || results.lock();
        let publishing = |due| {
            let mut open = if once { std::mem::take(&mut messages) } else { messages.clone() };
            if !once {
                let mut earlier = results().clone().into_iter();
                open.retain(|_| earlier.next() != Some(Ok(())));
            }
            async move {
                let sent = open.len();
                attempts.begin();
                let result = match (&component.broker, receipt.get()) {
                    (AnyBroker::Embedded(broker), receipt @ Some(_)) => {
                        Box::pin(broker.publisher.publish(name, open, receipt, due)).await.map(drop)
                    }
                    (broker, _) => broker.publish(name, open, due).await,
                };
                let is_open = |error| self.not_published(error).effect() == Some(Effect::Unknown);
                attempts.end(result.as_ref().err().is_none_or(is_open));

                let mut recorded = results();
                if recorded.is_empty() && !matches!(result, Err(PublishError::Partly(_))) {
                    return result;
                }

                let mut new = PublishError::each(result, sent).into_iter();
                let merged =
                    |at| recorded.get(at).cloned().filter(Result::is_ok).or_else(|| new.next());
                *recorded = (0..count).filter_map(merged).collect();
                PublishError::of_each(recorded.clone())
            }
        };

        let started = host.world.mono();
        let place = ("Pubsub", &*component.name);
        let result = component.outbound.run(host, place, deadline, class, publishing).await;
        let result = match result {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(error)) => Err(self.not_published(&error)),
            Err(gave_up) => Err(given_up(self.failed(&gave_up), &gave_up)),
        };
        let failure = |fault| NotPublished {
            fault: attempts.overall(fault),
            results: std::mem::take(&mut *results()),
        };
        (result.map_err(failure), host.world.mono().since(started))
    }

    fn failed(&self, error: &dyn fmt::Display) -> Fault {
        let topic = &*self.name;
        let name = &self.component.name;
        let message = format!("could not publish to topic {topic} in pubsub {name}: {error}");
        self.fault(&codes::PUBSUB_PUBLISH, message)
            .with("topic", topic)
            .with("error", error.to_string())
    }

    /// The error that the app gets for `error`.
    pub fn not_published(&self, error: &PublishError) -> Fault {
        let mut fault = self.failed(error);
        if matches!(error, PublishError::Partly(_)) {
            fault = fault.with_effect(Effect::Unknown);
        }

        match error.gravest() {
            PublishError::Topic(_) | PublishError::TooLong { .. } | PublishError::Invalid(_) => {
                fault.status(StatusCode::BAD_REQUEST, Code::InvalidArgument)
            }
            PublishError::MessageTooLarge { .. }
            | PublishError::BulkTooMany { .. }
            | PublishError::BulkTooLarge { .. } => {
                fault.status(StatusCode::PAYLOAD_TOO_LARGE, Code::ResourceExhausted)
            }
            PublishError::Full(_) => {
                fault.status(StatusCode::INSUFFICIENT_STORAGE, Code::ResourceExhausted)
            }
            PublishError::TopicFull(why) => {
                full_topic::fault(&self.component.name, &self.name, why)
            }
            PublishError::Unavailable(why) => {
                fault.of_store(&outrigger_keyspace::StoreFault::Unavailable(why.clone()))
            }
            PublishError::External(_) => fault.refused(),
            PublishError::Unknown(_) | PublishError::Status { .. } | PublishError::Partly(_) => {
                fault.with_effect(Effect::Unknown)
            }
        }
    }
}

/// Adds to a payload's error that its text encoding is wrong, if that is the cause.
fn by_encoding(error: EnvelopeError, payload: &[u8]) -> EnvelopeError {
    match error {
        EnvelopeError::NotJson(why) => EnvelopeError::NotJson(why_unread(payload, &why)),
        EnvelopeError::NotAnObject(why) => EnvelopeError::NotAnObject(why_unread(payload, &why)),
        EnvelopeError::NoId | EnvelopeError::NotBase64 => error,
    }
}

fn http_class<T>(result: &Result<T, PublishError>) -> Class {
    match class(result) {
        Class::Grpc(code) => {
            Class::Http(outrigger_server::errors::http_of(i32::from(code).into()).as_u16())
        }
        class => class,
    }
}

fn class<T>(result: &Result<T, PublishError>) -> Class {
    match result.as_ref().map_err(PublishError::gravest) {
        Ok(_) => Class::Success,
        Err(PublishError::Unavailable(_)) => Class::Failure,
        Err(PublishError::Status { code, .. }) => Class::Grpc(*code),
        Err(
            PublishError::Unknown(_)
            | PublishError::External(_)
            | PublishError::Partly(_)
            | PublishError::Full(_),
        ) => Class::Permanent,
        Err(_) => Class::Ignored,
    }
}
