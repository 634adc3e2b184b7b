//! Upcasts an event, when it is delivered, from its recorded schema version to the newest.

use crate::{Delivery, Verdict, dead_letter, envelope::Envelope};
use outrigger_schemas::{Checker, Mismatch, Subject};
use outrigger_server::{Host, names::SCHEMA_VERSION};

/// Whether `delivery` names a schema version, in its metadata or its envelope. Other events cannot be upcast, so they
/// wait for no lookup, and are delivered also while the schemas cannot be read.
pub(crate) fn has_version(delivery: &Delivery) -> bool {
    delivery.metadata.contains_key(SCHEMA_VERSION)
        || Envelope::parse(&delivery.data).is_ok_and(|event| event.has(SCHEMA_VERSION))
}

/// Upcasts `delivery`, if steps lead from its version to the newest. `subject` is the result of looking up the topic's
/// schemas. A failure, of the lookup too, counts as a delivery attempt.
pub(crate) fn upcast(
    subject: Result<&Subject, &Mismatch>,
    delivery: &mut Delivery,
) -> Result<(), Verdict> {
    // The version of a dead letter belongs to the schemas of another topic.
    if delivery.metadata.contains_key(dead_letter::TOPIC) {
        return Ok(());
    }
    let converted = subject.map_err(Mismatch::clone).and_then(|subject| convert(subject, delivery));
    converted.map_err(|error| {
        tracing::warn!(topic = %delivery.topic, id = delivery.id, %error, "an event cannot be upcast");
        Verdict::retry(error.to_string())
    })
}

fn convert(subject: &Subject, delivery: &mut Delivery) -> Result<(), Mismatch> {
    if !subject.upcasts() {
        return Ok(());
    }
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

/// Upcasts events of `topic` that are read without a subscription.
///
/// # Errors
/// If the schemas cannot be read, or one of the events cannot be upcast.
pub async fn upcast_all(host: &Host, topic: &str, events: &mut [Delivery]) -> Result<(), Mismatch> {
    let Some(checker) =
        Checker::of(host).filter(|it| it.may_upcast(topic) && events.iter().any(has_version))
    else {
        return Ok(());
    };
    let Some(subject) = checker.subject(topic).await? else { return Ok(()) };
    events.iter_mut().try_for_each(|event| convert(&subject, event))
}
