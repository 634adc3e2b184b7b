//! Deduplication by id: an id is an expiring key, whose value is the result of the work that it names.
//!
//! Work that is a commit reads its ids with [`recall`] and writes them with [`remember`] in that commit, so it happens
//! exactly once within the window. Work in another system takes a [`Reservation`] first; a crash before it is confirmed
//! can repeat the work, but never lose it.

use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_keyspace::{KeyRange, Record, Space, StoreFault, TransactError, Tx, Write};
use std::{collections::BTreeMap, time::Duration};

/// How often a reserved id is checked for the end of its lease, which no watch reports.
const EXPIRY_CHECK: Duration = Duration::from_secs(1);

/// The result of earlier work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remembered<V> {
    /// The result.
    pub result: V,
    /// The revision of the commit that stored it.
    pub revision: u64,
}

/// The result that is stored for the id `key`. The transaction conflicts with any other that stores one.
///
/// # Errors
/// When the store cannot be read, or the result is damaged.
pub async fn recall<V: Record, E>(
    tx: &Tx,
    key: &Bytes,
) -> Result<Option<Remembered<V>>, TransactError<E>> {
    let Some(value) = tx.get_raw(key).await? else { return Ok(None) };
    Ok(Some(Remembered { result: V::decode_record(value.bytes)?, revision: value.revision }))
}

/// The write that keeps `result` for the id `key` during `window`.
#[must_use]
pub fn remember(space: &Space, key: Bytes, result: &impl Record, window: Duration) -> Write {
    Write::Put { key, value: result.encode_record(), expires_at: Some(space.now().plus(window)) }
}

/// Ids whose work is in progress in another system.
#[derive(Debug)]
pub struct Reservation {
    space: Space,
    /// The key of each id, and its window.
    ids: BTreeMap<Bytes, Duration>,
    revision: u64,
}

impl Reservation {
    /// Reserves the new ones among the `wanted` ids, each given with its window, by storing `pending` for them during
    /// `lease`. The work must end within that time. Waits while any of them is reserved by someone else.
    ///
    /// # Errors
    /// When the store fails, or `deadline` passes.
    pub async fn take<V: Record + PartialEq>(
        space: &Space,
        wanted: &BTreeMap<Bytes, Duration>,
        (pending, lease): (&V, Duration),
        deadline: Deadline,
    ) -> Result<Self, StoreFault> {
        let reserve = async |tx: Tx| {
            let results = try_join_all(wanted.keys().map(|key| recall::<V, StoreFault>(&tx, key)));
            let mut new = BTreeMap::new();
            for ((key, window), stored) in wanted.iter().zip(results.await?) {
                match stored {
                    Some(stored) if stored.result == *pending => return Ok(Err(key)),
                    Some(_) => {}
                    None => drop(new.insert(key.clone(), *window)),
                }
            }
            tx.relaxed();
            new.keys().for_each(|key| tx.write(remember(space, key.clone(), pending, lease)));
            Ok(Ok(new))
        };

        let world = space.world();
        let mut changes = None;
        loop {
            let reserving = space.transact(deadline, reserve).await;
            let reserved = match reserving.map_err(TransactError::into_error)? {
                (Ok(ids), at) => {
                    return Ok(Self { space: space.clone(), ids, revision: at.revision });
                }
                (Err(reserved), _) => reserved,
            };
            if deadline.expired(world.mono()) {
                return Err(StoreFault::Elapsed);
            }
            // The id is read again after its watch has begun, so that no change goes unnoticed.
            let Some((_, watch)) = changes.as_mut().filter(|(key, _)| *key == reserved) else {
                changes = Some((reserved, space.watch(KeyRange::prefix(reserved.clone()))));
                continue;
            };
            tokio::select! {
                biased;
                _ = watch.changed() => {}
                () = world.sleep(deadline.remaining(world.mono()).min(EXPIRY_CHECK)) => {}
            }
        }
    }

    /// Whether the id `key` was new, so that its work is to be done.
    #[must_use]
    pub fn has(&self, key: &Bytes) -> bool {
        self.ids.contains_key(key)
    }

    /// Moves the ids for which `is_meant` holds to a reservation of their own, for work that has succeeded in part.
    #[must_use]
    pub fn split_off(&mut self, is_meant: impl Fn(&Bytes) -> bool) -> Self {
        let ids = self.ids.extract_if(.., |key, _| is_meant(key)).collect();
        Self { space: self.space.clone(), ids, revision: self.revision }
    }

    /// Keeps `result` for the ids during their windows.
    ///
    /// # Errors
    /// When the store fails. The work can then be repeated once the lease is over.
    pub async fn confirm(self, result: &impl Record) -> Result<(), StoreFault> {
        if !self.ids.is_empty() {
            let keep = |(key, window)| remember(&self.space, key, result, window);
            self.space.write(self.ids.into_iter().map(keep).collect()).await?;
        }
        Ok(())
    }

    /// Frees the ids after the work has failed, except those that someone else has taken since the lease ended.
    ///
    /// # Errors
    /// When the store fails. The ids are then free once the lease is over.
    pub fn release(self, deadline: Deadline) -> BoxFuture<'static, Result<(), StoreFault>> {
        Box::pin(async move {
            if self.ids.is_empty() {
                return Ok(());
            }

            let release = async |tx: Tx| {
                let stored = try_join_all(self.ids.keys().map(|key| tx.get_raw(key))).await?;
                for (key, stored) in self.ids.keys().zip(stored) {
                    if stored.is_some_and(|stored| stored.revision == self.revision) {
                        tx.write(Write::Delete { key: key.clone() });
                    }
                }
                tx.making_room();
                Ok::<_, TransactError<StoreFault>>(())
            };
            self.space
                .transact(deadline, release)
                .await
                .map(drop)
                .map_err(TransactError::into_error)
        })
    }
}
