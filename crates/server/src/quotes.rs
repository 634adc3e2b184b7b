//! Quotes: an app's text that is kept apart from the record that it is about, such as an error message or a path in statistics.
//!
//! Any such text can have a person's data, and deleting the record does not reach it. So a block keeps an app's text in the record
//! itself where it can, as a dead letter has its reason. Every other copy has to go in [`Erasure::erase_quotes`](crate::roles::Erasure::erase_quotes)
//! or [`Erasure::forget_quotes`](crate::roles::Erasure::forget_quotes). Nobody can tell which quotes are personal, so all of them go.

use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{
    KeyRange, KeyTuple, Level, Record, Space, StoreFault, Table, TransactError, Tx, Write,
};
use outrigger_work::Scan;
use std::time::Duration;

/// What stands in place of a quote that was erased.
pub const ERASED: &str = "(erased)";

/// The size of the rows from which a commit takes no more. Larger commits would use up the rate quota that leases are renewed under.
const COMMIT_BYTES: usize = 64 << 10;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies `erase` to the `rows` of `table`, and stores those that it changes, with their lifetimes. `along` gives a further write for a
/// row that has grown by so many bytes.
///
/// The commits are relaxed: a later durable one has to follow.
///
/// # Errors
/// When the store fails. Some rows may have been changed then.
pub async fn erase_in<K, V>(
    space: &Space,
    table: &Table<K, V>,
    rows: KeyRange,
    erase: impl Fn(&K, &mut V),
    along: impl Fn(&K, i64) -> Option<Write>,
) -> Result<(), StoreFault>
where
    K: KeyTuple,
    V: Record + Clone + PartialEq,
{
    let erased = |key: &K, record: &V| {
        let mut copy = record.clone();
        erase(key, &mut copy);
        (copy != *record).then_some(copy)
    };

    // The keys are collected first, since a snapshot does not last for as long as all commits may take.
    let mut commits = Vec::<Vec<Bytes>>::new();
    let mut room = 0;
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut scan = Scan::new(&*snapshot, table, rows);
    while let Some(row) = scan.next().await? {
        if erased(&row.key, &row.value).is_none() {
            continue;
        }
        match commits.last_mut() {
            Some(keys) if row.bytes <= room => keys.push(row.stored_key),
            _ => {
                commits.push(vec![row.stored_key]);
                room = COMMIT_BYTES;
            }
        }
        room = room.saturating_sub(row.bytes);
    }
    drop(scan);
    drop(snapshot);

    let erased = &erased;
    let along = &along;
    for keys in &commits {
        let rewrite = |tx: Tx| async move {
            for stored_key in keys {
                let Some(stored) = tx.get_raw(stored_key).await? else { continue };
                let key = table.decode_key(stored_key)?;
                let Some(record) = erased(&key, &table.decode(stored.bytes.clone())?) else {
                    continue;
                };
                let value = record.encode_record();
                let growth = value.len().cast_signed() - stored.bytes.len().cast_signed();
                tx.write(Write::Put {
                    key: stored_key.clone(),
                    value,
                    expires_at: stored.expires_at,
                });
                if let Some(write) = along(&key, growth as i64) {
                    tx.write(write);
                }
            }

            tx.making_room();
            tx.relaxed();
            Ok::<_, TransactError<StoreFault>>(())
        };

        let deadline = Deadline::after(&**space.world(), COMMIT_TIMEOUT);
        loop {
            match space.transact(deadline, rewrite).await.map_err(TransactError::into_error) {
                Ok(_) => break,
                // The store has already waited before it refused.
                Err(fault) if fault.is_throttled() => {}
                Err(fault) => return Err(fault),
            }
        }
    }
    Ok(())
}
