//! Read-through cache with single flight: loads a missing value once, however many readers ask for it.
//!
//! ```text
//!   get(key) -- fresh ---------------------------------------> value
//!            -- early or stale -- a refresh in the background, value
//!            -- else -- join the flight -- look again -- load -- keep --> value
//!                                             |            | fails
//!                                   kept meanwhile?        +--> the stale value, if it may; else the error,
//!                                                               kept for a moment
//! ```
//!
//! The second lookup happens inside the flight: a reader that missed just before another reader's load ended, and
//! joined just after, finds the stored value and loads nothing.
//!
//! A removal invalidates the loads in flight: their waiters get the result, but it is not stored, because it may
//! predate the change that caused the removal.
//!
//! Errors are cached for `errors_for` (100 ms), so that a failing target is called ten times a second and not by every
//! reader. A load has its own deadline, `load_within` (30 s), independent of its waiters.

use super::{Early, EntryState, Lifetime, Store, StoreBounds};
use crate::{SingleFlight, SingleFlightSettings};
use outrigger_kernel::{Deadline, Mono, World, within};
use std::{
    fmt,
    future::Future,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

/// The number of removal counters; keys are hashed onto them.
const REMOVAL_COUNTERS: usize = 64;

/// Read-through cache settings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ReadThroughSettings {
    /// The cache's capacity.
    pub bounds: StoreBounds,
    /// When an entry is refreshed before it expires.
    pub early: Early,
    /// The largest share by which lifetimes are randomly shortened.
    pub jitter: f64,
    /// How long an error is cached; zero disables that.
    pub errors_for: Duration,
    /// The timeout of a load.
    pub load_within: Duration,
    /// The maximum number of readers that wait for one load.
    pub waiters_max: usize,
}

impl Default for ReadThroughSettings {
    fn default() -> Self {
        Self {
            bounds: StoreBounds::default(),
            early: Early::default(),
            jitter: 0.1,
            errors_for: Duration::from_millis(100),
            load_within: Duration::from_secs(30),
            waiters_max: 20_000,
        }
    }
}

/// The result of a load.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loaded<V> {
    /// The value.
    pub value: V,
    /// The value's size in bytes.
    pub bytes: usize,
    /// How long it is fresh; with zero it is not cached.
    pub fresh_for: Duration,
    /// How long after expiry it may be served while it is refreshed.
    pub stale_for: Duration,
    /// How long after expiry it may be served when a load fails.
    pub on_error_for: Duration,
}

/// The freshness of a served value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Loaded for this caller, or for others at the same time.
    Loaded,
    /// From the cache, within its lifetime.
    Fresh,
    /// From the cache, stale by this duration, while it is refreshed.
    Stale(Duration),
    /// From the cache, stale by this duration, because a load failed: a degraded result.
    OnError(Duration),
}

/// A value that the cache served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served<V> {
    /// The value.
    pub value: V,
    /// Its freshness.
    pub freshness: Freshness,
}

/// Why the cache could not serve a value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missed<E> {
    /// The load failed.
    #[error(transparent)]
    Failed(E),
    /// The load timed out or panicked.
    #[error("the load did not end in time")]
    Unfinished,
    /// Too many readers already wait for the load.
    #[error(transparent)]
    Crowded(#[from] crate::TooManyWaiters),
}

type LoadResult<V, E> = Result<Served<V>, Missed<E>>;

enum CacheEntry<V, E> {
    Value(CachedValue<V>),
    /// A cached error, and the value that was cached before it.
    Error {
        error: Missed<E>,
        until: Mono,
        previous: Option<CachedValue<V>>,
    },
}

#[derive(Clone)]
struct CachedValue<V> {
    value: V,
    bytes: usize,
    lifetime: Lifetime,
}

/// A read-through cache. Clones share their state.
pub struct ReadThrough<K, V, E>(Arc<ReadThroughInner<K, V, E>>);

struct ReadThroughInner<K, V, E> {
    settings: ReadThroughSettings,
    store: Store<K, Arc<CacheEntry<V, E>>>,
    flights: SingleFlight<K, LoadResult<V, E>>,
    /// Removal counters, by hash of the key. A load is not stored if its counter changed while it ran.
    removal_counters: [AtomicU64; REMOVAL_COUNTERS],
    /// Without a random key, so that a simulation repeats itself. A collision costs only a load.
    hasher: BuildHasherDefault<DefaultHasher>,
}

impl<K, V, E> ReadThrough<K, V, E>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    E: Clone + Send + Sync + 'static,
{
    /// An empty cache.
    #[must_use]
    pub fn new(settings: ReadThroughSettings) -> Self {
        let flights = SingleFlight::new(SingleFlightSettings {
            waiters_max: settings.waiters_max,
            forget_after: settings.load_within,
        });
        Self(Arc::new(ReadThroughInner {
            settings,
            store: Store::new(settings.bounds),
            flights,
            removal_counters: std::array::from_fn(|_| AtomicU64::new(0)),
            hasher: BuildHasherDefault::new(),
        }))
    }

    /// The value of `key`, loaded if need be. `load` is called at most once, and outlives this caller if others wait.
    ///
    /// # Errors
    /// [`Missed`] if the load fails or cannot be joined and no cached value may be served instead.
    pub async fn get<F, L>(&self, world: &Arc<dyn World>, key: K, load: L) -> LoadResult<V, E>
    where
        L: FnOnce() -> F + Send + 'static,
        F: Future<Output = Result<Loaded<V>, E>> + Send + 'static,
    {
        let now = world.mono();
        if let Some(entry) = self.0.store.get(&key) {
            let hit = self.0.usable(&entry, now, world.random());
            if let Some(CacheHit { result, is_due }) = hit {
                if is_due {
                    self.refresh(world, key, load);
                }
                return result;
            }
        }
        self.join_load(world, key, load)?.await.unwrap_or(Err(Missed::Unfinished))
    }

    /// What [`ReadThrough::get`] would return at once; `None` if it would wait for a load. `load` is called only for a
    /// refresh in the background.
    pub fn cached<F, L>(
        &self,
        world: &Arc<dyn World>,
        key: &K,
        load: impl FnOnce() -> L,
    ) -> Option<LoadResult<V, E>>
    where
        L: FnOnce() -> F + Send + 'static,
        F: Future<Output = Result<Loaded<V>, E>> + Send + 'static,
    {
        let CacheHit { result, is_due } =
            self.0.usable(&*self.0.store.get(key)?, world.mono(), world.random())?;
        if is_due {
            self.refresh(world, key.clone(), load());
        }
        Some(result)
    }

    /// Removes `key`. A load of it that is in flight is not stored, and later readers do not join it.
    pub fn remove(&self, key: &K) {
        // Count the removal before removing the entry: a value stored in between is removed, a later one is rejected.
        self.0.removals(key).fetch_add(1, SeqCst);
        self.0.flights.forget(key);
        self.0.store.remove(key);
    }

    /// How many entries there are.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.store.len()
    }

    /// Whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.store.is_empty()
    }

    fn join_load<F, L>(
        &self,
        world: &Arc<dyn World>,
        key: K,
        load: L,
    ) -> Result<crate::Joined<K, LoadResult<V, E>>, crate::TooManyWaiters>
    where
        L: FnOnce() -> F + Send + 'static,
        F: Future<Output = Result<Loaded<V>, E>> + Send + 'static,
    {
        let inner = Arc::clone(&self.0);
        let task_world = Arc::clone(world);
        let wanted = key.clone();
        let begin = move || async move { inner.load(&*task_world, wanted, load).await };
        self.0.flights.join(key, world.mono(), begin)
    }

    /// Loads in the background, unless a load is in flight.
    fn refresh<F, L>(&self, world: &Arc<dyn World>, key: K, load: L)
    where
        L: FnOnce() -> F + Send + 'static,
        F: Future<Output = Result<Loaded<V>, E>> + Send + 'static,
    {
        // If the waiter limit is reached, a load is in flight already.
        let Ok(joined) = self.join_load(world, key, load) else { return };
        if joined.is_first() {
            let task = async move { drop(joined.await) };
            drop(world.spawn("cache refresh", Box::pin(task)));
        }
    }
}

/// What an entry serves.
struct CacheHit<V, E> {
    result: LoadResult<V, E>,
    /// Whether a refresh is due.
    is_due: bool,
}

impl<K, V, E> ReadThroughInner<K, V, E>
where
    K: Clone + Eq + Hash,
    V: Clone,
    E: Clone,
{
    /// The result that `entry` can serve, if any.
    fn usable(&self, entry: &CacheEntry<V, E>, now: Mono, random: u64) -> Option<CacheHit<V, E>> {
        match entry {
            CacheEntry::Value(CachedValue { value, lifetime, .. }) => {
                let entry_state = lifetime.state(now, self.settings.early, random);
                let staleness = now.since(lifetime.stored).saturating_sub(lifetime.fresh_for);
                let (freshness, is_due) = match entry_state {
                    EntryState::Fresh => (Freshness::Fresh, false),
                    EntryState::Early => (Freshness::Fresh, true),
                    EntryState::Stale => (Freshness::Stale(staleness), true),
                    EntryState::OnError | EntryState::Gone => return None,
                };
                Some(CacheHit { result: Ok(Served { value: value.clone(), freshness }), is_due })
            }
            CacheEntry::Error { error, until, previous } => {
                if now >= *until {
                    return None;
                }
                let previous = previous.as_ref().and_then(|previous| stale_on_error(previous, now));
                Some(CacheHit { result: previous.ok_or_else(|| error.clone()), is_due: false })
            }
        }
    }

    fn removals(&self, key: &K) -> &AtomicU64 {
        &self.removal_counters[self.hasher.hash_one(key) as usize % REMOVAL_COUNTERS]
    }

    async fn load<F, L>(&self, world: &dyn World, key: K, load: L) -> LoadResult<V, E>
    where
        L: FnOnce() -> F,
        F: Future<Output = Result<Loaded<V>, E>>,
    {
        let begun = world.mono();
        let removals = self.removals(&key).load(SeqCst);
        let entry = self.store.get(&key);
        // Another flight may have ended between this caller's first lookup and its joining. A random value of 0 makes a
        // refresh due whenever one can be, because this load may be such a refresh.
        if let Some(entry) = &entry
            && let Some(CacheHit { result, is_due: false }) = self.usable(entry, begun, 0)
        {
            return result;
        }

        let deadline = Deadline(begun.plus(self.settings.load_within));
        let error = match within(world, deadline, load()).await {
            Ok(Ok(loaded)) => return Ok(self.store_loaded(world, key, (begun, removals), loaded)),
            Ok(Err(error)) => Missed::Failed(error),
            Err(_) => Missed::Unfinished,
        };
        let now = world.mono();
        let previous = entry.as_deref().and_then(|entry| match entry {
            CacheEntry::Value(cached) => Some(cached.clone()),
            CacheEntry::Error { previous, .. } => previous.clone(),
        });
        let stale = previous.as_ref().and_then(|previous| stale_on_error(previous, now));
        if !self.settings.errors_for.is_zero() {
            let until = now.plus(self.settings.errors_for);
            let bytes = previous.as_ref().map_or(0, |previous| previous.bytes);
            let entry = Arc::new(CacheEntry::Error { error: error.clone(), until, previous });
            self.store
                .put_if(key.clone(), entry, bytes, || self.removals(&key).load(SeqCst) == removals);
        }
        stale.ok_or(error)
    }

    fn store_loaded(
        &self,
        world: &dyn World,
        key: K,
        (begun, removals): (Mono, u64),
        loaded: Loaded<V>,
    ) -> Served<V> {
        let now = world.mono();
        let Loaded { value, bytes, fresh_for, stale_for, on_error_for } = loaded;
        if fresh_for.is_zero() {
            self.store.remove(&key);
        } else {
            let load_took = now.since(begun);
            let lifetime = Lifetime { stored: now, fresh_for, stale_for, on_error_for, load_took };
            let lifetime = lifetime.jittered(self.settings.jitter, world.random());
            let entry =
                Arc::new(CacheEntry::Value(CachedValue { value: value.clone(), bytes, lifetime }));
            self.store
                .put_if(key.clone(), entry, bytes, || self.removals(&key).load(SeqCst) == removals);
        }
        Served { value, freshness: Freshness::Loaded }
    }
}

/// The previous value, if it may be served after a failed load.
fn stale_on_error<V: Clone>(previous: &CachedValue<V>, now: Mono) -> Option<Served<V>> {
    let lifetime = &previous.lifetime;
    let staleness = now.since(lifetime.stored).saturating_sub(lifetime.fresh_for);
    (staleness.is_zero() || staleness < lifetime.useful_after())
        .then(|| Served { value: previous.value.clone(), freshness: Freshness::OnError(staleness) })
}

impl<K, V, E> Clone for ReadThrough<K, V, E> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K, V, E> fmt::Debug for ReadThrough<K, V, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ReadThrough({:?})", self.0.settings)
    }
}
