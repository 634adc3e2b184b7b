//! Searches the encrypted messages that wait in outboxes, so that a key is not removed while a message needs it.

use super::{cipher::ENCRYPTED, names::GROUP, relay::Relay};
use crate::tables::{
    CURSORS, LATER, MESSAGES, Message, PARKED, PARTITION, RELAY_QUEUES, TopicKeys,
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Record, Snapshot, Space, StoreFault};
use outrigger_work::{Row, Scan};

impl Relay {
    /// Whether `app_id` has an encrypted message that is not forwarded yet, and whose stored payload `is_wanted`. Only the outboxes
    /// of the state stores whose names `is_searched` accepts are read.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub fn has_encrypted<'a>(
        space: &'a Space,
        namespace: &'a str,
        app_id: &'a str,
        is_searched: &'a (dyn Fn(&str) -> bool + Sync),
        is_wanted: &'a (dyn Fn(&[u8]) -> bool + Sync),
    ) -> BoxFuture<'a, Result<bool, StoreFault>> {
        Box::pin(async move {
            // One snapshot for all tables, because messages move between them.
            let snapshot = space.snapshot(Level::Linearizable).await?;
            let start = Self::broker_name(namespace, "");
            let matches = |message: &Message| {
                message.metadata.contains_key(ENCRYPTED) && is_wanted(&message.data)
            };
            let mut queues = Scan::new(&*snapshot, &RELAY_QUEUES, RELAY_QUEUES.range(&()));
            while let Some(Row { key: (broker, _, owner), value: queue, .. }) =
                queues.next().await?
            {
                if owner == app_id
                    && broker.strip_prefix(&start).is_some_and(is_searched)
                    && waits_in(&*snapshot, &broker, &queue.topic, matches).await?
                {
                    return Ok(true);
                }
            }
            Ok(false)
        })
    }
}

/// Whether an unread, failed or delayed message of `queue` `matches`.
async fn waits_in(
    snapshot: &dyn Snapshot,
    broker: &str,
    queue: &str,
    matches: impl Fn(&Message) -> bool,
) -> Result<bool, StoreFault> {
    let group = (broker.to_owned(), queue.to_owned(), PARTITION, GROUP.to_owned());
    let cursor = snapshot.get(&CURSORS.key(&group)).await?;
    let cursor = cursor.map(|value| CURSORS.decode(value.bytes)).transpose()?.unwrap_or_default();
    let unsettled = TopicKeys::new(broker, queue).between(cursor.floor.into(), None);
    let mut unread = Scan::new(snapshot, &MESSAGES, unsettled);
    while let Some(row) = unread.next().await? {
        if matches(&row.value) {
            return Ok(true);
        }
    }

    let mut failed = Scan::new(snapshot, &PARKED, PARKED.range(&group));
    while let Some(row) = failed.next().await? {
        if matches(&row.value) {
            return Ok(true);
        }
    }

    let mut delayed = Scan::new(snapshot, &LATER, LATER.range(&(broker.to_owned(),)));
    while let Some(row) = delayed.next().await? {
        if row.value.topic == queue && matches(&Message::decode_record(row.value.message)?) {
            return Ok(true);
        }
    }
    Ok(false)
}
