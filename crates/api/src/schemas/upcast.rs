//! Events record their schema version when they are published, and are upcast to the newest when they are delivered.
//!
//! The version is an attribute of the envelope, which every broker carries; of a raw payload it is metadata.

use crate::names::SCHEMA_VERSION;
use outrigger_events::{
    Delivery, NewMessage, Verdict, dead_letter,
    envelope::{self, Envelope},
};
use outrigger_schemas::{Checker, Mismatch};

/// Records that the payload of `message` is of `version`, instead of what its publisher declared.
pub(crate) fn record_version(message: &mut NewMessage, version: Option<u32>) {
    message.metadata.retain(|name, _| !name.eq_ignore_ascii_case(SCHEMA_VERSION));
    let Some(version) = version else { return };
    if envelope::is_content_type(&message.content_type, envelope::CONTENT_TYPE)
        && let Ok(mut event) = Envelope::parse(&message.data)
    {
        event.set_text(SCHEMA_VERSION, &version.to_string());
        message.data = event.to_json();
    } else {
        message.metadata.insert(SCHEMA_VERSION.to_owned(), version.to_string());
    }
}

/// Upcasts `delivery`, if steps lead from its version to the newest. A failure counts as an attempt.
pub(crate) async fn upcast(
    schemas: Option<&Checker>,
    delivery: &mut Delivery,
) -> Result<(), Verdict> {
    // The version of a dead letter is one of another topic.
    let schemas = schemas.filter(|_| !delivery.metadata.contains_key(dead_letter::TOPIC));
    let Some(schemas) = schemas else { return Ok(()) };
    convert(schemas, delivery).await.map_err(|error| {
        tracing::warn!(topic = %delivery.topic, id = delivery.id, %error, "an event cannot be upcast");
        Verdict::retry(error.to_string())
    })
}

async fn convert(schemas: &Checker, delivery: &mut Delivery) -> Result<(), Mismatch> {
    let subject = schemas.subject(&delivery.topic).await?;
    let Some(subject) = subject.filter(|subject| subject.upcasts()) else { return Ok(()) };
    let newest = subject.version().to_string();
    if let Some(version) = delivery.metadata.get_mut(SCHEMA_VERSION) {
        if let Ok(from) = version.parse()
            && let Some(payload) = subject.upcast(&delivery.data, from)?
        {
            (delivery.data, *version) = (payload.into(), newest);
        }
    } else if let Ok(mut event) = Envelope::parse(&delivery.data)
        && let Some(from) = event.text(SCHEMA_VERSION).and_then(|text| text.parse().ok())
        && let Ok(payload) = event.payload()
        && let Some(payload) = subject.upcast(&payload, from)?
        && let Ok(json) = serde_json::from_slice(&payload)
    {
        event.replace_payload(json);
        event.set_text(SCHEMA_VERSION, &newest);
        delivery.data = event.to_json();
    }
    Ok(())
}
