//! A cache in front of a state store, in the memory of each runtime.
//!
//! ```text
//!   read --- hit ---------------------------------------> value
//!        '-- miss --> one load for all: the pending write, or else the store
//!   write-through --> store, then the log of invalidations --> every runtime evicts the key
//!   write-back -----> pending write and log in one commit  --> one runtime flushes it to the store
//! ```
//!
//! The invariant: a read sees every write through a cache of its store that was acknowledged [`TRUSTED_FOR`] before it began,
//! and at once those of its own runtime. A runtime that has not read the log for that long does not use its cache. Other writes
//! are seen within the lifetime of entries.

mod invalidation;
mod pending;
mod queue;
mod unflushed;
mod write_back;

pub use invalidation::Writing;
pub use pending::has_pending_write;
pub(crate) use pending::{Owner, backlog, first_to_flush, flushers};
pub use unflushed::is_flushed_within;

pub(crate) use queue::QueueChoice;

use crate::{
    any_store::AnyStore,
    encryption_mark::EncryptionMark,
    error::GetError,
    item::Item,
    limits::{ANSWER_BYTES_MAX, KEYS_PER_READ_MAX},
};
use futures_util::{StreamExt, stream};
use outrigger_kernel::{BoxFuture, Deadline, Mono, StorageName, World, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_resilience::cache::{
    Early, Loaded, Missed, ReadThrough, ReadThroughSettings, StoreBounds,
};
use outrigger_work::planted::Bug;
use parking_lot::{Mutex, RwLock};
use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::sync::{OnceCell, watch};
use tokio_util::sync::CancellationToken;

/// How long after a read of the log the entries are used.
pub const TRUSTED_FOR: Duration = Duration::from_secs(1);
/// How many keys of a bulk read are loaded at once.
const LOADS_AT_ONCE: usize = 32;
/// What an entry takes besides its key and value.
const ENTRY_BYTES: usize = 200;
/// How long a cache that closes waits for its last flush.
const CLOSING_MAX: Duration = Duration::from_secs(5);

/// The settings of a cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CacheSettings {
    /// The name of the store. The caches of stores of one name share their invalidations.
    pub store: String,
    /// The app and the name of the cache, to which its pending writes belong.
    pub owner: (StorageName, String),
    /// The lifetime of an entry.
    pub ttl: Duration,
    /// The size of all entries.
    pub bytes_max: usize,
    /// Whether a write is acknowledged before the store has it.
    pub writes_back: bool,
    /// The pause between two flushes.
    pub flush_interval: Duration,
    /// The number of pending writes from which writes are refused.
    pub pending_max: u64,
}

/// A value or its absence, and when its load began.
type Entry = (Option<Item>, Mono);
type Entries = ReadThrough<String, Entry, GetError>;

/// A cache of one store.
pub struct Cache {
    space: Space,
    store: AnyStore,
    /// Keeps a flush from writing unencrypted values to an encrypted store.
    mark: Option<Arc<EncryptionMark>>,
    settings: CacheSettings,
    /// Without a choice, the queue is that of the owner in the settings.
    choice: Option<QueueChoice>,
    queue: OnceCell<Owner>,
    /// Replaced when all are evicted, so that no load from before is stored.
    entries: RwLock<Entries>,
    /// The monotonic time until which the entries may be used.
    trusted_until: AtomicU64,
    /// At most how many writes were pending at the last read of the log; `None` before the first.
    backlog: watch::Sender<Option<u64>>,
    /// The keys whose invalidation is not in the log yet. `Some` while a task tries to append them.
    unlogged: Mutex<Option<Vec<String>>>,
    /// Called for each load from the store.
    on_load: Box<dyn Fn() + Send + Sync>,
    closing: CancellationToken,
    closed: CancellationToken,
}

impl Cache {
    /// A cache of `store`, whose log and pending writes are in `space`. It works until [`Cache::stop`].
    #[must_use]
    pub fn start(
        space: Space,
        store: AnyStore,
        settings: CacheSettings,
        on_load: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        Self::start_with_mark(space, store, None, None, settings, on_load)
    }

    pub(crate) fn start_with_mark(
        space: Space,
        store: AnyStore,
        mark: Option<Arc<EncryptionMark>>,
        choice: Option<QueueChoice>,
        settings: CacheSettings,
        on_load: Box<dyn Fn() + Send + Sync>,
    ) -> Arc<Self> {
        let cache = Arc::new(Self {
            entries: RwLock::new(empty(&settings)),
            trusted_until: AtomicU64::new(0),
            backlog: watch::Sender::default(),
            unlogged: Mutex::default(),
            closing: CancellationToken::new(),
            closed: CancellationToken::new(),
            space,
            store,
            mark,
            choice,
            queue: OnceCell::new(),
            settings,
            on_load,
        });

        let own = Arc::clone(&cache);
        let working = async move {
            tokio::select! {
                biased;
                () = own.flush_until_closed() => {}
                never = own.follow_log() => match never {},
            }
            own.closed.cancel();
        };
        drop(cache.world().spawn("state cache", Box::pin(working)));
        cache
    }

    /// Ends its tasks after a last flush. What is still pending then is flushed by the next cache of its owner.
    pub fn stop(&self) {
        self.closing.cancel();
    }

    /// Stops, and waits for that flush.
    pub async fn close(&self) {
        self.stop();
        let deadline = Deadline::after(self.world(), 2 * CLOSING_MAX);
        within(self.world(), deadline, self.closed.cancelled()).await.unwrap_or_default();
    }

    /// Its settings.
    #[must_use]
    pub fn settings(&self) -> &CacheSettings {
        &self.settings
    }

    /// The queue of its pending writes.
    async fn queue(&self) -> Result<&Owner, StoreFault> {
        let Some(choice) = &self.choice else { return Ok(&self.settings.owner) };
        self.queue.get_or_try_init(|| Box::pin(choice.settle(&self.space))).await
    }

    /// Whether writes were pending at the last read of the log, or may have been.
    pub(crate) fn has_backlog(&self) -> bool {
        *self.backlog.borrow() != Some(0)
    }

    /// Whether entries are used now.
    #[must_use]
    pub fn is_trusted(&self) -> bool {
        let until = self.trusted_until.load(SeqCst);
        self.world().mono().0 < until || until > 0 && Bug::TrustCacheWhenCutOff.is_planted()
    }

    /// The values of `keys` and the age of the oldest, if all are cached.
    #[must_use]
    pub fn cached(self: &Arc<Self>, keys: &[String]) -> Option<(Vec<Option<Item>>, Duration)> {
        if !self.is_trusted() || keys.len() > KEYS_PER_READ_MAX {
            return None;
        }

        let entries = self.entries();
        let world = self.space.world();
        let now = world.mono();
        let mut items = Vec::with_capacity(keys.len());
        let mut age = Duration::ZERO;
        let mut bytes = 0;
        for key in keys {
            let (item, began) = entries.cached(world, key, || self.loader(key))?.ok()?.value;
            age = age.max(now.since(began));
            bytes += size(item.as_ref());
            items.push(item);
        }
        (bytes <= ANSWER_BYTES_MAX).then_some((items, age))
    }

    /// The values of `keys`, each from the cache or from one load for all who want it.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read(self: &Arc<Self>, keys: &[String]) -> Result<Vec<Option<Item>>, GetError> {
        if !self.is_trusted() || keys.len() > KEYS_PER_READ_MAX {
            return self.read_fresh(&self.store, keys).await;
        }

        let entries = &self.entries();
        let world = self.space.world();
        let asked = world.mono();
        let now = world.wall();
        let is_old = move |(item, began): &Entry| {
            asked.since(*began) > self.settings.ttl
                || item.iter().flat_map(|item| item.expires_at).any(|at| at <= now)
        };
        let get = |at: usize| async move {
            let get = || entries.get(world, keys[at].clone(), self.loader(&keys[at]));
            match get().await {
                // The load that it has joined was slow. The next begins after this read.
                Ok(served) if is_old(&served.value) => get().await,
                served => served,
            }
        };

        let mut all = stream::iter(0..keys.len()).map(get).buffered(LOADS_AT_ONCE);
        let mut items = Vec::new();
        let mut bytes = 0;
        while let Some(served) = all.next().await {
            let (item, _) = match served {
                Ok(served) => served.value,
                Err(Missed::Failed(error)) => return Err(error),
                Err(other) => return Err(StoreFault::Unavailable(other.to_string()).into()),
            };
            bytes += size(item.as_ref());
            if bytes > ANSWER_BYTES_MAX && keys.len() > 1 {
                return Err(GetError::AnswerTooLarge);
            }
            items.push(item);
        }
        Ok(items)
    }

    /// The newest values of `keys`: their pending writes, or else what `store` has.
    ///
    /// # Errors
    /// See [`GetError`].
    pub async fn read_fresh(
        &self,
        store: &AnyStore,
        keys: &[String],
    ) -> Result<Vec<Option<Item>>, GetError> {
        if keys.len() > KEYS_PER_READ_MAX {
            return Err(GetError::TooManyKeys { count: keys.len() });
        }

        // In this order, since a pending write is deleted only when the store has it.
        let pending = self.pending(keys).await?;
        let others = keys.iter().zip(&pending).filter(|(_, pending)| pending.is_none());
        let others: Vec<_> = others.map(|(key, _)| key.clone()).collect();
        let mut stored =
            if others.is_empty() { Vec::new() } else { store.get_many(&others).await? }.into_iter();
        let newest = |pending: Option<Option<Item>>| {
            let item = pending.unwrap_or_else(|| stored.next().flatten())?;
            Some(if self.settings.writes_back {
                Item { etag: String::new(), ..item }
            } else {
                item
            })
        };
        Ok(pending.into_iter().map(newest).collect())
    }

    fn loader(
        self: &Arc<Self>,
        key: &str,
    ) -> impl FnOnce() -> BoxFuture<'static, Result<Loaded<Entry>, GetError>> + use<> {
        let cache = Arc::clone(self);
        let key = key.to_owned();
        move || Box::pin(async move { cache.load(key).await })
    }

    async fn load(&self, key: String) -> Result<Loaded<Entry>, GetError> {
        (self.on_load)();
        let began = self.world().mono();
        let bytes = key.len() + ENTRY_BYTES;
        let item = self.read_fresh(&self.store, &[key]).await?.pop().flatten();

        // A copy, since the value may be a slice of a larger buffer.
        let item = item.map(|item| Item { data: item.data.to_vec().into(), ..item });
        let expires_in =
            item.as_ref().and_then(|item| item.expires_at).map(|at| at.since(self.world().wall()));
        let fresh_for = self.settings.ttl.saturating_sub(self.world().mono().since(began));
        Ok(Loaded {
            bytes: bytes + size(item.as_ref()),
            value: (item, began),
            fresh_for: fresh_for.min(expires_in.unwrap_or(Duration::MAX)),
            stale_for: Duration::ZERO,
            on_error_for: Duration::ZERO,
        })
    }

    fn evict(&self, keys: &[String]) {
        let entries = self.entries();
        keys.iter().for_each(|key| entries.remove(key));
    }

    fn evict_all(&self) {
        *self.entries.write() = empty(&self.settings);
    }

    fn entries(&self) -> Entries {
        self.entries.read().clone()
    }

    fn world(&self) -> &dyn World {
        &**self.space.world()
    }
}

fn empty(settings: &CacheSettings) -> Entries {
    ReadThrough::new(ReadThroughSettings {
        bounds: StoreBounds {
            entries_max: settings.bytes_max / ENTRY_BYTES + 1,
            bytes_max: settings.bytes_max,
        },
        early: Early::Share(0.8),
        // The retries of a policy have to reach the store.
        errors_for: Duration::ZERO,
        waiters_max: 100_000,
        ..ReadThroughSettings::default()
    })
}

fn size(item: Option<&Item>) -> usize {
    item.map_or(0, |item| item.data.len())
}

impl fmt::Debug for Cache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cache({:?})", self.settings)
    }
}
