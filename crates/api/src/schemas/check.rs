//! Validates a published event against the schema registered for its topic, and records the schema version.
//!
//! The version is an attribute of the envelope, which every broker carries; for a raw payload it is metadata.

use crate::names::SCHEMA_VERSION;
use base64::{Engine, prelude::BASE64_STANDARD};
use outrigger_events::{
    NewMessage,
    envelope::{self, Envelope},
};
use outrigger_schemas::{Mismatch, Subject};
use std::borrow::Cow;

/// Validates the payload of `event` against `subject`, and returns its schema version. See [`Subject::check`].
pub(crate) fn check(
    subject: &Subject,
    event: &NewMessage,
    declared: Option<&str>,
) -> Result<Option<u32>, Mismatch> {
    let is_event = envelope::is_content_type(&event.content_type, envelope::CONTENT_TYPE);
    let envelope = if is_event { Envelope::parse(&event.data).ok() } else { None };
    let payload = match &envelope {
        None => Cow::Borrowed(&event.data[..]),
        Some(event) => match (event.raw("data"), event.text("data_base64")) {
            (Some(data), _) => Cow::Borrowed(data.as_bytes()),
            // Invalid Base64 is validated as an empty payload.
            (None, Some(data)) => Cow::Owned(BASE64_STANDARD.decode(data).unwrap_or_default()),
            (None, None) => Cow::Borrowed(&b"null"[..]),
        },
    };
    subject.check(&payload, declared)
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
