//! Which queue of pending writes a cache uses. A new cache goes on with the queue of one that had the same store and that the files no
//! longer have. So a rename leaves no write behind, and the flushes of runtimes with the old name replace no newer write.

use super::{CacheSettings, pending::Owner};
use crate::{
    any_store::AnyStore,
    tables::{CACHE_QUEUES, CacheQueue, FLUSHED, PENDING, WRITTEN},
};
use outrigger_kernel::{Deadline, StorageName};
use outrigger_keyspace::{Direction, Level, Snapshot, Space, StoreFault, TransactError, Tx};
use outrigger_server::queues::CachedStore;
use outrigger_work::{Row, Scan};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// What the choice of a cache's queue depends on.
#[derive(Clone, Debug)]
pub(crate) struct QueueChoice {
    /// The app, the cache and its store.
    key: (StorageName, String, String),
    store: CachedStore,
    /// The other caches in the files.
    siblings: Vec<String>,
}

/// The queue that a cache of the app has chosen for a store.
struct EarlierChoice {
    cache: String,
    store: String,
    queue: String,
    revision: u64,
}

impl QueueChoice {
    pub(crate) fn new(settings: &CacheSettings, store: &AnyStore, siblings: Vec<String>) -> Self {
        let (app, name) = settings.owner.clone();
        let store = store.as_cached(&settings.store);
        Self { key: (app, name, settings.store.clone()), store, siblings }
    }

    /// The queue that the cache has, or would get.
    pub(crate) async fn peek(&self, snapshot: &dyn Snapshot) -> Result<Owner, StoreFault> {
        Ok((self.key.0.clone(), self.choose(snapshot).await?))
    }

    /// The same, and stores it, so that all runtimes agree for good.
    pub(super) async fn settle(&self, space: &Space) -> Result<Owner, StoreFault> {
        let (app, name) = self.peek(&*space.snapshot(Level::Linearizable).await?).await?;
        let chosen = &CacheQueue { name, place: self.store.location_hash };
        let store = |tx: Tx| async move {
            if let Some((first, _)) = tx.get(&CACHE_QUEUES, &self.key).await? {
                return Ok(first.name);
            }
            tx.put(&CACHE_QUEUES, &self.key, chosen, None);
            tx.making_room();
            Ok::<_, TransactError<StoreFault>>(chosen.name.clone())
        };
        let stored = space.transact(Deadline::after(&**space.world(), TIMEOUT), store).await;
        Ok((app, stored.map_err(TransactError::into_error)?.0))
    }

    /// In order of preference: the queue that this cache has chosen before; that of its own name, if 0.3 has used it; the
    /// queue of a removed cache of the same store; a new one.
    async fn choose(&self, snapshot: &dyn Snapshot) -> Result<String, StoreFault> {
        let (app, cache, store) = &self.key;
        let range = CACHE_QUEUES.range(&(app.clone(),));
        let mut of_this_store = Vec::new();
        let mut of_other_stores = Vec::new();
        for row in Scan::new(snapshot, &CACHE_QUEUES, range).rows().await? {
            let (_, chooser, store_name) = row.key;
            let is_of_this_store = self.store.is(&store_name, row.value.place);
            let choice = EarlierChoice {
                cache: chooser,
                store: store_name,
                queue: row.value.name,
                revision: row.revision,
            };

            if is_of_this_store {
                of_this_store.push(choice);
            } else {
                of_other_stores.push(choice);
            }
        }

        let of_this_cache = of_this_store.iter().filter(|choice| choice.cache == *cache);
        if let Some(choice) = of_this_cache.max_by_key(|choice| choice.store == *store) {
            return Ok(choice.queue.clone());
        }

        // A cache of another store may have inherited the queue of this name.
        let belongs_to_sibling = |queue: &str| {
            of_other_stores
                .iter()
                .any(|choice| choice.queue == queue && self.siblings.contains(&choice.cache))
        };
        let mut used = Scan::new(snapshot, &WRITTEN, WRITTEN.range(&(app.clone(),))).rows().await?;
        used.retain(|Row { key: (_, queue), .. }| {
            !belongs_to_sibling(queue) && !self.siblings.contains(queue)
        });
        if used.iter().any(|Row { key: (_, queue), .. }| queue == cache) {
            return Ok(cache.clone());
        }

        used.sort_by_key(|row| row.revision);
        for Row { key: queue, .. } in used.iter().rev() {
            if self.has_store_of(snapshot, queue).await? {
                return Ok(queue.1.clone());
            }
        }

        // A predecessor may have no write to show yet.
        let has_no_other_store =
            |queue: &str| of_other_stores.iter().all(|choice| choice.queue != queue);
        let predecessor = of_this_store
            .iter()
            .filter(|choice| {
                !self.siblings.contains(&choice.cache) && has_no_other_store(&choice.queue)
            })
            .max_by_key(|choice| choice.revision);

        Ok(match predecessor {
            Some(choice) => choice.queue.clone(),
            None if belongs_to_sibling(cache) => format!("{cache}@{store}"),
            None => cache.clone(),
        })
    }

    /// Whether the latest writes of `queue` are known to be for this cache's store.
    async fn has_store_of(
        &self,
        snapshot: &dyn Snapshot,
        queue: &Owner,
    ) -> Result<bool, StoreFault> {
        if let Some(first) =
            snapshot.scan(&PENDING.range(queue), 1, Direction::Forward).await?.entries.pop()
        {
            let write = PENDING.decode(first.value.bytes)?;
            return Ok(self.store.is(&write.store, write.place));
        }
        let flushed = snapshot
            .get(&FLUSHED.key(queue))
            .await?
            .map(|value| FLUSHED.decode(value.bytes))
            .transpose()?;
        Ok(flushed.is_some_and(|flushed| self.store.is(&flushed.store, None)))
    }
}
