//! Write-back: a write is a row in the key space until one runtime has flushed it to the store.
//!
//! A flush reads the store's etag, then the row, writes by that etag, and deletes the row if it is unchanged. A key that is
//! absent has no etag to hold a late write off, so no flush begins while another one's write may be on its way.

use super::{
    CLOSING_MAX, Cache, CacheSettings,
    pending::{BATCH, backlog, flushers, of_own_store, pending_key},
};
use crate::{
    IllegalKey,
    any_store::AnyStore,
    change::{Change, Concurrency, Delete, Set, Ttl},
    error::{ApplyError, Refusal},
    item::Item,
    limits::OPERATIONS_MAX,
    tables::{FLUSHED, FLUSHING, Flushed, Flushing, PENDING, PendingWrite, WRITTEN},
};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_kernel::{Deadline, Wall, sandbox::sleep_until_due, within};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Record, StoreFault, TransactError, Tx, Write, limits,
};
use outrigger_work::{RETRY_DELAY, Scan, Slot, planted::Bug, until_done};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// The timeout of each request of a flush.
const TIMEOUT: Duration = Duration::from_secs(10);
/// After this many keys of a batch in a row, the store is taken to be unreachable.
const FAILURES_MAX: usize = 3;

/// Why keys of a batch are still pending.
struct FlushFailure {
    cause: String,
    /// Whether the fault seems to be the store's, and not that of those keys.
    is_store_unreachable: bool,
}

impl Cache {
    /// Commits `changes` as pending writes. Their conditions are ignored.
    ///
    /// # Errors
    /// [`StoreFault::Full`] while too many writes are pending; see [`ApplyError`].
    pub async fn write_back(
        self: &Arc<Self>,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<(), ApplyError> {
        if changes.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: changes.len() });
        }
        let keys: Vec<_> = changes.iter().map(|change| change.key().to_owned()).collect();
        let CacheSettings { store, pending_max, .. } = &self.settings;
        let backlog = *self.backlog.borrow();
        // A key that is pending takes no more room, and a new value may be what gets it through.
        if backlog >= Some(*pending_max) && self.pending(&keys).await?.iter().any(Option::is_none) {
            let why =
                format!("{pending_max} writes wait for {store}, and maxPending allows no more");
            return Err(StoreFault::Full(why).into());
        }

        let queue = self.queue().await.map_err(of_own_store)?;
        let now = self.space.now();
        let delta = i64::try_from(keys.len()).unwrap_or(i64::MAX);
        let mut writes =
            vec![Write::Add { key: WRITTEN.key(queue), delta }, self.invalidation(keys.clone())];
        for change in changes {
            let key = pending_key(queue, change.key());
            let bytes = change.key().len();
            if key.len() > limits::KEY_BYTES_MAX {
                let max = limits::KEY_BYTES_MAX.saturating_sub(key.len() - bytes);
                return Err(ApplyError::Key(IllegalKey::TooLong { bytes, max }));
            }

            writes.push(Write::Put {
                key,
                value: PendingWrite {
                    store: store.clone(),
                    place: self.store.location_hash(),
                    is_for_embedded: Some(matches!(self.store, AnyStore::Embedded(_))),
                    ..PendingWrite::of(change, now)
                }
                .encode_record(),
                expires_at: None,
            });
        }

        let writing = self.writing(keys);
        within(self.world(), deadline, self.space.write(writes))
            .await
            .map_err(|_| StoreFault::Elapsed)?
            .map_err(of_own_store)?;
        // The commit has told the others.
        writing.end(false).await;
        Ok(())
    }

    /// Takes part in flushing from the first pending write on.
    pub(super) async fn flush_until_closed(self: &Arc<Self>) {
        let mut backlog = self.backlog.subscribe();
        let is_needed = async {
            if !self.settings.writes_back {
                drop(backlog.wait_for(|count| *count > Some(0)).await);
            }
            until_done(self.world(), "cache flushes", || self.queue()).await
        };
        let Some(queue) = self.closing.run_until_cancelled(is_needed).await else { return };

        let busy = Arc::new(tokio::sync::Mutex::new(()));
        let task = |slot: Slot| {
            let cache = Arc::clone(self);
            let busy = Arc::clone(&busy);
            async move {
                let busy = busy.lock_owned().await;
                cache.flush_as_owner(&slot).await;
                drop(busy);
                slot.draining.cancelled().await;
            }
        };

        let stop = async {
            self.closing.cancelled().await;
            drop(
                within(self.world(), Deadline::after(self.world(), CLOSING_MAX), busy.lock()).await,
            );
        };
        flushers(&self.space, queue).run(stop, task).await;
    }

    async fn flush_as_owner(&self, slot: &Slot) {
        let world = self.world();
        let read = || async {
            let key = FLUSHING.key(self.queue().await?);
            Ok::<_, StoreFault>(self.space.snapshot(Level::Linearizable).await?.get(&key).await?)
        };
        if until_done(world, "cache flushes", read).await.is_some() {
            world.sleep(TIMEOUT).await;
        }

        let mut backlog = self.backlog.subscribe();
        let mut has_failed = false;
        let mut failed = BTreeSet::new();
        while !slot.draining.is_cancelled() {
            let is_last = self.closing.is_cancelled();
            match self.flush_all(&slot.fence, &mut failed).await {
                Ok(cause) if !has_failed && !cause.is_empty() => {
                    tracing::warn!(
                        cache = self.settings.owner.1,
                        cause,
                        "pending writes cannot be flushed"
                    );
                    has_failed = true;
                }
                Ok(cause) => has_failed = !cause.is_empty(),
                Err(_) => world.sleep(RETRY_DELAY).await,
            }

            let pause = self.settings.flush_interval.max(if has_failed {
                2 * RETRY_DELAY
            } else {
                Duration::ZERO
            });
            let next = async {
                sleep_until_due(world, pause, pause).await;
                drop(backlog.wait_for(|count| *count > Some(0)).await);
            };
            if is_last {
                if has_failed {
                    let cache = &self.settings.owner.1;
                    tracing::warn!(
                        cache,
                        "the cache stops or is reloaded with pending writes; the next cache of its store flushes them"
                    );
                }
                return;
            }
            self.closing.run_until_cancelled(slot.draining.run_until_cancelled(next)).await;
        }
    }

    /// Flushes the writes that are pending now, and stores the result. Returns why some are left; empty if none is.
    /// Keys that have `failed` in the last flush come after the others, which they would hold up if their write hangs.
    async fn flush_all(
        &self,
        fence: &Fence,
        failed: &mut BTreeSet<String>,
    ) -> Result<String, StoreFault> {
        let owner = self.queue().await?;
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let (count, before) = backlog(&*snapshot, owner).await?;
        let mut range = PENDING.range(owner);
        if count == 0 {
            return Ok(String::new());
        }

        // Keys that are added at the end must not keep the flush from ending.
        let last = snapshot.scan(&range, 1, Direction::Backward).await?.entries.pop();
        range.end = Some(last.map_or(range.start.clone(), |last| range.after(&last.key).start));
        drop(snapshot);

        let mut left = 0;
        let mut cause = String::new();
        let mut is_unreachable = false;
        let suspects = std::mem::take(failed);
        let mut postponed = Vec::new();
        while !range.is_empty() || !postponed.is_empty() {
            let mut keys = self.next_pending(&mut range).await?;
            if keys.is_empty() {
                keys = std::mem::take(&mut postponed);
            } else {
                postponed.extend(keys.extract_if(.., |key| suspects.contains(key)));
            }

            if !is_unreachable
                && !keys.is_empty()
                && let Some(failure) = self.flush_batch(&mut keys, fence).await?
            {
                cause = format!("{:.500}", failure.cause);
                is_unreachable = failure.is_store_unreachable;
                failed.extend(keys.iter().take(BATCH.rows - failed.len()).cloned());
            }
            left += keys.len() as u64;
        }

        let failing_since_ms = if left == 0 {
            0
        } else if before.cause.is_empty() {
            self.space.now().0
        } else {
            before.failing_since_ms
        };

        let result = &Flushed {
            writes: (before.writes + count).saturating_sub(left),
            cause,
            failing_since_ms,
            store: self.settings.store.clone(),
        };
        let store = |tx: Tx| async move {
            tx.put(&FLUSHED, owner, result, None);
            tx.delete(&FLUSHING, owner);
            Ok(())
        };
        self.fenced(fence, store).await.map(|()| result.cause.clone())
    }

    /// Takes the first batch of rows off `range`, and returns the keys that are to be flushed.
    async fn next_pending(&self, range: &mut KeyRange) -> Result<Vec<String>, StoreFault> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let rows = Scan::new(&*snapshot, &PENDING, range.clone()).limit(BATCH).rows().await?;
        match rows.last() {
            Some(last) => *range = range.after(&last.stored_key),
            None => range.end = Some(range.start.clone()),
        }
        Ok(rows.into_iter().filter(|row| !row.value.is_set_aside).map(|row| row.key.2.0).collect())
    }

    /// Flushes `keys`, together or else one by one, and leaves in it those that have failed.
    async fn flush_batch(
        &self,
        keys: &mut Vec<String>,
        fence: &Fence,
    ) -> Result<Option<FlushFailure>, StoreFault> {
        let Err(mut error) = self.flush(keys, fence).await? else {
            keys.clear();
            return Ok(None);
        };
        let mut failed = Vec::new();
        let mut in_a_row = 0;
        let count = keys.len();
        // From another key each time, so that keys which always fail hold none up.
        keys.rotate_left(usize::try_from(self.world().random() % count as u64).unwrap_or(0));

        let mut cause = format!("{:.100}: {error}", keys[0]);
        for key in std::mem::take(keys) {
            if in_a_row < FAILURES_MAX && count > 1 {
                let Err(own) = self.flush(std::slice::from_ref(&key), fence).await? else {
                    in_a_row = 0;
                    continue;
                };
                cause = format!("{key:.100}: {own}");
                error = own;
                in_a_row +=
                    usize::from(matches!(error, ApplyError::Store(_) | ApplyError::TooLate));
            }
            failed.push(key);
        }

        *keys = failed;
        if keys.is_empty() {
            return Ok(None);
        }
        let is_store_unreachable = keys.len() == count && in_a_row == FAILURES_MAX;
        Ok(Some(FlushFailure { cause, is_store_unreachable }))
    }

    /// The inner error is one of the store.
    async fn flush(
        &self,
        keys: &[String],
        fence: &Fence,
    ) -> Result<Result<(), ApplyError>, StoreFault> {
        let world = self.world();
        let queue = self.queue().await?;
        let stored =
            match within(world, Deadline::after(world, TIMEOUT), self.store.get_many(keys)).await {
                Ok(Ok(stored)) => stored,
                Ok(Err(error)) => return Ok(Err(error.before_write())),
                Err(_) => return Ok(Err(ApplyError::TooLate)),
            };

        let deadline = Deadline::after(world, TIMEOUT);
        let rows = &keys.iter().map(|key| pending_key(queue, key)).collect::<Vec<_>>();
        let claim = |tx: Tx| async move {
            tx.put(&FLUSHING, queue, &Flushing {}, None);
            Ok(futures_util::future::try_join_all(rows.iter().map(|row| tx.peek_raw(row))).await?)
        };
        let found = self.fenced(fence, claim).await?;
        let now = self.space.now();
        let mut changes = Vec::new();
        let mut flushed = Vec::new();
        for (((key, stored), row), found) in keys.iter().zip(stored).zip(rows).zip(found) {
            let Some(found) = found else { continue };
            let write = PENDING.decode(found.bytes)?;
            if !write.is_for(&self.settings.store, &self.store) {
                let why = format!(
                    "it was written for the store {}: let the cache name that until it is flushed",
                    write.store
                );
                return Ok(Err(ApplyError::Refused(Refusal::unsupported(why))));
            }
            changes.extend(self.change(key, write.item(now), stored, now));
            flushed.push((row, found.revision));
        }

        if let Some(mark) = &self.mark
            && let Err(error) = mark.before_flush(&mut changes, deadline).await
        {
            return Ok(Err(error));
        }

        let applied = match &self.store {
            _ if changes.is_empty() => Ok(()),
            AnyStore::External(store) => {
                within(world, deadline, store.apply_bulk(changes, deadline))
                    .await
                    .unwrap_or(Err(StoreFault::Elapsed.into()))
            }
            AnyStore::Embedded(store) => store.apply(changes, deadline).await.map(drop),
        };
        if let Err(error) = applied {
            if error.may_have_effect() {
                world.sleep(deadline.remaining(world.mono())).await;
            }
            return Ok(Err(error));
        }

        let flushed = &flushed;
        let remove = |tx: Tx| async move {
            let remove_one = async |(row, revision): &(&Bytes, u64)| {
                // A key that is known to have changed is not read, since it may conflict again and again.
                if tx.peek_raw(row).await?.is_some_and(|value| value.revision == *revision)
                    || Bug::DropNewerPendingWrite.is_planted()
                {
                    tx.get_raw(row).await?;
                    tx.write(Write::Delete { key: (*row).clone() });
                }
                Ok::<_, TransactError<StoreFault>>(())
            };
            futures_util::future::try_join_all(flushed.iter().map(remove_one)).await?;

            // For the caches of other apps, which do not see these pending writes.
            tx.write(self.invalidation(keys.to_vec()));
            Ok(())
        };
        self.fenced(fence, remove).await.map(Ok)
    }

    /// The change from `stored` to `wanted`.
    fn change(
        &self,
        key: &str,
        wanted: Option<Item>,
        stored: Option<Item>,
        now: Wall,
    ) -> Option<Change> {
        let has_etags = self.store.has_etags();
        let concurrency = if has_etags && stored.is_none() {
            Concurrency::IfAbsent
        } else {
            Concurrency::LastWrite
        };
        let etag = stored
            .as_ref()
            .map(|item| item.etag.clone())
            .filter(|etag| has_etags && !etag.is_empty());
        let Some(Item { data, content_type, expires_at, .. }) = wanted else {
            return stored.map(|_| Change::Delete(Delete { etag, ..Delete::new(key) }));
        };
        let ttl = expires_at.map_or(Ttl::Never, |at| Ttl::After(at.since(now)));
        Some(Change::Set(Set { content_type, etag, concurrency, ttl, ..Set::new(key, data) }))
    }

    async fn fenced<T, F: Future<Output = Result<T, TransactError<StoreFault>>>>(
        &self,
        fence: &Fence,
        body: impl Fn(Tx) -> F,
    ) -> Result<T, StoreFault> {
        let body = &body;
        let guarded = |tx: Tx| async move {
            if !fence.holds(&tx).await? {
                return Err(TransactError::Refused(StoreFault::Unavailable(
                    "another runtime flushes".to_owned(),
                )));
            }
            tx.making_room();
            body(tx).await
        };
        let result = self.space.transact(Deadline::after(self.world(), TIMEOUT), guarded).await;
        Ok(result.map_err(TransactError::into_error)?.0)
    }
}
