//! Single flight: callers who want the same thing at the same time wait for one load of it.
//!
//! ```text
//!   join(key) --- no flight ---> a new one, this caller drives it
//!       |                                   |  its load is polled by one waiter, the driver
//!       +--- under way ---> waits           v
//!                           woken once <-- done: every waiter has a clone
//!
//!   driver goes away ---> the next waiter is woken and drives;   last waiter goes away ---> the load is dropped
//! ```
//!
//! A flight belongs to all who wait for it, not to who came first. Its load is a future in the middle that one of the
//! waiters, the *driver*, polls, so progress wakes one task and not ten thousand; the others are woken once, by the end. No
//! waiter that goes away, the first one included, takes anything with it but itself.
//!
//! **Cost.** Most flights have one waiter. So a flight is a slot in a table and not an allocation, its answer is shared
//! only where another caller waits for it, and all that is decided about it is decided under one short lock. Reading the
//! clock would cost as much again, so a layer does that only for a load that takes time.
//!
//! **Deadlines.** Each caller puts its own around its [`Joined`] (`within(world, deadline, joined)`): dropping it is
//! leaving. The load needs a deadline as well, given by the caller that makes it. To let a load go on without waiters, spawn
//! a [`Joined::keeper`].
//!
//! **Bounds.** A flight takes `waiters_max` (10,000) and turns further callers away; one older than `forget_after` (30 s)
//! is no longer joined, so that a load that hangs does not keep its key for ever. A load that panics ends its flight with
//! [`Lost`]; the panic goes on in the driver.
//!
//! What a load answers goes to the present waiters and is not kept; keeping is what a cache is for. A caller that joins for
//! different users must have them in the key.
//!
//! Source: Go's `singleflight`, of which it takes the forgetting and leaves the leader.

mod table;

use outrigger_kernel::{Mono, World};
use std::{
    fmt,
    future::Future,
    hash::Hash,
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard},
    task::{Context, Poll, Waker},
    time::Duration,
};
use table::{Flight, Load, Shard, Table, locked, shard_of};

/// How many flights are bounded and forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SingleFlightSettings {
    /// How many callers may wait for one flight; at least 1.
    pub waiters_max: usize,
    /// After how long a flight is no longer joined.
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
pub struct Crowded;

/// The load ended without an answer: it panicked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the shared call was lost")]
pub struct Lost;

/// The flights under way. Clones share them.
///
/// ```
/// use outrigger_kernel::Mono;
/// use outrigger_resilience::{SingleFlightSettings, SingleFlight};
///
/// # let runtime = tokio::runtime::Builder::new_current_thread().build()?;
/// # runtime.block_on(async {
/// let flights = SingleFlight::new(SingleFlightSettings::default());
/// let first = flights.join("answer", Mono(0), || async { 42 })?;
/// let second = flights.join("answer", Mono(0), || async { unreachable!("it is under way") })?;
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
    /// No flights yet.
    #[must_use]
    pub fn new(settings: SingleFlightSettings) -> Self {
        Self(Arc::new(Table::new(settings)))
    }

    /// Joins the flight of `key`, or begins it with what `load` makes. That is made under a lock: it may join flights once it
    /// is polled, and not while it is made.
    ///
    /// # Errors
    /// [`Crowded`] when as many wait already as may.
    pub fn join<F>(
        &self,
        key: K,
        now: Mono,
        load: impl FnOnce() -> F,
    ) -> Result<Joined<K, V>, Crowded>
    where
        F: Future<Output = V> + Send + 'static,
    {
        self.join_at(key, Some(now), load)
    }

    /// Where flights that begin at an unknown time have it from, once it matters. The first one told stays.
    pub(crate) fn timed_by(&self, world: Arc<dyn World>) {
        self.0.world.get_or_init(|| world);
    }

    /// The same as [`SingleFlight::join`], for those who may not know the time.
    pub(crate) fn join_at<F>(
        &self,
        key: K,
        now: Option<Mono>,
        load: impl FnOnce() -> F,
    ) -> Result<Joined<K, V>, Crowded>
    where
        F: Future<Output = V> + Send + 'static,
    {
        let SingleFlightSettings { waiters_max, forget_after } = self.0.settings;
        let hash = self.0.hash(&key);
        let shard_at = shard_of(hash);
        let joined =
            |at, number| Joined { table: Arc::clone(&self.0), shard_at, at, number, over: false };
        let mut shard = self.0.shard(shard_at);
        if let Some(at) = shard.find(hash, &key)
            && let Some(flight) = shard.flight(at)
        {
            let now = now.unwrap_or_else(|| self.0.now());
            if now.since(*flight.started.get_or_insert(now)) < forget_after {
                if flight.waiting >= waiters_max.max(1) {
                    return Err(Crowded);
                }
                return Ok(joined(at, flight.enter()));
            }
            shard.forget(hash, &key);
        }
        let load = Load::Waiting(Box::pin(load()));
        let at = shard.begin((hash, key), now, load);
        Ok(joined(at, 0))
    }

    /// Stops the present flight of `key` from being joined, as after a write that its answer would not show.
    pub fn forget(&self, key: &K) {
        let hash = self.0.hash(key);
        self.0.shard(shard_of(hash)).forget(hash, key);
    }

    /// How many flights are under way.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.shards.iter().map(|shard| locked(shard).len()).sum()
    }

    /// Whether none is.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// One caller's part in a flight: a future of the answer. Dropping it leaves the flight.
#[must_use = "a flight is driven by those who wait for it"]
pub struct Joined<K: Eq + Hash, V> {
    table: Arc<Table<K, V>>,
    shard_at: usize,
    at: usize,
    number: u64,
    /// Whether it has its answer, and no part in the flight any more.
    over: bool,
}

impl<K: Eq + Hash, V> Joined<K, V> {
    /// Whether this caller began the flight.
    #[must_use]
    pub fn is_first(&self) -> bool {
        self.number == 0
    }

    /// A waiter that wants no answer: spawned, it carries the flight to its end even if all other waiters leave.
    pub fn keeper(&self) -> impl Future<Output = ()> + use<K, V>
    where
        K: Send + Sync + 'static,
        V: Clone + Send + 'static,
    {
        let (table, shard_at, at) = (Arc::clone(&self.table), self.shard_at, self.at);
        let mut shard = self.shard();
        let flight = if self.over { None } else { shard.flight(at) };
        let number = flight.map(Flight::enter);
        drop(shard);
        let kept = number.map(|number| Self { table, shard_at, at, number, over: false });
        async move {
            if let Some(kept) = kept {
                drop(kept.await);
            }
        }
    }

    fn shard(&self) -> MutexGuard<'_, Shard<K, V>> {
        self.table.shard(self.shard_at)
    }

    /// Leaves the flight, and hands it on if it is the one who drives it.
    fn leave(&mut self) {
        if std::mem::replace(&mut self.over, true) {
            return;
        }
        let mut shard = self.table.shard(self.shard_at);
        let Some(flight) = shard.flight(self.at) else { return };
        flight.waiting -= 1;
        let own = flight.others.remove(&self.number);
        if flight.waiting == 0 {
            let load = shard.clear(self.at);
            drop(shard);
            drop((own, load));
            return;
        }
        let mut heir = None;
        if flight.driver.is_none_or(|driver| driver == self.number) {
            flight.driver = None;
            // If none was polled yet, the first that is becomes the driver.
            heir = flight.others.values().next().cloned();
        }
        drop(shard);
        drop(own);
        heir.into_iter().for_each(Waker::wake);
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
        // Polled after its end, it has lost its flight.
        let flight = if this.over { None } else { shard.flight(this.at) };
        let Some(flight) = flight else { return Poll::Ready(Err(Lost)) };
        let answer = match &flight.load {
            Load::Done(answer) => Some(Ok(Arc::clone(answer))),
            Load::Lost => Some(Err(Lost)),
            Load::Waiting(_) | Load::Taken => None,
        };
        if let Some(answer) = answer {
            drop(shard);
            this.leave();
            return Poll::Ready(answer.map(|answer| locked(&answer).clone()));
        }
        if !flight.drives(this.number, context.waker()) {
            return Poll::Pending;
        }
        let Load::Waiting(mut load) = std::mem::replace(&mut flight.load, Load::Taken) else {
            return Poll::Pending;
        };
        drop(shard);
        // From here until the load is put back or ends, unwinding means it is lost.
        let mut fallen = PanicGuard(Some(this));
        let polled = load.as_mut().poll(context);
        let Some(this) = fallen.0.take() else { return Poll::Pending };
        let Poll::Ready(answer) = polled else {
            if let Some(flight) = this.shard().flight(this.at) {
                flight.load = Load::Waiting(load);
                flight.started.get_or_insert_with(|| this.table.now());
            }
            return Poll::Pending;
        };
        drop(load);
        Poll::Ready(Ok(this.end(answer)))
    }
}

impl<K: Eq + Hash, V: Clone> Joined<K, V> {
    /// The driver has the answer. Without other waiters that was all.
    fn end(&mut self, answer: V) -> V {
        let mut shard = self.table.shard(self.shard_at);
        self.over = true;
        let Some(flight) = shard.flight(self.at) else { return answer };
        flight.waiting -= 1;
        if flight.waiting == 0 {
            shard.clear(self.at);
            return answer;
        }
        let shared = Arc::new(Mutex::new(answer));
        let others = shard.end(self.at, Load::Done(Arc::clone(&shared)));
        drop(shard);
        others.into_values().for_each(Waker::wake);
        locked(&shared).clone()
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
