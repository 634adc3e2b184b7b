//! Pending writes that no cache of this runtime would flush.

use crate::{
    CacheSettings,
    api::{CachedComponent, StateComponent, queues::caches},
    cache::{backlog, flushers},
    tables::{PENDING, PendingWrite, WRITTEN},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault};
use outrigger_server::{Adopts, Components, Host, Leftover, Waits};
use outrigger_work::{Limit, Row, Scan};
use std::time::Duration;

const CONTENT: &str = "pending writes";
/// How many pending writes of a cache are looked at.
const SAMPLE: Limit = Limit { rows: 100, bytes: 1 << 20 };
/// A running cache that has flushed within this time is taken to write back still: twice the longest `flushInterval`.
const ONGOING_FOR: Duration = Duration::from_secs(120);

pub(super) async fn find(
    space: &Space,
    host: &Host,
    components: &Components,
) -> Result<Vec<Leftover>, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut owners = Scan::new(&*snapshot, &WRITTEN, WRITTEN.range(&(host.storage_name(),)));
    let mut found = Vec::new();
    while let Some(Row { key: owner, .. }) = owners.next().await? {
        let cache =
            components.of::<CachedComponent>().values().find(|it| it.settings().owner == owner);
        found.extend(match cache {
            Some(cache) => misdirected(cache, components).await?,
            None => without_cache(space, &*snapshot, owner, components).await?,
        });
    }
    Ok(found)
}

/// The pending writes of `cache` that were accepted for another store than it names now.
pub(in crate::api) async fn misdirected(
    cache: &CachedComponent,
    components: &Components,
) -> Result<Option<Leftover>, StoreFault> {
    let snapshot = cache.space.snapshot(Level::Linearizable).await?;
    let settings = cache.settings();
    let (_, name) = &settings.owner;
    let writes = sample(&*snapshot, &settings.owner).await?;
    Ok(writes.iter().find(|write| !would_flush(settings, write, components)).map(|write| {
        Leftover {
            name: name.clone(),
            content: CONTENT,
            remedy: format!("let the cache name the store {} until they are flushed", write.store),
            has_successor: true,
            waits: Waits::Since(Wall(write.at_ms)),
        }
    }))
}

async fn without_cache(
    space: &Space,
    snapshot: &dyn Snapshot,
    owner: (String, String),
    components: &Components,
) -> Result<Option<Leftover>, StoreFault> {
    let (_, name) = &owner;
    let leftover = |store: &str, has_successor, waits| {
        let store = if store.is_empty() { "their store" } else { store };
        let heir = format!("a cache of {store}; they then replace what was saved without it");
        let remedy = Adopts { name: name.clone(), is_embedded: false }.advice(&heir);
        Leftover { name: name.clone(), content: CONTENT, remedy, has_successor, waits }
    };
    // In a rolling rename the queue is empty most of the time, and yet its next flush would replace the successor's newer write.
    let (_, flushed) = backlog(snapshot, &owner).await?;
    if space.now().since(Wall(flushed.at_ms)) < ONGOING_FOR
        && caches(components).any(|(_, cache)| cache.store == flushed.store)
        && flushers(space, &owner).has_members().await
    {
        return Ok(Some(leftover(&flushed.store, true, Waits::Ongoing)));
    }
    let oldest = sample(snapshot, &owner).await?.into_iter().min_by_key(|write| write.at_ms);
    Ok(oldest.map(|write| {
        let has_successor =
            caches(components).any(|(_, cache)| would_flush(cache, &write, components));
        leftover(&write.store, has_successor, Waits::Since(Wall(write.at_ms)))
    }))
}

fn would_flush(cache: &CacheSettings, write: &PendingWrite, components: &Components) -> bool {
    components
        .of::<StateComponent>()
        .get(&cache.store)
        .is_some_and(|it| write.is_for(&it.name, &it.store))
}

async fn sample(
    snapshot: &dyn Snapshot,
    owner: &(String, String),
) -> Result<Vec<PendingWrite>, StoreFault> {
    let rows = Scan::new(snapshot, &PENDING, PENDING.range(owner)).limit(SAMPLE).rows().await?;
    Ok(rows.into_iter().map(|row| row.value).collect())
}
