//! A publisher's use of its store. While a shard is lost, what is there fails at once or is left out, so that the others go on.

use super::{Shared, TIMEOUT};
use crate::{ApplyError, Change, ExternalStore, GetError, Item, Listing};
use outrigger_kernel::Deadline;
use outrigger_keyspace::StoreFault;
use std::{collections::BTreeSet, convert::Infallible, time::Duration};

/// How many keys are listed at once.
pub(super) const PAGE: usize = 100;
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

impl Shared {
    pub(super) async fn watch_shards(&self) -> Infallible {
        let Some(shards) = self.store.shards() else { std::future::pending().await };
        loop {
            let lost = shards.unreachable().await;
            if lost != *self.lost_shards.borrow() {
                self.lost_shards.send_replace(lost);
                self.scan_within(Duration::ZERO);
            }
            self.world.sleep(PROBE_INTERVAL).await;
        }
    }

    /// Whether `key` is in a lost shard.
    pub(super) fn is_lost(&self, key: &str) -> bool {
        let lost = self.lost_shards.borrow();
        !lost.is_empty() && self.store.shard_of(key).is_some_and(|shard| lost.contains(&shard))
    }

    /// Gives `work` up when another shard is found to be lost, since it may be waiting for that.
    async fn until_a_loss<T, E: From<StoreFault>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, E> {
        let mut changes = self.lost_shards.subscribe();
        let before = changes.borrow().clone();
        let loss = async { drop(changes.wait_for(|lost| !lost.is_subset(&before)).await) };
        tokio::select! {
            biased;
            result = work => result,
            () = loss => Err(StoreFault::Elapsed.into()),
        }
    }

    pub(super) async fn get_many(&self, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        if keys.iter().any(|key| self.is_lost(key)) {
            return Err(lost().into());
        }
        self.until_a_loss(self.store.get_many(keys)).await
    }

    pub(super) async fn apply(&self, changes: Vec<Change>) -> Result<(), ApplyError> {
        if changes.iter().any(|change| self.is_lost(change.key())) {
            return Err(lost().into());
        }
        self.until_a_loss(self.store.apply(changes, Deadline::after(&*self.world, TIMEOUT))).await
    }

    /// A page of the app's keys, from the shards that answer.
    pub(super) async fn list_reachable(
        &self,
        after: Option<&str>,
        limit: usize,
    ) -> Result<Listing, GetError> {
        let lost = self.lost_shards.borrow().clone();
        self.until_a_loss(list_without(&*self.store, &lost, &self.prefix, after, limit)).await
    }
}

/// A page of `store`, without the `lost` ones if it has shards.
pub(super) async fn list_without(
    store: &dyn ExternalStore,
    lost: &BTreeSet<String>,
    prefix: &str,
    after: Option<&str>,
    limit: usize,
) -> Result<Listing, GetError> {
    match store.shards() {
        Some(shards) => shards.list_without(lost, prefix, after, limit).await,
        None => store.list(prefix, after, limit).await,
    }
}

pub(super) fn lost() -> StoreFault {
    StoreFault::Unavailable("its shard does not answer".to_owned())
}
