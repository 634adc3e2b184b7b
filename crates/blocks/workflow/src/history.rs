//! Reads the stored history of an instance, without holding more of it than the caller keeps.

use crate::tables::{HISTORY, Keys};
use bytes::Bytes;
use outrigger_keyspace::{Corrupt, Snapshot, StoreFault};
use outrigger_proto::workflows::{HistoryEvent, history_event::EventType};
use outrigger_work::Scan;
use prost::Message as _;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

pub(crate) fn decoded(event: &Bytes) -> Result<HistoryEvent, StoreFault> {
    let event = HistoryEvent::decode(event.clone());
    event.map_err(|_| Corrupt("an event of a workflow cannot be read").into())
}

/// The events of a history, encoded.
pub(crate) async fn encoded(
    snapshot: &dyn Snapshot,
    keys: &Keys,
) -> Result<Vec<Bytes>, StoreFault> {
    let batches = Scan::new(snapshot, &HISTORY, keys.history()).rows().await?;
    Ok(batches.into_iter().flat_map(|batch| batch.value.events).collect())
}

/// Calls `visit` with each event of a history, in order.
pub(crate) async fn for_each(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    mut visit: impl FnMut(HistoryEvent),
) -> Result<(), StoreFault> {
    let mut batches = Scan::new(snapshot, &HISTORY, keys.history());
    while let Some(batch) = batches.next().await? {
        for event in &batch.value.events {
            visit(decoded(event)?);
        }
    }
    Ok(())
}

/// The name and the input of the activity or child workflow that `event` starts.
pub(crate) fn step_of(event: &HistoryEvent) -> Option<(&str, Option<&str>)> {
    match event.event_type.as_ref()? {
        EventType::TaskScheduled(it) => Some((&it.name, it.input.as_deref())),
        EventType::ChildWorkflowInstanceCreated(it) => Some((&it.name, it.input.as_deref())),
        _ => None,
    }
}

/// What the attempts of one activity or child workflow have in common.
pub(crate) fn call_hash(name: &str, input: Option<&str>) -> u64 {
    xxh3_64_with_seed(input.unwrap_or_default().as_bytes(), xxh3_64(name.as_bytes()))
}
