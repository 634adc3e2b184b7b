//! The sharded table of single-flight loads: each shard has a lock, and each flight a slot in one.

use super::SingleFlightSettings;
use hashbrown::HashTable;
use outrigger_kernel::{BoxFuture, Mono, World};
use std::{
    collections::BTreeMap,
    hash::{BuildHasher, Hash, RandomState},
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    task::Waker,
};

/// Locks that flights are spread over, so that different keys hardly meet.
const SHARDS: usize = 32;

pub(super) struct Table<K, V> {
    pub(super) settings: SingleFlightSettings,
    pub(super) hasher: RandomState,
    /// Tells the time where callers do not.
    pub(super) world: OnceLock<Arc<dyn World>>,
    pub(super) shards: [Mutex<Shard<K, V>>; SHARDS],
}

pub(super) struct Shard<K, V> {
    /// The slots of the flights that can be joined, by their keys.
    known: HashTable<usize>,
    /// Each in its slot until the last one who waits for it leaves.
    flights: Vec<Flight<K, V>>,
    /// Slots of flights that are over.
    free: Vec<usize>,
}

pub(super) struct Flight<K, V> {
    key: K,
    hash: u64,
    /// `None` until it is known that it takes time.
    pub(super) started: Option<Mono>,
    pub(super) load: Load<V>,
    /// How many wait, polled or not.
    pub(super) waiting: usize,
    /// The number of the next one.
    next: u64,
    /// Who polls the load.
    pub(super) driver: Option<u64>,
    /// What wakes the others that were polled.
    pub(super) others: BTreeMap<u64, Waker>,
}

pub(super) enum Load<V> {
    Waiting(BoxFuture<'static, V>),
    /// In the hands of the driver.
    Taken,
    /// Cloned under a lock of its own, since it may be large.
    Done(Arc<Mutex<V>>),
    Lost,
}

/// The shard of a hash: not by the lowest bits nor the highest, which say where in the shard.
pub(super) fn shard_of(hash: u64) -> usize {
    (hash >> 32) as usize % SHARDS
}

impl<K, V> Table<K, V> {
    pub(super) fn new(settings: SingleFlightSettings) -> Self {
        let shards = std::array::from_fn(|_| Mutex::default());
        Self { settings, hasher: RandomState::new(), world: OnceLock::new(), shards }
    }

    pub(super) fn hash(&self, key: &K) -> u64
    where
        K: Hash,
    {
        self.hasher.hash_one(key)
    }

    /// Zero where there is no clock.
    pub(super) fn now(&self) -> Mono {
        self.world.get().map_or(Mono(0), |world| world.mono())
    }

    pub(super) fn shard(&self, at: usize) -> MutexGuard<'_, Shard<K, V>> {
        locked(&self.shards[at % SHARDS])
    }
}

pub(super) fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // What can panic under these locks, making a load and cloning an answer, does so before anything is changed.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl<K, V> Default for Shard<K, V> {
    fn default() -> Self {
        Self { known: HashTable::new(), flights: Vec::new(), free: Vec::new() }
    }
}

impl<K, V> Shard<K, V> {
    pub(super) fn flight(&mut self, at: usize) -> Option<&mut Flight<K, V>> {
        self.flights.get_mut(at)
    }

    /// How many flights can be joined.
    pub(super) fn len(&self) -> usize {
        self.known.len()
    }

    /// Closes a flight to new waiters. One that was forgotten may have a successor, which stays.
    fn close(&mut self, at: usize) {
        let hash = self.flights[at].hash;
        if let Ok(known) = self.known.find_entry(hash, |known| *known == at) {
            known.remove();
        }
    }

    /// Forgets a flight without waiters. Its load is to be dropped outside the lock: it may do anything then.
    pub(super) fn clear(&mut self, at: usize) -> Load<V> {
        self.close(at);
        self.free.push(at);
        std::mem::replace(&mut self.flights[at].load, Load::Taken)
    }

    /// Ends a flight for the others who wait for it; what wakes them.
    pub(super) fn end(&mut self, at: usize, load: Load<V>) -> BTreeMap<u64, Waker> {
        self.close(at);
        self.flights[at].load = load;
        std::mem::take(&mut self.flights[at].others)
    }
}

impl<K: Eq, V> Shard<K, V> {
    /// Where the flight of a key is, if it can be joined.
    pub(super) fn find(&self, hash: u64, key: &K) -> Option<usize> {
        self.known.find(hash, |at| self.flights[*at].key == *key).copied()
    }

    /// Closes the flight of a key to new waiters.
    pub(super) fn forget(&mut self, hash: u64, key: &K) {
        if let Some(at) = self.find(hash, key) {
            self.close(at);
        }
    }

    /// Begins a flight, which no other is known under the key of; where it is kept.
    pub(super) fn begin(
        &mut self,
        (hash, key): (u64, K),
        started: Option<Mono>,
        load: Load<V>,
    ) -> usize {
        let at = self.free.pop().unwrap_or(self.flights.len());
        if let Some(flight) = self.flights.get_mut(at) {
            // What woke others is gone with them. To write a whole flight costs a tenth of all that a flight does.
            (flight.key, flight.hash, flight.started, flight.load) = (key, hash, started, load);
            (flight.waiting, flight.next, flight.driver) = (1, 1, None);
        } else {
            let others = BTreeMap::new();
            let (waiting, next, driver) = (1, 1, None);
            self.flights.push(Flight { key, hash, started, load, waiting, next, driver, others });
        }
        let Self { known, flights, .. } = self;
        known.insert_unique(hash, at, |at| flights[*at].hash);
        at
    }
}

impl<K, V> Flight<K, V> {
    /// One more waits; its number.
    pub(super) fn enter(&mut self) -> u64 {
        self.waiting += 1;
        self.next += 1;
        self.next - 1
    }

    /// Whether this waiter polls the load, as it does if no other did. If not, it is noted what wakes it.
    pub(super) fn drives(&mut self, number: u64, waker: &Waker) -> bool {
        if *self.driver.get_or_insert(number) == number {
            self.others.remove(&number);
            return true;
        }
        self.others.entry(number).or_insert_with(|| waker.clone()).clone_from(waker);
        false
    }
}
