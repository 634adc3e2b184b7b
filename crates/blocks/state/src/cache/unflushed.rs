//! Waits for write-back caches, for a command that reads the store behind them and must not miss an acknowledged write.

use super::{Owner, flushers};
use crate::{AnyStore, tables::PENDING};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_work::{Row, Scan};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the writes and deletes that are pending now for `store`, which is called `name`, are flushed or replaced. Returns false
/// after `patience`, or as soon as no runtime is there to flush one of them.
///
/// # Errors
/// When the key space cannot be read.
pub fn is_flushed_within<'a>(
    space: &'a Space,
    name: &'a str,
    store: &'a AnyStore,
    patience: Duration,
) -> BoxFuture<'a, Result<bool, StoreFault>> {
    Box::pin(async move {
        let world = space.world();
        let begun = world.mono();
        // Later writes do not count, because a busy cache is never empty.
        let until = space.snapshot(Level::Linearizable).await?.revision();
        while let Some(queue) = first_pending(space, name, store, until).await? {
            if world.mono().since(begun) >= patience
                || flushers(space, &queue).member_count().await == 0
            {
                return Ok(false);
            }
            world.sleep(POLL_INTERVAL).await;
        }
        Ok(true)
    })
}

/// A queue with a write for `store` from the revision `until` or earlier.
async fn first_pending(
    space: &Space,
    name: &str,
    store: &AnyStore,
    until: u64,
) -> Result<Option<Owner>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&()));
    while let Some(Row { key: (app, queue, _), value: write, revision, .. }) = rows.next().await? {
        if revision <= until && write.is_for(name, store) {
            return Ok(Some((app, queue)));
        }
    }
    Ok(None)
}
