//! Appending, in three steps: [`Stream::prepare`] decides by the head and the ids, [`Append::writes`] encodes, and a commit
//! takes effect if the head is unchanged. That commit may be another block's.

use crate::{
    stream::{StoredHead, Stream, StreamError, check_name},
    tables::{BATCHES, Batch, HEADS, Head, IDS, KnownId},
};
use bytes::Bytes;
use outrigger_events::{
    NewMessage,
    envelope::{self, Envelope},
};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Record, Snapshot, Stamp, StoreFault, TransactError, Tx, Write};
use outrigger_server::{clock::rfc3339, idempotency::digest, names};
use outrigger_work::planted::Bug;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet};

/// The type of the last event of a deleted stream.
pub const DELETED: &str = "outrigger.stream.deleted";

/// The most events of one append.
const EVENTS_MAX: usize = 1_000;
/// The attributes that an event's metadata cannot set.
const RESERVED: [&str; 12] = [
    "specversion",
    "id",
    "type",
    "subject",
    "time",
    "streamversion",
    "datacontenttype",
    "data",
    "topic",
    "pubsubname",
    "expiration",
    "partitionkey",
];

/// An event to append.
#[derive(Clone, Debug, Default)]
pub struct NewEvent<'a> {
    /// An id by which a repeat of the append is recognised.
    pub id: Option<String>,
    /// Its type.
    pub kind: String,
    /// Its data.
    pub data: Option<&'a RawValue>,
    /// Further attributes of its CloudEvent.
    pub metadata: BTreeMap<String, String>,
}

/// An append that is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Appended {
    /// The version of its last event.
    pub version: u64,
    /// The place of that in the topic.
    pub position: Stamp,
}

/// What a request to append comes to.
#[derive(Debug)]
pub enum Prepared {
    /// It repeats this append.
    Repeat(Appended),
    /// It is new.
    New(Append),
}

/// An append that may be committed while the head is unchanged.
#[derive(Debug)]
pub struct Append {
    stream: Stream,
    /// The head after it.
    head: Head,
    /// The key of the head, and its revision; `None` for a new stream.
    pub unchanged: (Bytes, Option<u64>),
    /// The CloudEvents. They may be completed before [`Append::writes`].
    pub messages: Vec<NewMessage>,
    /// The number of its events. [`Append::writes`] takes `messages` away.
    count: u16,
    /// What its commit has besides the events, the head and the index: the rows of ids, and the writes of a deletion.
    other_writes: Vec<Write>,
}

/// The row by which an append with an idempotency key is recognised.
struct IdempotencyRow {
    key: Bytes,
    /// That of all its events.
    fingerprint: Bytes,
}

/// An event of a request that has an id.
struct IdentifiedEvent<'a> {
    /// Its place among all events of the request.
    offset: u64,
    id: &'a str,
    event: &'a NewEvent<'a>,
}

#[derive(Serialize)]
struct CloudEvent<'a> {
    specversion: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<&'a str>,
    r#type: &'a str,
    subject: &'a str,
    streamversion: u64,
    time: &'a str,
    datacontenttype: &'a str,
    #[serde(flatten)]
    metadata: &'a BTreeMap<String, String>,
    data: Option<&'a RawValue>,
}

impl NewEvent<'_> {
    fn check(&self) -> Result<(), StreamError> {
        check_name("the type of an event", &self.kind)?;
        self.id.iter().try_for_each(|id| check_name("the id of an event", id))?;
        let is_attribute = |name: &str| {
            !name.is_empty()
                && name.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
                && !RESERVED.contains(&name)
        };
        match self.metadata.keys().find(|name| !is_attribute(name)) {
            Some(name) => Err(StreamError::Invalid(format!(
                "the metadata {name:.100?} is no attribute that an event may set: use small letters and digits, and none of {}",
                RESERVED.join(", ")
            ))),
            None if self.kind == crate::DELETED => {
                Err(StreamError::Invalid(format!("only a deletion has the type {}", self.kind)))
            }
            None => Ok(()),
        }
    }

    fn fingerprint(&self) -> Bytes {
        fingerprint(&self.kind, self.data.map(RawValue::get))
    }
}

fn fingerprint(kind: &str, data: Option<&str>) -> Bytes {
    // Another client may write the same data with other blanks, or its members in another order.
    let data = outrigger_resources::json::Json::or_text(data.unwrap_or("null").as_bytes());
    digest([kind.as_bytes(), data.to_string().as_bytes()])
}

impl Stream {
    /// Decides an append of `events` to the stream as it is now. It must be at the `expected` version, if one is given. An
    /// append with a known idempotency `key` is a repeat, whatever the ids of its events.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn prepare(
        &self,
        expected: Option<u64>,
        events: &[NewEvent<'_>],
        key: Option<&[u8]>,
    ) -> Result<Prepared, StreamError> {
        let mut ids = BTreeSet::new();
        if !(1..=EVENTS_MAX).contains(&events.len())
            || !events.iter().flat_map(|event| &event.id).all(|id| ids.insert(id))
        {
            return Err(StreamError::Invalid(format!(
                "an append has 1 to {EVENTS_MAX} events, with different ids"
            )));
        }
        events.iter().try_for_each(NewEvent::check)?;

        let view = self.view().await?;
        let StoredHead { head, revision } = self.head(&*view).await?;
        if head.is_deleted {
            return Err(StreamError::Deleted);
        }

        // Repeats are looked for before the version is compared, since the first attempt has raised it.
        let idempotency_row = key.map(|key| self.idempotency_row(key, events));
        if let Some(IdempotencyRow { key, fingerprint }) = &idempotency_row
            && let Some(row) = view.get(key).await?
        {
            let KnownId { version, fingerprint: first } = IDS.decode(row.bytes)?;
            if first != fingerprint {
                return Err(StreamError::KeyReused(version));
            }
            let position = self.span(&*view, version).await?.stamp(version);
            return Ok(Prepared::Repeat(Appended { version, position }));
        }

        if let Some(appended) = self.repeated(&*view, events).await? {
            return Ok(Prepared::Repeat(appended));
        }
        if expected.is_some_and(|expected| expected != head.version) {
            return Err(StreamError::Version(head.version));
        }

        let mut append = self.append_after(StoredHead { head, revision }, events);
        append.other_writes.extend(idempotency_row.map(|IdempotencyRow { key, fingerprint }| {
            Write::Put {
                key,
                value: KnownId { version: append.head.version, fingerprint }.encode_record(),
                expires_at: None,
            }
        }));
        Ok(Prepared::New(append))
    }

    fn idempotency_row(&self, key: &[u8], events: &[NewEvent<'_>]) -> IdempotencyRow {
        // No id of an event has a control character, so both can be in one table.
        let id = digest([key]).iter().fold("\n".to_owned(), |id, byte| format!("{id}{byte:02x}"));
        let parts: Vec<_> = events.iter().flat_map(NewEvent::fingerprint).collect();
        IdempotencyRow { key: IDS.key(&self.key_with(id)), fingerprint: digest([&*parts]) }
    }

    /// The earlier append that `events` repeat, if the stream has one of their ids.
    async fn repeated(
        &self,
        view: &dyn Snapshot,
        events: &[NewEvent<'_>],
    ) -> Result<Option<Appended>, StreamError> {
        let mut identified = Vec::new();
        for (offset, event) in (0..).zip(events) {
            if let Some(id) = &event.id {
                identified.push(IdentifiedEvent { offset, id, event });
            }
        }

        let keys: Vec<_> =
            identified.iter().map(|new| IDS.key(&self.key_with(new.id.to_owned()))).collect();
        let rows = if keys.is_empty() { Vec::new() } else { view.get_many(&keys).await? };
        let known_ids = rows
            .into_iter()
            .map(|row| row.map(|value| IDS.decode(value.bytes)).transpose())
            .collect::<Result<Vec<_>, _>>()?;
        let first_known = identified
            .iter()
            .zip(&known_ids)
            .find_map(|(new, known_id)| Some((new.id, known_id.as_ref()?)));
        let Some((id, known_id)) = first_known else { return Ok(None) };

        // A repeat has as many events as that append, and each one with an id is the same event at the same place.
        let span = self.span(view, known_id.version).await?;
        let duplicate = || StreamError::DuplicateId(id.to_owned(), known_id.version);
        if span.last + 1 - span.first != events.len() as u64 {
            return Err(duplicate());
        }

        let stamps: Vec<_> =
            identified.iter().map(|new| span.stamp(span.first + new.offset)).collect();
        let stored = self.broker.read_kept(view, self.topic(), &stamps).await?;
        for ((new, known_id), stored) in identified.iter().zip(&known_ids).zip(stored) {
            let stored = Envelope::parse(&stored.data)
                .map_err(|why| StoreFault::Damaged(why.to_string()))?;
            if known_id.as_ref().is_none_or(|known_id| known_id.version != span.first + new.offset)
                || fingerprint(&stored.event_type(), stored.raw("data")) != new.event.fingerprint()
            {
                return Err(duplicate());
            }
        }
        Ok(Some(Appended { version: span.last, position: span.stamp(span.last) }))
    }

    /// The append of `events` after this head.
    pub(crate) fn append_after(
        &self,
        StoredHead { head, revision }: StoredHead,
        events: &[NewEvent<'_>],
    ) -> Append {
        // The times of a stream do not go back, even if the clock does.
        let time_ms = head.time_ms.max(self.broker.space().now().0);
        let time = rfc3339(Wall(time_ms));

        let mut messages = Vec::new();
        let mut other_writes = Vec::new();
        for (version, event) in (head.version + 1..).zip(events) {
            let cloud_event = CloudEvent {
                specversion: "1.0",
                id: event.id.as_deref(),
                r#type: &event.kind,
                subject: self.name(),
                streamversion: version,
                time: &time,
                datacontenttype: names::JSON,
                metadata: &event.metadata,
                data: event.data,
            };
            let mut data = Vec::with_capacity(512 + event.data.map_or(0, |json| json.get().len()));
            serde_json::to_writer(&mut data, &cloud_event).unwrap_or_default();

            let schema = event.metadata.get_key_value(names::SCHEMA_VERSION);
            messages.push(NewMessage {
                data: data.into(),
                metadata: schema
                    .into_iter()
                    .map(|(name, text)| (name.clone(), text.clone()))
                    .collect(),
                content_type: envelope::CONTENT_TYPE.to_owned(),
                ..NewMessage::default()
            });
            other_writes.extend(event.id.clone().map(|id| Write::Put {
                key: IDS.key(&self.key_with(id)),
                value: KnownId { version, fingerprint: Bytes::new() }.encode_record(),
                expires_at: None,
            }));
        }

        let count = u16::try_from(events.len()).unwrap_or(u16::MAX);
        let head = Head { version: head.version + u64::from(count), time_ms, is_deleted: false };
        Append {
            stream: self.clone(),
            head,
            unchanged: (HEADS.key(&self.names), revision),
            messages,
            count,
            other_writes,
        }
    }
}

impl Append {
    /// Makes it the last append of its stream, whose commit also has `writes`.
    pub(crate) fn deleting(&mut self, writes: impl IntoIterator<Item = Write>) {
        self.head.is_deleted = true;
        self.other_writes.extend(writes);
    }

    /// Takes its writes. No stamped write may come before them in their commit.
    ///
    /// # Errors
    /// If the events are too large.
    pub fn writes(&mut self) -> Result<Vec<Write>, StreamError> {
        let Self { stream, head, unchanged: (key, revision), messages, .. } = self;

        // With the name of the stream as their key, its events are delivered in order.
        let name = if Bug::StreamsWithoutOrder.is_planted() { "" } else { stream.name() };
        let keyed = |message| NewMessage { key: name.to_owned(), ..message };
        let messages = std::mem::take(messages).into_iter().map(keyed).collect();

        let is_new_stream = revision.is_none();
        let mut writes = stream
            .broker
            .plan_kept(stream.topic(), messages, is_new_stream)
            .map_err(StreamError::Publish)?;

        writes.push(Write::Put { key: key.clone(), value: head.encode_record(), expires_at: None });
        writes.push(Write::PutStamped {
            prefix: BATCHES.start_with(&stream.key_with(head.version)),
            suffix: Bytes::new(),
            value: Batch { count: self.count.into(), time_ms: head.time_ms }.encode_record(),
            expires_at: None,
        });
        writes.append(&mut self.other_writes);
        Ok(writes)
    }

    /// Commits it by itself. `None` if the stream has changed, so that it has to be prepared again.
    ///
    /// # Errors
    /// See [`StreamError`].
    pub async fn commit(&mut self, deadline: Deadline) -> Result<Option<Appended>, StreamError> {
        let writes = &self.writes()?;
        let (key, revision) = &self.unchanged;
        let is_deletion = self.head.is_deleted;
        let body = |tx: Tx| async move {
            let is_unchanged = Bug::AppendUnchecked.is_planted()
                || tx.get_raw(key).await?.map(|value| value.revision) == *revision;
            if is_unchanged {
                if is_deletion {
                    tx.making_room();
                }
                writes.iter().for_each(|write| tx.write(write.clone()));
            }
            Ok::<_, TransactError<StoreFault>>(is_unchanged)
        };

        let result = self.stream.broker.space().transact(deadline, body).await;
        let (is_done, committed) = result.map_err(TransactError::into_error)?;
        Ok(is_done.then(|| self.at(committed.revision)))
    }

    /// The result of its commit, which had this revision.
    #[must_use]
    pub fn at(&self, revision: u64) -> Appended {
        Appended { version: self.head.version, position: Stamp { revision, index: self.count - 1 } }
    }

    /// Whether the head has changed since it was prepared.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn is_outdated(&self) -> Result<bool, StoreFault> {
        let (_, prepared_at) = &self.unchanged;
        let view = self.stream.view().await?;
        Ok(self.stream.head(&*view).await?.revision != *prepared_at)
    }
}
