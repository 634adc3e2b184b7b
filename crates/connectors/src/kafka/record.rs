//! Conversion between messages and Kafka records: value, key and headers.

use super::{cluster::Cluster, options::Options, registry::SCHEMA_TYPE};
use bytes::Bytes;
use krafka::{Record, consumer::ConsumerRecord};
use outrigger_events::{
    NewMessage, PublishError, Receipt, Received, dead_letter,
    envelope::{self, Envelope},
};
use outrigger_kernel::Wall;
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
            None => Some(data),
        };
    new(topic, value, key, metadata, &cluster.options).map_err(PublishError::Invalid)
}

fn new(
    topic: &str,
    value: Option<Bytes>,
    key: Option<String>,
    metadata: BTreeMap<String, String>,
    options: &Options,
) -> Result<Record, String> {
    let size = value.as_ref().map_or(0, Bytes::len)
        + metadata.iter().map(|(name, text)| name.len() + text.len()).sum::<usize>();
    if size > options.message_bytes_max {
        let max = options.message_bytes_max;
        return Err(format!("a message of {size} bytes is larger than maxMessageBytes ({max})"));
    }
    let mut record = Record::new(topic, Bytes::new());
    record.value = value;
    if let Some(partition) = entry(&metadata, PARTITION) {
        let number = partition.parse().ok().filter(|number| *number >= 0);
        let wanted = || format!("{PARTITION} is a number from 0, not {partition:?}");
        record = record.partition(number.ok_or_else(wanted)?);
    }
    if let Some(key) = key {
        record = record.key(key);
    }
    for (name, text) in metadata {
        if !options.excludes_header(&name) {
            record = record.header(name, text);
        }
    }
    Ok(record)
}

/// The message of a record.
pub(super) fn incoming(record: ConsumerRecord, options: &Options) -> Received {
    let ConsumerRecord { topic, partition, offset, timestamp, key, value, headers, .. } = record;
    let text = |bytes: &Bytes| {
        let text = String::from_utf8_lossy(bytes);
        if options.escapes_headers { escaped(&text) } else { text.into_owned() }
    };
    let mut metadata = BTreeMap::from([
        ("__offset".to_owned(), offset.to_string()),
        ("__partition".to_owned(), partition.to_string()),
        ("__timestamp".to_owned(), timestamp.to_string()),
        ("__topic".to_owned(), topic.to_string()),
    ]);
    metadata.extend(key.as_ref().map(|key| ("__key".to_owned(), text(key))));
    for (name, value) in headers {
        if !options.excludes_header(&name) {
            metadata.insert(name, value.as_ref().map(text).unwrap_or_default());
        }
    }
    // It describes the value as it was published; `Registry::decode` sets it again.
    metadata.retain(|name, _| !name.eq_ignore_ascii_case(SCHEMA_TYPE));
    let lane = u64::from(partition.unsigned_abs());
    let published_at = u64::try_from(timestamp).ok().map(Wall);
    let explicit = metadata.remove(EXPIRES).and_then(|at| at.parse().ok()).map(Wall);
    let lifetime = entry(&metadata, LIFETIME).and_then(|seconds| seconds.parse().ok());
    let lasts = lifetime.map(Duration::from_secs).zip(published_at);
    let expires_at = explicit.or_else(|| lasts.map(|(lifetime, at)| at.plus(lifetime)));
    Received {
        receipt: Receipt { group: lane, number: offset.unsigned_abs() },
        id: format!("{partition}-{offset}"),
        data: value.unwrap_or_default(),
        content_type: String::new(),
        metadata,
        published_at,
        expires_at,
        lane: Some(lane),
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
fn escaped(text: &str) -> String {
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
