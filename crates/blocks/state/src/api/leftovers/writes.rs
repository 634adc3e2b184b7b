//! Pending writes that no cache of the app would flush.

use crate::{
    api::{CachedComponent, StateComponent, queues::queue_of_write},
    cache::{first_to_flush, flushers},
    tables::WRITTEN,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    Adopts, Components,
    queues::{Backlog, Content, Work},
    roles::Search,
};
use outrigger_work::{Row, Scan};

/// How many pending writes of a cache are looked at.
const SAMPLE_SIZE: usize = 100;

pub(super) async fn find(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let snapshot = search.space.snapshot(Level::Linearizable).await?;
    let range = WRITTEN.range(&(StorageName::from(search.app),));
    let mut owners = Scan::new(&*snapshot, &WRITTEN, range);
    let mut found = Vec::new();
    while let Some(Row { key: owner, .. }) = owners.next().await? {
        let name = &owner.1;
        let mut writes = first_to_flush(&*snapshot, &owner, SAMPLE_SIZE).await?;
        writes.retain(|write| !search.is_served(&queue_of_write(name, write)));

        let Some(oldest) = writes.iter().min_by_key(|write| write.at_ms) else { continue };
        let store = if oldest.store.is_empty() { "their store" } else { &oldest.store };
        let mut open = search.open.iter();
        let has_cache =
            open.any(|queue| queue.name == *name && matches!(queue.content, Content::Writes(_)));
        let remedy = if has_cache {
            format!("let the cache have the store {store}, as it was, until they are flushed")
        } else {
            let heir = format!("a cache of {store}; they then replace what was saved without it");
            Adopts { name: name.clone(), is_embedded: false }.advice(&heir)
        };

        // A cache of another store is a flusher too, but refuses these writes.
        let is_attended = !has_cache && flushers(search.space, &owner).member_count().await > 0;
        let work = if is_attended { Work::Attended } else { Work::Due(Wall(oldest.at_ms)) };
        found.push(Backlog { queue: queue_of_write(name, oldest), work, remedy });
    }
    Ok(found)
}

/// The store that pending writes of `cache` were accepted for, if it names another now.
pub(in crate::api) async fn other_store_of_writes(
    cache: &CachedComponent,
    components: &Components,
) -> Result<Option<String>, StoreFault> {
    let Some(own) = components.of::<StateComponent>().get(&cache.settings().store) else {
        return Ok(None);
    };
    let snapshot = cache.space.snapshot(Level::Linearizable).await?;
    let writes = first_to_flush(&*snapshot, &cache.queue(&*snapshot).await?, SAMPLE_SIZE).await?;
    let refused = writes.into_iter().find(|write| !write.is_for(&own.name, &own.store));
    Ok(refused.map(|write| write.store))
}
