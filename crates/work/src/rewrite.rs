//! Changes some rows of a whole table, a batch at a time.

use crate::{Limit, Scan};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{
    KeyRange, KeyTuple, Level, Record, Space, StoreFault, Table, TransactError, Tx,
};
use std::time::Duration;

/// A time that is further ahead of the store's comes from a wrong clock.
pub const AHEAD_MAX: Duration = Duration::from_secs(60);

const BATCH: Limit = Limit { rows: 250, bytes: 1 << 20 };
const TIMEOUT: Duration = Duration::from_secs(30);

/// Calls `change` in a transaction for each row that `is_wanted`, and returns their number. Others may write meanwhile.
///
/// # Errors
/// When the store fails. Earlier batches stay changed.
pub async fn rewrite<K: KeyTuple, V: Record>(
    space: &Space,
    table: &Table<K, V>,
    is_wanted: impl Fn(&V) -> bool,
    change: impl Fn(&Tx, &K, V),
) -> Result<u64, StoreFault> {
    rewrite_range(space, table, table.range(&()), is_wanted, change).await
}

/// The same for a part of the table.
///
/// # Errors
/// As for [`rewrite`].
pub async fn rewrite_range<K: KeyTuple, V: Record>(
    space: &Space,
    table: &Table<K, V>,
    range: KeyRange,
    is_wanted: impl Fn(&V) -> bool,
    change: impl Fn(&Tx, &K, V),
) -> Result<u64, StoreFault> {
    let mut rest = range;
    let mut total = 0;
    loop {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let mut rows = Scan::new(&*snapshot, table, rest.clone()).limit(BATCH).rows().await?;
        let Some(last) = rows.last() else { return Ok(total) };
        rest = rest.after(&last.stored_key);
        rows.retain(|row| is_wanted(&row.value));

        let body = async |tx: Tx| {
            let mut count = 0;
            for row in &rows {
                if let Some((current, _)) = tx.get(table, &row.key).await?
                    && is_wanted(&current)
                {
                    change(&tx, &row.key, current);
                    count += 1;
                }
            }
            Ok::<_, TransactError<StoreFault>>(count)
        };
        let deadline = Deadline::after(&**space.world(), TIMEOUT);
        total += space.transact(deadline, body).await.map_err(TransactError::into_error)?.0;
    }
}
