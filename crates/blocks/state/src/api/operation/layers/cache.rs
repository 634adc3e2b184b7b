//! The layer of a request that names a `state.cached`.

use super::{Commit, Items, Layer, Read};
use crate::{
    Cache, Change, Concurrency,
    api::operation::{StateStore, TRANSACT, read_class},
    codes,
};
use outrigger_keyspace::StoreFault;
use outrigger_server::errors::{Effect, Fault};
use std::{mem::take, sync::Arc};

pub(in crate::api::operation) struct Cached<L>(pub(super) L);

impl<L: Layer> Layer for Cached<L> {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let Some((cache, metrics)) = store.cache() else { return self.0.read(store, read).await };
        let is_bypassed = store.needs_fresh_values();
        if !is_bypassed && let Some((items, age)) = cache.cached(read.keys) {
            metrics.hits.add(1);
            metrics.age.observe(age);
            return Ok(items.into_iter().map(Ok).collect());
        }
        if is_bypassed || !cache.is_trusted() { &metrics.bypasses } else { &metrics.misses }.add(1);

        // The cache loads from the store itself, since one load serves many requests.
        let reading = |_| async {
            let items = if is_bypassed {
                cache.read_fresh(store.store(), read.keys).await
            } else {
                cache.read(read.keys).await
            };
            Ok((items?, 0))
        };

        let shard = store.shard_policy(read.keys.iter().map(String::as_str));
        let found =
            Box::pin(store.run(read.operation(), shard, read.deadline, read_class, reading));
        read.result(store, found.await)
    }

    async fn write(&self, store: &StateStore<'_>, commit: &mut Commit) -> Result<(), Fault> {
        let Some((cache, _)) = store.cache() else { return self.0.write(store, commit).await };
        // A cache accepts writes while its store is down, so it is the flush that asks the store.
        if let Some(mark) = &store.mark {
            store.written(commit.kind, Ok(mark.check_known()))?;
        }
        if !store.writes_back() {
            return Box::pin(self.write_through(store, cache, commit)).await;
        }

        if !is_plain(commit) {
            let message = format!(
                "{} writes back, so it has no transactions, etags, first-write or fences: set its writes to through",
                store.name()
            );
            return Err(Fault::new(&codes::STATE_UNSUPPORTED, message));
        }
        let written = Box::pin(cache.write_back(take(&mut commit.changes), commit.deadline)).await;
        store.written(commit.kind, Ok(written))
    }
}

impl<L: Layer> Cached<L> {
    async fn write_through(
        &self,
        store: &StateStore<'_>,
        cache: &Arc<Cache>,
        commit: &mut Commit,
    ) -> Result<(), Fault> {
        let Commit { kind, deadline, .. } = *commit;
        let keys: Vec<_> = commit.changes.iter().map(|change| change.key().to_owned()).collect();
        // The store may refuse a pending write for ever, so it is replaced, and the flush is what writes through.
        if is_plain(commit)
            && cache.has_backlog()
            && cache.pending(&keys).await.is_ok_and(|all| all.iter().any(Option::is_some))
        {
            store.written(kind, Ok(cache.write_back(take(&mut commit.changes), deadline).await))?;
            let flushed = cache.write_through(keys, deadline).await;
            let flushed = flushed
                .map_err(|_| StoreFault::Unknown("the write waits in the cache".to_owned()).into());
            store.written(kind, Ok(flushed))?.end(false).await;
            return Ok(());
        }

        let writing = cache.write_through(keys, deadline).await;
        let writing = store.written(kind, Ok(writing.map_err(Into::into)))?;
        let is_atomic =
            commit.changes.len() == 1 || kind.name == TRANSACT.name || store.space().is_some();
        let result = self.0.write(store, commit).await;
        match &result {
            Err(fault) if fault.effect() == Some(Effect::Unknown) => drop(writing),
            // A store that splits a request keeps the changes before the one that it refuses.
            Err(fault) if fault.http().is_client_error() => {
                writing.end(!is_atomic).await;
            }
            Err(_) => writing.end(true).await,
            Ok(()) => writing.succeed().await,
        }
        result
    }
}

/// Whether `commit` has no condition, and so can wait in the cache.
fn is_plain(commit: &Commit) -> bool {
    let is_conditional =
        |change: &Change| change.etag().is_some() || change.concurrency() != Concurrency::LastWrite;
    commit.kind.name != TRANSACT.name
        && commit.fences.is_empty()
        && !commit.changes.iter().any(is_conditional)
}
