//! Conversion between messages and Kafka records: value, key and headers.

use super::{
    cluster::Cluster, native, offsets::PartitionId, options::Options, registry::SCHEMA_TYPE,
};
use bytes::Bytes;
use outrigger_events::{
    NewMessage, PublishError, Receipt, Received, dead_letter,
    envelope::{self, Envelope},
};
use outrigger_kernel::Wall;
use rdkafka::{Message, message::BorrowedMessage};
use std::{collections::BTreeMap, fmt::Write, time::Duration};

/// Metadata names of the record key, by precedence.
const KEYS: [&str; 2] = ["partitionKey", "__key"];
/// Metadata name for a partition that the publisher chooses.
const PARTITION: &str = "partitionNumber";
/// Expiry time, in milliseconds since 1970.
const EXPIRES: &str = "Outrigger-Expires";
/// TTL in seconds.
const LIFETIME: &str = "ttlInSeconds";
/// The CloudEvents attribute with the partition key.
const EVENT_KEY: &str = "partitionkey";
/// What apps write and read for a record without a value.
pub(super) const TOMBSTONE: &[u8] = b"null";

/// A record to send.
pub(super) struct Record {
    /// `None` for a tombstone.
    pub(super) value: Option<Bytes>,
    pub(super) key: Option<String>,
    pub(super) partition: Option<PartitionId>,
    pub(super) headers: BTreeMap<String, String>,
}

/// The record for a message.
pub(super) async fn outgoing(
    cluster: &Cluster,
    topic: &str,
    message: NewMessage,
) -> Result<Record, PublishError> {
    let NewMessage { data, content_type, mut metadata, expires_at, .. } = message;
    metadata.extend(expires_at.map(|at| (EXPIRES.to_owned(), at.0.to_string())));
    let is_event = envelope::is_content_type(&content_type, envelope::CONTENT_TYPE);
    let of_event = || Envelope::parse(&data).ok()?.text(EVENT_KEY);
    let key = KEYS.iter().find_map(|name| entry(&metadata, name).map(str::to_owned));
    let key = key.or_else(|| if is_event { of_event() } else { None });
    if metadata.contains_key(dead_letter::CAUSE) {
        // These were meant for the original topic.
        metadata.retain(|name, _| {
            ![SCHEMA_TYPE, PARTITION].iter().any(|own| name.eq_ignore_ascii_case(own))
        });
    }
    let value =
        match cluster.registry(entry(&metadata, SCHEMA_TYPE)).map_err(PublishError::Invalid)? {
            Some(registry) => Box::pin(registry.encode(topic, &data)).await?,
            None => Some(data).filter(|data| data != TOMBSTONE),
        };
    new(value, key, metadata, &cluster.options).map_err(PublishError::Invalid)
}

fn new(
    value: Option<Bytes>,
    key: Option<String>,
    mut metadata: BTreeMap<String, String>,
    options: &Options,
) -> Result<Record, String> {
    let size = value.as_ref().map_or(0, Bytes::len)
        + metadata.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    if size > options.message_bytes_max {
        let max = options.message_bytes_max;
        return Err(format!("a message of {size} bytes is larger than maxMessageBytes ({max})"));
    }
    let partition = entry(&metadata, PARTITION).map(|text| {
        let number = text.parse().ok().filter(|number| *number >= 0);
        number.ok_or_else(|| format!("{PARTITION} is a number from 0, not {text:?}"))
    });
    let partition = partition.transpose()?;
    metadata.retain(|name, _| !options.excludes_header(name));
    Ok(Record { value, key, partition, headers: metadata })
}

/// The message of a record, still without a receipt.
pub(super) fn incoming(topic: &str, record: &BorrowedMessage<'_>, options: &Options) -> Received {
    let timestamp = record.timestamp().to_millis().unwrap_or(-1);
    let (partition, offset) = (record.partition().to_string(), record.offset().to_string());
    let id = [&*partition, &*offset].join("-");
    let text = |bytes: &[u8]| {
        let text = String::from_utf8_lossy(bytes);
        if options.escapes_headers { escaped(&text) } else { text.into_owned() }
    };
    let mut metadata = BTreeMap::new();
    metadata.extend(record.key().map(|key| ("__key".to_owned(), text(key))));
    metadata.insert("__offset".to_owned(), offset);
    metadata.insert("__partition".to_owned(), partition);
    metadata.insert("__timestamp".to_owned(), timestamp.to_string());
    metadata.insert("__topic".to_owned(), topic.to_owned());
    native::each_header(record, |name, value| {
        let name = String::from_utf8_lossy(name);
        // The second describes the value as it was published; `Registry::decode` sets it again.
        if !options.excludes_header(&name) && !name.eq_ignore_ascii_case(SCHEMA_TYPE) {
            metadata.insert(name.into_owned(), text(value));
        }
    });
    let published_at = u64::try_from(timestamp).ok().map(Wall);
    let explicit = metadata.remove(EXPIRES).and_then(|at| at.parse().ok()).map(Wall);
    let lifetime = entry(&metadata, LIFETIME).and_then(|seconds| seconds.parse().ok());
    let lasts = lifetime.map(Duration::from_secs).zip(published_at);
    let expires_at = explicit.or_else(|| lasts.map(|(lifetime, at)| at.plus(lifetime)));
    Received {
        receipt: Receipt::default(),
        id,
        data: record.payload().map_or(Bytes::from_static(TOMBSTONE), Bytes::copy_from_slice),
        content_type: String::new(),
        metadata,
        published_at,
        expires_at,
        lane: Some(u64::from(record.partition().unsigned_abs())),
        damage: None,
        redelivery: None,
    }
}

impl Options {
    fn excludes_header(&self, name: &str) -> bool {
        self.excluded_headers.as_ref().is_some_and(|pattern| pattern.is_match(name))
    }
}

pub(super) fn entry<'a>(metadata: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    let found = metadata.iter().find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, text)| text.as_str()).filter(|text| !text.is_empty())
}

/// URL-encodes `text` as for a query string.
pub(super) fn escaped(text: &str) -> String {
    text.bytes().fold(String::with_capacity(text.len()), |mut all, byte| {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                all.push(char::from(byte));
            }
            b' ' => all.push('+'),
            _ => drop(write!(all, "%{byte:02X}")),
        }
        all
    })
}
