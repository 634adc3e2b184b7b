//! Validates a published event against the schema registered for its topic, and records the schema version.
//!
//! The version is an attribute of the envelope, which every broker carries; for a raw payload it is metadata.

use crate::{
    NewMessage,
    envelope::{self, Envelope},
};
use outrigger_resources::spellings;
use outrigger_schemas::{Mismatch, Subject};
use outrigger_server::names::SCHEMA_VERSION;
use std::borrow::Cow;

/// The envelope of `event`, if it is published as a CloudEvent.
pub(crate) fn envelope_of(event: &NewMessage) -> Option<Envelope> {
    let is_event = envelope::is_content_type(&event.content_type, envelope::CONTENT_TYPE);
    is_event.then(|| Envelope::parse(&event.data).ok()).flatten()
}

/// Validates the payload in `envelope`, or without one `data`, and returns its schema version. See [`Subject::check`].
pub(crate) fn check(
    subject: &Subject,
    data: &[u8],
    envelope: Option<&Envelope>,
    declared: Option<&str>,
) -> Result<Option<u32>, Mismatch> {
    let payload = match envelope {
        None => Cow::Borrowed(data),
        Some(event) => match (event.raw("data"), event.text("data_base64")) {
            (Some(data), _) => Cow::Borrowed(data.as_bytes()),
            // Invalid Base64 is validated as an empty payload.
            (None, Some(data)) => Cow::Owned(spellings::base64(data).unwrap_or_default()),
            (None, None) => Cow::Borrowed(&b"null"[..]),
        },
    };
    subject.check(&payload, declared)
}

/// An event names a schema version without its topic.
#[derive(Debug, thiserror::Error)]
#[error(
    "the event has the attribute {SCHEMA_VERSION} but not the topic that it refers to: remove the attribute, or declare the payload's version with the metadata {SCHEMA_VERSION}"
)]
pub(crate) struct AmbiguousVersion;

/// The version that `envelope` declares for a publish to `topic`. A version that came from another topic
/// says nothing about this one's schemas. Without the attribute `topic` its origin is unknown, which is an error if
/// `is_ambiguous` says that the version makes a difference.
pub(crate) fn recorded_version(
    envelope: Option<&Envelope>,
    topic: &str,
    is_ambiguous: impl FnOnce(&str) -> bool,
) -> Result<Option<String>, AmbiguousVersion> {
    let Some(event) = envelope else { return Ok(None) };
    // A number or a string, depending on the publisher.
    let version = event.raw(SCHEMA_VERSION).map(|json| json.trim_matches('"'));
    let Some(version) = version.filter(|text| !matches!(*text, "" | "null")) else {
        return Ok(None);
    };
    match event.text("topic").filter(|origin| !origin.is_empty()) {
        Some(origin) => Ok((origin == topic).then(|| version.to_owned())),
        None if is_ambiguous(version) => Err(AmbiguousVersion),
        None => Ok(None),
    }
}

/// Records the schema version of the payload in `message`.
pub(crate) fn record_version(message: &mut NewMessage, version: u32) {
    if envelope::is_content_type(&message.content_type, envelope::CONTENT_TYPE)
        && let Ok(mut event) = Envelope::parse(&message.data)
    {
        event.set_text(SCHEMA_VERSION, &version.to_string());
        message.data = event.to_json();
    } else {
        message.metadata.insert(SCHEMA_VERSION.to_owned(), version.to_string());
    }
}

#[cfg(test)]
#[test]
fn a_recorded_version_counts_only_on_its_own_topic() {
    for (json, expected) in [
        (r#"{"outriggerschema": "1", "topic": "orders"}"#, Ok(Some("1"))),
        (r#"{"outriggerschema": 1, "topic": "orders"}"#, Ok(Some("1"))),
        (r#"{"outriggerschema": "1", "topic": "other"}"#, Ok(None)),
        (r#"{"outriggerschema": "1"}"#, Err(())),
        (r#"{"outriggerschema": "2"}"#, Ok(None)),
        (r#"{"data": {"outriggerschema": "1"}, "topic": "orders"}"#, Ok(None)),
    ] {
        let content_type = envelope::CONTENT_TYPE.to_owned();
        let event = NewMessage { data: json.into(), content_type, ..NewMessage::default() };
        let found =
            recorded_version(envelope_of(&event).as_ref(), "orders", |version| version != "2");
        assert_eq!(found.as_ref().map(Option::as_deref).map_err(drop), expected, "{json}");
    }
}
