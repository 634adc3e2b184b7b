//! Whose each row of [this crate's tables](crate::tables) is.

use crate::{
    api::problems::COPIES,
    outbox::OUTBOX,
    patterns::PATTERNS,
    tables::{
        BLOBS, GROUPS, LATER, MESSAGES, OF_GROUPS, PARKED, REFERRERS, RETENTIONS, TEMPORARY_GROUPS,
        limits::LIMITS,
    },
};
use bytes::Bytes;
use outrigger_server::ownership::{Mobility, Owned, Owner, Ownership, StoredRow};

pub(crate) fn of(mut row: StoredRow<'_>) -> Owned {
    let table = row.table;
    if [BLOBS.number(), REFERRERS.number()].contains(&table) {
        return Ok(
            Ownership::new("payloads", String::new(), Owner::Anyone).with(Mobility::WithPayloads)
        );
    }
    if table == TEMPORARY_GROUPS.number() {
        return Ok(Ownership::new("temporary-groups", String::new(), Owner::Anyone)
            .with(Mobility::Annotation));
    }

    let broker = row.text()?;
    if [RETENTIONS.number(), LIMITS.number()].contains(&table) {
        return Ok(Ownership::of_app("app", row.text()?));
    }
    if table == LATER.number() {
        let later = LATER.decode(row.value.clone())?;
        return Ok(ownership_of_topic(&broker, &later.topic).with(mobility(&later.message)));
    }

    let mut ownership = ownership_of_topic(&broker, &row.text()?);
    if [GROUPS.number(), PATTERNS.number()].contains(&table) {
        ownership.group = Some(row.text()?);
    } else if OF_GROUPS.contains(&table) {
        let _partition: u32 = row.part()?;
        ownership.group = Some(row.text()?);
    }
    if [MESSAGES.number(), PARKED.number()].contains(&table) {
        ownership.mobility = mobility(row.value);
    }
    Ok(ownership)
}

/// Whose a row of `topic` is. The runtime's own brokers have their owner in their name.
#[must_use]
pub fn ownership_of_topic(broker: &str, topic: &str) -> Ownership {
    if let Some(store) = broker.strip_prefix(OUTBOX) {
        return Ownership::new("outbox", store.to_owned(), Owner::namespace_of(store));
    }
    if let Some((app_id, component)) =
        broker.strip_suffix(COPIES).and_then(|name| name.split_once('/'))
    {
        return Ownership::of_key_prefix("dead-letters", component.to_owned(), app_id);
    }
    match broker.rsplit_once('/') {
        Some((app, _component)) => Ownership::of_app("outgoing-events", app.to_owned()),
        None => Ownership::new("topic", format!("{broker}/{topic}"), Owner::Anyone),
    }
}

fn mobility(message: &Bytes) -> Mobility {
    let has_payload = MESSAGES.decode(message.clone()).is_ok_and(|message| message.blob.is_some());
    if has_payload { Mobility::WithPayloads } else { Mobility::Free }
}
