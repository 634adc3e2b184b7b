//! Pending writes: the rows in the key space that a cache has acknowledged, and its store does not have yet.

use super::{Cache, TRUSTED_FOR};
use crate::{
    any_store::AnyStore,
    apply::expiry,
    change::{Change, Set},
    item::Item,
    tables::{FLUSHED, Flushed, PENDING, PendingWrite, Tail, WRITTEN},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, StorageName, Wall, logical::HybridStamp, within};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault, TransactError, Tx};
use outrigger_server::queues::CachedStore;
use outrigger_work::{Limit, Scan, Slots};
use std::time::Duration;

/// The timeout of a commit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// An app, and the name of a queue.
pub(crate) type Owner = (StorageName, String);

/// What is written to the store at once.
pub(super) const BATCH: Limit = Limit { rows: 250, bytes: 4 << 20 };

/// At most how many writes of `owner` are pending, and the result of its last flush.
pub(crate) async fn backlog(
    snapshot: &dyn Snapshot,
    owner: &Owner,
) -> Result<(u64, Flushed), StoreFault> {
    let mut found = snapshot.get_many(&[WRITTEN.key(owner), FLUSHED.key(owner)]).await?;
    let flushed = found
        .pop()
        .flatten()
        .map(|value| FLUSHED.decode(value.bytes))
        .transpose()?
        .unwrap_or_default();

    let written = found
        .pop()
        .flatten()
        .map(|value| WRITTEN.decode(value.bytes))
        .transpose()?
        .unwrap_or_default();
    Ok((written.0.cast_unsigned().saturating_sub(flushed.writes), flushed))
}

/// The first `count` pending writes of `owner` that are not set aside, or fewer if they are large.
pub(crate) async fn first_to_flush(
    snapshot: &dyn Snapshot,
    owner: &Owner,
    count: usize,
) -> Result<Vec<PendingWrite>, StoreFault> {
    let mut range = PENDING.range(owner);
    let mut limit = Limit { rows: count, ..BATCH };
    loop {
        let rows = Scan::new(snapshot, &PENDING, range.clone()).limit(limit).rows().await?;
        let Some(last) = rows.last() else { return Ok(Vec::new()) };
        range = range.after(&last.stored_key);
        let writes = rows.into_iter().map(|row| row.value);
        let found = Vec::from_iter(writes.filter(|write| !write.is_set_aside).take(count));
        if !found.is_empty() {
            return Ok(found);
        }
        // A restore sets many aside.
        limit = BATCH;
    }
}

/// Whether a cache has a pending write of a key with this `prefix`, whose value `is_wanted`.
///
/// # Errors
/// When the key space cannot be read.
pub async fn has_pending_write(
    space: &Space,
    prefix: &str,
    is_wanted: impl Fn(&Item) -> bool,
) -> Result<bool, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let mut rows = Scan::new(&*snapshot, &PENDING, PENDING.range(&()));
    while let Some(row) = rows.next().await? {
        if row.key.2.0.starts_with(prefix)
            && row.value.item(space.now()).is_some_and(|item| is_wanted(&item))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The runtimes that can flush the pending writes of `owner`.
pub(crate) fn flushers(space: &Space, (app, name): &Owner) -> Slots {
    Slots::new(space, "cache flushes", &format!("{app}/{name}"), 1)
}

/// Says that a fault is not one of the cached store.
pub(super) fn of_own_store(fault: impl Into<StoreFault>) -> StoreFault {
    let named = |why| format!("{why} (in Outrigger's own store, which has the pending writes)");
    match fault.into() {
        StoreFault::Unavailable(why) => StoreFault::Unavailable(named(why)),
        StoreFault::Unknown(why) => StoreFault::Unknown(named(why)),
        StoreFault::Full(why) => StoreFault::Full(named(why)),
        other => other,
    }
}

pub(super) fn pending_key((app, name): &Owner, key: &str) -> Bytes {
    PENDING.key(&(app.clone(), name.clone(), Tail(key.to_owned())))
}

impl Cache {
    /// For each key that has a pending write, the value that this gives it.
    pub(crate) async fn pending(
        &self,
        keys: &[String],
    ) -> Result<Vec<Option<Option<Item>>>, StoreFault> {
        let writes = self.pending_rows(keys).await?;
        let now = self.space.now();
        let value = |write: Option<PendingWrite>| {
            write.filter(|write| !write.is_set_aside).map(|write| write.item(now))
        };
        Ok(writes.into_iter().map(value).collect())
    }

    /// The pending write of each key, even if it is set aside.
    pub(super) async fn pending_rows(
        &self,
        keys: &[String],
    ) -> Result<Vec<Option<PendingWrite>>, StoreFault> {
        let reading = async {
            let queue = self.queue().await?;
            let rows = Vec::from_iter(keys.iter().map(|key| pending_key(queue, key)));
            Ok::<_, StoreFault>(
                self.space.snapshot(Level::Linearizable).await?.get_many(&rows).await?,
            )
        };

        // Another runtime may write back, as during a deploy. Unless that is known, write-through goes on without the key space.
        let rows = if self.settings.writes_back || self.has_backlog() {
            reading.await.map_err(of_own_store)?
        } else {
            let timeout = if self.is_trusted() { TRUSTED_FOR } else { Duration::ZERO };
            let rows = within(self.world(), Deadline::after(self.world(), timeout), reading).await;
            rows.ok().and_then(Result::ok).unwrap_or_else(|| vec![None; keys.len()])
        };
        let rows = rows.into_iter().map(|row| row.map(|row| PENDING.decode(row.bytes)).transpose());
        Ok(rows.collect::<Result<_, _>>()?)
    }

    /// Deletes the writes of `keys` that are set aside, since the store has just taken newer ones.
    pub(super) async fn drop_set_aside(&self, keys: &[String]) -> Result<(), StoreFault> {
        let (app, name) = self.queue().await?;
        let remove = |tx: Tx| async move {
            for key in keys {
                let key = (app.clone(), name.clone(), Tail(key.clone()));
                if tx.get(&PENDING, &key).await?.is_some_and(|(write, _)| write.is_set_aside) {
                    tx.delete(&PENDING, &key);
                }
            }
            tx.making_room();
            Ok::<_, TransactError<StoreFault>>(())
        };
        let removed = self.space.transact(Deadline::after(self.world(), TIMEOUT), remove).await;
        removed.map(drop).map_err(TransactError::into_error)
    }
}

impl PendingWrite {
    /// Whether it was accepted for `store`, which is called `name`.
    pub(crate) fn is_for(&self, name: &str, store: &AnyStore) -> bool {
        store.as_cached(name).takes_writes_for(&self.destination())
    }

    /// The store that it was accepted for.
    pub(crate) fn destination(&self) -> CachedStore {
        let is_external = match self.place {
            Some(_) => Some(true),
            None => self.is_for_embedded.map(|is_embedded| !is_embedded),
        };
        CachedStore { name: self.store.clone(), location_hash: self.place, is_external }
    }

    pub(super) fn of(change: Change, now: Wall) -> Self {
        let Change::Set(Set { data, content_type, ttl, .. }) = change else {
            return Self { at_ms: now.0, ..Self::default() };
        };
        Self {
            data: Some(data),
            content_type,
            expires_at_ms: expiry(ttl, now).map(|at| at.0),
            at_ms: now.0,
            ..Self::default()
        }
    }

    /// `None` for a delete, and once the value has expired.
    pub(super) fn item(self, now: Wall) -> Option<Item> {
        let data = self.data?;
        let content_type = self.content_type;
        let expires_at = self.expires_at_ms.map(Wall);
        let item = Item {
            data,
            content_type,
            etag: String::new(),
            expires_at,
            stamp: HybridStamp::default(),
        };
        expires_at.is_none_or(|at| at > now).then_some(item)
    }
}
