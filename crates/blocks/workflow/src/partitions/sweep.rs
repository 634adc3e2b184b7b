//! Deletes from a store the rows of partitions that are elsewhere. Each commit depends on the guard by which it has chosen its rows.

use super::{
    layout::{partition_of, ranges_of},
    tables::{CHANGES, GUARDS},
};
use crate::transaction::transact;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Direction, KeyRange, Space, StoreFault, TransactError, Tx, Write};

/// How many rows one commit looks at.
const PAGE_ROWS: usize = 2_000;

/// Sweeps `space`, which is the store `number` of `app`. Returns `false` if its guard is no longer the map with this `version`.
pub(super) async fn sweep(
    app: &StorageName,
    space: &Space,
    number: u32,
    version: u64,
) -> Result<bool, StoreFault> {
    let mut ranges = ranges_of(app);
    while let Some(range) = ranges.pop() {
        let range = &range;
        let is_last = ranges.is_empty();
        let body = |tx: Tx| async move {
            let guard = tx.get(&GUARDS, &(app.clone(),)).await?.map(|(guard, _)| guard.map);
            let Some(map) = guard.filter(|map| map.version == version) else { return Ok(None) };

            // The rows that stay are in use, so the commit must not depend on them.
            let page = tx.snapshot().scan(range, PAGE_ROWS, Direction::Forward).await?;
            let mut rest: Option<KeyRange> = None;
            if page.more {
                rest = page.entries.last().map(|last| range.after(&last.key));
            }

            tx.making_room();
            for entry in page.entries {
                let partition = partition_of(&entry.key, &|other| other == app);
                if partition.is_some_and(|partition| map.store_of(partition.number) != number) {
                    tx.write(Write::Delete { key: entry.key });
                }
            }
            if is_last {
                tx.write(Write::DeleteRange { range: CHANGES.range(&(app.clone(),)) });
            }
            Ok::<_, TransactError<StoreFault>>(Some(rest))
        };
        let Some(rest) = transact(space, body).await?.0 else { return Ok(false) };
        ranges.extend(rest);
    }
    Ok(true)
}
