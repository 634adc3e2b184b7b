//! Validates a published event against the schema registered for its topic.

use crate::host::Host;
use base64::{Engine, prelude::BASE64_STANDARD};
use outrigger_events::{
    NewMessage,
    envelope::{self, Envelope},
};
use outrigger_schemas::Mismatch;
use std::borrow::Cow;

/// Checks what `event` carries against the newest schema of `topic`, if it has one. See [`outrigger_schemas::Subject::check`].
pub(crate) async fn check(
    host: &Host,
    topic: &str,
    event: &NewMessage,
    declared: Option<&str>,
) -> Result<Option<u32>, Mismatch> {
    let Some(schemas) = host.schemas.get() else { return Ok(None) };
    let Some(subject) = schemas.subject(topic).await? else { return Ok(None) };
    let is_event = envelope::is_content_type(&event.content_type, envelope::CONTENT_TYPE);
    let envelope = if is_event { Envelope::parse(&event.data).ok() } else { None };
    let payload = match &envelope {
        None => Cow::Borrowed(&event.data[..]),
        Some(event) => match (event.raw("data"), event.text("data_base64")) {
            (Some(data), _) => Cow::Borrowed(data.as_bytes()),
            // What is wrong with it is said when the event is made.
            (None, Some(data)) => Cow::Owned(BASE64_STANDARD.decode(data).unwrap_or_default()),
            (None, None) => Cow::Borrowed(&b"null"[..]),
        },
    };
    subject.check(&payload, declared)
}
