//! Reads the stored history of an instance, without holding more of it than the caller keeps; and replaces it.

mod note;

pub(crate) use note::Note;

use crate::{
    events::{decoded, is_turn_start},
    record::Instance,
    tables::{Batch, HISTORY, Keys, put},
};
use bytes::Bytes;
use outrigger_keyspace::{Snapshot, StoreFault, Write};
use outrigger_proto::workflows::HistoryEvent;
use outrigger_work::Scan;
use prost::Message as _;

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

/// The writes that replace the history of `record` by `events`.
pub(crate) fn history_writes(
    keys: &Keys,
    record: &mut Instance,
    events: &[HistoryEvent],
) -> Vec<Write> {
    let mut writes = vec![Write::DeleteRange { range: keys.history() }];
    writes.extend(keys.later_discard_write(record));
    record.archived = None;
    record.summarize(events);
    record.events = 0;
    for turn in events.chunk_by(|_, next| !is_turn_start(next)) {
        let events = turn.iter().map(|event| event.encode_to_vec().into()).collect();
        writes.push(put(keys.batch(record.events), &Batch { events }));
        record.events = record.events.saturating_add(turn.len() as u32);
    }
    writes
}
