//! The log of invalidations: a write appends its keys, and every cache of the store reads the log and evicts them.

use super::{Cache, TRUSTED_FOR, backlog};
use crate::tables::{INVALIDATIONS, Invalidation};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, Wall, within};
use outrigger_keyspace::{Durability, Level, Record, Stamp, StoreFault, Write};
use outrigger_work::{RETRY_DELAY, Scan};
use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::SeqCst},
    time::Duration,
};

/// How long the log keeps an entry. A cache that has not read it for half as long evicts everything.
const KEPT: Duration = Duration::from_secs(60);
/// The shortest and the longest pause between two reads of the log.
const READ_INTERVAL_MIN: Duration = Duration::from_millis(5);
const READ_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// The pauses, in seconds, after which a write of unknown outcome may have reached the store.
const LATE_PAUSES: [u64; 6] = [1, 1, 2, 4, 8, 16];
/// How long a write waits for the flush of its key, which may follow a crash.
const FLUSHED_WITHIN: Duration = Duration::from_secs(20);
/// The most keys that wait to be appended. Beyond, one entry evicts everything.
const UNLOGGED_MAX: usize = 10_000;

/// A write to the store that is under way. If this is dropped, its outcome is unknown: its keys are invalidated at once, and again
/// for about half a minute.
#[derive(Debug)]
pub struct Writing {
    cache: Arc<Cache>,
    keys: Vec<String>,
    /// Those of the keys that have a pending write which a restore has set aside.
    set_aside: Vec<String>,
}

impl Writing {
    /// Like [`Writing::end`], for a write that the store has accepted.
    pub(crate) async fn succeed(self) {
        if !self.set_aside.is_empty()
            && let Err(error) = Box::pin(self.cache.drop_set_aside(&self.set_aside)).await
        {
            tracing::warn!(%error, "`outrigger restored list` still has a cache write that a newer write has replaced");
        }
        self.end(true).await;
    }

    /// Invalidates the keys here, and in all other caches unless the write is known to have changed nothing.
    pub async fn end(mut self, may_have_effect: bool) {
        let cache = &self.cache;
        cache.evict(&self.keys);
        let is_logged = !may_have_effect || cache.log(self.keys.clone()).await;
        let keys = std::mem::take(&mut self.keys);
        if !is_logged {
            cache.log_later(keys);
        }
    }
}

impl Drop for Writing {
    fn drop(&mut self) {
        if self.keys.is_empty() {
            return;
        }

        let cache = Arc::clone(&self.cache);
        let keys = std::mem::take(&mut self.keys);
        let invalidate = move |cache: &Arc<Cache>| {
            cache.evict(&keys);
            cache.log_later(keys.clone());
        };
        invalidate(&cache);

        let again = async move {
            for pause in LATE_PAUSES {
                cache.world().sleep(Duration::from_secs(pause)).await;
                invalidate(&cache);
            }
        };
        drop(self.cache.world().spawn("late invalidations", Box::pin(again)));
    }
}

/// The last read of the log that has succeeded.
#[derive(Clone, Copy)]
struct LastRead {
    revision: u64,
    began: Mono,
    /// The same moment by the store's clock.
    store_time: Wall,
}

impl Cache {
    /// Begins a write of `keys` to the store, once none of them has a pending write, which would overwrite it.
    ///
    /// # Errors
    /// If that is not so by `deadline`, or after the time that a flush takes at most.
    pub async fn write_through(
        self: &Arc<Self>,
        keys: Vec<String>,
        deadline: Deadline,
    ) -> Result<Writing, StoreFault> {
        let flushed = async {
            loop {
                let rows = self.pending_rows(&keys).await?;
                if rows.iter().flatten().all(|write| write.is_set_aside) {
                    let set_aside = keys.iter().zip(rows).filter(|(_, row)| row.is_some());
                    return Ok::<_, StoreFault>(Vec::from_iter(
                        set_aside.map(|(key, _)| key.clone()),
                    ));
                }
                self.world().sleep(READ_INTERVAL_MAX).await;
            }
        };

        let why = |_| {
            StoreFault::Unavailable(
                "a write of the key waits in the cache; a plain save or delete replaces it"
                    .to_owned(),
            )
        };
        let deadline = deadline.earliest(Deadline::after(self.world(), FLUSHED_WITHIN));
        let set_aside = within(self.world(), deadline, flushed).await.map_err(why)??;
        Ok(Writing { cache: Arc::clone(self), keys, set_aside })
    }

    pub(super) fn writing(self: &Arc<Self>, keys: Vec<String>) -> Writing {
        Writing { cache: Arc::clone(self), keys, set_aside: Vec::new() }
    }

    /// The write that appends `keys` to the log. No keys stand for all.
    pub(super) fn invalidation(&self, keys: Vec<String>) -> Write {
        Write::PutStamped {
            prefix: INVALIDATIONS.start_with(&(self.settings.store.clone(),)),
            suffix: Bytes::new(),
            value: Invalidation { keys }.encode_record(),
            expires_at: Some(self.space.now().plus(KEPT)),
        }
    }

    /// Returns whether the keys were appended.
    async fn log(&self, keys: Vec<String>) -> bool {
        let space = self.space.clone().with_durability(Durability::Relaxed);
        let appending = space.write_making_room(vec![self.invalidation(keys)]);
        !space.is_unavailable()
            && matches!(
                within(self.world(), Deadline::after(self.world(), TRUSTED_FOR), appending).await,
                Ok(Ok(_))
            )
    }

    fn log_later(self: &Arc<Self>, keys: Vec<String>) {
        let mut unlogged = self.unlogged.lock();
        let has_task = unlogged.is_some();
        let all = unlogged.get_or_insert_default();
        all.extend(keys);
        all.truncate(UNLOGGED_MAX);
        drop(unlogged);
        if !has_task {
            drop(self.world().spawn("invalidations", Box::pin(Arc::clone(self).log_all())));
        }
    }

    async fn log_all(self: Arc<Self>) {
        loop {
            let keys = {
                let mut unlogged = self.unlogged.lock();
                let Some(keys) = unlogged.take().filter(|keys| !keys.is_empty()) else { return };
                *unlogged = Some(Vec::new());
                if keys.len() < UNLOGGED_MAX { keys } else { Vec::new() }
            };
            while !self.log(keys.clone()).await {
                self.world().sleep(RETRY_DELAY).await;
            }
        }
    }

    pub(super) async fn follow_log(&self) -> Infallible {
        let world = self.world();
        let mut last_read = None;
        let mut changes = self.space.watch(INVALIDATIONS.range(&(self.settings.store.clone(),)));
        loop {
            let began = world.mono();
            let store_time = self.space.now();
            let reading = within(world, Deadline(began.plus(KEPT / 4)), self.read_log(last_read));
            if let Ok(Ok(revision)) = reading.await {
                last_read = Some(LastRead { revision, began, store_time });
                self.trusted_until.store(began.plus(TRUSTED_FOR).0, SeqCst);
            }
            world.sleep(READ_INTERVAL_MIN).await;
            within(world, Deadline::after(world, READ_INTERVAL_MAX), changes.changed())
                .await
                .unwrap_or_default();
        }
    }

    /// Evicts what has been invalidated since the `last_read`. Returns the new revision.
    async fn read_log(&self, last_read: Option<LastRead>) -> Result<u64, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let backlog = Some(backlog(&*snapshot, self.queue().await?).await?.0);
        self.backlog.send_if_modified(|known| std::mem::replace(known, backlog) != backlog);

        // Entries expire by the store's clock, which may jump.
        let age = |read: &LastRead| {
            let by_store = Duration::from_millis(self.space.now().0.abs_diff(read.store_time.0));
            self.world().mono().since(read.began).max(by_store)
        };
        let Some(LastRead { revision, .. }) = last_read.filter(|read| age(read) < KEPT / 2) else {
            self.evict_all();
            return Ok(snapshot.revision());
        };
        let range = INVALIDATIONS
            .range_after(&(self.settings.store.clone(),), Stamp { revision, index: u16::MAX });
        let mut scan = Scan::new(&*snapshot, &INVALIDATIONS, range);
        while let Some(row) = scan.next().await? {
            match &row.value.keys[..] {
                [] => self.evict_all(),
                keys => self.evict(keys),
            }
        }
        Ok(snapshot.revision())
    }
}
