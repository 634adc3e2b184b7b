//! Waits for write-back caches, for a command that reads the store behind them and must not miss an acknowledged write.

use super::{Owner, flushers, pending::backlog};
use crate::{AnyStore, tables::PENDING};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_work::{Row, Scan};
use std::{collections::BTreeMap, time::Duration};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the writes and deletes that are pending now for `store`, which is called `name`, are flushed. Returns false
/// after `timeout`, or as soon as no runtime is there to flush one of them.
///
/// # Errors
/// When the key space cannot be read.
pub fn is_flushed_within<'a>(
    space: &'a Space,
    name: &'a str,
    store: &'a AnyStore,
    timeout: Duration,
) -> BoxFuture<'a, Result<bool, StoreFault>> {
    Box::pin(async move {
        let world = space.world();
        let begun = world.mono();
        for (queue, written) in queues(space, name, store).await? {
            while !has_flushed(space, &queue, written).await? {
                if world.mono().since(begun) >= timeout
                    || flushers(space, &queue).member_count().await == 0
                {
                    return Ok(false);
                }
                world.sleep(POLL_INTERVAL).await;
            }
        }
        Ok(true)
    })
}

/// The queues that have a write for `store`, each with the number of writes that it has ever taken.
async fn queues(
    space: &Space,
    name: &str,
    store: &AnyStore,
) -> Result<BTreeMap<Owner, u64>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&()));
    let mut queues = BTreeMap::new();
    while let Some(Row { key: (app, cache, _), value: write, .. }) = rows.next().await? {
        let queue = (app, cache);
        if !queues.contains_key(&queue) && write.is_for(name, store) {
            let (waiting, flushed) = backlog(&*snapshot, &queue).await?;
            queues.insert(queue, flushed.writes + waiting);
        }
    }
    Ok(queues)
}

/// Whether a flush that began after the first `written` writes has succeeded. The rows cannot tell: a busy key always has one.
async fn has_flushed(space: &Space, queue: &Owner, written: u64) -> Result<bool, StoreFault> {
    let (_, flushed) = backlog(&*space.snapshot(Level::Linearizable).await?, queue).await?;
    Ok(flushed.writes >= written && flushed.cause.is_empty())
}
