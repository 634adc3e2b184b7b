//! An event as a message of NATS: its payload and headers.

use async_nats::{HeaderMap, HeaderName, HeaderValue, jetstream::message::PublishMessage};
use outrigger_events::{NewMessage, envelope::Envelope};

/// Header with the expiry time, in milliseconds since 1970.
pub(super) const EXPIRES: &str = "Outrigger-Expires";

pub(super) fn outbound(topic: &str, message: &NewMessage) -> PublishMessage {
    let headers = headers(topic, message);
    let published = PublishMessage::build().payload(message.data.clone());
    if headers.is_empty() { published } else { published.headers(headers) }
}

/// The size of `headers` on the wire.
pub(super) fn header_bytes(headers: &HeaderMap) -> usize {
    let entries = headers.iter().flat_map(|(name, all)| all.iter().map(move |it| (name, it)));
    let lines = entries.map(|(name, value)| format!("{name}: {value}\r\n").len());
    if headers.is_empty() { 0 } else { "NATS/1.0\r\n\r\n".len() + lines.sum::<usize>() }
}

/// The headers of a message. Its deduplication id is the event's id plus the topic's
/// name, since an event may be passed on to another topic of the same stream. A dead letter and its redrive repeat an event on
/// purpose, and get no id.
pub(super) fn headers(topic: &str, message: &NewMessage) -> HeaderMap {
    let repeats = message.metadata.keys().any(|name| name.starts_with("dead-letter."));
    let may_have_id = !repeats && message.data.trim_ascii_start().starts_with(b"{");
    let envelope = may_have_id.then(|| Envelope::parse(&message.data).ok()).flatten();
    let id = envelope.map(|envelope| envelope.id()).unwrap_or_default();
    let mut headers = HeaderMap::new();
    let expires = message.expires_at.map(|at| (EXPIRES.to_owned(), at.0.to_string()));
    for (name, value) in message.metadata.clone().into_iter().chain(expires) {
        let value = value.replace(['\r', '\n'], " ");
        // Metadata that is not a valid header is not sent.
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), value.parse::<HeaderValue>()) {
            headers.insert(name, value);
        }
    }
    if !id.is_empty()
        && let Ok(id) = format!("{id} {topic}").parse::<HeaderValue>()
    {
        headers.insert(async_nats::header::NATS_MESSAGE_ID, id);
    }
    headers
}
