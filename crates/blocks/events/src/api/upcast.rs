//! Upcasts an event, when it is delivered, from its recorded schema version to the newest.

use crate::{Delivery, TopicLog, Verdict, dead_letter, envelope::Envelope};
use outrigger_schemas::{Checker, Mismatch, Subject};
use outrigger_server::{Host, names::SCHEMA_VERSION};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

/// Whether `delivery` names a schema version, in its metadata or its envelope. Other events cannot be upcast, so they
/// wait for no lookup, and are delivered also while the schemas cannot be read.
fn has_version(delivery: &Delivery) -> bool {
    delivery.metadata.contains_key(SCHEMA_VERSION)
        || Envelope::parse(&delivery.data).is_ok_and(|event| event.has(SCHEMA_VERSION))
}

/// The namespace that has published `delivery`, if a grant has copied it from there.
fn sender(delivery: &Delivery) -> Option<&String> {
    delivery.metadata.get(TopicLog::SENDER)
}

/// Whether an event of `batch` may have to be upcast. Only then are the events parsed for their versions.
pub(crate) fn may_upcast(checker: &Arc<Checker>, topic: &str, batch: &[Delivery]) -> bool {
    checker.may_upcast(topic) || batch.iter().any(|delivery| sender(delivery).is_some())
}

/// Upcasts each event of `batch` by the schemas of the namespace that has published it, up to the first for which that fails.
/// Returns its index and its verdict. A failure, of the lookup too, counts as a delivery attempt.
pub(crate) async fn upcast(
    checker: &Checker,
    topic: &str,
    batch: &mut [Delivery],
) -> Option<(usize, Verdict)> {
    // By sender, so that all its events in the batch come out in one version.
    let mut subjects = BTreeMap::new();
    for (index, delivery) in batch.iter_mut().enumerate() {
        // The version of a dead letter belongs to the schemas of another topic.
        if delivery.metadata.contains_key(dead_letter::TOPIC) || !has_version(delivery) {
            continue;
        }

        let subject = match subjects.entry(sender(delivery).cloned()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(unknown) => {
                let subject = match unknown.key() {
                    Some(sender) => checker.subject_of_sender(sender, topic).await,
                    None => checker.subject(topic).await,
                };
                unknown.insert(subject)
            }
        };

        let converted = match subject {
            Ok(Some(subject)) => convert(subject, delivery),
            Ok(None) => Ok(()),
            Err(error) => Err(error.clone()),
        };
        if let Err(error) = converted {
            tracing::warn!(topic, id = delivery.id, %error, "an event cannot be upcast");
            return Some((index, Verdict::retry(error.to_string())));
        }
    }
    None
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
            delivery.data = payload.into();
            *version = newest;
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
    let Some(checker) = Checker::of(host)
        .filter(|checker| checker.may_upcast(topic) && events.iter().any(has_version))
    else {
        return Ok(());
    };
    let Some(subject) = checker.subject(topic).await? else { return Ok(()) };
    events.iter_mut().try_for_each(|event| convert(&subject, event))
}
