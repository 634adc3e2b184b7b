//! Log compaction: a compacted topic keeps the newest message of each key when the others are deleted.
//!
//! ```text
//!    deleted, but for the newest of each key | what some group needs, or is kept for a while
//!    ..  a3  ..  ..  c1  b7  ..  ..  ..  ..  | a4  d1  c2  --> publishes
//!                                          floor
//! ```
//!
//! Retained messages keep their positions in the log, so a new group reads them like the rest. A table records the
//! newest message of each key: when a newer one crosses the floor, the older one is deleted, without a scan. The floor
//! does not move while a group reads below it.

use crate::{
    error::StoreError,
    tables::{Message, NEWEST, PARTITION, StoredStamp, TopicKeys, Trim, key_of, stamp_of, stamped},
    writes::Deletions,
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Entry, KeyRange, Record, Snapshot, Stamp, Write};
use std::collections::{BTreeMap, BTreeSet};

/// Most messages deleted in one commit after compaction was turned off.
const DELETE_BATCH: usize = 1_000;

/// Deletes the consecutive messages `leaving`, except the newest of each key, and deletes the older messages that these
/// supersede.
pub(crate) async fn keep_newest(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    leaving: &[Entry],
    trim: &mut Trim,
) -> Result<Vec<Write>, StoreError> {
    let keyed = leaving.iter().enumerate();
    let keyed = keyed.filter_map(|(index, entry)| Some((key_of(&entry.value.bytes)?, index)));
    let newest: BTreeMap<&str, usize> = keyed.collect();
    let rows: Vec<Bytes> = newest.keys().map(|key| row(names, key)).collect();
    let before = snapshot.get_many(&rows).await?;
    let mut writes = Vec::new();
    let mut staying = BTreeSet::new();
    for ((index, row), before) in newest.into_values().zip(rows).zip(before) {
        let removes = Message::decode_record(leaving[index].value.bytes.clone())
            .is_ok_and(|message| message.removes);
        if let Some(before) = before {
            let stamp = StoredStamp::decode_record(before.bytes)?.into();
            writes.push(Write::Delete { key: stamped(&keys.messages, stamp) });
            trim.newest = trim.newest.saturating_sub(1);
            if removes {
                writes.push(Write::Delete { key: row.clone() });
            }
        }

        if !removes {
            let value = StoredStamp::from(stamp_of(&leaving[index].key)?).encode_record();
            writes.push(Write::Put { key: row, value, expires_at: None });
            trim.newest += 1;
            staying.insert(index);
        }
    }

    // One range deletion for each gap between retained messages.
    let mut from = 0;
    for until in staying.into_iter().chain([leaving.len()]) {
        let between = &leaving[from..until];
        if let (Some(first), Some(last)) = (between.first(), between.last()) {
            let end = keys.between(stamp_of(&last.key)?, None).start;
            writes.push(Write::DeleteRange { range: KeyRange::new(first.key.clone(), end) });
        }
        from = until + 1;
    }
    Ok(writes)
}

/// Deletes the next retained messages of a topic that is no longer compacted.
pub(crate) async fn end(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    done: Stamp,
    trim: &mut Trim,
) -> Result<Deletions, StoreError> {
    let range = keys.through(Stamp::default(), done.min(trim.floor.into()));
    let page = snapshot.scan(&range, DELETE_BATCH, Direction::Forward).await?;
    let mut writes = Vec::new();
    for entry in &page.entries {
        let row = key_of(&entry.value.bytes).map(|key| row(names, key));
        let keys = [Some(entry.key.clone()), row].into_iter().flatten();
        writes.extend(keys.map(|key| Write::Delete { key }));
    }
    let count = u64::try_from(page.entries.len()).unwrap_or(u64::MAX);
    let is_end = !page.more && done >= trim.floor.into();
    trim.newest = if is_end { 0 } else { trim.newest.saturating_sub(count) };
    Ok(Deletions { writes, has_more: page.more || trim.newest == 0 })
}

/// The key of the row that records the newest message of `key`.
fn row(names: &(String, String), key: &str) -> Bytes {
    NEWEST.key(&(names.0.clone(), names.1.clone(), PARTITION, key.to_owned()))
}
