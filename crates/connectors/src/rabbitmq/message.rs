//! Conversion between metadata and the properties of an AMQP message.

use super::fault::Fault;
use bytes::Bytes;
use lapin::{
    BasicProperties,
    message::Delivery,
    types::{AMQPValue, FieldTable, MAX_SHORT_STRING_LENGTH, ShortString},
};
use outrigger_events::{Receipt, Received, envelope::Envelope};
use outrigger_kernel::{Wall, World};
use outrigger_resources::spellings;
use std::{collections::BTreeMap, time::Duration};

pub(super) type Metadata = BTreeMap<String, String>;

/// Header with the expiry time, in milliseconds since 1970. The server's own expiry does not reach a message that it has sent.
pub(super) const EXPIRES: &str = "Outrigger-Expires";
/// Header with a random id. AMQP has nothing by which a redelivery could be recognised.
const ID: &str = "Outrigger-Id";
/// Header in which a quorum queue counts the earlier deliveries of a message.
const DELIVERY_COUNT: &str = "x-delivery-count";
/// What `publishMessagePropertiesToMetadata` puts in front of each name.
pub(super) const PROPERTY_PREFIX: &str = "metadata.";
/// The `routingKey` of an event from an outbox, which turns the metadata of an operation into attributes.
const OUTBOX_KEY: &str = "cloudevent.routingkey";
/// The delivery modes.
pub(super) const TRANSIENT: u8 = 1;
const PERSISTENT: u8 = 2;
/// All headers must fit one frame, or the connection fails. This is half of the server's default frame.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// What a header takes beside its name and value.
const HEADER_OVERHEAD: usize = 6;
/// The longest time to live that the server accepts.
const LIFETIME_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);

/// A message to send.
pub(super) struct Outgoing {
    /// Ignored if the message goes straight to a queue.
    pub(super) routing_key: ShortString,
    pub(super) data: Bytes,
    pub(super) properties: BasicProperties,
}

impl Outgoing {
    /// A persistent message, with `metadata` as its headers and in the properties that Dapr fills.
    pub(super) fn new(
        data: Bytes,
        metadata: Metadata,
        lifetime: Option<Duration>,
        world: &dyn World,
    ) -> Result<Self, Fault> {
        let property = |name| entry(&metadata, name).map(|text| short(name, text)).transpose();
        let mut properties = BasicProperties::default()
            .with_delivery_mode(PERSISTENT)
            .with_content_type(property("contentType")?.unwrap_or_else(|| "text/plain".into()));
        if let Some(id) = property("messageID")? {
            properties = properties.with_message_id(id);
        }
        if let Some(id) = property("correlationID")? {
            properties = properties.with_correlation_id(id);
        }

        if let Some(kind) = property("type")? {
            properties = properties.with_type(kind);
        }
        if let Some(priority) = entry(&metadata, "priority").and_then(priority) {
            properties = properties.with_priority(priority);
        }
        if let Some(lifetime) = lifetime {
            properties = properties.with_expiration(milliseconds(lifetime).to_string().into());
        }

        let routing_key = entry(&metadata, "routingKey").or_else(|| entry(&metadata, OUTBOX_KEY));
        let routing_key = short("routingKey", routing_key.unwrap_or_default())?;
        let mut headers = headers(metadata)?;
        let id = format!("{:016x}{:016x}", world.random(), world.random());
        headers.insert(ID.into(), text_value(id));
        Ok(Self { routing_key, data, properties: properties.with_headers(headers) })
    }

    /// The same message as `delivery`, without the count of its deliveries.
    pub(super) fn copy_of(delivery: &Delivery) -> Self {
        let mut headers = delivery.properties.headers().clone().unwrap_or_default().inner().clone();
        headers.remove(DELIVERY_COUNT);
        // In the default exchange, these routing keys would be the names of further queues.
        headers.remove("CC");
        Self {
            routing_key: ShortString::default(),
            data: Bytes::copy_from_slice(&delivery.data),
            properties: delivery.properties.clone().with_headers(headers.into()),
        }
    }
}

fn headers(metadata: Metadata) -> Result<FieldTable, Fault> {
    let sizes = metadata.iter().map(|(name, value)| name.len() + value.len() + HEADER_OVERHEAD);
    if sizes.sum::<usize>() > HEADER_BYTES_MAX {
        return Err(Fault::Invalid(format!("the metadata exceed {HEADER_BYTES_MAX} bytes")));
    }

    let mut headers = FieldTable::default();
    for (name, value) in metadata {
        // The server would close the channel, which other publishes share.
        if name == "CC" || name == "BCC" {
            return Err(Fault::Invalid(format!("RabbitMQ reserves the header {name}")));
        }
        headers.insert(short("the name of a header", &name)?, text_value(value));
    }
    Ok(headers)
}

fn priority(text: &str) -> Option<u8> {
    if text.eq_ignore_ascii_case("high") {
        return Some(u8::MAX);
    }
    let number: i64 = text.trim().parse().ok()?;
    Some(u8::try_from(number.max(0)).unwrap_or(u8::MAX))
}

/// The value of `name`, whatever its case, unless it is empty.
pub(super) fn entry<'a>(metadata: &'a Metadata, name: &str) -> Option<&'a str> {
    let entry =
        metadata.iter().find(|(key, text)| key.eq_ignore_ascii_case(name) && !text.is_empty());
    entry.map(|(_, text)| text.as_str())
}

pub(super) fn text_value(text: impl Into<Vec<u8>>) -> AMQPValue {
    let bytes: Vec<u8> = text.into();
    AMQPValue::LongString(bytes.into())
}

/// Reads a time to live: seconds, or a time with its unit.
pub(super) fn lifetime(text: &str) -> Result<Duration, Fault> {
    match spellings::duration_or(text.trim(), Duration::from_secs(1)) {
        Ok(lifetime) if !lifetime.is_zero() => Ok(lifetime),
        _ => Err(Fault::Invalid("a time to live is above zero, such as 60 or 1m".to_owned())),
    }
}

/// A time to live as the server takes it.
pub(super) fn milliseconds(lifetime: Duration) -> i64 {
    i64::try_from(lifetime.min(LIFETIME_MAX).as_millis()).unwrap_or_default()
}

/// How often a quorum queue has delivered the message before.
pub(super) fn earlier_deliveries(delivery: &Delivery) -> Option<i64> {
    if !delivery.redelivered {
        return None;
    }
    integer(delivery.properties.headers().as_ref()?.inner().get(DELIVERY_COUNT)?)
}

/// The message of `delivery`. Its metadata are the headers that are strings, and `with_properties` what Dapr passes on.
pub(super) fn received(delivery: Delivery, with_properties: bool) -> Received {
    let Delivery { delivery_tag, properties, data, .. } = delivery;
    let mut metadata = if with_properties { prefixed(&properties) } else { Metadata::new() };
    for (name, value) in properties.headers().iter().flatten() {
        if let AMQPValue::LongString(text) = value {
            let text = String::from_utf8_lossy(text.as_bytes()).into_owned();
            metadata.entry(name.as_str().to_owned()).or_insert(text);
        }
    }

    let data = Bytes::from(data);
    Received {
        receipt: Receipt { group: 0, number: delivery_tag },
        id: metadata.remove(ID).or_else(|| cloud_event_id(&data)).unwrap_or_default(),
        expires_at: metadata.remove(EXPIRES).and_then(|at| at.parse().ok()).map(Wall),
        data,
        metadata,
        ..Received::default()
    }
}

/// The identity of an event that another program has published.
fn cloud_event_id(data: &[u8]) -> Option<String> {
    let event = Envelope::parse(data).ok()?;
    let has_id = event.has("specversion") && !event.id().is_empty();
    has_id.then(|| format!("{}@{}", event.id(), event.source()))
}

fn prefixed(properties: &BasicProperties) -> Metadata {
    let standard = [
        ("messageid", properties.message_id()),
        ("correlationid", properties.correlation_id()),
        ("type", properties.kind()),
        ("contenttype", properties.content_type()),
    ];

    let standard =
        standard.into_iter().map(|(name, value)| (name, value.clone().map(String::from)));
    let headers = properties.headers().iter().flatten();
    let all = standard.chain(headers.map(|(name, value)| (name.as_str(), scalar_text(value))));
    all.filter(|(name, _)| ![ID, EXPIRES].contains(name))
        .filter_map(|(name, text)| Some((format!("{PROPERTY_PREFIX}{name}"), text?)))
        .collect()
}

fn scalar_text(value: &AMQPValue) -> Option<String> {
    Some(match value {
        AMQPValue::LongString(text) => String::from_utf8_lossy(text.as_bytes()).into_owned(),
        AMQPValue::ByteArray(bytes) => String::from_utf8_lossy(bytes.as_slice()).into_owned(),
        AMQPValue::Boolean(flag) => flag.to_string(),
        AMQPValue::Float(number) => number.to_string(),
        AMQPValue::Double(number) => number.to_string(),
        AMQPValue::Timestamp(seconds) => seconds.to_string(),
        other => integer(other)?.to_string(),
    })
}

fn integer(value: &AMQPValue) -> Option<i64> {
    Some(match *value {
        AMQPValue::ShortShortInt(number) => number.into(),
        AMQPValue::ShortShortUInt(number) => number.into(),
        AMQPValue::ShortInt(number) => number.into(),
        AMQPValue::ShortUInt(number) => number.into(),
        AMQPValue::LongInt(number) => number.into(),
        AMQPValue::LongUInt(number) => number.into(),
        AMQPValue::LongLongInt(number) => number,
        _ => return None,
    })
}

/// `text` as a name, key or property. `what` says which, for the error.
pub(super) fn short(what: &str, text: &str) -> Result<ShortString, Fault> {
    match ShortString::try_new(text) {
        // The server removes line breaks from the names that it declares.
        Ok(short) if !text.contains(['\0', '\r', '\n']) => Ok(short),
        _ => Err(Fault::Invalid(format!(
            "in RabbitMQ, {what} is one line of at most {MAX_SHORT_STRING_LENGTH} bytes"
        ))),
    }
}
