//! An event as a message of NATS: its payload and headers.

use async_nats::{HeaderMap, HeaderName, HeaderValue, Message, jetstream::message::PublishMessage};
use outrigger_events::{NewMessage, REPEATS, dead_letter::ORIGINAL, envelope::Envelope};
use std::collections::BTreeMap;

/// Header with the expiry time, in milliseconds since 1970.
pub(super) const EXPIRES: &str = "Outrigger-Expires";

pub(super) fn outbound(topic: &str, message: &NewMessage) -> PublishMessage {
    let headers = headers(topic, message);
    let published = PublishMessage::build().payload(message.data.clone());
    if headers.is_empty() { published } else { published.headers(headers) }
}

/// Whether the server has written `message` to say that the earlier ones of its subject are gone.
pub(super) fn is_marker(message: &Message) -> bool {
    let reason = message.headers.as_ref().and_then(|headers| headers.get("Nats-Marker-Reason"));
    reason.is_some() && message.payload.is_empty()
}

/// The size of `headers` on the wire.
pub(super) fn header_bytes(headers: &HeaderMap) -> usize {
    let entries =
        headers.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)));
    let lines = entries.map(|(name, value)| format!("{name}: {value}\r\n").len());
    if headers.is_empty() { 0 } else { "NATS/1.0\r\n\r\n".len() + lines.sum::<usize>() }
}

/// All values of the headers that have several, as JSON. Metadata have only the first.
pub(super) fn repeated(headers: &HeaderMap) -> Option<String> {
    let several = headers.iter().filter(|(_, values)| values.len() > 1);
    let several: BTreeMap<String, Vec<&str>> = several
        .map(|(name, values)| (name.to_string(), values.iter().map(HeaderValue::as_str).collect()))
        .collect();
    if several.is_empty() { None } else { serde_json::to_string(&several).ok() }
}

/// The headers of a message. The deduplication id of a CloudEvent is its id and source plus the topic's
/// name, since an event may be passed on to another topic of the same stream. A dead letter and its redrive repeat an event on
/// purpose, and get no id, nor any other header that the server acts on. Neither does a message that [`REPEATS`].
pub(super) fn headers(topic: &str, message: &NewMessage) -> HeaderMap {
    let repeats = message.metadata.keys().any(|name| name.starts_with("dead-letter."));
    let may_have_id = !repeats && message.data.trim_ascii_start().starts_with(b"{");
    let envelope = may_have_id.then(|| Envelope::parse(&message.data).ok()).flatten();

    // The field `id` of other JSON names a thing, about which there may be many events.
    let event = envelope.filter(|event| event.has("specversion") && !event.id().is_empty());
    let mut headers = HeaderMap::new();
    let expires = message.expires_at.map(|at| (EXPIRES.to_owned(), at.0.to_string()));
    let mut metadata = message.metadata.clone();
    let several = metadata.remove(ORIGINAL).and_then(|json| serde_json::from_str(&json).ok());
    let mut several: BTreeMap<String, Vec<String>> = several.unwrap_or_default();
    metadata.retain(|name, _| !repeats || !name.starts_with("Nats-"));
    metadata.extend(expires);
    for (name, value) in metadata {
        let values = several.remove(&name).filter(|values| values.first() == Some(&value));
        for value in values.unwrap_or_else(|| vec![value]) {
            let value = value.replace(['\r', '\n'], " ").parse::<HeaderValue>();
            // Metadata that is not a valid header is not sent.
            if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value) {
                headers.append(name, value);
            }
        }
    }

    if let Some(event) = event && !message.metadata.contains_key(REPEATS)
        && let id = format!("{} {topic} {}", event.id(), event.source())
        // The server trims the value of a header.
        && let Ok(id) = if id == id.trim() { id } else { format!("{id:?}") }.parse::<HeaderValue>()
    {
        headers.insert(async_nats::header::NATS_MESSAGE_ID, id);
    }
    headers
}

#[cfg(test)]
#[test]
fn a_dead_letter_repeats_the_headers_that_its_message_repeats() {
    let mut read = HeaderMap::new();
    read.append("via", "a");
    assert_eq!(repeated(&read), None);
    read.append("via", "b");
    let metadata = [("via", "a".to_owned()), (ORIGINAL, repeated(&read).unwrap())];
    let metadata = metadata.map(|(name, value)| (name.to_owned(), value)).into();
    assert_eq!(headers("t", &NewMessage { metadata, ..NewMessage::default() }), read);
}

#[cfg(test)]
#[test]
fn a_dead_letter_has_no_header_that_the_server_acts_on() {
    let names = ["dead-letter.cause", "Nats-Msg-Id", "Nats-Expected-Stream"];
    let metadata = names.map(|name| (name.to_owned(), "x".to_owned())).into();
    assert_eq!(headers("t", &NewMessage { metadata, ..NewMessage::default() }).len(), 1);
}

#[cfg(test)]
#[test]
fn only_cloud_events_of_one_source_are_duplicates_by_their_id() {
    let data = r#"{"specversion": "1.0", "id": "7"}"#.into();
    let metadata = [(REPEATS.to_owned(), "true".to_owned())].into();
    let again = headers("t", &NewMessage { data, metadata, ..NewMessage::default() });
    assert_eq!(again.get(async_nats::header::NATS_MESSAGE_ID), None);

    let id_of = |json: &'static str| {
        let message = NewMessage { data: json.into(), ..NewMessage::default() };
        headers("t", &message).get(async_nats::header::NATS_MESSAGE_ID).map(ToString::to_string)
    };
    assert_eq!(id_of(r#"{"id": "order-7", "status": "paid"}"#), None);
    assert_eq!(
        id_of(r#"{"specversion": "1.0", "id": "7", "source": "shop"}"#).as_deref(),
        Some("7 t shop")
    );
    assert_eq!(
        id_of(r#"{"specversion": "1.0", "id": " 7", "source": "shop"}"#).as_deref(),
        Some(r#"" 7 t shop""#)
    );
}
