//! Single flight: concurrent callers with the same key share one load.
//!
//! ```text
//!   join(key) --- no flight ---> a new one, this caller drives it
//!       |                                   |  its load is polled by one waiter, the driver
//!       +--- in flight ---> waits           v
//!                           woken once <-- done: every waiter has a clone
//!
//!   driver goes away ---> the next waiter is woken and drives;   last waiter goes away ---> the load is dropped
//! ```
//!
//! A flight belongs to all its waiters, not to the first. Its load is a shared future that one waiter, the *driver*,
//! polls, so progress wakes one task and not ten thousand; the others are woken once, at the end. A waiter that
//! cancels, even the first, does not affect the others.
//!
//! **Cost.** Most flights have one waiter. So a flight is a slot in a table and not an allocation, its result is shared
//! only if another caller waits for it, and all decisions are made under one short lock. Reading the clock would cost
//! as much again, so the layer does that only for a load that is not ready at once.
//!
//! **Deadlines.** Each caller puts its own around its [`Joined`] (`within(world, deadline, joined)`): dropping that
//! leaves the flight. The load needs a deadline as well, from the caller that creates it. To let a load continue
//! without waiters, spawn a [`Joined::keep_running`].
//!
//! **Limits.** A flight takes `waiters_max` (10,000) waiters and rejects further callers; a flight older than
//! `forget_after` (30 s) is no longer joined, so that a hanging load does not block its key forever. A load that panics
//! ends its flight with [`Lost`]; the panic continues in the driver.
//!
//! A load's result goes to the current waiters and is not cached. A caller that joins on behalf of different users must
//! put the user in the key.
//!
//! Source: Go's `singleflight`, with its forgetting of keys but without a fixed leader.

mod table;

use outrigger_kernel::{Mono, World};
use parking_lot::{Mutex, MutexGuard};
use std::{
    fmt,
    future::Future,
    hash::Hash,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, Waker},
    time::Duration,
};
use table::{Flight, Load, Shard, Table, shard_of};

/// Single-flight settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SingleFlightSettings {
    /// How many callers may wait for one flight; at least 1.
    pub waiters_max: usize,
    /// The age from which a flight is no longer joined.
    pub forget_after: Duration,
}

impl Default for SingleFlightSettings {
    fn default() -> Self {
        Self { waiters_max: 10_000, forget_after: Duration::from_secs(30) }
    }
}

/// The flight already has the maximum number of waiters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("too many callers are waiting for the same answer")]
pub struct TooManyWaiters;

/// The load panicked and has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shared call was lost")]
pub struct Lost;

/// The table of loads in flight. Clones share it.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{SingleFlightSettings, SingleFlight};
///
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// let flights = SingleFlight::new(SingleFlightSettings::default());
/// let first = flights.join("answer", Mono(0), || async { 42 })?;
/// let second = flights.join("answer", Mono(0), || async { unreachable!("it is in flight") })?;
/// assert!(first.is_first() && !second.is_first());
/// drop(first);
/// assert_eq!(second.await?, 42);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SingleFlight<K, V>(Arc<Table<K, V>>);

impl<K, V> SingleFlight<K, V>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + 'static,
{
    /// An empty table.
    #[must_use]
    pub fn new(settings: SingleFlightSettings) -> Self {
        Self(Arc::new(Table::new(settings)))
    }

    /// Joins the flight of `key`, or begins one with the future that `load` returns. `load` runs under a lock, so it
    /// must not join flights itself; its future may, once it is polled.
    ///
    /// # Errors
    /// [`TooManyWaiters`] if the flight has the maximum number of waiters.
    pub fn join<F>(
        &self,
        key: K,
        now: Mono,
        load: impl FnOnce() -> F,
    ) -> Result<Joined<K, V>, TooManyWaiters>
    where
        F: Future<Output = V> + Send + 'static,
    {
        self.join_at(key, Some(now), load)
    }

    /// Sets the clock for flights that are joined without a time. Only the first call has an effect.
    pub(crate) fn set_clock(&self, world: Arc<dyn World>) {
        self.0.world.get_or_init(|| world);
    }

    /// Like [`SingleFlight::join`], for callers that may not have read the clock.
    pub(crate) fn join_at<F>(
        &self,
        key: K,
        now: Option<Mono>,
        load: impl FnOnce() -> F,
    ) -> Result<Joined<K, V>, TooManyWaiters>
    where
        F: Future<Output = V> + Send + 'static,
    {
        let SingleFlightSettings { waiters_max, forget_after } = self.0.settings;
        let hash = self.0.hash(&key);
        let shard_at = shard_of(hash);
        let joined = |at, number| Joined {
            table: Arc::clone(&self.0),
            shard_at,
            at,
            number,
            finished: false,
        };

        let mut shard = self.0.shard(shard_at);
        if let Some(at) = shard.find(hash, &key)
            && let Some(flight) = shard.flight(at)
        {
            let now = now.unwrap_or_else(|| self.0.now());
            if now.since(*flight.started.get_or_insert(now)) < forget_after {
                if flight.waiting >= waiters_max.max(1) {
                    return Err(TooManyWaiters);
                }
                return Ok(joined(at, flight.enter()));
            }
            shard.forget(hash, &key);
        }

        let load = Load::Waiting(Box::pin(load()));
        let at = shard.begin((hash, key), now, load);
        Ok(joined(at, 0))
    }

    /// Stops the current flight of `key` from being joined, for example after a write that its result would not
    /// reflect.
    pub fn forget(&self, key: &K) {
        let hash = self.0.hash(key);
        self.0.shard(shard_of(hash)).forget(hash, key);
    }

    /// The number of flights that can be joined.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Whether no flight can be joined.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One caller's membership in a flight: a future of the result. Dropping it leaves the flight.
#[must_use = "a flight is driven by those who wait for it"]
pub struct Joined<K: Eq + Hash, V> {
    table: Arc<Table<K, V>>,
    shard_at: usize,
    at: usize,
    number: u64,
    /// Whether this waiter has its result or has left the flight.
    finished: bool,
}

impl<K: Eq + Hash, V> Joined<K, V> {
    /// Whether this caller began the flight.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.number == 0
    }

    /// A waiter that discards the result. Spawned, it drives the flight to its end even if all other waiters leave.
    pub fn keep_running(&self) -> impl Future<Output = ()> + use<K, V>
    where
        K: Send + Sync + 'static,
        V: Clone + Send + 'static,
    {
        let table = Arc::clone(&self.table);
        let shard_at = self.shard_at;
        let at = self.at;
        let mut shard = self.shard();
        let flight = if self.finished { None } else { shard.flight(at) };
        let number = flight.map(Flight::enter);
        drop(shard);

        let keeper = number.map(|number| Self { table, shard_at, at, number, finished: false });
        async move {
            if let Some(keeper) = keeper {
                drop(keeper.await);
            }
        }
    }

    fn shard(&self) -> MutexGuard<'_, Shard<K, V>> {
        self.table.shard(self.shard_at)
    }

    /// Leaves the flight. If this waiter is the driver, another one takes over.
    fn leave(&mut self) {
        if std::mem::replace(&mut self.finished, true) {
            return;
        }

        let mut shard = self.table.shard(self.shard_at);
        let Some(flight) = shard.flight(self.at) else { return };
        flight.waiting -= 1;
        let own_waker = flight.others.remove(&self.number);
        if flight.waiting == 0 {
            let load = shard.clear(self.at);
            drop(shard);
            drop((own_waker, load));
            return;
        }

        let mut next_driver = None;
        if flight.driver.is_none_or(|driver| driver == self.number) {
            flight.driver = None;
            // If no waiter was polled yet, the first to be polled becomes the driver.
            next_driver = flight.others.values().next().cloned();
        }
        drop(shard);
        drop(own_waker);
        if let Some(waker) = next_driver {
            waker.wake();
        }
    }
}

impl<K, V> Future for Joined<K, V>
where
    K: Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + 'static,
{
    type Output = Result<V, Lost>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.get_mut();
        let mut shard = this.table.shard(this.shard_at);
        // A future that is polled after completion has no flight any more.
        let flight = if this.finished { None } else { shard.flight(this.at) };
        let Some(flight) = flight else { return Poll::Ready(Err(Lost)) };
        let result = match &flight.load {
            Load::Done(result) => Some(Ok(Arc::clone(result))),
            Load::Lost => Some(Err(Lost)),
            Load::Waiting(_) | Load::Taken => None,
        };
        if let Some(result) = result {
            drop(shard);
            this.leave();
            return Poll::Ready(result.map(|result| result.lock().clone()));
        }
        if !flight.drives(this.number, context.waker()) {
            return Poll::Pending;
        }
        let Load::Waiting(mut load) = std::mem::replace(&mut flight.load, Load::Taken) else {
            return Poll::Pending;
        };
        drop(shard);

        // From here until the load is put back or ends, a panic marks it as lost.
        let mut panic_guard = PanicGuard(Some(this));
        let polled = load.as_mut().poll(context);
        let Some(this) = panic_guard.0.take() else { return Poll::Pending };
        let Poll::Ready(result) = polled else {
            if let Some(flight) = this.shard().flight(this.at) {
                flight.load = Load::Waiting(load);
                flight.started.get_or_insert_with(|| this.table.now());
            }
            return Poll::Pending;
        };
        drop(load);
        Poll::Ready(Ok(this.end(result)))
    }
}

impl<K: Eq + Hash, V: Clone> Joined<K, V> {
    /// Ends the flight with the driver's result, which is shared only if there are other waiters.
    fn end(&mut self, result: V) -> V {
        let mut shard = self.table.shard(self.shard_at);
        self.finished = true;
        let Some(flight) = shard.flight(self.at) else { return result };
        flight.waiting -= 1;
        if flight.waiting == 0 {
            shard.clear(self.at);
            return result;
        }

        let shared = Arc::new(Mutex::new(result));
        let others = shard.end(self.at, Load::Done(Arc::clone(&shared)));
        drop(shard);
        others.into_values().for_each(Waker::wake);
        shared.lock().clone()
    }
}

/// Ends the flight when the load unwinds.
struct PanicGuard<'a, K: Eq + Hash, V>(Option<&'a mut Joined<K, V>>);

impl<K: Eq + Hash, V> Drop for PanicGuard<'_, K, V> {
    fn drop(&mut self) {
        if let Some(driver) = &self.0 {
            let others = driver.shard().end(driver.at, Load::Lost);
            others.into_values().for_each(Waker::wake);
        }
    }
}

impl<K: Eq + Hash, V> Drop for Joined<K, V> {
    fn drop(&mut self) {
        self.leave();
    }
}

impl<K, V> Clone for SingleFlight<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K, V> fmt::Debug for SingleFlight<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SingleFlight({:?})", self.0.settings)
    }
}

impl<K: Eq + Hash, V> fmt::Debug for Joined<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Joined(waiter {})", self.number)
    }
}

#[cfg(test)]
mod tests;
