//! Transactional outbox: the values that a state transaction sets, and its `publish` operations, become events atomically with its
//! commit.

use super::{
    fences::is_fence_name,
    metadata::flag,
    operation::{StateStore, TRANSACT},
};
use crate::{Change, Set, codes};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_events::{
    NewMessage,
    api::{EventTypes, Topic},
    envelope::{self, Envelope},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Space, Write};
use outrigger_server::{
    errors::{Fault, malformed},
    fresh_id, names,
    trace::Trace,
};
use std::collections::BTreeMap;

/// The part that another block has in the commit of a state transaction.
#[derive(Debug)]
pub struct Joined {
    /// The key space of that block.
    pub space: Space,
    /// One of its keys, and the revision that this must have; `None` if it must be absent.
    pub unchanged: (Bytes, Option<u64>),
    /// Its writes. No stamped write comes before them.
    pub writes: Vec<Write>,
}

/// Metadata and event attributes, by name.
type Metadata = BTreeMap<String, String>;

/// A transaction under construction.
pub(super) struct Transaction<'a> {
    pub(super) store: &'a StateStore<'a>,
    pub(super) changes: Vec<Change>,
    /// The writes of another block.
    pub(super) also: Vec<Write>,
    events: Vec<OutboxEvent>,
    /// The events to publish in place of the values that are set, by key.
    projections: BTreeMap<String, OutboxEvent>,
    /// The events of `publish` operations.
    published: BTreeMap<Destination, Vec<OutboxEvent>>,
}

/// A broker and one of its topics.
type Destination = (String, String);

/// The event of one operation.
struct OutboxEvent {
    key: String,
    data: Bytes,
    content_type: Option<String>,
    metadata: Metadata,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(store: &'a StateStore<'a>) -> Self {
        Self {
            store,
            changes: Vec::new(),
            also: Vec::new(),
            events: Vec::new(),
            projections: BTreeMap::new(),
            published: BTreeMap::new(),
        }
    }

    /// Adds an operation. `metadata` returns the operation's metadata, and is called only if the store has an outbox.
    pub(super) fn add(
        &mut self,
        change: Change,
        metadata: impl FnOnce() -> Metadata,
    ) -> Result<(), Fault> {
        if let (Change::Set(set), Some(_)) = (&change, self.store.outbox()) {
            let metadata = metadata();
            let is_projection = flag(&metadata, names::OUTBOX_PROJECTION)?;
            let is_skipped = flag(&metadata, SKIP)?;
            let event = OutboxEvent::of(set, metadata);
            if is_projection {
                self.projections.insert(event.key.clone(), event);
                return Ok(());
            }
            if !is_skipped {
                self.events.push(event);
            }
        }
        self.changes.push(change);
        Ok(())
    }

    /// Adds an event that belongs to no key. `data` is JSON.
    pub(super) fn publish(
        &mut self,
        topic: &str,
        data: Bytes,
        mut metadata: Metadata,
    ) -> Result<(), Fault> {
        if self.store.writes_back() {
            return Err(Fault::new(
                &codes::STATE_UNSUPPORTED,
                "a cache that writes back has no transactions",
            ));
        }

        let outbox = self.store.outbox();
        let pubsub =
            metadata.remove(PUBSUB_NAME).or_else(|| outbox.map(|outbox| outbox.pubsub.clone()));
        let Some(pubsub) = pubsub.filter(|pubsub| !pubsub.is_empty() && !topic.is_empty()) else {
            return Err(malformed(
                "a publish operation needs the topic as its key, and the metadata pubsubName",
            ));
        };
        let is_of_outbox =
            outbox.is_some_and(|outbox| outbox.pubsub == pubsub && outbox.topic == topic);
        let found = Topic::find(self.store.host(), &pubsub, topic)?;
        if !is_of_outbox && !self.store.space().is_some_and(|space| found.is_in(space)) {
            let store = &self.store.component.name;
            let message = format!(
                "{store} and {pubsub} are not both in the embedded store, so a transaction can publish only to the topic of an outbox: \
                 give {store} the entries outboxPublishPubsub: {pubsub} and outboxPublishTopic: {topic}"
            );
            return Err(Fault::new(&codes::STATE_UNSUPPORTED, message));
        }

        let event = OutboxEvent {
            key: String::new(),
            data,
            content_type: Some(names::JSON.to_owned()),
            metadata,
        };
        if is_of_outbox {
            self.events.push(event);
        } else {
            self.published.entry((pubsub, topic.to_owned())).or_default().push(event);
        }
        Ok(())
    }

    /// Applies the changes and publishes all events, atomically.
    pub(super) async fn commit(
        mut self,
        fences: Vec<Fence>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let store = self.store;
        let started = store.host().world.mono();
        let mut planned = Vec::new();
        let mut admissions = Vec::new();
        for ((pubsub, topic), events) in std::mem::take(&mut self.published) {
            let topic = Topic::find(store.host(), &pubsub, &topic)?;
            let (messages, types) =
                messages(store, &topic, events, &BTreeMap::new(), trace).await?;
            admissions.extend(topic.admit(&messages, store.space(), deadline).await?);
            self.also.extend(topic.plan(messages, store.space(), None).await?);
            planned.push((topic, types));
        }

        let result = self.commit_with_outbox(fences, trace, deadline).await;
        drop(admissions);
        for (topic, types) in planned {
            topic.planned(&types, trace, started, &result);
        }
        result
    }

    async fn commit_with_outbox(
        self,
        fences: Vec<Fence>,
        trace: &Trace,
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let Self { store, changes, mut also, events, projections, .. } = self;
        let is_set = |key: &String| events.iter().any(|event| event.key == *key);
        if let Some(key) = projections.keys().find(|key| !is_set(key)) {
            let key = store.logical_key(key);
            return Err(malformed(&format!(
                "the projection of key {key} has no matching operation that sets the key"
            )));
        }

        // A cache that writes back refuses the transaction, and says why.
        let publishes = !events.is_empty() && !store.writes_back();
        let (true, Some(outbox)) = (publishes, store.outbox()) else {
            return store.apply_with(TRANSACT, changes, fences, also, deadline).await;
        };
        let topic = Topic::find(store.host(), &outbox.pubsub, &outbox.topic)?;
        let (messages, types) = messages(store, &topic, events, &projections, trace).await?;
        let started = store.host().world.mono();
        let result = match (store.space(), &outbox.publisher) {
            (None, Some(publisher)) => {
                let apply =
                    |all| store.apply_with(TRANSACT, all, fences.clone(), also.clone(), deadline);
                Box::pin(publisher.commit(&changes, &messages, deadline, apply)).await
            }
            (space, _) => {
                let _admission = topic.admit(&messages, space, deadline).await?;
                also.extend(topic.plan(messages, space, outbox.relay.as_ref()).await?);
                store.apply_with(TRANSACT, changes, fences, also, deadline).await
            }
        };
        topic.planned(&types, trace, started, &result);
        result
    }
}

/// The checked messages of `events`, and their types for the metrics.
async fn messages(
    store: &StateStore<'_>,
    topic: &Topic<'_>,
    events: Vec<OutboxEvent>,
    projections: &BTreeMap<String, OutboxEvent>,
    trace: &Trace,
) -> Result<(Vec<NewMessage>, EventTypes), Fault> {
    let id = || format!("{ID_PREFIX}{}", fresh_id(&*store.host().world));
    let (mut events, additions): (Vec<_>, Vec<_>) =
        events.into_iter().map(|event| event.message(projections, id())).unzip();
    number_equal_ids(&mut events);
    let types = EventTypes::of(&events);
    let mut messages = topic.messages(events, trace).await?;
    messages.iter_mut().zip(additions).for_each(|(message, added)| added.apply(message));
    topic.check(&messages).await?;
    Ok((messages, types))
}

impl OutboxEvent {
    fn of(set: &Set, metadata: Metadata) -> Self {
        let Set { key, data, content_type, .. } = set;
        Self { key: key.clone(), data: data.clone(), content_type: content_type.clone(), metadata }
    }

    /// Builds the message, with the payload of the key's projection if there is one. `id` is the event's default id.
    fn message(self, projections: &BTreeMap<String, Self>, id: String) -> (NewMessage, Additions) {
        let Self { key, data, content_type, mut metadata } = self;
        let (data, content_type) = match projections.get(&key) {
            Some(projection) => {
                metadata.extend(projection.metadata.clone());
                (projection.data.clone(), projection.content_type.clone())
            }
            None => (data, content_type),
        };

        let mut content_type = content_type.unwrap_or_default();
        let mut attributes = Metadata::new();
        let mut as_written = Metadata::new();
        metadata.retain(|name, _| !OWN_ATTRIBUTES.iter().any(|own| name.eq_ignore_ascii_case(own)));
        metadata.retain(|name, _| !is_fence_name(name));
        for (name, value) in metadata {
            let lower = name.to_ascii_lowercase();
            let lower = lower.strip_prefix(names::CLOUD_EVENT_METADATA).unwrap_or(&lower);
            if lower == "datacontenttype" {
                if content_type.is_empty() {
                    content_type = value;
                }
            } else if PUBLISH_METADATA.iter().any(|known| name.eq_ignore_ascii_case(known)) {
                attributes.insert(name, value);
            } else if !STATE_METADATA.iter().any(|ours| lower.eq_ignore_ascii_case(ours)) {
                let is_prefixed = lower.len() < name.len();
                let is_standard =
                    name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
                if !is_prefixed && !is_standard {
                    as_written.insert(name, value.clone());
                }
                attributes.insert(format!("{}{lower}", names::CLOUD_EVENT_METADATA), value);
            }
        }

        let has_own_id = attributes.get(ID).is_some_and(|id| !id.is_empty());
        if !has_own_id {
            attributes.insert(ID.to_owned(), id);
        }
        let message =
            NewMessage { data, content_type, metadata: attributes, ..NewMessage::default() };
        (message, Additions { as_written, has_own_id })
    }
}

/// Gives the second event with one id the suffix `~2`, and so on; ids like `order-7-2` are in common use.
/// An id in the metadata of a transaction is that of all its events,
/// and brokers and inboxes would drop them as duplicates.
fn number_equal_ids(events: &mut [NewMessage]) {
    let mut counts = BTreeMap::<String, u32>::new();
    for id in events.iter_mut().filter_map(|event| event.metadata.get_mut(ID)) {
        let count = *counts.entry(id.clone()).and_modify(|count| *count += 1).or_insert(1);
        if count > 1 {
            *id = format!("{id}~{count}");
        }
    }
}

/// How the message of an outbox differs from that of a publish.
struct Additions {
    /// Attributes whose names a publish would change or drop, such as `outbox.cloudevent.tenant`.
    as_written: Metadata,
    /// Whether the operation has the metadata [`ID`].
    has_own_id: bool,
}

impl Additions {
    fn apply(self, message: &mut NewMessage) {
        if !self.has_own_id {
            message.metadata.remove(ID);
        }
        if !self.as_written.is_empty()
            && envelope::is_content_type(&message.content_type, envelope::CONTENT_TYPE)
            && let Ok(mut event) = Envelope::parse(&message.data)
        {
            self.as_written.iter().for_each(|(name, value)| event.set_text(name, value));
            message.data = event.to_json();
        }
    }
}

/// With this metadata, an upsert is no event.
const SKIP: &str = "outbox.skip";
/// The metadata that names the broker of a `publish` operation.
const PUBSUB_NAME: &str = "pubsubName";
/// The metadata that sets the id of an event.
const ID: &str = "cloudevent.id";
/// The start of the id of an event, unless [`ID`] is given.
const ID_PREFIX: &str = "outbox-";
/// Attributes that metadata of the same name does not replace.
const OWN_ATTRIBUTES: [&str; 3] = ["id", "data", "data_base64"];
/// Metadata of an operation that is not passed on to its event.
const STATE_METADATA: [&str; 10] = [
    SKIP,
    names::WORKFLOW_STEP,
    names::ON_PENDING,
    names::OWN_SAGA,
    names::TTL_IN_SECONDS,
    names::CONTENT_TYPE,
    names::OUTBOX_PROJECTION,
    names::MESSAGE_ID,
    names::INBOX_ID,
    names::INBOX_TTL,
];
/// Metadata that means the same as in a publish.
const PUBLISH_METADATA: [&str; 6] = [
    names::RAW_PAYLOAD,
    names::PARTITION_KEYS[0],
    names::PARTITION_KEYS[1],
    names::DELIVER_AT,
    names::DELIVER_AFTER,
    names::PRIORITY,
];

#[cfg(test)]
mod tests {
    use super::{Metadata, OutboxEvent};
    use crate::Set;
    use std::collections::BTreeMap;

    fn metadata(entries: &[(&str, &str)]) -> Metadata {
        entries.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn state_metadata_is_not_passed_to_the_event() {
        let given = [
            ("ttlInSeconds", "5"),
            ("cloudevent.Type", "t"),
            ("subject", "s"),
            ("datacontenttype", "application/json"),
            ("outbox.projection", "false"),
        ];

        let event = OutboxEvent::of(&Set::new("k", "1"), metadata(&given));
        let (mut event, additions) = event.message(&BTreeMap::new(), "id".to_owned());
        additions.apply(&mut event);
        assert_eq!(event.content_type, "application/json");
        assert_eq!(
            event.metadata,
            metadata(&[("cloudevent.subject", "s"), ("cloudevent.type", "t")])
        );
    }

    #[test]
    fn the_events_of_a_transaction_have_different_ids() {
        let event = |id| OutboxEvent::of(&Set::new("k", "1"), metadata(&[(super::ID, id)]));
        let mut events =
            ["a", "b", "a"].map(|id| event(id).message(&BTreeMap::new(), String::new()).0);
        super::number_equal_ids(&mut events);
        assert_eq!(events.map(|event| event.metadata[super::ID].clone()), ["a", "b", "a~2"]);
    }

    #[test]
    fn a_projection_replaces_the_payload() {
        let event = |value: &'static str, attribute: &str| {
            OutboxEvent::of(&Set::new("k", value), metadata(&[("a", attribute), (attribute, "1")]))
        };
        let projections = BTreeMap::from([("k".to_owned(), event("published", "p"))]);
        let (mut event, additions) = event("saved", "s").message(&projections, "id".to_owned());
        additions.apply(&mut event);
        assert_eq!(event.data, "published");
        let expected = [("cloudevent.a", "p"), ("cloudevent.p", "1"), ("cloudevent.s", "1")];
        assert_eq!(event.metadata, metadata(&expected));
    }
}
