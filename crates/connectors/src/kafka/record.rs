//! Conversion between messages and Kafka records: value, key and headers.

use super::{
    cluster::Cluster,
    metadata::{KEY, entry, escaped, named_key},
    native,
    offsets::PartitionId,
    options::Options,
    original::{Nullable, Original, TOMBSTONE},
    producer::Record,
    registry::{SCHEMA_TYPE, SCHEMA_VERSION, Versions},
};
use bytes::Bytes;
use outrigger_events::{
    NewMessage, PublishError, Receipt, Received,
    dead_letter::{self, ORIGINAL, REDRIVE_GROUP},
    envelope::{self, Envelope},
};
use outrigger_kernel::Wall;
use rdkafka::{Message, message::BorrowedMessage};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How the names of a dead letter's notes begin.
const NOTES: &str = "dead-letter.";
/// Metadata name for a partition that the publisher chooses.
const PARTITION: &str = "partitionNumber";
/// Expiry time, in milliseconds since 1970.
const EXPIRES: &str = "Outrigger-Expires";
/// TTL in seconds.
const LIFETIME: &str = "ttlInSeconds";
/// The CloudEvents attribute with the partition key.
const EVENT_KEY: &str = "partitionkey";

/// The metadata that say where and when a record was written.
const PLACE: [&str; 4] = ["__offset", "__partition", "__timestamp", "__topic"];
/// What a header is taken to need beside its name and value.
const HEADER_OVERHEAD: usize = 64;

/// A record that was fetched. It becomes a message, which is several times as large, only when the reader takes it.
pub(super) struct FetchedRecord {
    pub(super) partition: PartitionId,
    pub(super) offset: i64,
    /// The bytes that it takes.
    pub(super) weight: usize,
    timestamp: i64,
    /// `None` for a tombstone.
    value: Option<Bytes>,
    key: Nullable,
    headers: Vec<(Box<[u8]>, Nullable)>,
}

impl FetchedRecord {
    pub(super) fn copy(record: &BorrowedMessage<'_>) -> Self {
        let value = record.payload().map(Bytes::copy_from_slice);
        let mut weight = size_of::<Self>() + record.payload_len() + record.key_len();
        let mut headers = Vec::new();
        native::each_header(record, |name, value| {
            weight += HEADER_OVERHEAD + name.len() + value.map_or(0, <[u8]>::len);
            headers.push((name.into(), value.map(Box::from)));
        });
        Self {
            partition: record.partition(),
            offset: record.offset(),
            weight,
            timestamp: record.timestamp().to_millis().unwrap_or(-1),
            value,
            key: record.key().map(Box::from),
            headers,
        }
    }

    #[cfg(test)]
    pub(super) fn empty(partition: PartitionId, offset: i64, weight: usize) -> Self {
        let (timestamp, value, key, headers) = Default::default();
        Self { partition, offset, weight, timestamp, value, key, headers }
    }
}

/// Why a message cannot be a record.
#[derive(Debug, thiserror::Error)]
enum RecordError {
    #[error("a message of {size} bytes is larger than maxMessageBytes ({max})")]
    TooLarge { size: usize, max: usize },
    #[error("{PARTITION} is a number from 0, not {0:?}")]
    InvalidPartition(String),
}

/// The record for a message.
pub(super) async fn outgoing(
    cluster: &Cluster,
    topic: &str,
    message: NewMessage,
    versions: Versions,
) -> Result<Record, PublishError> {
    let NewMessage { data, content_type, mut metadata, expires_at, .. } = message;
    metadata.extend(expires_at.map(|at| (EXPIRES.to_owned(), at.0.to_string())));
    let is_event = envelope::is_content_type(&content_type, envelope::CONTENT_TYPE);
    let of_event = || Envelope::parse(&data).ok()?.text(EVENT_KEY);
    let key = named_key(&metadata).map(str::to_owned);
    let key = key.or_else(|| if is_event { of_event() } else { None });
    if metadata.contains_key(dead_letter::CAUSE) {
        // These were meant for the original topic.
        metadata.retain(|name, _| {
            ![SCHEMA_TYPE, PARTITION].iter().any(|reserved| name.eq_ignore_ascii_case(reserved))
        });
    }

    let original = Original::parse(metadata.remove(ORIGINAL).as_ref());
    let registry = cluster.registry(entry(&metadata, SCHEMA_TYPE));
    let value = match registry.map_err(|error| PublishError::Invalid(error.to_string()))? {
        Some(registry) => {
            let declared =
                entry(&metadata, SCHEMA_VERSION).and_then(|version| version.parse().ok());

            Box::pin(registry.encode(topic, &data, original.as_ref(), declared, versions)).await?
        }
        None => Some(data).filter(|data| {
            data != TOMBSTONE || original.as_ref().is_some_and(|original| original.is_text_null)
        }),
    };
    new(value, key, metadata, original, &cluster.options)
        .map_err(|error| PublishError::Invalid(error.to_string()))
}

fn new(
    value: Option<Bytes>,
    key: Option<String>,
    metadata: BTreeMap<String, String>,
    original: Option<Original>,
    options: &Options,
) -> Result<Record, RecordError> {
    let size = value.as_ref().map_or(0, Bytes::len)
        + metadata.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    if size > options.message_bytes_max {
        return Err(RecordError::TooLarge { size, max: options.message_bytes_max });
    }

    let partition = entry(&metadata, PARTITION).map(|text| {
        let number = text.parse().ok().filter(|number| *number >= 0);
        number.ok_or_else(|| RecordError::InvalidPartition(text.to_owned()))
    });
    let partition = partition.transpose()?;
    let bytes = |text: String| text.into_bytes().into_boxed_slice();
    let key = original.as_ref().map_or_else(|| key.map(bytes), Original::key);
    let mut headers = Vec::with_capacity(metadata.len());
    for (name, text) in metadata.into_iter().filter(|(name, _)| !options.excludes_header(name)) {
        match original.as_ref().and_then(|original| original.values(&name)) {
            Some(values) => headers.extend(values.into_iter().map(|value| (name.clone(), value))),
            None => headers.push((name, Some(bytes(text)))),
        }
    }
    Ok(Record { value, key, partition, headers })
}

/// The metadata for the key and the headers of `record`, and the [`Original`] unless they lead to the same record again.
fn metadata(
    record: &FetchedRecord,
    options: &Options,
) -> (BTreeMap<String, String>, Option<String>) {
    let key = record.key.as_deref();
    let headers = record.headers.iter();
    let headers = headers.map(|(name, value)| (String::from_utf8_lossy(name), value.as_deref()));
    let headers = headers.filter(|(name, _)| {
        // The schema type describes the value as it was published; `Registry::decode` sets it again.
        let mut ours = PLACE.iter().chain(&[SCHEMA_TYPE, ORIGINAL]);
        !ours.any(|reserved| name.eq_ignore_ascii_case(reserved))
            && !options.excludes_header(name)
            && (key.is_none() || name != KEY)
    });

    let entries = headers.chain(key.map(|key| (KEY.into(), Some(key))));
    let mut metadata = BTreeMap::new();
    let mut inexact = BTreeSet::new();
    for (name, value) in entries.clone() {
        let bytes = value.unwrap_or_default();
        let text = if options.escapes_headers && name != REDRIVE_GROUP {
            escaped(bytes)
        } else {
            String::from_utf8_lossy(bytes).into_owned()
        };
        let differs = Some(text.as_bytes()) != value;
        let is_repeated = metadata.insert(name.as_ref().to_owned(), text).is_some();
        // A dead letter gets notes of its own.
        if (differs || is_repeated) && !name.starts_with(NOTES) {
            inexact.insert(name);
        }
    }

    let is_text_null = record.value.as_deref() == Some(TOMBSTONE);
    if inexact.is_empty() && !is_text_null && named_key(&metadata).map(str::as_bytes) == key {
        return (metadata, None);
    }
    let mut original = Original::new(key);
    original.is_text_null = is_text_null;
    for (name, value) in entries.filter(|(name, _)| inexact.contains(name)) {
        original.add(&name, value);
    }
    (metadata, serde_json::to_string(&original).ok())
}

/// The message of a record.
pub(super) fn incoming(
    topic: &str,
    record: FetchedRecord,
    receipt: Receipt,
    options: &Options,
) -> Received {
    let FetchedRecord { timestamp, .. } = record;
    let partition = record.partition.to_string();
    let offset = record.offset.to_string();
    let id = [&*partition, &*offset].join("-");
    let (mut metadata, original) = metadata(&record, options);
    let place = [offset, partition, timestamp.to_string(), topic.to_owned()];
    metadata.extend(PLACE.map(str::to_owned).into_iter().zip(place));
    let published_at = u64::try_from(timestamp).ok().map(Wall);
    let explicit = metadata.remove(EXPIRES).and_then(|at| at.parse().ok()).map(Wall);
    let lifetime = entry(&metadata, LIFETIME).and_then(|seconds| seconds.parse().ok());
    let lifetime = lifetime.filter(|seconds| *seconds > 0);

    // A dead letter and its redrive do not expire.
    let is_dead_letter = || metadata.keys().any(|name| name.starts_with(NOTES));
    let implied = match (lifetime, published_at) {
        (Some(seconds), Some(at)) if !is_dead_letter() => {
            Some(at.plus(Duration::from_secs(seconds)))
        }
        _ => None,
    };

    let expires_at = explicit.or(implied);
    Received {
        receipt,
        id,
        data: record.value.unwrap_or(Bytes::from_static(TOMBSTONE)),
        content_type: String::new(),
        metadata,
        original,
        published_at,
        expires_at,
        lane: Some(u64::from(record.partition.unsigned_abs())),
        damage: None,
        redelivery: None,
    }
}

impl Options {
    /// The headers that decide who gets an event, until when and in which form always travel.
    fn excludes_header(&self, name: &str) -> bool {
        ![REDRIVE_GROUP, EXPIRES, SCHEMA_VERSION].contains(&name)
            && self.excluded_headers.as_ref().is_some_and(|pattern| pattern.is_match(name))
    }
}
