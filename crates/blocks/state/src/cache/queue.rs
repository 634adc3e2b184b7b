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
        let (app, own, store) = &self.key;
        let known =
            Scan::new(snapshot, &CACHE_QUEUES, CACHE_QUEUES.range(&(app.clone(),))).rows().await?;
        let (same, other): (Vec<_>, Vec<_>) =
            known.iter().partition(|row| self.store.is(&row.key.2, row.value.place));
        if let Some(row) =
            same.iter().filter(|row| row.key.1 == *own).max_by_key(|row| row.key == self.key)
        {
            return Ok(row.value.name.clone());
        }
        // A cache of another store may have inherited the queue of this name.
        let is_a_siblings = |queue: &str| {
            other.iter().any(|row| row.value.name == queue && self.siblings.contains(&row.key.1))
        };
        let mut used = Scan::new(snapshot, &WRITTEN, WRITTEN.range(&(app.clone(),))).rows().await?;
        used.retain(|row| !is_a_siblings(&row.key.1) && !self.siblings.contains(&row.key.1));
        if used.iter().any(|row| row.key.1 == *own) {
            return Ok(own.clone());
        }
        used.sort_by_key(|row| row.revision);
        for Row { key: queue, .. } in used.iter().rev() {
            if self.has_store_of(snapshot, queue).await? {
                return Ok(queue.1.clone());
            }
        }
        // A predecessor may have no write to show yet.
        let has_no_other_store = |queue: &str| other.iter().all(|row| row.value.name != queue);
        let predecessor = same
            .iter()
            .filter(|row| {
                !self.siblings.contains(&row.key.1) && has_no_other_store(&row.value.name)
            })
            .max_by_key(|row| row.revision);
        Ok(match predecessor {
            Some(row) => row.value.name.clone(),
            None if is_a_siblings(own) => format!("{own}@{store}"),
            None => own.clone(),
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
